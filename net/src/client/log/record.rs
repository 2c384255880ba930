//! The record that a [`Log`](super::Log) writes and reads.

use bytes::Bytes;
use ringwood_core::limits::{APPEND_PAYLOAD_SIZE_MAX, RECORD_SIZE_MAX};
use ringwood_core::log::block::RECORD_PREFIX_SIZE;

use crate::client::{Message, StoredMessage};

/// The most that a timestamp adds to a record: itself, and the flags of the record's attributes.
const TIMESTAMP_SIZE: usize = 9;

/// A record to append, or one that was read. It converts from a `String`, a `Vec<u8>` or a literal.
/// It owns its bytes, so pass other borrowed text as `text.to_owned()`.
///
/// A record that was read keeps its whole fetch response in memory, so copy the bytes that you hold for long.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Record {
    /// Its position in the log that it was read from. An append ignores this.
    pub offset: u64,
    /// The key. A compacted log keeps the latest record of each key.
    pub key: Option<Bytes>,
    /// The value. It is `None` in a [tombstone](Self::tombstone).
    pub value: Option<Bytes>,
    /// Names and values, in order. A name may repeat.
    pub headers: Vec<(Bytes, Option<Bytes>)>,
    /// Milliseconds since 1970. An append sets the present time if there is none. Timestamps need not ascend.
    pub timestamp: Option<i64>,
}

impl<T: Into<Bytes>> From<T> for Record {
    fn from(value: T) -> Self {
        Self::new(value)
    }
}

impl Record {
    /// A record with only a value.
    pub fn new(value: impl Into<Bytes>) -> Self {
        Self { value: Some(value.into()), ..Self::default() }
    }

    /// A record without a value, which deletes its key from a compacted log.
    pub fn tombstone(key: impl Into<Bytes>) -> Self {
        Self::default().with_key(key)
    }

    /// Sets the key.
    #[must_use]
    pub fn with_key(mut self, key: impl Into<Bytes>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// Adds a header after the others.
    #[must_use]
    pub fn with_header(mut self, name: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        self.headers.push((name.into(), Some(value.into())));
        self
    }

    /// Sets the timestamp, in milliseconds since 1970.
    #[must_use]
    pub fn with_timestamp(mut self, timestamp: i64) -> Self {
        self.timestamp = Some(timestamp);
        self
    }

    /// The value as text, if there is one and it is UTF-8.
    #[must_use]
    pub fn text(&self) -> Option<&str> {
        str::from_utf8(self.value.as_ref()?).ok()
    }

    pub(super) fn from_stored(StoredMessage { offset, message, .. }: StoredMessage) -> Self {
        Self {
            offset,
            key: message.key,
            value: message.value,
            headers: message.headers,
            timestamp: message.timestamp,
        }
    }
}

impl From<Record> for Message {
    fn from(record: Record) -> Self {
        let mut message = Self::default();
        (message.key, message.value) = (record.key, record.value);
        (message.headers, message.timestamp) = (record.headers, record.timestamp);
        message
    }
}

/// Gives the records of one append this time, unless they have one. An append that is close to 1 MiB stays as it
/// is, because the timestamps could make it too large.
pub(in crate::client) fn stamp(messages: &mut [Message], time: i64) {
    let size: usize = messages.iter().map(|it| RECORD_PREFIX_SIZE + it.size()).sum();
    let stamped_size = size + TIMESTAMP_SIZE * messages.len();
    if size <= APPEND_PAYLOAD_SIZE_MAX && stamped_size > RECORD_SIZE_MAX {
        return;
    }
    for message in messages {
        message.timestamp.get_or_insert(time);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_keeps_its_own_time_and_no_stamp_makes_an_append_too_large() {
        let times = |sizes: &[usize]| {
            let mut messages = Vec::from_iter(sizes.iter().map(|it| Message::new(vec![0; *it])));
            messages.push(Message::new("").with_timestamp(-5));
            stamp(&mut messages, 7);
            Vec::from_iter(messages.iter().map(|it| it.timestamp))
        };
        assert_eq!(times(&[0, 1_000_000]), [Some(7), Some(7), Some(-5)]);
        assert_eq!(times(&[RECORD_SIZE_MAX]), [None, Some(-5)]);
        assert_eq!(times(&[2 * RECORD_SIZE_MAX]), [Some(7), Some(-5)]);
        assert_eq!(times(&[10; 60_000])[0], None);
    }
}
