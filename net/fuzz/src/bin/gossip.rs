//! Gossip packets.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    ringwood_core::gossip::decode_for_fuzzing(bytes);
});
