//! The primitive types of the Kafka protocol. `None` means that the input is malformed.

use bytes::{Buf, Bytes};
use uuid::Uuid;

/// Array elements in one request. An element of one byte can take a hundred in memory.
const ELEMENT_COUNT_MAX: usize = 100_000;

#[derive(Debug)]
pub(crate) struct Reader {
    pub(crate) bytes: Bytes,
    pub(crate) version: i16,
    /// Lengths are varints, and structures end with tagged fields.
    pub(crate) is_flexible: bool,
    element_count: usize,
    element_count_max: usize,
}

impl Reader {
    pub(crate) fn new(bytes: Bytes) -> Self {
        Self {
            bytes,
            version: 0,
            is_flexible: false,
            element_count: 0,
            element_count_max: ELEMENT_COUNT_MAX,
        }
    }

    pub(crate) fn limit_elements(&mut self, count: usize) {
        self.element_count_max = self.element_count_max.min(count);
    }

    /// The array elements that have been read.
    pub(crate) fn element_count(&self) -> usize {
        self.element_count
    }

    pub(crate) fn i8(&mut self) -> Option<i8> {
        self.bytes.try_get_i8().ok()
    }

    pub(crate) fn bool(&mut self) -> Option<bool> {
        Some(self.i8()? != 0)
    }

    pub(crate) fn i16(&mut self) -> Option<i16> {
        self.bytes.try_get_i16().ok()
    }

    pub(crate) fn i32(&mut self) -> Option<i32> {
        self.bytes.try_get_i32().ok()
    }

    pub(crate) fn i64(&mut self) -> Option<i64> {
        self.bytes.try_get_i64().ok()
    }

    pub(crate) fn uuid(&mut self) -> Option<Uuid> {
        self.bytes.try_get_u128().ok().map(Uuid::from_u128)
    }

    fn unsigned_varint(&mut self) -> Option<u64> {
        let mut value = 0;
        for (at, byte) in self.bytes.iter().take(10).enumerate() {
            value |= u64::from(byte & 0x7f) << (7 * at);
            if byte & 0x80 == 0 {
                self.bytes.advance(at + 1);
                return Some(value);
            }
        }
        None
    }

    /// Zigzag encoded.
    /// The next `size` bytes, or null for a size of -1.
    pub(crate) fn take(&mut self, size: i64) -> Option<Option<Bytes>> {
        if size == -1 {
            return Some(None);
        }
        let size = usize::try_from(size).ok().filter(|size| *size <= self.bytes.len())?;
        Some(Some(self.bytes.split_to(size)))
    }

    fn length<T: Into<i64>>(&mut self, fixed: fn(&mut Self) -> Option<T>) -> Option<i64> {
        match self.is_flexible {
            true => Some(i64::try_from(self.unsigned_varint()?).ok()? - 1),
            false => fixed(self).map(Into::into),
        }
    }

    /// Null counts as empty.
    pub(crate) fn bytes(&mut self) -> Option<Bytes> {
        let size = self.length(Self::i32)?;
        Some(self.take(size)?.unwrap_or_default())
    }

    pub(crate) fn nullable_string(&mut self) -> Option<Option<String>> {
        let size = self.length(Self::i16).filter(|size| *size <= i16::MAX.into())?;
        self.take(size)?.map(|bytes| String::from_utf8(bytes.to_vec())).transpose().ok()
    }

    /// Null counts as empty.
    pub(crate) fn string(&mut self) -> Option<String> {
        Some(self.nullable_string()?.unwrap_or_default())
    }

    /// A field that exists from `version` on.
    pub(crate) fn since<T: Default>(
        &mut self,
        version: i16,
        read: impl FnOnce(&mut Self) -> Option<T>,
    ) -> Option<T> {
        if self.version >= version { read(self) } else { Some(T::default()) }
    }

    /// The length of an array, or null.
    pub(crate) fn count(&mut self) -> Option<Option<usize>> {
        let count = match self.length(Self::i32)? {
            -1 => return Some(None),
            count => usize::try_from(count).ok().filter(|it| *it <= self.bytes.len())?,
        };
        self.element_count += count;
        (self.element_count <= self.element_count_max).then_some(Some(count))
    }

    pub(crate) fn nullable_array<T>(
        &mut self,
        read: impl Fn(&mut Self) -> Option<T>,
    ) -> Option<Option<Vec<T>>> {
        let Some(count) = self.count()? else {
            return Some(None);
        };
        (0..count).map(|_| read(self)).collect::<Option<_>>().map(Some)
    }

    /// An array of primitive values. Null counts as empty.
    pub(crate) fn array<T>(&mut self, read: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        Some(self.nullable_array(read)?.unwrap_or_default())
    }

    pub(crate) fn nullable_structs<T>(
        &mut self,
        read: impl Fn(&mut Self) -> Option<T>,
    ) -> Option<Option<Vec<T>>> {
        self.nullable_array(|reader| read(reader).filter(|_| reader.skip_tags().is_some()))
    }

    /// An array of structures. Null counts as empty.
    pub(crate) fn structs<T>(&mut self, read: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        Some(self.nullable_structs(read)?.unwrap_or_default())
    }

    pub(crate) fn skip_tags(&mut self) -> Option<()> {
        for _ in 0..if self.is_flexible { self.unsigned_varint()? } else { 0 } {
            self.unsigned_varint()?;
            let size = self.unsigned_varint()?.try_into().ok()?;
            self.take(size)?;
        }
        Some(())
    }
}
