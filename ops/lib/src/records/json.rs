//! The JSON form of a record: written by `read` and `tail`, read by `append --input json`.

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::{Buf, Bytes, BytesMut};
use ringwood_core::limits::LARGE_RECORD_SIZE_MAX;
use ringwood_net::client::Message;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use super::LineError;
use crate::cli::output::Wide;

const SCHEMA: &str = "ringwood.record/v1";

/// Longest object accepted: a record whose every byte is a `\u0000` escape, and the other fields.
const OBJECT_SIZE_MAX: usize = 6 * LARGE_RECORD_SIZE_MAX + 1024;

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
            Err(_) => Self::Binary { base64: BASE64_STANDARD.encode(bytes) },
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
    #[serde(rename = "topic")]
    _topic: Option<IgnoredAny>,
    #[serde(rename = "partition")]
    _partition: Option<IgnoredAny>,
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

/// Finds records in a stream of JSON objects. They may span lines, and may be inside arrays.
#[derive(Debug, Default)]
pub(super) struct Objects {
    /// Newlines consumed so far.
    line_count: u64,
    /// The line on which the open array starts.
    array_line: Option<u64>,
    incomplete: Incomplete,
    /// While a line that is not JSON is skipped, the bytes that are known to hold no newline.
    skipped: Option<usize>,
}

/// An object that arrives in pieces. The parser cannot resume, so it must not run for each of them.
#[derive(Debug, Default)]
struct Incomplete {
    /// The buffer's size when it was last parsed.
    parsed: usize,
    scanned: usize,
    depth: usize,
    is_in_string: bool,
}

impl Incomplete {
    /// Whether the object has ended or doubled in size. An invalid one may never end.
    fn is_worth_parsing(&mut self, buffer: &[u8]) -> bool {
        if buffer.len() > OBJECT_SIZE_MAX.min(2 * self.parsed) {
            return true;
        }
        while self.scanned < buffer.len() {
            match (buffer[self.scanned], self.is_in_string) {
                (b'\\', true) => self.scanned += 1,
                (b'"', _) => self.is_in_string ^= true,
                (b'{', false) => self.depth += 1,
                (b'}', false) if self.depth == 1 => return true,
                (b'}', false) => self.depth -= 1,
                _ => {}
            }
            self.scanned += 1;
        }
        false
    }
}

impl Objects {
    /// The line on which the last object ended.
    pub(super) fn line(&self) -> u64 {
        self.line_count + 1
    }

    /// Removes the next record from `buffer`, if it is complete.
    pub(super) fn take(
        &mut self,
        buffer: &mut BytesMut,
        is_ended: bool,
    ) -> Result<Option<Message>, LineError> {
        let Some((line, fields)) = self.take_object(buffer, is_ended)? else {
            return Ok(None);
        };
        match message(fields).map_err(|why| LineError::Invalid(line, why))? {
            record if record.size() > LARGE_RECORD_SIZE_MAX => Err(LineError::TooLong(line)),
            record => Ok(Some(record)),
        }
    }

    /// Removes the next object, or the next line if that is not JSON. False if neither is complete.
    pub(super) fn skip(
        &mut self,
        buffer: &mut BytesMut,
        is_ended: bool,
    ) -> Result<bool, LineError> {
        if self.skipped.is_none() {
            match self.take_object::<IgnoredAny>(buffer, is_ended) {
                Err(LineError::Invalid(..)) if !buffer.is_empty() => {}
                taken => return Ok(taken?.is_some()),
            }
        }
        let (line, searched) = (self.line(), self.skipped.replace(buffer.len()).unwrap_or(0));
        let size = match memchr::memchr(b'\n', &buffer[searched..]) {
            Some(at) => searched + at,
            None if is_ended => buffer.len(),
            None if buffer.len() > OBJECT_SIZE_MAX => return Err(LineError::TooLong(line)),
            None => return Ok(false),
        };
        self.array_line.take_if(|start| *start == line);
        self.advance(buffer, size);
        Ok(true)
    }

    /// The next object and its first line.
    fn take_object<T: DeserializeOwned>(
        &mut self,
        buffer: &mut BytesMut,
        is_ended: bool,
    ) -> Result<Option<(u64, T)>, LineError> {
        self.skip_separators(buffer);
        let line = self.line_count + 1;
        let invalid = |why: &str| Err(LineError::Invalid(line, why.into()));
        match buffer[..] {
            [] if is_ended && self.array_line.is_some() => {
                return invalid("the input ends within an array");
            }
            [] => return Ok(None),
            [b'{', ..] => {}
            _ => return invalid("expected a JSON object, as 'read -o json' prints it"),
        }
        if !is_ended && !self.incomplete.is_worth_parsing(buffer) {
            return Ok(None);
        }
        // The parser may take the start of a number, such as `1e-`, for an invalid one.
        let is_open = |byte: &&u8| !is_ended && b"+-.eE".contains(byte);
        let size = buffer.len() - buffer.iter().rev().take(2).take_while(is_open).count();
        let mut objects = serde_json::Deserializer::from_slice(&buffer[..size]).into_iter();
        match objects.next().expect("the buffer is not blank") {
            Ok(object) => {
                let size = objects.byte_offset();
                self.advance(buffer, size);
                Ok(Some((line, object)))
            }
            Err(error) if !error.is_eof() => invalid(&explain(&error, line)),
            Err(_) if buffer.len() > OBJECT_SIZE_MAX => Err(LineError::TooLong(line)),
            Err(_) if is_ended => invalid("the input ends within the object"),
            Err(_) => {
                self.incomplete.parsed = buffer.len();
                Ok(None)
            }
        }
    }

