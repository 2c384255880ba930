//! Records with attributes: a key, ordered headers and a timestamp.
//!
//! The top bit of such a record's size is set, and its attributes precede its value:
//!
//! ```text
//! | flags u8 | timestamp i64 | key | header count u16 | name, value ... | value |
//! ```
//!
//! Absent attributes take no space. Keys, names and header values have a `u32` size, where
//! `u32::MAX` means a null header value.

use bytes::{Buf, BufMut, Bytes};

/// Marks the size of a record with attributes.
pub(crate) const HAS_ATTRIBUTES: u32 = 1 << 31;
const FLAG_TIMESTAMP: u8 = 1;
const FLAG_NULL_VALUE: u8 = 2;
const FLAG_KEY: u8 = 4;
const FLAG_HEADERS: u8 = 8;
const NULL: u32 = u32::MAX;

/// A record with its attributes. One that has only a value is stored as a plain record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Message {
    /// Readers that ignore attributes get an empty record for `None`.
    pub value: Option<Bytes>,
    /// The key, which the log does not interpret.
    pub key: Option<Bytes>,
    /// Names and values, in order. A name may repeat.
    pub headers: Vec<(Bytes, Option<Bytes>)>,
    /// Milliseconds since 1970, chosen by the writer. Timestamps need not ascend.
    pub timestamp: Option<i64>,
}

impl<T: Into<Bytes>> From<T> for Message {
    fn from(value: T) -> Self {
        Self::new(value)
    }
}

impl Message {
    /// A record without attributes.
    pub fn new(value: impl Into<Bytes>) -> Self {
        Self { value: Some(value.into()), ..Self::default() }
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

    /// Whether it is more than a value.
    #[must_use]
    pub fn has_attributes(&self) -> bool {
        self.value.is_none()
            || self.key.is_some()
            || self.timestamp.is_some()
            || !self.headers.is_empty()
    }

    /// The bytes that count against the record size limit.
    #[must_use]
    pub fn size(&self) -> usize {
        let attributes = match self.has_attributes() {
            true => {
                1 + self.timestamp.map_or(0, |_| 8)
                    + self.key.as_ref().map_or(0, |key| 4 + key.len())
                    + self.headers.first().map_or(0, |_| 2)
                    + self.headers_size()
            }
            false => 0,
        };
        attributes + size_of(&self.value)
    }

    pub(crate) fn headers_size(&self) -> usize {
        self.headers.iter().map(|(name, value)| 8 + name.len() + size_of(value)).sum()
    }

    /// Writes the size and the attributes. The value must follow.
    pub(crate) fn encode_prefix(&self, out: &mut impl BufMut) {
        if !self.has_attributes() {
            return out.put_u32_le(self.size() as u32);
        }
        out.put_u32_le(self.size() as u32 | HAS_ATTRIBUTES);
        out.put_u8(
            self.timestamp.map_or(0, |_| FLAG_TIMESTAMP)
                | self.value.as_ref().map_or(FLAG_NULL_VALUE, |_| 0)
                | self.key.as_ref().map_or(0, |_| FLAG_KEY)
                | self.headers.first().map_or(0, |_| FLAG_HEADERS),
        );
        if let Some(timestamp) = self.timestamp {
            out.put_i64_le(timestamp);
        }
        if self.key.is_some() {
            put_field(out, self.key.as_deref());
        }
        if !self.headers.is_empty() {
            out.put_u16_le(self.headers.len() as u16);
        }
        for (name, value) in &self.headers {
            put_field(out, Some(name));
            put_field(out, value.as_deref());
        }
    }
}

fn size_of(field: &Option<Bytes>) -> usize {
    field.as_ref().map_or(0, Bytes::len)
}

fn put_field(out: &mut impl BufMut, field: Option<&[u8]>) {
    out.put_u32_le(field.map_or(NULL, |field| field.len() as u32));
    out.put_slice(field.unwrap_or_default());
}

/// The outer `None` means that the field is truncated.
fn field<'a>(bytes: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    match bytes.try_get_u32_le().ok()? {
        NULL => Some(None),
        size => bytes.split_off(..size as usize).map(Some),
    }
}

/// A validated record, in place.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MessageRef<'a> {
    pub(crate) value: Option<&'a [u8]>,
    key: Option<&'a [u8]>,
    headers: &'a [u8],
    pub(crate) timestamp: Option<i64>,
}

impl<'a> MessageRef<'a> {
    pub(super) fn plain(value: &'a [u8]) -> Self {
        Self { value: Some(value), ..Self::default() }
    }

    /// Parses a record with attributes.
    pub(super) fn parse(mut bytes: &'a [u8]) -> Option<Self> {
        let flags =
            bytes.try_get_u8().ok().filter(|flags| (1..2 * FLAG_HEADERS).contains(flags))?;
        let timestamp =
            (flags & FLAG_TIMESTAMP != 0).then(|| bytes.try_get_i64_le()).transpose().ok()?;
        let key = match flags & FLAG_KEY {
            0 => None,
            _ => Some(field(&mut bytes)??),
        };
        let count = match flags & FLAG_HEADERS {
            0 => 0,
            _ => bytes.try_get_u16_le().ok().filter(|count| *count > 0)?,
        };
        let headers = bytes;
        for _ in 0..count {
            field(&mut bytes)??;
            field(&mut bytes)?;
        }
        let headers = &headers[..headers.len() - bytes.len()];
        let value = (flags & FLAG_NULL_VALUE == 0).then_some(bytes);
        (value.is_some() || bytes.is_empty()).then_some(Self { value, key, headers, timestamp })
    }

    /// The message as slices of `buffer`, which holds this record.
    pub(crate) fn share(mut self, buffer: &Bytes) -> Message {
        let share = |slice| buffer.slice_ref(slice);
        let header =
            || Some((share(field(&mut self.headers)??), field(&mut self.headers)?.map(share)));
        Message {
            headers: std::iter::from_fn(header).collect(),
            value: self.value.map(share),
            key: self.key.map(share),
            timestamp: self.timestamp,
        }
    }
}

/// A timestamp in whole seconds, as block headers store it. It is never 0.
pub(crate) fn time_mark(timestamp: i64) -> u32 {
    (timestamp / 1000).clamp(1, u32::MAX.into()) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_layout_is_stable_and_only_canonical_bytes_parse() {
        let message = Message::new("v").with_key("k").with_header("n", "").with_timestamp(258);
        let encode = |message: &Message| {
            let mut out = Vec::new();
            message.encode_prefix(&mut out);
            out.extend(message.value.iter().flatten());
            out
        };
        let golden = b"\x1a\0\0\x80\x0d\x02\x01\0\0\0\0\0\0\x01\0\0\0k\x01\0\x01\0\0\0n\0\0\0\0v";
        assert_eq!(encode(&message), golden);
        let mut parsed_count = 0;
        for (at, byte) in (0..26).flat_map(|at| [0, 1, 2, 3, 4, 0xff].map(|byte| (at, byte))) {
            let mut changed = golden[4..].to_vec();
            changed[at] = byte;
            for bytes in (0..=26).map(|size| Bytes::copy_from_slice(&changed[..size])) {
                if let Some(parsed) = MessageRef::parse(&bytes) {
                    assert_eq!(encode(&parsed.share(&bytes))[4..], bytes);
                    parsed_count += 1;
                }
            }
        }
        assert!(parsed_count > 100);
    }
}
