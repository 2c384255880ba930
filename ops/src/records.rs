//! Record input (lines of a stream, or generated) and output.
//!
//! Lines are slices of the read buffer and may contain any bytes. The final newline is optional.

use ringwood_net::client::Message;
mod json;
mod printer;

use std::io;

use bytes::{Buf, Bytes, BytesMut};
use ringwood_core::limits::RECORD_SIZE_MAX;
use tokio::io::{AsyncRead, AsyncReadExt};

pub(crate) use printer::Printer;

use crate::cli::output;

/// What a line of input holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Format {
    // The record itself.
    Lines,
    // The record as `read -o json` prints it.
    Json,
}

/// Size of one read from the stream.
const CHUNK_SIZE: usize = 256 << 10;

/// Why reading records from a stream failed.
#[derive(Debug)]
pub(crate) enum LineError {
    /// The line with this one-based number exceeds the record size limit.
    TooLong(u64),
    /// The line with this one-based number is not a JSON record, and the cause.
    Invalid(u64, String),
    /// The stream ended within the records that were to be skipped.
    TooShort,
    /// The stream could not be read.
    Read(io::Error),
}

/// The lines of a stream.
#[derive(Debug)]
pub(crate) struct Lines<R> {
    stream: R,
    buffer: BytesMut,
    /// Bytes at the buffer's start that are known to hold no newline.
    searched: usize,
    ended: bool,
    line_count: u64,
    format: Format,
    /// Records still to be skipped.
    skip: u64,
}

impl<R: AsyncRead + Unpin> Lines<R> {
    /// The records of `stream`, without the first `skip`.
    pub(crate) fn new(stream: R, format: Format, skip: u64) -> Self {
        Self {
            stream,
            buffer: BytesMut::new(),
            searched: 0,
            ended: false,
            line_count: 0,
            format,
            skip,
        }
    }

    /// The next record, if it is available without reading.
    pub(crate) fn take_ready(&mut self) -> Result<Option<Message>, LineError> {
        while let Some(line) = self.take_line()? {
            let number = self.line_count;
            let record = match self.format {
                Format::Json if json::trim(&line).is_empty() => continue,
                _ if self.skip > 0 => {
                    self.skip -= 1;
                    continue;
                }
                Format::Json => {
                    json::decode(&line).map_err(|why| LineError::Invalid(number, why))?
                }
                Format::Lines => {
                    if number == 1 && json::is_encoded(&line) {
                        output::message(
                            "note: storing each line as it is; --input json decodes 'read -o json'",
                        );
                    }
                    Message::new(line)
                }
            };
            if record.size() > RECORD_SIZE_MAX {
                return Err(LineError::TooLong(number));
            }
            return Ok(Some(record));
        }
        if self.ended && self.skip > 0 {
            return Err(LineError::TooShort);
        }
        Ok(None)
    }

    /// The next line without its newline, if it is available without reading.
    fn take_line(&mut self) -> Result<Option<Bytes>, LineError> {
        let size_max = match self.format {
            Format::Lines => RECORD_SIZE_MAX,
            Format::Json => json::LINE_SIZE_MAX,
        };
        assert!(
            self.searched <= self.buffer.len(),
            "the search position is beyond the buffer"
        );
        let newline = self.buffer[self.searched..]
            .iter()
            .position(|byte| *byte == b'\n');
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
                if self.searched > size_max {
                    return Err(LineError::TooLong(self.line_count + 1));
                }
                return Ok(None);
            }
        };
        self.searched = 0;
        self.line_count += 1;
        if line.len() > size_max {
            return Err(LineError::TooLong(self.line_count));
        }
        Ok(Some(line))
    }

    /// Whether the stream has reached EOF. Records may still be buffered.
    pub(crate) fn is_ended(&self) -> bool {
        self.ended
    }

    /// Reads another chunk. Cancel safe.
    pub(crate) async fn fill(&mut self) -> Result<(), LineError> {
        if !self.ended {
            self.buffer.reserve(CHUNK_SIZE);
            let size = self
                .stream
                .read_buf(&mut self.buffer)
                .await
                .map_err(LineError::Read)?;
            self.ended = size == 0;
        }
        Ok(())
    }
}

/// Generated records: the sequence number, a space, then printable padding.
#[derive(Debug)]
pub(crate) struct Generated {
    next: u64,
    count: u64,
    size: usize,
}

impl Generated {
    /// `count` records of `size` bytes. `None` if the highest number would not fit that size.
    pub(crate) fn new(count: u64, size: usize) -> Option<Self> {
        let digits = count.saturating_sub(1).to_string().len();
        (size >= digits).then_some(Self {
            next: 0,
            count,
            size,
        })
    }

    /// Leaves out the first `skip` records.
    pub(crate) fn starting_at(mut self, skip: u64) -> Self {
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
        let filling = (b'a'..=b'z').cycle().skip((self.next % 26) as usize);
        let missing = self.size - record.len();
        record.extend(filling.take(missing));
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
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .expect("a runtime");
        runtime.block_on(async {
            let mut lines = Lines::new(Pieces { bytes, size }, Format::Lines, 0);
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
            assert_eq!(
                lines(text, size).expect("readable"),
                expected,
                "pieces of {size}"
            );
        }
        assert!(lines(b"", 1).expect("readable").is_empty());
        assert_eq!(lines(b"\n", 1).expect("readable"), [Bytes::new()]);
    }

    #[test]
    fn a_line_above_the_limit_is_refused_and_one_at_the_limit_is_not() {
        let mut text = vec![b'x'; RECORD_SIZE_MAX];
        assert_eq!(lines(&text, 100_000).expect("at the limit").len(), 1);
        text.push(b'\n');
        assert_eq!(lines(&text, 100_000).expect("at the limit").len(), 1);
        text.insert(0, b'\n');
        text.insert(1, b'x');
        assert!(matches!(lines(&text, 100_000), Err(LineError::TooLong(2))));
        text.pop();
        assert!(matches!(
            lines(&text, text.len()),
            Err(LineError::TooLong(2))
        ));
    }

    #[test]
    fn generated_records_are_printable_numbered_and_of_one_size() {
        let records: Vec<_> = Generated::new(12, 8).expect("they fit").collect();
        assert_eq!(records[0], "0 abcdef");
        assert_eq!(records[11], "11 lmnop");
        assert_eq!(
            Generated::new(11, 2)
                .expect("they fit")
                .last()
                .expect("some"),
            "10"
        );
        assert!(Generated::new(11, 1).is_none());
        assert_eq!(Generated::new(0, 1).expect("none fits").count(), 0);
    }
}
