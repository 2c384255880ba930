//! Record input (lines of a stream, or generated) and output.
//!
//! Input is text in UTF-8, or in UTF-16 with a byte order mark, unless it is raw. The final newline is optional.

mod json;
mod printer;

use std::io;

use bytes::{Buf, Bytes, BytesMut};
use encoding_rs::{Decoder, DecoderResult, UTF_8};
use ringwood_core::limits::LARGE_RECORD_SIZE_MAX;
use ringwood_net::client::Message;
use ringwood_net::text::binary_format;
use tokio::io::{AsyncRead, AsyncReadExt};

pub use printer::Printer;

use crate::cli::output;

/// What a line of input holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    // The record itself, as text.
    Lines,
    // The record itself, with every byte but the newline.
    #[value(skip)]
    Raw,
    // The record as `read -o json` prints it.
    Json,
}

/// Size of one read from the stream.
const CHUNK_SIZE: usize = 256 << 10;
/// Stands for input that could not be decoded. No UTF-8 has this byte, so only its own record is refused.
const MALFORMED: u8 = 0xff;
/// Files that were joined have a byte order mark at the start of each.
const MARK: &[u8] = "\u{feff}".as_bytes();

/// Why reading records from a stream failed.
#[derive(Debug)]
pub enum LineError {
    /// The line with this one-based number exceeds the record size limit.
    TooLong(u64),
    /// This line exceeds the log's limit, which is the second number.
    AboveLimit(u64, u64),
    /// The line with this one-based number is not a JSON record, and the cause.
    Invalid(u64, String),
    /// The line with this one-based number is not a line of text: the cause, and what to do.
    NotText(u64, &'static str, &'static str),
    /// The stream is a file of this format.
    Binary(&'static str),
    /// The stream ended within the records that were to be skipped.
    TooShort,
    /// The stream could not be read.
    Read(io::Error),
}

/// The lines of a stream.
#[derive(Debug)]
pub struct Lines<R> {
    stream: R,
    buffer: BytesMut,
    /// Bytes at the buffer's start that are known to hold no newline.
    searched: usize,
    ended: bool,
    line_count: u64,
    format: Format,
    /// Records still to be skipped.
    skip: u64,
    objects: Box<json::Objects>,
    /// `None` for raw input.
    decoder: Option<Box<Decoder>>,
    /// The chunk that is being decoded.
    undecoded: BytesMut,
    is_at_start: bool,
}

impl<R: AsyncRead + Unpin> Lines<R> {
    /// The records of `stream`, without the first `skip`.
    pub fn new(stream: R, format: Format, skip: u64) -> Self {
        Self {
            stream,
            buffer: BytesMut::new(),
            searched: 0,
            ended: false,
            line_count: 0,
            format,
            skip,
            objects: Box::default(),
            decoder: (format != Format::Raw).then(|| Box::new(UTF_8.new_decoder())),
            undecoded: BytesMut::new(),
            is_at_start: true,
        }
    }

    /// The next record, if it is available without reading.
    pub(crate) fn take_ready(&mut self) -> Result<Option<Message>, LineError> {
        while self.skip > 0 {
            let is_skipped = match self.format {
                Format::Lines | Format::Raw => self.take_line()?.is_some(),
                Format::Json => self.objects.skip(&mut self.buffer, self.ended)?,
            };
            match is_skipped {
                true => self.skip -= 1,
                false if self.ended => return Err(LineError::TooShort),
                false => return Ok(None),
            }
        }
        if self.format == Format::Json {
            return self.objects.take(&mut self.buffer, self.ended);
        }
        let Some(line) = self.take_line()? else {
            return Ok(None);
        };
        if self.format == Format::Lines {
            check_text(&line, self.line_count)?;
        }
        Ok(Some(Message::new(line)))
    }

