//! The record that a [`Log`](super::Log) writes and reads.

use bytes::Bytes;

use crate::client::{Message, StoredMessage};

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
    /// Milliseconds since 1970, if the writer gave any. Timestamps need not ascend.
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
