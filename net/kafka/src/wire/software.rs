//! The library that a client names in its ApiVersions request, and what is known about it.

use super::reader::Reader;

/// ApiVersions names the library from this version on.
const FIRST_VERSION: i16 = 3;

/// These send -1 for an offset without a leader epoch. Go's libraries leave that field at 0 instead.
const WITH_EXACT_EPOCHS: [&str; 5] = [
    "apache-kafka-java",
    "confluent-kafka-dotnet",
    "confluent-kafka-go",
    "confluent-kafka-python",
    "librdkafka",
];

/// Whether the sender of this ApiVersions request commits leader epoch 0 only for a record of that epoch.
pub(crate) fn has_exact_epochs(version: i16, mut body: Reader) -> bool {
    if version < FIRST_VERSION {
        return false;
    }
    body.is_flexible = true;
    let library = body.skip_tags().and_then(|()| body.string());
    library.is_some_and(|name| WITH_EXACT_EPOCHS.contains(&name.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_library_that_is_known_for_it_has_exact_epochs() {
        for (version, body, expected) in [
            (3, &b"\0\x0blibrdkafka\x022\0"[..], true),
            (4, b"\0\x12apache-kafka-java\x024\0", true),
            (3, b"\0\x07sarama\x021\0", false),
            (3, b"\0\x0blibrd", false),
            (3, b"", false),
            (2, b"\0\x0blibrdkafka\x022\0", false),
        ] {
            assert_eq!(has_exact_epochs(version, Reader::new(body.into())), expected, "{body:?}");
        }
    }
}
