//! Checks that a log's segments form one unbroken chain up to the journal's checkpoint.
//!
//! Blocks, segment headers and the checkpoint are linked by checksum, so this also detects valid
//! blocks from a stale file or another log. The caller reads the files and supplies their pieces.

use super::{Piece, What};
use crate::frame::sum::Sum;
use crate::id::{ClusterId, GroupId, Index, Offset, Term};
use crate::log::block::{BlockError, BlockHeader};
use crate::log::recovery::DiskFault;
use crate::log::segment::footer::{SEGMENT_FOOTER_SIZE, SegmentFooter};
use crate::log::segment::{SegmentError, SegmentHeader};
use crate::log::state::tail::Base;

/// A damaged part of a segment.
#[derive(Clone, Debug)]
pub struct Fault {
    /// Number of the segment.
    pub number: u32,
    /// Position in the file.
    pub position: u64,
    /// Size in bytes; 0 if the bytes are missing.
    pub size: u64,
    /// What is wrong.
    pub kind: FaultKind,
    /// The first and last block lost, if any.
    pub blocks: Option<(Index, Index)>,
    /// Their records, as a half-open offset range.
    pub offsets: Option<(Offset, Offset)>,
}

/// Kinds of [`Fault`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultKind {
    /// The first sector is damaged.
    Head(SegmentError),
    /// The head's state is corrupt. Other segments and the journal can replace it.
    State(SegmentError),
    /// The footer is corrupt or does not match the blocks. Reads still work.
    Footer(SegmentError),
    /// The header is valid but belongs to another node, log or segment.
    Foreign,
    /// A block is damaged.
    Block(BlockError),
    /// Unrecognised bytes.
    Unknown,
    /// A read error.
    Unreadable(DiskFault),
    /// Blocks are missing because of lost writes or a truncated or missing file.
    Missing,
    /// A valid block does not match its predecessor or the checkpoint.
    Unchained,
}

/// A segment's expected end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The footer's position, from the next segment's header.
    Sealed(u64),
    /// The synced size, from the checkpoint.
    Grows(u64),
    /// The segment is taken to end at its last valid block.
    Unknown,
}

impl End {
    /// The synced size without the footer, if known.
    #[must_use]
    pub fn size(self) -> Option<u64> {
        match self {
            Self::Sealed(size) | Self::Grows(size) => Some(size),
            Self::Unknown => None,
        }
    }
}

/// Checks the segments of one log.
#[derive(Debug)]
pub struct Audit {
    cluster: ClusterId,
    node_tag: u32,
    group: GroupId,
    /// The last known block, valid or not.
    last: Option<Base>,
    /// Whether the checksum of `last` is known.
    is_seen: bool,
    /// End of the last valid block.
    end: (u32, u64),
    /// The current fault. The next valid block determines its extent.
    open: Option<(u32, u64, u64, FaultKind)>,
    /// This segment's running checksum; `None` after a fault.
    segment_sum: Option<u32>,
    faults: Vec<Fault>,
    block_count: u64,
    block_size: u64,
}

impl Audit {
    /// Begins at the log's first segment. `node_tag` marks the node's files.
    #[must_use]
    pub fn new(cluster: ClusterId, node_tag: u32, group: GroupId) -> Self {
        Self {
            cluster,
            node_tag,
            group,
            last: None,
            is_seen: false,
            end: (0, 0),
            open: None,
            segment_sum: None,
            faults: Vec::new(),
            block_count: 0,
            block_size: 0,
        }
    }

