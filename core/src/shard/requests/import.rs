//! Appends the blocks of a backup to a log that is being restored. Records keep their offsets.

use super::Requests;
use crate::archive::{Import, ImportError, Imported, OBJECT_SIZE};
use crate::frame::extension::append::Conditions;
use crate::id::{Index, Offset};
use crate::limits::{APPEND_RECORD_COUNT_MAX, BLOCK_APPEND_COUNT_MAX};
use crate::log::block::batch::{self, Batch, NO_TIMESTAMP};
use crate::log::block::large::{FRAGMENT_COUNT_MAX, FragmentsSum};
use crate::log::block::{Append, AppendHeader, Block, BlockKind, opaque_append};
use crate::log::producers::SEQUENCE_RESTORED;
use crate::log::state::log_state::Change;
use crate::log::transactions::{Marker, Ticket};
use crate::shard::common::Slot;

/// A tiered log waits for its archive beyond this, so that it need not fit on the disks.
const UNARCHIVED_SIZE_MAX: u64 = 3 * OBJECT_SIZE as u64;

/// The fragments that this leader has imported last, each with its index.
pub(super) type Fragments = Vec<(Index, AppendHeader)>;

/// `Err(None)` means that there is no room now.
type Outcome = Result<(), Option<ImportError>>;

impl Requests<'_> {
    pub(crate) fn import(
        &mut self,
        request: &Import,
        mut blocks: &[u8],
    ) -> Result<Imported, ImportError> {
        let slot = self.replicas.active_slot(request.group).filter(|slot| {
            let group = &self.replicas.groups[*slot];
            self.cx.topology.takes_writes()
                && group.is_established()
                && group.log().restoring == Some(request.source)
        });
        let (slot, mut block_count) = (slot.ok_or(ImportError::NotLeader)?, 0);
        if blocks.is_empty() && self.check_import(slot).is_ok() {
            if self.replicas.groups[slot].producers().state().fence < request.fence {
                _ = self.put_change(slot, Change::Fence(request.fence));
            }
            _ = self.trim(slot, self.replicas.groups[slot].end_offset().min(Offset(request.start)));
        }
        let mut result = self.fill_to(slot, request.first);
        while result.is_ok() && !blocks.is_empty() {
            let block = Block::check(blocks).or(Err(ImportError::Malformed))?;
            blocks = &blocks[block.bytes().len()..];
            result = block.appends().try_for_each(|it| self.import_append(slot, &block, it));
            block_count += usize::from(result.is_ok());
        }
        self.replicas().close_block();
        if let Err(Some(error)) = result {
            return Err(error);
        }
        let group = &self.replicas.groups[slot];
        let end = group.end_offset().0;
        let is_settled = end == group.tail().next_offset().0
            && end >= request.first
            && group.start().0 >= request.start.min(end)
            && group.producers().committed_fence() >= request.fence;
        Ok(Imported { block_count, settled_end: is_settled.then_some(end) })
    }

    fn check_import(&self, slot: Slot) -> Outcome {
        let group = &self.replicas.groups[slot];
        let has_room = group.raft().can_propose().is_ok()
            && !self.requests.is_stopping
            && self.check_share(group).is_ok();
        has_room.then_some(()).ok_or(None)
    }

    /// Offsets are dense, so those below the backup's first block are taken by batches that have only a
    /// header. They are trimmed before any client can read.
    fn fill_to(&mut self, slot: Slot, end: u64) -> Outcome {
        for _ in 0..BLOCK_APPEND_COUNT_MAX {
            let missing = end.saturating_sub(self.next_offset(slot).0);
            let record_count @ 1.. = missing.min(APPEND_RECORD_COUNT_MAX as u64) as u32 else {
                self.replicas().close_block();
                return Ok(());
            };
            let mut bytes = batch::header(0, record_count);
            batch::seal(0, &mut bytes);
            let payload = Batch::parse(bytes).expect("it is valid").to_payload(0, NO_TIMESTAMP);
            let header = AppendHeader { record_count, ..opaque_append(&payload) };
            self.check_import(slot)?;
            self.put_restored(slot, header, &payload, false)?;
        }
        Err(None)
    }

    fn import_append(&mut self, slot: Slot, block: &Block<'_>, it: Append<'_>) -> Outcome {
        let (group, next) = (&self.replicas.groups[slot], self.next_offset(slot));
        if it.first_offset != next {
            return (it.first_offset < next).then_some(()).ok_or(Some(ImportError::Gap));
        }
        let is_archived = group.log().tiering.is_on() && self.cx.topology.archive.is_some();
        if is_archived
            && it.first_offset == block.header().first_offset
            && group.unarchived_size() > UNARCHIVED_SIZE_MAX
        {
            return Err(None);
        }
        let (stub, marker) = (it.stub(), it.marker());
        if block.header().kind != BlockKind::Records || stub.is_some() || marker.is_some() {
            self.replicas().close_block();
        }
        self.check_import(slot)?;
        let group = &self.replicas.groups[slot];
        if block.fragment().is_some() {
            let index =
                self.store_fragment(slot, &it.header, std::iter::once(it.payload)).or(Err(None))?;
            let fragments = &mut self.requests.logs[slot].imported;
            fragments.retain(|(at, _)| at.0 + u64::from(FRAGMENT_COUNT_MAX) > index.0);
            fragments.push((index, it.header));
            return Ok(());
        } else if block.header().kind != BlockKind::Records {
            return Err(Some(ImportError::Malformed));
        } else if let Some(old) = marker {
            // Another cluster's ticket could fence this one's coordinator.
            let transactions = &group.producers().state().transactions;
            let new = transactions.marker(old.transaction, old.is_commit, Ticket::LEAST, next);
            let marker = Marker { stable_end: old.stable_end, ..new };
            return self.put_marker(slot, marker).map(drop).or(Err(None));
        } else if let Some(stub) = stub.filter(|it| it.fragment_count > 0) {
            let (last, mut sum) = (group.tail().last_index(), FragmentsSum::default());
            for (at, header) in &self.requests.logs[slot].imported {
                if at.0 + u64::from(stub.fragment_count) > last.0 {
                    sum.add(header.payload_size, header.payload_sum);
                }
            }
            stub.has(sum).then_some(()).ok_or(ImportError::Gap)?;
        }
        self.put_restored(slot, it.header, it.payload, stub.is_some())
    }

    fn put_restored(
        &mut self,
        slot: Slot,
        mut header: AppendHeader,
        payload: &[u8],
        is_large: bool,
    ) -> Outcome {
        header.sequence = SEQUENCE_RESTORED;
        let conditions =
            Conditions { has_attributes: true, is_batch: true, is_large, ..Conditions::NONE };
        let copied = self.copy_append(slot, &header, &conditions, std::iter::once(payload));
        if is_large {
            self.replicas().close_block();
        }
        copied.map(drop).or(Err(None))
    }
}
