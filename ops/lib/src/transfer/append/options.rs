//! The flags of `append` for conditions, batches and record attributes.

use bytes::Bytes;
use ringwood_net::client::{Batch, Message};

use crate::cli::time::{self, parse_time};
use crate::cli::units::parse_count;

#[derive(Debug, clap::Args)]
pub struct Options {
    /// Fencing token; the log then refuses appends with a lower token or none
    #[arg(long, value_name = "TOKEN", value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) fence: Option<u64>,
    /// Store all records at adjacent offsets, or none; at most 1 MiB, unless a record is larger
    #[arg(long)]
    atomic: bool,
    /// Append only if the log ends at OFFSET; implies --atomic
    #[arg(long, value_name = "OFFSET", value_parser = parse_count::<u64>)]
    pub(super) if_end: Option<u64>,
    /// Append under this producer id, so that repeating the command stores nothing twice; implies
    /// --atomic
    #[arg(long, value_name = "ID", requires = "sequence")]
    pub(super) producer: Option<u64>,
    /// The producer's epoch; a higher one fences a lower
    #[arg(long, value_name = "N", requires = "producer", default_value_t = 0)]
    pub(super) epoch: u32,
    /// The number of records that the producer has stored in this epoch
    #[arg(long, value_name = "N", requires = "producer", value_parser = parse_count::<u64>)]
    pub(super) sequence: Option<u64>,
    /// Key for each record that has none
    #[arg(long, value_parser = |key: &str| Ok::<_, String>(Bytes::from(key.to_owned())))]
    key: Option<Bytes>,
    /// Add a header to each record; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_header)]
    header: Vec<(Bytes, Option<Bytes>)>,
    /// Timestamp for each record that has none: now (when it is read), or as for 'read --since'
    #[arg(long, value_name = "TIME", num_args = 0..=1, default_missing_value = "now", value_parser = parse_stamp)]
    timestamp: Option<Stamp>,
}

#[derive(Clone, Copy, Debug)]
enum Stamp {
    Now,
    At(i64),
}

fn parse_stamp(text: &str) -> Result<Stamp, String> {
    if text == "now" { Ok(Stamp::Now) } else { parse_time(text).map(Stamp::At) }
}

fn parse_header(text: &str) -> Result<(Bytes, Option<Bytes>), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned().into(), Some(value.to_owned().into())))
}

impl Options {
    pub(super) fn is_atomic(&self) -> bool {
        self.atomic || self.if_end.is_some() || self.producer.is_some()
    }

    pub(super) fn add_attributes(&self, mut message: Message) -> Message {
        let stamp = |stamp| match stamp {
            Stamp::Now => time::now(),
            Stamp::At(time) => time,
        };
        message.timestamp = message.timestamp.or(self.timestamp.map(stamp));
        message.key = message.key.or_else(|| self.key.clone());
        message.headers.extend_from_slice(&self.header);
        message
    }

    pub(super) fn batch(&self, messages: Vec<Message>) -> Batch {
        let mut batch = Batch::new(messages);
        if let Some(offset) = self.if_end {
            batch = batch.if_end(offset);
        }
        match self.producer.zip(self.sequence) {
            Some((producer, sequence)) => batch.sequenced(producer, self.epoch, sequence),
            None => batch,
        }
    }
}
