//! Kafka requests and record batches.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    ringwood_kafka::decode_for_fuzzing(bytes);
});