    /// Checks the next segment. `pieces` is empty if the file is missing.
    pub fn segment(&mut self, number: u32, end: End, pieces: impl Iterator<Item = Piece>) {
        let synced = end.size();
        let mut covered = 0;
        // With no known end, damage counts only if a valid block follows it.
        let mut deferred = Vec::new();
        let mut trailer = None;
        self.segment_sum = Some(0);
        for piece in pieces {
            if synced.is_some_and(|synced| piece.position >= synced) {
                trailer = Some(piece);
                break;
            }
            covered = piece.position + piece.size;
            match &piece.what {
                What::Head(Ok(header)) if !self.is_ours(number, header) => {
                    let size = synced.unwrap_or(piece.size);
                    return self.note(number, 0, size, FaultKind::Foreign);
                }
                What::Zeros | What::State(Ok(_)) => {}
                What::Block(block) if block.error.is_none() => {
                    for piece in deferred.drain(..) {
                        self.take(number, &piece);
                    }
                    self.take(number, &piece);
                }
                _ if synced.is_none() && piece.position > 0 => deferred.push(piece),
                _ => self.take(number, &piece),
            }
        }
        match end {
            End::Sealed(synced) | End::Grows(synced) if covered < synced => {
                self.note(number, covered, 0, FaultKind::Missing);
            }
            End::Sealed(synced) => self.check_footer(number, synced, trailer),
            End::Grows(_) | End::Unknown => {}
        }
    }

    /// Checks the footer, which identifies the last block. A missing footer loses no data.
    fn check_footer(&mut self, number: u32, position: u64, trailer: Option<Piece>) {
        let found = trailer.filter(|piece| piece.position == position);
        let error = match found.map(|piece| piece.what) {
            Some(What::Footer(Ok(footer))) => {
                let is_ours = footer.cluster == self.cluster
                    && footer.node_tag == self.node_tag
                    && footer.group == self.group
                    && footer.segment == number;
                if is_ours { self.take_footer(&footer) } else { Some(SegmentError::Reserved) }
            }
            Some(What::Footer(Err(error))) => Some(error),
            _ => Some(SegmentError::Magic),
        };
        if let Some(error) = error {
            self.faults.push(Fault {
                number,
                position,
                size: SEGMENT_FOOTER_SIZE as u64,
                kind: FaultKind::Footer(error),
                blocks: None,
                offsets: None,
            });
        }
    }

    fn take_footer(&mut self, footer: &SegmentFooter) -> Option<SegmentError> {
        let last = Base {
            index: footer.last_index,
            term: footer.last_term,
            sum: footer.last_sum,
            next_offset: footer.next_offset,
        };
        self.continue_after(&last);
        (self.last, self.is_seen) = (Some(last), true);
        if self.segment_sum.is_some_and(|sum| sum != footer.blocks_sum) {
            return Some(SegmentError::Reserved);
        }
        // The header copy has its own checksum.
        footer.header.is_none().then_some(SegmentError::Sum)
    }

    fn take(&mut self, number: u32, piece: &Piece) {
        let (position, size) = (piece.position, piece.size);
        match &piece.what {
            What::Head(Ok(header)) => self.take_head(number, header),
            What::Head(Err(error)) => self.note(number, position, size, FaultKind::Head(*error)),
            What::Block(block) => match block.error {
                None if block.header.group != self.group => {
                    self.note(number, position, size, FaultKind::Unknown);
                }
                None => self.take_block(number, position, &block.header),
                Some(error) => self.note(number, position, size, FaultKind::Block(error)),
            },
            What::State(Err(error)) => self.note(number, position, size, FaultKind::State(*error)),
            What::Zeros | What::State(Ok(_)) => {}
            What::Unreadable(fault) => {
                self.note(number, position, size, FaultKind::Unreadable(*fault));
            }
            What::Unknown | What::Footer(_) | What::Flush(_) => {
                self.note(number, position, size, FaultKind::Unknown);
            }
        }
    }

    fn is_ours(&self, number: u32, header: &SegmentHeader) -> bool {
        header.cluster == self.cluster
            && header.node_tag == self.node_tag
            && header.group == self.group
            && header.segment == number
    }

    fn take_head(&mut self, number: u32, header: &SegmentHeader) {
        let before = Base {
            index: Index(header.first_index.0 - 1),
            term: header.previous_term,
            sum: header.previous_sum,
            next_offset: header.first_offset,
        };
        self.continue_after(&before);
        self.end = (number, u64::from(header.state.head_size));
        (self.last, self.is_seen) = (Some(before), true);
    }

