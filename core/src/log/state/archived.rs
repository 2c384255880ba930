//! What a log records about its objects in the [archive](crate::archive).

use bytes::{Buf, BufMut};
use serde::{Deserialize, Serialize};

/// Names an object, says what it holds, and verifies its footer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// Counts the log's objects.
    pub number: u64,
    /// In a tier, the archive's generation and the catalog's era, with 32 bits each. In a backup, the run that wrote it.
    pub origin: u64,
    /// Random, so that no two attempts have the same name.
    pub id: u64,
    /// The offset of its first record, and the one after its last.
    pub first: u64,
    pub end: u64,
    /// The index of its last block.
    pub index: u64,
    /// All its records were committed by this time, in seconds since 1970.
    pub time: u64,
    /// The bytes of blocks in all earlier objects, and in this one.
    pub position: u64,
    pub size: u32,
    pub footer_size: u32,
    pub footer_sum: u32,
}

/// A log's newest objects. The second leads to the earlier ones if the last is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    pub last: Link,
    pub previous: Option<Link>,
}

/// The state of a log that has had an object in the archive. Its trims then free only the disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Archived {
    /// The first offset that can be read.
    pub start: u64,
    /// The position of the oldest object that is needed. It may lag behind `start`.
    pub position: u64,
    pub head: Head,
}

impl Link {
    /// The [generation](crate::topology::Archive::generation) of a tier's object.
    pub(crate) fn generation(&self) -> u32 {
        (self.origin >> 32) as u32
    }

    /// The position of the next object.
    #[must_use]
    pub fn next_position(&self) -> u64 {
        self.position.saturating_add(self.size.into())
    }

    pub(crate) fn encode(&self, out: &mut impl BufMut) {
        let name = [self.number, self.origin, self.id];
        let contents = [self.first, self.end, self.index, self.time, self.position];
        name.into_iter().chain(contents).for_each(|it| out.put_u64_le(it));
        for field in [self.size, self.footer_size, self.footer_sum] {
            out.put_u32_le(field);
        }
    }

    pub(crate) fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let mut long = || bytes.try_get_u64_le().ok();
        let it = Self {
            number: long()?,
            origin: long()?,
            id: long()?,
            first: long()?,
            end: long()?,
            index: long()?,
            time: long()?,
            position: long()?,
            size: bytes.try_get_u32_le().ok()?,
            footer_size: bytes.try_get_u32_le().ok()?,
            footer_sum: bytes.try_get_u32_le().ok()?,
        };
        (it.first < it.end && it.number < u64::MAX).then_some(it)
    }
}

impl Archived {
    /// Records below this offset may leave the disks.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.head.last.end.max(self.start)
    }

    /// The bytes of the blocks in the objects that are needed.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.head.last.next_position().saturating_sub(self.position)
    }

    pub(super) fn encode(&self, out: &mut impl BufMut) {
        out.put_u64_le(self.start);
        out.put_u64_le(self.position);
        self.head.last.encode(out);
        out.put_u8(self.head.previous.is_some().into());
        self.head.previous.iter().for_each(|it| it.encode(out));
    }

    pub(super) fn decode(bytes: &mut &[u8]) -> Option<Self> {
        Some(Self {
            start: bytes.try_get_u64_le().ok()?,
            position: bytes.try_get_u64_le().ok()?,
            head: Head {
                last: Link::decode(bytes)?,
                previous: match bytes.try_get_u8().ok()? {
                    0 => None,
                    1 => Some(Link::decode(bytes)?),
                    _ => return None,
                },
            },
        })
    }
}