    /// The next line without its newline, if it is available without reading.
    fn take_line(&mut self) -> Result<Option<Bytes>, LineError> {
        assert!(self.searched <= self.buffer.len(), "the search position is beyond the buffer");
        let newline = memchr::memchr(b'\n', &self.buffer[self.searched..]);
        let mut line = match newline {
            Some(at) => {
                let line = self.buffer.split_to(self.searched + at).freeze();
                self.buffer.advance(1);
                line
            }
            None if self.ended && !self.buffer.is_empty() => self.buffer.split().freeze(),
            None => {
                self.searched = self.buffer.len();
                // Fail before reading the whole line, which may never end.
                if self.searched > MARK.len() + LARGE_RECORD_SIZE_MAX + b"\r".len() {
                    return Err(LineError::TooLong(self.line_count + 1));
                }
                return Ok(None);
            }
        };
        self.searched = 0;
        self.line_count += 1;
        if self.format == Format::Lines {
            let text = line.strip_prefix(MARK).unwrap_or(&line);
            line = line.slice_ref(text.strip_suffix(b"\r").unwrap_or(text));
        }
        if line.len() > LARGE_RECORD_SIZE_MAX {
            return Err(LineError::TooLong(self.line_count));
        }
        Ok(Some(line))
    }

    /// The line on which the last record ended.
    pub fn line(&self) -> u64 {
        match self.format {
            Format::Lines | Format::Raw => self.line_count,
            Format::Json => self.objects.line(),
        }
    }

    /// Whether the stream has reached EOF. Records may still be buffered.
    pub(crate) fn is_ended(&self) -> bool {
        self.ended
    }

    /// Reads another chunk. Cancel safe.
    pub(crate) async fn fill(&mut self) -> Result<(), LineError> {
        if self.ended {
            return Ok(());
        }
        let target = if self.decoder.is_some() { &mut self.undecoded } else { &mut self.buffer };
        target.reserve(CHUNK_SIZE);
        let size = self.stream.read_buf(target).await;
        self.ended = size.map_err(LineError::Read)? == 0;
        let Some(decoder) = &mut self.decoder else {
            return Ok(());
        };
        if std::mem::take(&mut self.is_at_start)
            && let Some(format) = binary_format(&self.undecoded)
        {
            return Err(LineError::Binary(format));
        }
        let mut text = [0; 16 << 10];
        loop {
            let (result, read, written) =
                decoder.decode_to_utf8_without_replacement(&self.undecoded, &mut text, self.ended);
            self.undecoded.advance(read);
            self.buffer.extend_from_slice(&text[..written]);
            match result {
                DecoderResult::InputEmpty => return Ok(()),
                DecoderResult::OutputFull => {}
                DecoderResult::Malformed(..) => self.buffer.extend_from_slice(&[MALFORMED]),
            }
        }
    }
}

/// Refuses a decoded line that is not text, and a first line that shows that the lines are not the records.
fn check_text(line: &[u8], number: u64) -> Result<(), LineError> {
    let refuse = |cause, fix| Err(LineError::NotText(number, cause, fix));
    match memchr::memchr2(MALFORMED, 0, line).map(|at| line[at]) {
        Some(MALFORMED) => {
            return refuse("is not valid UTF-8 or UTF-16", "save the input as UTF-8");
        }
        Some(_) => {
            let cause =
                "has a zero byte, as in binary data, UTF-32, or UTF-16 without a byte order mark";
            return refuse(cause, "save the input as UTF-8");
        }
        None => {}
    }
    if number > 1 {
        return Ok(());
    }
    if line.contains(&b'\r') {
        return refuse(
            "has a carriage return without a line feed",
            "end the lines with LF or CRLF",
        );
    }
    if matches!(line.trim_ascii(), b"{" | b"[") {
        return refuse("starts JSON that spans lines", "join them with 'jq -c'");
    }
    if json::is_encoded(line) {
        output::message("note: storing each line as it is; --input json decodes 'read -o json'");
    }
    Ok(())
}

/// Generated records: the sequence number, a space, then printable padding.
#[derive(Debug)]
pub struct Generated {
    next: u64,
    count: u64,
    size: usize,
}

impl Generated {
    /// `count` records of `size` bytes. `None` if the highest number would not fit that size.
    pub fn new(count: u64, size: usize) -> Option<Self> {
        let digits = count.saturating_sub(1).to_string().len();
        (size >= digits).then_some(Self { next: 0, count, size })
    }

