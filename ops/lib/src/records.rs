//! Record input (lines of a stream, or generated) and output.
//!
//! Lines are slices of the read buffer and may contain any bytes. The final newline is optional.

mod json;
mod printer;

use std::io;

use bytes::{Buf, Bytes, BytesMut};
use ringwood_core::limits::LARGE_RECORD_SIZE_MAX;
use ringwood_net::client::Message;
use ringwood_net::text::{self, Wide};
use tokio::io::{AsyncRead, AsyncReadExt};

pub use printer::Printer;

use crate::cli::output;

/// What a line of input holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    // The record itself.
    Lines,
    // The record as `read -o json` prints it.
    Json,
}

/// Size of one read from the stream.
const CHUNK_SIZE: usize = 256 << 10;

/// Why reading records from a stream failed.
#[derive(Debug)]
pub enum LineError {
    /// The line with this one-based number exceeds the record size limit.
    TooLong(u64),
    /// This line exceeds the log's limit, which is the second number.
    AboveLimit(u64, u64),
    /// The line with this one-based number is not a JSON record, and the cause.
    Invalid(u64, String),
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
    encoding: Encoding,
    /// JSON input that is not converted to UTF-8 yet.
    undecoded: BytesMut,
}

/// The encoding of the input. Only JSON is converted.
#[derive(Clone, Copy, Debug)]
enum Encoding {
    Undetected,
    Unchanged,
    Wide(Wide),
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
            encoding: match format {
                Format::Lines => Encoding::Unchanged,
                Format::Json => Encoding::Undetected,
            },
            undecoded: BytesMut::new(),
        }
    }

    /// The next record, if it is available without reading.
    pub(crate) fn take_ready(&mut self) -> Result<Option<Message>, LineError> {
        while self.skip > 0 {
            let is_skipped = match self.format {
                Format::Lines => self.take_line()?.is_some(),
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
        if self.line_count == 1 {
            remarks(&line).into_iter().for_each(output::message);
        }
        Ok(Some(Message::new(line)))
    }

    /// The next line without its newline, if it is available without reading.
    fn take_line(&mut self) -> Result<Option<Bytes>, LineError> {
        assert!(self.searched <= self.buffer.len(), "the search position is beyond the buffer");
        let newline = memchr::memchr(b'\n', &self.buffer[self.searched..]);
        let line = match newline {
            Some(at) => {
                let line = self.buffer.split_to(self.searched + at).freeze();
                self.buffer.advance(1);
                line
            }
            None if self.ended && !self.buffer.is_empty() => self.buffer.split().freeze(),
            None => {
                self.searched = self.buffer.len();
                // Fail before reading the whole line, which may never end.
                if self.searched > LARGE_RECORD_SIZE_MAX {
                    return Err(LineError::TooLong(self.line_count + 1));
                }
                return Ok(None);
            }
        };
        self.searched = 0;
        self.line_count += 1;
        if line.len() > LARGE_RECORD_SIZE_MAX {
            return Err(LineError::TooLong(self.line_count));
        }
        Ok(Some(line))
    }

    /// The line on which the last record ended.
    pub fn line(&self) -> u64 {
        match self.format {
            Format::Lines => self.line_count,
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
        let target = match self.encoding {
            Encoding::Unchanged => &mut self.buffer,
            _ => &mut self.undecoded,
        };
        target.reserve(CHUNK_SIZE);
        let size = self.stream.read_buf(target).await;
        self.ended = size.map_err(LineError::Read)? == 0;
        self.convert();
        Ok(())
    }

    /// Moves the whole characters in `undecoded` to the buffer.
    fn convert(&mut self) {
        /// The longest character or byte order mark.
        const CHAR_SIZE_MAX: usize = 4;
        if let Encoding::Undetected = self.encoding
            && (self.ended || self.undecoded.len() >= CHAR_SIZE_MAX)
        {
            self.encoding =
                Wide::detect(&self.undecoded).map_or(Encoding::Unchanged, Encoding::Wide);
        }
        match self.encoding {
            Encoding::Undetected => {}
            Encoding::Unchanged => self.buffer.unsplit(self.undecoded.split()),
            Encoding::Wide(wide) => {
                let (text, size) = wide.decode(&self.undecoded);
                self.buffer.extend_from_slice(text.as_bytes());
                self.undecoded.advance(size);
                let left = self.undecoded.len();
                if left >= CHAR_SIZE_MAX || left > 0 && self.ended {
                    // No UTF-8 has this byte, so the parser fails when it gets here.
                    self.buffer.extend_from_slice(b"\xff\"");
                    self.ended = true;
                }
            }
        }
    }
}

/// Describes what the first line suggests will be stored by mistake.
fn remarks(line: &[u8]) -> Vec<String> {
    let warning = |what: &str, fix: &str| format!("warning: {what}; {fix}");
    if let Some(format) = text::binary_format(line) {
        let what = format!("the input is {format}, and is split at each newline byte");
        return vec![warning(&what, "unpack it, or save it as plain text")];
    }
    if let Some(name) = Wide::detect(line).map(Wide::name) {
        let what = format!("the input looks like {name}, and is split at each newline byte");
        return vec![warning(&what, &format!("convert it with 'iconv -f {name} -t UTF-8'"))];
    }
    let mut remarks = Vec::new();
    let rest = line.strip_prefix(b"\xef\xbb\xbf").unwrap_or(line);
    if rest.len() < line.len() {
        let what = "the first record keeps the input's byte order mark";
        remarks.push(warning(what, "remove it with 'tail -c +4'"));
    }
    if rest.ends_with(b"\r") || rest.contains(&b'\r') && str::from_utf8(rest).is_ok() {
        let what = "records end only at LF, and keep the input's carriage returns";
        let fix = match rest.iter().filter(|byte| **byte == b'\r').count() {
            1 if rest.ends_with(b"\r") => "convert CRLF with 'tr -d \"\\r\"'",
            _ => "convert CR with 'tr \"\\r\" \"\\n\"'",
        };
        remarks.push(warning(what, fix));
    }
    if json::is_encoded(rest) {
        remarks
            .push("note: storing each line as it is; --input json decodes 'read -o json'".into());
    } else if matches!(rest.trim_ascii(), b"{" | b"[") {
        let what = "the input looks like JSON that spans lines, and each line becomes a record";
        remarks.push(warning(what, "join them with 'jq -c'"));
    }
    remarks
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
        records(bytes, size, Format::Lines, 0)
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
    fn lines_are_the_bytes_between_newlines_however_they_arrive() {
        let text = b"one\n\n\xff\x00\r\nlast";
        let expected: [&[u8]; 4] = [b"one", b"", b"\xff\x00\r", b"last"];
        for size in 1..=text.len() {
            assert_eq!(lines(text, size).expect("readable"), expected, "pieces of {size}");
        }
        assert!(lines(b"", 1).expect("readable").is_empty());
        assert_eq!(lines(b"\n", 1).expect("readable"), [Bytes::new()]);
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
                0 => text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                1 => text.chars().flat_map(|it| u32::from(it).to_be_bytes()).collect(),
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
