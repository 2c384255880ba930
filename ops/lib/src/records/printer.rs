//! Prints records for `read`, `tail` and `topic consume`.

use std::borrow::Cow;
use std::io::{self, IsTerminal};

use ringwood_kafka::topic::partition_of;
use ringwood_net::client::{Message, StoredMessage};

use super::json;
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::{Output, Reader, RecordWriter};
use crate::cli::template::Template;

/// Writes records to stdout in the requested form.
#[derive(Debug)]
pub struct Printer {
    out: RecordWriter,
    output: Output,
    /// Escape control characters, so that a record cannot send commands to the terminal.
    escapes: bool,
    /// Set if the logs are partitions of a topic.
    template: Option<Template>,
}

impl Printer {
    /// A printer for the given `--output` and `--raw`.
    pub fn new(output: Output, raw: bool) -> Result<Self, Failure> {
        if raw && output == Output::Json {
            return Err(Failure::new(Exit::Usage, "--raw cannot be used with -o json")
                .fix("leave out --raw; JSON keeps every byte of a record"));
        }
        Ok(Self {
            out: RecordWriter::new(raw),
            output,
            escapes: !raw && io::stdout().is_terminal(),
            template: None,
        })
    }

    /// A printer for partitions. JSON gets their topic and number, and text follows the template.
    pub fn for_topic(output: Output, template: Template) -> Self {
        Self {
            out: RecordWriter::new(output == Output::Table),
            output,
            escapes: io::stdout().is_terminal(),
            template: Some(template),
        }
    }

    /// Writes and flushes records. Blocks for as long as stdout is full.
    pub fn print(&mut self, log: &str, records: &[StoredMessage]) -> Result<Reader, Failure> {
        let topic = self.template.as_ref().zip(partition_of(log));
        let copy = |out: &mut Vec<u8>, bytes: &[u8]| match self.escapes {
            true => out.extend(render_escaped(bytes).bytes()),
            false => out.extend_from_slice(bytes),
        };
        for stored in records {
            let value = stored.message.value.as_deref().unwrap_or_default();
            let line = match topic {
                Some((template, partition)) if self.output == Output::Table => {
                    let mut line = Vec::new();
                    template.render(partition, stored, copy, &mut line);
                    Cow::Owned(line)
                }
                _ if self.output == Output::Json => {
                    let mut line = render_json(stored.offset, &stored.message, self.escapes);
                    if let Some((_, (topic, index))) = topic {
                        // A log's name needs no escapes.
                        line.pop();
                        line += &format!(r#","topic":"{topic}","partition":{index}}}"#);
                    }
                    Cow::Owned(line.into_bytes())
                }
                _ if self.escapes => Cow::Owned(render_escaped(value).into_bytes()),
                _ => Cow::Borrowed(value),
            };
            if self.out.write(&line)? == Reader::Gone {
                return Ok(Reader::Gone);
            }
        }
        self.out.flush()
    }
}

fn render_escaped(value: &[u8]) -> String {
    escape(value, |c| match c {
        '\t' => c.to_string(),
        ..='\x7f' => (c as u8).escape_ascii().to_string(),
        _ => c.escape_unicode().to_string(),
    })
}

fn render_json(offset: u64, message: &Message, escapes: bool) -> String {
    let line = json::encode(offset, message);
    match escapes {
        // JSON itself leaves DEL and the C1 controls unescaped.
        true => escape(line.as_bytes(), |c| format!("\\u{:04x}", u32::from(c))),
        false => line,
    }
}

/// Replaces control characters using `control`, and bytes that are not UTF-8 with `\xNN`.
fn escape(bytes: &[u8], control: impl Fn(char) -> String) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if c.is_control() {
                text.push_str(&control(c));
            } else {
                text.push(c);
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_terminal_gets_no_control_characters() {
        let shown = |bytes: &'static [u8], output| match output {
            Output::Table => render_escaped(bytes),
            Output::Json => render_json(3, &Message::new(bytes), true),
        };
        let text = "é\t\x1b[2J\r\n\x7f\u{9b}".as_bytes();
        assert_eq!(shown(text, Output::Table), "é\t\\x1b[2J\\r\\n\\x7f\\u{9b}");
        assert_eq!(shown(b"a\xff\x9b", Output::Table), r"a\xff\x9b");
        let line = shown(text, Output::Json);
        assert!(!line.contains(char::is_control), "{line:?}");
        assert_eq!(json::decode(line.as_bytes()), Ok(text.into()));
    }
}
