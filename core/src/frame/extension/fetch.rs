//! A fetch's isolation and reader. They are in the padding of `Fetch`, which older nodes ignore.

use std::mem::offset_of;

use crate::frame::client::ArchivedFetch;
use crate::frame::code::codes;
use crate::frame::header::{FrameHeader, HEADER_SIZE};
use crate::frame::sum::crc32c;
use crate::frame::{Frame, Kind};

const ISOLATION_AT: usize = offset_of!(ArchivedFetch, mode) + 1;
const READER_AT: usize = ISOLATION_AT + 1;

/// The delay in a `busy` reply whose records have yet to come from the archive or a backup.
pub(crate) const UNAVAILABLE_RETRY_US: u32 = 10_001;

/// The delay in a `busy` reply whose fetch has waited in line. The node is serving others, and keeps the reader's place.
pub(crate) const IN_LINE_RETRY_US: u32 = 1;

/// A bit of `Fetch::mode`, from wire version 7 on. After each `ok` reply, the fetch continues at the log's end. With a
/// wait of 0, it ends the subscription that has its request id, and gets no reply.
pub(crate) const MODE_SUBSCRIPTION: u8 = 0x40;

/// A bit of the reader's field. Such a fetch gets no blocks if the first exceeds its `size_max`.
pub const STRICT: u16 = 1 << 15;

codes! {
    /// How a fetch treats transactions.
    Isolation(u8) {
        /// It ignores them.
        None = 0 "none",
        /// It reads all records. If the log has had a transaction, its `Stability` precedes them.
        Uncommitted = 1 "uncommitted",
        /// The same, but it stops at the stable end, and waits there.
        Committed = 2 "committed",
        /// It reads one fragment of a large append. Its offset is the index of that block.
        Fragment = 3 "fragment",
        /// Like `None`, but it also reads a log that is being restored.
        Archiver = 4 "archiver",
    }
}

impl Isolation {
    /// Adds it and the reader to the header and body of a `Fetch` frame.
    pub fn write(self, reader: u16, head: &mut [u8]) {
        if self == Self::None && reader == 0 {
            return;
        }
        let (bytes, body) = head.split_first_chunk_mut::<HEADER_SIZE>().expect("a frame");
        let mut header = FrameHeader::read_as(Kind::Fetch, bytes);
        body[ISOLATION_AT] = self.code();
        body[READER_AT..][..2].copy_from_slice(&reader.to_le_bytes());
        header.body_sum = crc32c(&body[..header.body_size as usize]);
        *bytes = header.write_as(Kind::Fetch.code());
    }

    /// That of a `Fetch` frame. An unknown code gets the strongest guarantee.
    pub(crate) fn of(frame: &Frame<'_>) -> Self {
        Self::from_code(frame.body[ISOLATION_AT]).unwrap_or(Self::Committed)
    }
}

/// Which of its connection's readers has sent a `Fetch` frame, and whether the fetch is [strict](STRICT). Each reader
/// gets an equal share of the node.
pub(crate) fn reader_of(frame: &Frame<'_>) -> (u16, bool) {
    let field = u16::from_le_bytes([frame.body[READER_AT], frame.body[READER_AT + 1]]);
    (field & !STRICT, field & STRICT != 0)
}
