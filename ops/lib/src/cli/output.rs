//! Text, table and JSON output.
//!
//! Avoids `println!`, which panics on a closed pipe. Uses no colour, so NO_COLOR needs no handling.

use std::io::{self, BufWriter, StdoutLock, Write};
use std::os::fd::AsFd;

use clap::ValueEnum;
use comfy_table::{ContentArrangement, Table};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::retry_on_intr;
use serde::{Serialize, Serializer};

use crate::cli::exit::{Exit, Failure};
use crate::cli::{logging, streams};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Output {
    // Not doc comments, which clap would add to every help page. Tables may change in any version.
    Table,
    // One document with a "schema"; fields are only ever added.
    Json,
}

/// Whether stdout still has a reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Reader {
    Present,
    /// The pipe was closed, as by `head`. This is not an error.
    Gone,
}

/// A `u64` serialised as a string, because jq and browsers round numbers above 2^53.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Wide(pub u64);

impl Serialize for Wide {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

/// Writes `text` and flushes it.
pub fn print(text: &str) -> Result<Reader, Failure> {
    if streams::STDOUT.offer(text) {
        return Ok(Reader::Present);
    }
    let mut stdout = Blocking(io::stdout().lock());
    written(stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()))
}

/// Writes indented JSON and a newline.
pub fn print_json(document: &impl Serialize) -> Result<Reader, Failure> {
    let text = serde_json::to_string_pretty(document)
        .map_err(|error| Failure::new(Exit::Internal, format!("cannot write JSON: {error}")))?;
    print(&format!("{text}\n"))
}

/// Classifies the result of a write to stdout.
pub fn written(result: io::Result<()>) -> Result<Reader, Failure> {
    match result {
        Ok(()) => Ok(Reader::Present),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(Reader::Gone),
        Err(error) => Err(Failure::new(Exit::Internal, format!("cannot write to stdout: {error}"))
            .fix("check whether stdout is closed or goes to a full disk")),
    }
}

/// Waits for a slow reader even if the parent process left the descriptor in non-blocking mode.
#[derive(Debug)]
pub(crate) struct Blocking<W>(pub(crate) W);

impl<W: AsFd> Blocking<W> {
    fn retry<T>(&mut self, operation: impl Fn(&mut W) -> io::Result<T>) -> io::Result<T> {
        loop {
            match operation(&mut self.0) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    retry_on_intr(|| poll(&mut [PollFd::new(&self.0, PollFlags::OUT)], None))?;
                }
                result => return result,
            }
        }
    }
}

impl<W: AsFd + Write> Write for Blocking<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.retry(|out| out.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.retry(W::flush)
    }
}

/// Writes records to stdout through a buffer.
#[derive(Debug)]
pub(crate) struct RecordWriter {
    out: BufWriter<Blocking<StdoutLock<'static>>>,
    raw: bool,
}

impl RecordWriter {
    /// Ends each record with a newline unless `raw`.
    pub(crate) fn new(raw: bool) -> Self {
        Self { out: BufWriter::with_capacity(128 << 10, Blocking(io::stdout().lock())), raw }
    }

    pub(crate) fn write(&mut self, record: &[u8]) -> Result<Reader, Failure> {
        let end: &[u8] = if self.raw { b"" } else { b"\n" };
        written(self.out.write_all(record).and_then(|()| self.out.write_all(end)))
    }

    pub(crate) fn flush(&mut self) -> Result<Reader, Failure> {
        written(self.out.flush())
    }
}

/// Writes a line to stderr, or to the server log if there is one.
pub fn message(text: impl std::fmt::Display) {
    let text = text.to_string();
    if !logging::log(&text) {
        streams::write_stderr(&(text + "\n"));
    }
}

/// The program name as invoked, so that suggested commands can be pasted.
pub fn program() -> String {
    std::env::args_os().next().map_or("ringwood".into(), |it| it.to_string_lossy().into())
}

/// An empty table without borders.
pub fn table(heading: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(comfy_table::presets::NOTHING);
    table.set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(heading);
    table
}

/// Renders a table with two spaces between columns and no trailing spaces.
pub fn table_text(table: &mut Table) -> String {
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table.lines().map(|line| format!("{}\n", line.trim_end())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_non_blocking_pipe_loses_nothing() {
        let (reader, writer) = io::pipe().expect("a pipe");
        rustix::io::ioctl_fionbio(&writer, true).expect("a pipe");
        let read = std::thread::spawn(|| io::read_to_string(reader));
        let text = "line\n".repeat(1 << 20);
        Blocking(writer).write_all(text.as_bytes()).expect("the write blocks instead of failing");
        assert!(read.join().expect("no panic").expect("text") == text);
    }

    #[test]
    fn a_wide_number_is_a_string_in_json() {
        let text = serde_json::to_string(&[Some(Wide(u64::MAX)), None]).expect("plain data");
        assert_eq!(text, "[\"18446744073709551615\",null]");
    }

    #[test]
    fn closed_pipe_is_ignored_but_full_disk_fails() {
        let gone = written(Err(io::ErrorKind::BrokenPipe.into()));
        assert_eq!(gone.expect("not a failure"), Reader::Gone);
        let full = written(Err(io::ErrorKind::StorageFull.into()));
        assert_eq!(full.expect_err("a failure").exit(), Exit::Internal);
    }

    #[test]
    fn a_table_has_no_trailing_spaces() {
        let mut table = table(&["NODE", "STATE"]);
        table.add_row(["node-1", "up"]).add_row(["n", ""]);
        assert_eq!(table_text(&mut table), "NODE    STATE\nnode-1  up\nn\n");
    }
}
