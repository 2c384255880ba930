//! The backup copy of a flush's votes, in separate sectors after its items.
//!
//! A node that loses a vote may vote twice and elect two leaders in one term, so votes are stored
//! twice. The copy includes the flush header. A flush with a corrupt header or hard state is
//! patched from the copy and then validated as usual.
//!
//! ```text
//!  0       4     8      16    24      28     32             96
//!  | magic | sum | generation | lsn | count | size | flush header | count x 48: offset u32, zero, item
//! ```
//!
//! The checksum covers the copy, padded to a sector, with `sum` zeroed. The flush's own checksums
//! exclude the copy, so losing only the copy is harmless.

use bytes::{BufMut, BytesMut};

use super::flush::{FLUSH_HEADER_SIZE, FlushHeader};
use super::summary::Summary;
use crate::frame::sum::{Sum, crc32c};
use crate::id::Lsn;
use crate::limits::{RUN_SIZE_MAX, SECTOR_SIZE};
use crate::log::block::fields::{all_zero, pad, put_u32, round_up, u32_at, u64_at};
use crate::log::block::item::HARD_STATE_SIZE;

const MAGIC: u32 = u32::from_le_bytes(*b"RWVT");
const SUM_AT: usize = 4;
const LIFE_AT: usize = 8;
const LSN_AT: usize = LIFE_AT + 8;
const COUNT_AT: usize = LSN_AT + 8;
const SIZE_AT: usize = COUNT_AT + 4;
const FLUSH_HEADER_AT: usize = SIZE_AT + 4;
const VOTES_AT: usize = FLUSH_HEADER_AT + FLUSH_HEADER_SIZE;
const VOTE_SIZE: usize = 16 + HARD_STATE_SIZE;

/// A hard state item and its offset in the flush.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct VoteCopy {
    pub(crate) offset: u32,
    pub(crate) item: [u8; HARD_STATE_SIZE],
}

/// Size of the backup copy of `count` hard states.
pub(crate) const fn votes_size(count: usize) -> usize {
    if count == 0 { 0 } else { round_up(VOTES_AT + count * VOTE_SIZE, SECTOR_SIZE) }
}

/// Appends the backup copy to a flush whose header is final.
pub(crate) fn write_votes(run: &mut BytesMut, header: &FlushHeader, votes: &[VoteCopy]) {
    assert!(run.len().is_multiple_of(SECTOR_SIZE), "votes have sectors of their own");
    if votes.is_empty() {
        return;
    }
    let start = run.len();
    assert_eq!(start + votes_size(votes.len()), header.size as usize, "counted in the size");
    run.put_u32_le(MAGIC);
    run.put_u32_le(0);
    run.put_u64_le(header.generation);
    run.put_u64_le(header.lsn.0);
    run.put_u32_le(votes.len() as u32);
    run.put_u32_le(votes_size(votes.len()) as u32);
    run.put_slice(&header.write());
    for vote in votes {
        run.put_u32_le(vote.offset);
        run.put_bytes(0, 12);
        run.put_slice(&vote.item);
    }
    pad(run, SECTOR_SIZE);
    let sum = crc32c(&run[start..]);
    put_u32(&mut run[start..], SUM_AT, sum);
}

/// A validated backup copy.
#[derive(Clone, Debug)]
pub(crate) struct Votes<'a> {
    pub(crate) header: FlushHeader,
    votes: &'a [u8],
}

impl<'a> Votes<'a> {
    /// Decodes the copy at the start of `bytes`, if it is valid.
    pub(crate) fn check(bytes: &'a [u8]) -> Option<Self> {
        if bytes.len() < SECTOR_SIZE || u32_at(bytes, 0) != MAGIC {
            return None;
        }
        let count = u32_at(bytes, COUNT_AT) as usize;
        let size = u32_at(bytes, SIZE_AT) as usize;
        if count == 0 || count > RUN_SIZE_MAX / VOTE_SIZE || size != votes_size(count) {
            return None;
        }
        let bytes = bytes.get(..size)?;
        let mut sum = Sum::new();
        sum.update(&bytes[..SUM_AT]);
        sum.update(&[0; 4]);
        sum.update(&bytes[SUM_AT + 4..]);
        if sum.value() != u32_at(bytes, SUM_AT) {
            return None;
        }
        let (votes, padding) = bytes[VOTES_AT..].split_at(count * VOTE_SIZE);
        let header = FlushHeader::read(&bytes[FLUSH_HEADER_AT..]).ok()?;
        let fits = header.lsn == Lsn(u64_at(bytes, LSN_AT))
            && header.generation == u64_at(bytes, LIFE_AT)
            && all_zero(padding);
        fits.then_some(Self { header, votes })
    }

    /// Each hard state as an item, with its offset in the flush.
    pub(crate) fn votes(&self) -> impl Iterator<Item = (usize, &'a [u8])> + use<'a> {
        let (votes, _) = self.votes.as_chunks::<VOTE_SIZE>();
        votes.iter().map(|vote| (u32_at(vote, 0) as usize, &vote[16..]))
    }
}

/// Whether the flush at the start of `bytes` ends with a valid backup copy.
pub(crate) fn has_valid_copy(header: &FlushHeader, bytes: &[u8]) -> bool {
    let start = header.votes_at();
    bytes
        .get(start..header.size as usize)
        .and_then(Votes::check)
        .is_some_and(|votes| votes.header == *header)
}

/// Patches a corrupt flush from a backup copy whose header satisfies `wants`. Restores the header,
/// the hard states and the summary `before`. The caller must validate the result, since other bytes
/// may be corrupt too.
pub(crate) fn patch_flush(
    bytes: &[u8],
    wants: impl Fn(&FlushHeader) -> bool,
    before: &Summary,
) -> Option<Vec<u8>> {
    let sectors = (SECTOR_SIZE..bytes.len()).step_by(SECTOR_SIZE);
    for at in sectors {
        let Some(votes) = Votes::check(&bytes[at..]) else {
            continue;
        };
        if !wants(&votes.header) || votes.header.votes_at() != at {
            continue;
        }
        let mut patched = bytes.get(..votes.header.size as usize)?.to_vec();
        patched[..FLUSH_HEADER_SIZE].copy_from_slice(&votes.header.write());
        // Padding is always zero.
        patched[FLUSH_HEADER_SIZE + votes.header.items_size as usize..at].fill(0);
        if Summary::check(&patched[FLUSH_HEADER_SIZE..]).is_err() {
            let mut summary = BytesMut::new();
            before.write(&mut summary);
            patched
                .get_mut(FLUSH_HEADER_SIZE..FLUSH_HEADER_SIZE + summary.len())?
                .copy_from_slice(&summary);
        }
        for (offset, item) in votes.votes() {
            patched.get_mut(offset..offset + HARD_STATE_SIZE)?.copy_from_slice(item);
        }
        return Some(patched);
    }
    None
}
