//! A record as the page gets it: cut to a size, and as text or hexadecimal digits.

use ringwood_net::client::Message;
use serde_json::{Value, json};

use crate::cli::output::Wide;

const HEADER_COUNT_MAX: usize = 32;

/// The key gets an eighth of `size_max`, and the headers together as much as the value.
pub(super) fn record(offset: u64, message: &Message, size_max: usize) -> Value {
    let part_size_max = size_max / (2 * message.headers.len().clamp(1, HEADER_COUNT_MAX));
    let headers = message.headers.iter().take(HEADER_COUNT_MAX);
    let headers = headers.map(|(name, value)| {
        [Some(name), value.as_ref()].map(|part| part.map(|it| field(it, part_size_max)))
    });
    json!({
        "offset": Wide(offset),
        "timestamp_ms": message.timestamp.map(|it| it.to_string()),
        "key": message.key.as_ref().map(|it| field(it, size_max / 8)),
        "value": message.value.as_ref().map(|it| field(it, size_max)),
        "headers": Vec::from_iter(headers),
        "header_count": message.headers.len(),
    })
}

/// Text is UTF-8 whose only control characters are tabs and line ends. Either form therefore takes at
/// most two bytes of JSON for each byte.
fn field(bytes: &[u8], size_max: usize) -> Value {
    let shown = &bytes[..bytes.len().min(size_max)];
    let text = str::from_utf8(bytes).ok();
    let text = text.map(|it| &it[..it.floor_char_boundary(size_max)]);
    match text.filter(|it| !it.contains(|c: char| c.is_control() && !"\t\n\r".contains(c))) {
        Some(text) => json!({ "size": bytes.len(), "shown": text.len(), "text": text }),
        None => {
            let digits = shown.iter().flat_map(|byte| [byte >> 4, byte & 15]);
            let hex = String::from_iter(digits.filter_map(|it| char::from_digit(it.into(), 16)));
            json!({ "size": bytes.len(), "shown": shown.len(), "hex": hex })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_cut_between_characters_and_other_bytes_become_digits() {
        assert_eq!(field("a\né".as_bytes(), 3), json!({ "size": 4, "shown": 2, "text": "a\n" }));
        assert_eq!(field(b"\xff\x01z", 2), json!({ "size": 3, "shown": 2, "hex": "ff01" }));
        assert_eq!(field(b"\0a", 9), json!({ "size": 2, "shown": 2, "hex": "0061" }));
    }
}
