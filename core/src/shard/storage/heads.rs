//! Reads a log's segment headers at startup, and reconstructs lost ones for a later rebuild.
//!
//! If both copies of a header are lost, or belong to another segment of the log, it comes from:
//!
//! 1. the segment's own footer, found through the size in the next header;
//! 2. the previous segment's footer, which lacks the log's state;
//! 3. the empty log, for the first segment of a log that was never trimmed.
//!
//! Otherwise the segment counts as empty. Its blocks are attributed to the previous segment, whose
//! size is then unknown, or reported missing if it is the first.

use std::collections::VecDeque;

use bytes::{BufMut, Bytes, BytesMut};

use crate::id::{GroupId, Offset, UnixSeconds};
use crate::limits::SECTOR_SIZE;
use crate::log::Base;
use crate::log::checkpoint::Checkpoint;
use crate::log::footer::{SEGMENT_FOOTER_SIZE, SegmentFooter};
use crate::log::segment::{
    SEGMENT_HEADER_SEARCH_SIZE, SEGMENT_HEADER_SIZE, SegmentHeader, StatePlace,
};
use crate::shard::config::node_tag;
use crate::shard::effects::MISSING;
use crate::shard::{Config, Read, Source};

/// Bytes per read in the search for a footer.
const SEARCH_SIZE: usize = 1 << 20;

#[derive(Debug)]
pub(crate) struct Heads {
    pub(crate) headers: Vec<SegmentHeader>,
    pub(crate) lost: Vec<LostHead>,
}

/// A segment whose header is invalid or whose size is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LostHead {
    pub(crate) number: u32,
    /// The segment of the same log whose header was found instead.
    pub(crate) other: Option<u32>,
}

enum FirstSector {
    Header(SegmentHeader),
    /// It is the header of another segment of this log.
    Other(u32),
    Nothing,
}

/// This segment belongs to another log or node. It is not overwritten, since it may be wanted back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HeadForeign(pub(crate) u32);

struct HeadReader<'a, 'r> {
    config: &'a Config,
    group: GroupId,
    /// The segment that starts with block 1, unless the log is trimmed.
    origin: Option<u32>,
    read: &'a mut Read<'r>,
}

impl Heads {
    /// Reads the headers from the checkpoint's first segment up to `next_number`. `origin` is the
    /// first segment that this replica ever wrote.
    pub(crate) fn read(
        config: &Config,
        checkpoint: &Checkpoint,
        origin: u32,
        next_number: u32,
        read: &mut Read<'_>,
    ) -> Result<Self, HeadForeign> {
        let numbers = checkpoint.first_segment..next_number;
        let mut reader = HeadReader {
            config,
            group: checkpoint.group,
            origin: (checkpoint.start == Offset(0)).then_some(origin),
            read,
        };
        let (mut found, mut lost) = (Vec::new(), Vec::new());
        for number in numbers.clone() {
            let other = match reader.header(number)? {
                FirstSector::Header(header) => {
                    found.push(Some(header));
                    continue;
                }
                FirstSector::Other(other) => Some(other),
                FirstSector::Nothing => None,
            };
            lost.push(LostHead { number, other });
            found.push(reader.second(number));
        }
        // Each recovered header may help to recover its neighbours.
        loop {
            let missing = found.iter().filter(|header| header.is_none()).count();
            for at in (0..found.len()).rev() {
                if found[at].is_none() {
                    let next = found.get(at + 1).copied().flatten();
                    let number = numbers.start + at as u32;
                    let own = next.and_then(|next| reader.footer_at(number, next.previous_size));
                    let own = own.and_then(|footer| footer.header);
                    found[at] = own.or_else(|| reader.following(number));
                }
            }
            let left = found.iter().filter(|header| header.is_none()).count();
            if left == missing {
                break;
            }
        }
        let mut headers = VecDeque::new();
        let mut next = checkpoint.base();
        for (number, header) in numbers.zip(found).rev() {
            // A segment's size is in the next header, which may be lost.
            let is_end_known =
                headers.front().is_none_or(|following: &SegmentHeader| following.previous_size > 0);
            if !is_end_known && lost.iter().all(|lost| lost.number != number) {
                lost.push(LostHead { number, other: None });
            }
            let header = header.unwrap_or_else(|| reader.synthesize(number, &next, 0));
            next = Base::of_segment(&header);
            headers.push_front(header);
        }
        lost.sort_unstable();
        Ok(Self { headers: headers.into(), lost })
    }
}