    /// Continues the chain after block `before`, reporting any gap up to it.
    fn continue_after(&mut self, before: &Base) {
        let Some(last) = self.last else {
            // The start of the log, unless the first header was corrupt.
            return self.close(before);
        };
        let follows = before.index == last.index && (!self.is_seen || before.sum == last.sum);
        if !follows && self.open.is_none() {
            let (number, position) = self.end;
            let kind =
                if before.index > last.index { FaultKind::Missing } else { FaultKind::Unchained };
            self.open = Some((number, position, 0, kind));
            self.segment_sum = None;
        }
        self.close(before);
    }

    /// Ends the current fault at block `before`.
    fn close(&mut self, before: &Base) {
        let Some((number, position, size, kind)) = self.open.take() else {
            return;
        };
        let (first, first_offset) = match self.last {
            Some(last) => (last.index.next(), last.next_offset),
            None => (Index(1), Offset(0)),
        };
        let is_lost = before.index >= first;
        self.faults.push(Fault {
            number,
            position,
            size,
            kind,
            blocks: is_lost.then_some((first, before.index)),
            offsets: (is_lost && before.next_offset >= first_offset)
                .then_some((first_offset, before.next_offset)),
        });
    }

    fn take_block(&mut self, number: u32, position: u64, header: &BlockHeader) {
        let before = Base {
            index: Index(header.index.0 - 1),
            // The checksum is unknown, so it is not compared.
            term: Term(0),
            sum: header.previous_sum,
            next_offset: header.first_offset,
        };
        if self.last.is_some_and(|last| before.index == last.index && before.sum != last.sum)
            && self.is_seen
            && self.open.is_none()
        {
            self.segment_sum = None;
            // Both blocks are valid, so one is stale. Report this one: the successor of a stale
            // block fails the same check.
            self.faults.push(Fault {
                number,
                position,
                size: u64::from(header.size),
                kind: FaultKind::Unchained,
                blocks: Some((header.index, header.index)),
                offsets: Some((header.first_offset, header.next_offset())),
            });
        } else {
            self.continue_after(&before);
        }
        self.segment_sum = self.segment_sum.map(|so_far| {
            let mut sum = Sum::resumed(so_far);
            sum.update(&header.sum.to_le_bytes());
            sum.value()
        });
        self.block_count += 1;
        self.block_size += u64::from(header.size);
        self.end = (number, position + u64::from(header.size));
        self.is_seen = true;
        self.last = Some(Base {
            index: header.index,
            term: header.term,
            sum: header.sum,
            next_offset: header.next_offset(),
        });
    }

    /// Starts or extends the current fault.
    fn note(&mut self, number: u32, position: u64, size: u64, kind: FaultKind) {
        self.segment_sum = None;
        match &mut self.open {
            Some((at, from, so_far, _)) if *at == number && *from + *so_far == position => {
                *so_far += size;
            }
            Some(_) => {}
            None => self.open = Some((number, position, size, kind)),
        }
    }

    /// Checks the last block against the checkpoint, if any, and returns the findings.
    #[must_use]
    pub fn finish(mut self, checkpoint: Option<Base>) -> Findings {
        if let Some(base) = checkpoint {
            self.continue_after(&base);
            self.last = Some(base);
        } else if let (Some(last), Some(_)) = (self.last, self.open) {
            self.close(&last);
        }
        Findings {
            faults: self.faults,
            block_count: self.block_count,
            block_size: self.block_size,
            last: self.last.unwrap_or_default(),
        }
    }
}

/// What an audit found.
#[derive(Debug)]
pub struct Findings {
    /// The faults, in log order.
    pub faults: Vec<Fault>,
    /// Number of valid blocks.
    pub block_count: u64,
    /// Their bytes.
    pub block_size: u64,
    /// The last known block.
    pub last: Base,
}