    /// Leaves out the first `skip` records.
    pub fn starting_at(mut self, skip: u64) -> Self {
        self.next = skip.min(self.count);
        self
    }
}

impl Iterator for Generated {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        if self.next == self.count {
            return None;
        }
        let mut record = self.next.to_string().into_bytes();
        if record.len() < self.size {
            record.push(b' ');
        }
        // The padding is shifted per record, so that mixed-up records differ throughout.
        let mut shift = (self.next % 26) as usize;
        while record.len() < self.size {
            let letters = &b"abcdefghijklmnopqrstuvwxyz"[std::mem::take(&mut shift)..];
            record.extend_from_slice(&letters[..letters.len().min(self.size - record.len())]);
        }
        self.next += 1;
        assert_eq!(record.len(), self.size, "wrong record size");
        Some(record.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A stream that yields its bytes in pieces of a fixed size.
    struct Pieces<'a> {
        bytes: &'a [u8],
        size: usize,
    }

    impl AsyncRead for Pieces<'_> {
        fn poll_read(
            mut self: std::pin::Pin<&mut Self>,
            _: &mut std::task::Context<'_>,
            out: &mut tokio::io::ReadBuf<'_>,
        ) -> std::task::Poll<io::Result<()>> {
            let size = self.size.min(self.bytes.len()).min(out.remaining());
            let (piece, rest) = self.bytes.split_at(size);
            out.put_slice(piece);
            self.bytes = rest;
            std::task::Poll::Ready(Ok(()))
        }
    }

    fn lines(bytes: &[u8], size: usize) -> Result<Vec<Bytes>, LineError> {
        records(bytes, size, Format::Raw, 0)
    }

    fn records(
        bytes: &[u8],
        size: usize,
        format: Format,
        skip: u64,
    ) -> Result<Vec<Bytes>, LineError> {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        runtime.block_on(async {
            let mut lines = Lines::new(Pieces { bytes, size }, format, skip);
            let mut all = Vec::new();
            loop {
                lines.fill().await?;
                while let Some(line) = lines.take_ready()? {
                    all.extend(line.value);
                }
                if lines.is_ended() {
                    return Ok(all);
                }
            }
        })
    }

    #[test]
    fn raw_lines_are_the_bytes_between_newlines_however_they_arrive() {
        let text = b"one\n\n\xff\x00\r\nlast";
        let expected: [&[u8]; 4] = [b"one", b"", b"\xff\x00\r", b"last"];
        for size in 1..=text.len() {
            assert_eq!(lines(text, size).expect("readable"), expected, "pieces of {size}");
        }
        assert!(lines(b"", 1).expect("readable").is_empty());
        assert_eq!(lines(b"\n", 1).expect("readable"), [Bytes::new()]);
    }