impl HeadReader<'_, '_> {
    /// Unreadable sectors become zeros. Empty if the file is missing or wholly unreadable.
    fn bytes(&mut self, number: u32, position: u64, size: usize) -> Bytes {
        let group = self.group;
        let source = Source::Segment { group, number };
        match (self.read)(source, position, size) {
            Ok(bytes) => return bytes,
            Err(fault) if fault.errno == MISSING => return Bytes::new(),
            Err(_) => {}
        }
        let (mut bytes, mut has_any) = (BytesMut::new(), false);
        for at in (0..size).step_by(SECTOR_SIZE) {
            let size = SECTOR_SIZE.min(size - at);
            match (self.read)(source, position + at as u64, size) {
                Ok(sector) => {
                    has_any = true;
                    bytes.extend_from_slice(&sector);
                    if sector.len() < size {
                        break;
                    }
                }
                Err(_) => bytes.put_bytes(0, size),
            }
        }
        if has_any { bytes.freeze() } else { Bytes::new() }
    }

    fn header(&mut self, number: u32) -> Result<FirstSector, HeadForeign> {
        let bytes = self.bytes(number, 0, SEGMENT_HEADER_SIZE);
        match SegmentHeader::check(&bytes) {
            Ok(header) if self.is_ours(number, &header) => Ok(FirstSector::Header(header)),
            Ok(header) if self.is_ours(header.segment, &header) => {
                Ok(FirstSector::Other(header.segment))
            }
            // A misdirected write: the second copy shows that the file is ours.
            Ok(_) if self.second(number).is_some() => Ok(FirstSector::Nothing),
            Ok(_) => Err(HeadForeign(number)),
            Err(_) => Ok(FirstSector::Nothing),
        }
    }

    fn second(&mut self, number: u32) -> Option<SegmentHeader> {
        let bytes = self.bytes(number, 0, SEGMENT_HEADER_SEARCH_SIZE);
        SegmentHeader::second(&bytes).filter(|header| self.is_ours(number, header))
    }

    fn is_ours(&self, number: u32, header: &SegmentHeader) -> bool {
        header.cluster == self.config.cluster
            && header.node_tag == node_tag(self.config)
            && header.group == self.group
            && header.segment == number
    }

    fn footer_at(&mut self, number: u32, position: u64) -> Option<SegmentFooter> {
        let bytes = self.bytes(number, position, SEGMENT_FOOTER_SIZE);
        self.footer(number, position, &bytes)
    }

    fn footer(&self, number: u32, position: u64, bytes: &[u8]) -> Option<SegmentFooter> {
        let footer = SegmentFooter::check(bytes).ok()?;
        let is_ours = footer.cluster == self.config.cluster
            && footer.node_tag == node_tag(self.config)
            && (footer.group, footer.segment) == (self.group, number)
            && footer.data_size == position;
        is_ours.then_some(footer)
    }

    fn last_footer(&mut self, number: u32) -> Option<SegmentFooter> {
        let (mut begin, mut last) = (0, None);
        loop {
            let bytes = self.bytes(number, begin, SEARCH_SIZE + SEGMENT_FOOTER_SIZE);
            for at in (0..bytes.len().min(SEARCH_SIZE)).step_by(SECTOR_SIZE) {
                let footer = self.footer(number, begin + at as u64, &bytes[at..]);
                last = footer.or(last);
            }
            begin += SEARCH_SIZE as u64;
            if bytes.len() <= SEARCH_SIZE {
                return last;
            }
        }
    }

    /// Derives a header from the end of the previous segment.
    fn following(&mut self, number: u32) -> Option<SegmentHeader> {
        if Some(number) == self.origin {
            return Some(self.synthesize(number, &Base::default(), 0));
        }
        let footer = self.last_footer(number.checked_sub(1)?)?;
        let before = Base {
            index: footer.last_index,
            term: footer.last_term,
            sum: footer.last_sum,
            next_offset: footer.next_offset,
        };
        Some(self.synthesize(number, &before, footer.data_size))
    }

    fn synthesize(&self, number: u32, before: &Base, previous_size: u64) -> SegmentHeader {
        SegmentHeader {
            cluster: self.config.cluster,
            node_tag: node_tag(self.config),
            group: self.group,
            segment: number,
            first_index: before.index.next(),
            first_offset: before.next_offset,
            previous_term: before.term,
            previous_sum: before.sum,
            previous_size,
            made_at: UnixSeconds(0),
            state: StatePlace::NONE,
        }
    }
}
