//! The partitioner that Kafka's Java client uses for records with a key.

/// The partition of a key, in a topic with `count` partitions.
#[must_use]
pub fn partition_for_key(key: &[u8], count: usize) -> usize {
    (murmur2(key) & 0x7fff_ffff) as usize % count
}

/// The 32-bit MurmurHash2, with Kafka's seed.
fn murmur2(bytes: &[u8]) -> u32 {
    const SEED: u32 = 0x9747_b28c;
    const FACTOR: u32 = 0x5bd1_e995;
    let mix = |value: u32, shift: u32| (value ^ (value >> shift)).wrapping_mul(FACTOR);
    let word = |bytes: &[u8]| bytes.iter().rev().fold(0, |word, it| word << 8 | u32::from(*it));
    let mut hash = SEED ^ bytes.len() as u32;
    for chunk in bytes.chunks(4) {
        hash = match chunk.len() {
            4 => hash.wrapping_mul(FACTOR) ^ mix(word(chunk).wrapping_mul(FACTOR), 24),
            _ => (hash ^ word(chunk)).wrapping_mul(FACTOR),
        };
    }
    hash = mix(hash, 13);
    hash ^ (hash >> 15)
}