    #[test]
    fn text_gives_the_same_records_however_it_was_saved() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..1_000 {
            let pieces = ["", "k:", " ", "é", "\u{a0a}", "🌲"];
            let lines: Vec<String> = (0..random.usize(1..5))
                .map(|_| (0..3).filter_map(|_| random.choice(pieces)).collect())
                .collect();
            let end = ["\n", "\r\n"][random.usize(..2)];
            let joint = [end.to_owned(), format!("{end}\u{feff}")];
            let text = lines.join(&joint[random.usize(..2)]) + end;
            let marked = format!("\u{feff}{text}");
            let bytes: Vec<u8> = match random.usize(..4) {
                0 => marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                1 => marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
                2 => marked.into(),
                _ => text.into(),
            };
            let found = records(&bytes, random.usize(1..20), Format::Lines, 0);
            assert_eq!(found.expect("it is text"), lines, "{bytes:x?}");
        }
    }

    #[test]
    fn what_is_not_lines_of_text_is_refused_with_its_cause() {
        let read = |bytes, skip| records(bytes, 100, Format::Lines, skip);
        for (bytes, cause) in [
            (&b"\x1f\x8b\x08\0"[..], "gzip"),
            (b"a\ncaf\xe9\n", "(2, \"is not valid UTF-8"),
            (b"\xff\xfea\0b", "is not valid"),
            (b"a\0\n\0", "zero byte"),
            (b"\xff\xfe\0\0a\0\0\0", "UTF-32"),
            (b"a\rb\r", "carriage return"),
            (b"{\r\n}\r\n", "JSON"),
        ] {
            let error = format!("{:?}", read(bytes, 0).expect_err(cause));
            assert!(error.contains(cause), "{error}");
        }
        assert_eq!(read(b"caf\xe9\n{\n1%\r2%", 1).expect("the rest is text"), ["{", "1%\r2%"]);
    }

    #[test]
    fn json_records_are_the_same_in_every_layout_and_encoding() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..1_000 {
            let pieces = ["}", "\"", "\n", "]", "é", "🌲", "\\", "\u{feff}"];
            let values: Vec<String> = (0..random.usize(1..4))
                .map(|_| (0..4).filter_map(|_| random.choice(pieces)).collect())
                .collect();
            let objects = values.iter().map(|it| {
                let object = serde_json::json!({"text": it, "offset": -1.5e-30, "null": false});
                [format!("{object}"), format!("{object:#}")][random.usize(..2)].clone()
            });
            let objects: Vec<_> = objects.collect();
            let text = match random.usize(..4) {
                0 => objects.concat(),
                1 => format!("\u{feff}{}", objects.join("\n").replace('\n', "\r\n")),
                2 => format!("[\n{}\n]\n", objects.join(",\n")),
                _ => objects.join("\n\n  ").replace('🌲', "\\ud83c\\udf32"),
            };
            let bytes: Vec<u8> = match random.usize(..3) {
                0 => format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
                1 => format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_be_bytes).collect(),
                _ => text.clone().into(),
            };
            let (size, skip) = (random.usize(1..50), random.usize(..=values.len()));
            let found = records(&bytes, size, Format::Json, skip as u64).expect(&text);
            assert_eq!(found, values[skip..], "{text}");
            let cut = &bytes[..bytes.len() - if text.ends_with('\n') { 5 } else { 1 }];
            assert!(records(cut, size, Format::Json, 0).is_err(), "{text}");
        }
    }

    #[test]
    fn a_line_that_is_not_json_can_be_skipped() {
        for bad in ["oops", "[1]", "{\"text\":\"a\"", "{\"user\":1}"] {
            let text = format!("{bad}\n{{\"text\":\"b\"}}");
            for size in [1, 100] {
                let read = |skip| records(text.as_bytes(), size, Format::Json, skip);
                assert!(matches!(read(0), Err(LineError::Invalid(1, _))), "{bad}");
                assert_eq!(read(1).expect(bad), ["b"]);
                assert!(matches!(read(3), Err(LineError::TooShort)), "{bad}");
            }
        }
    }

    #[test]
    fn a_line_above_the_limit_is_refused_and_one_at_the_limit_is_not() {
        let mut text = vec![b'x'; LARGE_RECORD_SIZE_MAX];
        assert_eq!(lines(&text, 100_000).expect("at the limit").len(), 1);
        text.push(b'\n');
        assert_eq!(lines(&text, 100_000).expect("at the limit").len(), 1);
        text.insert(0, b'\n');
        text.insert(1, b'x');
        assert!(matches!(lines(&text, 100_000), Err(LineError::TooLong(2))));
        text.pop();
        assert!(matches!(lines(&text, text.len()), Err(LineError::TooLong(2))));
    }

    #[test]
    fn generated_records_are_printable_numbered_and_of_one_size() {
        let records: Vec<_> = Generated::new(12, 8).expect("they fit").collect();
        assert_eq!(records[0], "0 abcdef");
        assert_eq!(records[11], "11 lmnop");
        assert_eq!(Generated::new(11, 2).expect("they fit").last().expect("some"), "10");
        assert!(Generated::new(11, 1).is_none());
        assert_eq!(Generated::new(0, 1).expect("none fits").count(), 0);
    }
}
