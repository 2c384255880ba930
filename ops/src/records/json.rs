//! The JSON form of a record: written by `read` and `tail`, read by `append --input json`.

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use ringwood_core::limits::RECORD_SIZE_MAX;
use ringwood_net::client::Message;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use crate::cli::output::Wide;

const SCHEMA: &str = "ringwood.record/v1";

/// Longest line accepted: a record whose every byte is a `\u0000` escape, and the other fields.
pub(super) const LINE_SIZE_MAX: usize = 6 * RECORD_SIZE_MAX + 1024;

#[derive(Serialize)]
struct Encoded<'a> {
    schema: &'static str,
    offset: Wide,
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    base64: Option<String>,
    /// The value is null, not merely empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    null: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<Field>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    headers: Vec<(Field, Option<Field>)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    timestamp_ms: Option<i64>,
}

/// A key, or a header's name or value.
#[derive(Serialize, Deserialize)]
#[serde(untagged, expecting = "expected a string, or an object with `base64`")]
enum Field {
    Text(String),
    Binary { base64: String },
}

impl Field {
    fn of(bytes: &Bytes) -> Self {
        match str::from_utf8(bytes) {
            Ok(text) => Self::Text(text.to_owned()),
            Err(_) => Self::Binary {
                base64: BASE64_STANDARD.encode(bytes),
            },
        }
    }

    fn bytes(self) -> Result<Bytes, String> {
        match self {
            Self::Text(text) => Ok(text.into()),
            Self::Binary { base64 } => BASE64_STANDARD
                .decode(base64)
                .map(Bytes::from)
                .map_err(|error| format!("invalid base64 ({error})")),
        }
    }
}

/// Unknown fields are refused, because their data would not be stored.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Decoded {
    schema: Option<String>,
    #[serde(rename = "offset")]
    _offset: Option<IgnoredAny>,
    text: Option<String>,
    base64: Option<String>,
    #[serde(default)]
    null: bool,
    key: Option<Field>,
    #[serde(default)]
    headers: Vec<(Field, Option<Field>)>,
    timestamp_ms: Option<i64>,
}

/// One line of JSON without a newline: `text` if the record is UTF-8, otherwise `base64`.
pub(super) fn encode(offset: u64, message: &Message) -> String {
    let record = message.value.as_deref().unwrap_or_default();
    let text = str::from_utf8(record).ok();
    let line = Encoded {
        schema: SCHEMA,
        offset: Wide(offset),
        text,
        base64: text.is_none().then(|| BASE64_STANDARD.encode(record)),
        null: message.value.is_none().then_some(true),
        key: message.key.as_ref().map(Field::of),
        headers: message
            .headers
            .iter()
            .map(|(name, value)| (Field::of(name), value.as_ref().map(Field::of)))
            .collect(),
        timestamp_ms: message.timestamp,
    };
    serde_json::to_string(&line).expect("all keys are strings")
}

/// Removes a byte order mark and surrounding whitespace.
pub(super) fn trim(line: &[u8]) -> &[u8] {
    line.strip_prefix(b"\xef\xbb\xbf")
        .unwrap_or(line)
        .trim_ascii()
}

/// Returns the record in a line, or what is wrong with the line.
pub(super) fn decode(line: &[u8]) -> Result<Message, String> {
    let line = trim(line);
    match line {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [b'{', 0, ..] | [0, b'{', ..] => {
            return Err("the input is UTF-16; convert it to UTF-8".into());
        }
        [b'{', .., b'}'] => {}
        _ => return Err("expected one complete JSON object per line".into()),
    }
    let line = str::from_utf8(line).map_err(|_| "the input is not UTF-8")?;
    let fields: Decoded = serde_json::from_str(line)
        .map_err(|error| error.to_string().replace(" at line 1 column", " at column"))?;
    if let Some(schema) = fields.schema.filter(|schema| schema != SCHEMA) {
        return Err(format!("the schema is {schema:?}, expected {SCHEMA:?}"));
    }
    let mut message = Message::default();
    message.value = match (fields.text, fields.base64) {
        (text, None) if fields.null && text.as_ref().is_none_or(String::is_empty) => None,
        _ if fields.null => return Err("a null record cannot have a value".into()),
        (Some(text), None) => Some(text.into()),
        (None, Some(base64)) => Some(Field::Binary { base64 }.bytes()?),
        _ => return Err("expected exactly one of the fields `text` and `base64`".into()),
    };
    message.key = fields.key.map(Field::bytes).transpose()?;
    message.timestamp = fields.timestamp_ms;
    for (name, value) in fields.headers {
        message
            .headers
            .push((name.bytes()?, value.map(Field::bytes).transpose()?));
    }
    Ok(message)
}

/// Whether a line is the output of `read -o json`.
pub(super) fn is_encoded(line: &[u8]) -> bool {
    line.starts_with(format!("{{\"schema\":\"{SCHEMA}\"").as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_records_round_trip_and_truncated_lines_are_refused() {
        let mut random = fastrand::Rng::with_seed(1);
        for case in 0..2_000 {
            let most = if case % 2 == 0 { 127 } else { 255 };
            let record: Vec<u8> = (0..random.usize(..40))
                .map(|_| random.u8(..=most))
                .collect();
            let mut record = Message::new(record);
            if random.bool() {
                let field = record.value.take_if(|_| random.bool());
                record
                    .headers
                    .push((field.clone().unwrap_or_default(), field.clone()));
                (record.key, record.timestamp) = (field, Some(random.i64(..)));
            }
            let line = encode(random.u64(..), &record).into_bytes();
            assert!(!line.contains(&b'\n') && is_encoded(&line));
            assert_eq!(decode(&line), Ok(record));
            assert!(decode(&line[..random.usize(..line.len())]).is_err());
        }
    }

    #[test]
    fn edited_lines_are_accepted_unless_data_would_be_lost() {
        for line in [
            "\u{feff}{\"text\":\"a\"}\r",
            r#" { "offset": 7, "text": null, "base64": "YQ==" } "#,
        ] {
            assert_eq!(decode(line.as_bytes()), Ok("a".into()));
        }
        for (line, cause) in [
            (&br#"{"text":"a","user":1}"#[..], "unknown field `user`"),
            (br#"{"text":"a","text":"b"}"#, "duplicate field"),
            (br#"{"text":"a"}{"text":"b"}"#, "trailing characters"),
            (br#"{"text":"a","base64":"YQ=="}"#, "exactly one"),
            (br#"{"offset":"1"}"#, "exactly one"),
            (br#"{"base64":"!"}"#, "invalid base64"),
            (br#"{"schema":"other","text":"a"}"#, "the schema is"),
            (br#"[null,null,"a",null]"#, "object per line"),
            (b"{\"text\":\"\xe9\"}", "not UTF-8"),
            (b"\xff\xfe{\0", "UTF-16"),
        ] {
            let error = decode(line).expect_err(cause);
            assert!(error.contains(cause), "{error}");
        }
    }
}
