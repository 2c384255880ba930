//! The tombstone item, which voids the blocks and checkpoints of a deleted replica.
//!
//! If the log lives on elsewhere, this node may get a replica again. The tombstone and the hard
//! state are then repeated in every file. If the log itself is deleted, the journal forgets both.
//!
//! ```text
//! 0             16    24      32     40             44     48
//! | item header | lsn | index | term | next segment | zero |
//! ```

use super::Journal;
use crate::id::{GroupId, Index, Lsn, Term};
use crate::log::block::fields::{put_u32, put_u64, u32_at, u64_at};
use crate::log::block::item::{ItemError, ItemHeader, ItemKind, VoterState, check_sum, stamp_sum};

pub(super) const TOMBSTONE_SIZE: usize = 48;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tombstone {
    /// The flush that first held it. A later replica writes only to later flushes.
    pub(crate) lsn: Lsn,
    /// A committed configuration block without this node.
    pub(crate) index: Index,
    pub(crate) term: Term,
    /// A later replica numbers its segments from here, so a delayed deletion cannot hit them.
    /// `u32::MAX` if the log is deleted.
    pub(crate) next_segment: u32,
}

impl Tombstone {
    pub(crate) const FINAL: Self =
        Self { lsn: Lsn(0), index: Index(0), term: Term(0), next_segment: u32::MAX };

    /// Whether the log itself is deleted.
    pub(crate) fn is_final(&self) -> bool {
        self.next_segment == u32::MAX
    }

    fn encode(&self, group: GroupId) -> [u8; TOMBSTONE_SIZE] {
        let mut bytes = [0; TOMBSTONE_SIZE];
        let header = ItemHeader {
            size: TOMBSTONE_SIZE as u32,
            kind: ItemKind::Tombstone,
            detail: 0,
            sum: 0,
            group,
        };
        header.write(&mut bytes);
        put_u64(&mut bytes, 16, self.lsn.0);
        put_u64(&mut bytes, 24, self.index.0);
        put_u64(&mut bytes, 32, self.term.0);
        put_u32(&mut bytes, 40, self.next_segment);
        stamp_sum(&mut bytes);
        bytes
    }

    pub(super) fn check(header: &ItemHeader, bytes: &[u8]) -> Result<Self, ItemError> {
        if header.size as usize != TOMBSTONE_SIZE {
            return Err(ItemError::Size);
        }
        let bytes = check_sum(bytes, header)?;
        if header.detail != 0 || u32_at(bytes, 44) != 0 {
            return Err(ItemError::Contradiction);
        }
        Ok(Self {
            lsn: Lsn(u64_at(bytes, 16)),
            index: Index(u64_at(bytes, 24)),
            term: Term(u64_at(bytes, 32)),
            next_segment: u32_at(bytes, 40),
        })
    }
}

impl VoterState {
    /// A deleted replica lacks no blocks, but a lost vote stays lost.
    pub(in crate::log) fn forget_blocks(&mut self) {
        (self.possible_loss.log, self.possible_loss.holes, self.ends_in_hole) =
            (false, false, false);
    }
}

impl Journal {
    /// Deletes a replica; `None` is backpressure. Its blocks must not be released, and no new replica
    /// may start, until the returned flush is durable.
    pub(crate) fn put_tombstone(
        &mut self,
        group: GroupId,
        mut tombstone: Tombstone,
    ) -> Option<Lsn> {
        assert!(self.block.is_none(), "the open block is finished first");
        self.make_room(TOMBSTONE_SIZE)?;
        tombstone.lsn = self.run_lsn()?;
        self.repeat_tombstone(group, &tombstone);
        self.checkpoints.retain(|(_, of, _)| *of != group);
        let mut state = self.groups.remove(&group).unwrap_or_default();
        self.checkpoints_size -= state.checkpoint.take().map_or(0, |it| it.item.len());
        if !tombstone.is_final() {
            state.voter.forget_blocks();
            (state.tombstone, state.checkpoint_durable) = (Some(tombstone), Index(0));
            self.put_vote(group, &state.voter);
            self.groups.insert(group, state);
        }
        Some(tombstone.lsn)
    }

    pub(super) fn repeat_tombstone(&mut self, group: GroupId, tombstone: &Tombstone) {
        self.summary.mark_incomplete();
        self.put_item(&tombstone.encode(group));
    }

    /// The tombstone of this node's last deleted replica of a log.
    pub(crate) fn tombstone(&self, group: GroupId) -> Option<Tombstone> {
        self.groups.get(&group)?.tombstone
    }

    /// The groups that the journal has any state for.
    pub(crate) fn groups(&self) -> impl Iterator<Item = GroupId> {
        self.groups.keys().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_layout_is_stable_and_every_bit_is_checked() {
        let tombstone =
            Tombstone { lsn: Lsn(4096), index: Index(9), term: Term(4), next_segment: 3 };
        let golden = [48, 0x0001_0006, 0xbc83_b502, 7, 4096, 0, 9, 0, 4, 0, 3, 0]
            .map(u32::to_le_bytes)
            .concat();
        let read = |bytes: &[u8]| Tombstone::check(&ItemHeader::read(bytes)?, bytes);
        assert_eq!(tombstone.encode(GroupId(7)), golden[..]);
        assert_eq!(read(&golden), Ok(tombstone));
        for bit in 0..8 * TOMBSTONE_SIZE {
            let mut changed = golden.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(read(&changed).is_err());
        }
    }
}