    fn skip_separators(&mut self, buffer: &mut BytesMut) {
        loop {
            let size = match (&buffer[..], self.array_line) {
                ([0xef, 0xbb, 0xbf, ..], _) => 3,
                ([b' ' | b'\t' | b'\r' | b'\n' | b'\x0c' | b',', ..], _) => 1,
                ([b'[', ..], None) | ([b']', ..], Some(_)) => {
                    self.array_line = self.array_line.xor(Some(self.line_count + 1));
                    1
                }
                _ => return,
            };
            self.advance(buffer, size);
        }
    }

    fn advance(&mut self, buffer: &mut BytesMut, size: usize) {
        self.line_count += buffer[..size].iter().filter(|byte| **byte == b'\n').count() as u64;
        buffer.advance(size);
        (self.incomplete, self.skipped) = Default::default();
    }
}

/// Rewords an error in the object that starts on `line`.
fn explain(error: &serde_json::Error, line: u64) -> String {
    let text = error.to_string();
    let cause = text.rsplit_once(" at line ").map_or(&*text, |it| it.0);
    let place = match error.line() as u64 {
        ..=1 => format!("at column {}", error.column()),
        within => format!("on line {}", line + within - 1),
    };
    match cause {
        "invalid unicode code point" => format!("the input is not UTF-8 {place}"),
        _ if cause.starts_with("unknown field") => {
            format!("{cause} {place}; without --input json, each line is stored as it is")
        }
        _ => format!("{cause} {place}"),
    }
}

fn message(fields: Decoded) -> Result<Message, String> {
    let is_copy = fields.schema.is_some();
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
    // A copy keeps whatever time the original has.
    if let Some(time @ 1_000_000_000..10_000_000_000) = message.timestamp
        && !is_copy
    {
        return Err(format!(
            "timestamp_ms looks like seconds; write {time}000, or add \"schema\":\"{SCHEMA}\" for a time in 1970"
        ));
    }
    for (name, value) in fields.headers {
        message.headers.push((name.bytes()?, value.map(Field::bytes).transpose()?));
    }
    Ok(message)
}

/// Whether a line is the output of `read -o json`.
pub(super) fn is_encoded(line: &[u8]) -> bool {
    line.starts_with(format!("{{\"schema\":\"{SCHEMA}\"").as_bytes())
}

#[cfg(test)]
pub(super) fn decode(text: &[u8]) -> Result<Message, String> {
    let record = Objects::default().take(&mut text.into(), true);
    record.map_err(|error| format!("{error:?}"))?.ok_or("empty".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_records_round_trip_and_truncated_lines_are_refused() {
        let mut random = fastrand::Rng::with_seed(1);
        for case in 0..2_000 {
            let most = if case % 2 == 0 { 127 } else { 255 };
            let record: Vec<u8> = (0..random.usize(..40)).map(|_| random.u8(..=most)).collect();
            let mut record = Message::new(record);
            if random.bool() {
                let field = record.value.take_if(|_| random.bool());
                record.headers.push((field.clone().unwrap_or_default(), field.clone()));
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
        for line in
            ["\u{feff}{\"text\":\"a\"}\r", r#" { "offset": 7, "text": null, "base64": "YQ==" } "#]
        {
            assert_eq!(decode(line.as_bytes()), Ok("a".into()));
        }
        let mut early = Message::new("a");
        early.timestamp = Some(1_738_324_800);
        assert_eq!(decode(encode(0, &early).as_bytes()), Ok(early));
        for (line, cause) in [
            (&br#"{"text":"a","user":1}"#[..], "unknown field `user`"),
            (br#"{"text":"a","text":"b"}"#, "duplicate field"),
            (b"\n{\"text\":\"a\"\n{", "(2, \"expected `,` or `}` on line 3"),
            (br#"{"text":"a","base64":"YQ=="}"#, "exactly one"),
            (br#"{"offset":"1"}"#, "exactly one"),
            (br#"{"base64":"!"}"#, "invalid base64"),
            (br#"{"schema":"other","text":"a"}"#, "the schema is"),
            (br#"[null,null,"a",null]"#, "a JSON object"),
            (b"{\"text\":\"\xe9\"}", "not UTF-8"),
            (br#"{"text":"a","timestamp_ms":1738324800}"#, "looks like seconds"),
            (b"[", "within an array"),
        ] {
            let error = decode(line).expect_err(cause);
            assert!(error.contains(cause), "{error}");
        }
    }

    #[test]
    fn an_object_in_pieces_is_parsed_a_few_times_and_taken_with_its_last_byte() {
        let text = r#"}\"{\\}"#.repeat(1000);
        let text = format!(r#"{{"offset":-1.5e-3,"key":{{"base64":""}},"text":"{text}"}}"#);
        let (mut objects, mut buffer, mut sizes) = (Objects::default(), BytesMut::new(), vec![]);
        for (at, byte) in text.bytes().enumerate() {
            buffer.extend([byte]);
            let record = objects.take(&mut buffer, false).unwrap();
            assert_eq!(record.is_some(), at + 1 == text.len());
            sizes.push(objects.incomplete.parsed);
        }
        sizes.dedup();
        assert!(sizes.iter().sum::<usize>() < 2 * text.len());
    }
}
