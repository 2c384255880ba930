//! What a log's blocks determine besides its producers: members, fencing token, latest time,
//! transactions and archived objects.
//!
//! Checkpoints and snapshots store this state with their `ProducerTable`. `docs/reference/disk-format.md` has the layouts.

use std::sync::Arc;

use bytes::{Buf, BufMut};

use super::archived::Archived;
use super::configuration::Configuration;
use super::transactions::{OpenTransaction, Step, Ticket, Transactions};
use crate::id::{Epoch, Offset, ProducerId};
use crate::id::{Index, NodeId, Term};
use crate::log::block::{Block, BlockKind};

/// The first byte of a configuration block's payload.
const TAG_MEMBERS: u8 = 1;
const TAG_FENCE: u8 = 2;
const TAG_END_EPOCH: u8 = 3;
const TAG_TICKET: u8 = 4;
const TAG_BEGIN: u8 = 5;
const TAG_ARCHIVED: u8 = 6;

/// A log's state as of one index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogState {
    /// `None` while the founders are the voters.
    pub(crate) members: Option<Arc<Members>>,
    /// The highest fencing token; 0 if there is none.
    pub(crate) fence: u64,
    /// The time mark of the last block with records.
    pub(crate) time: u32,
    pub(crate) transactions: Transactions,
    /// Every stub and fragment has its offsets below this. A fragment counts with the offset that follows it.
    pub(crate) large_end: Offset,
    pub(crate) archived: Option<Arc<Archived>>,
}

/// The members that a configuration block has set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Members {
    pub(crate) index: Index,
    pub(crate) term: Term,
    /// The topology epoch that the leader was working toward.
    pub(crate) epoch: u64,
    pub(crate) configuration: Configuration,
}

/// One block's effect on the [`LogState`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Members(Arc<Members>),
    Fence(u64),
    /// From the header of a block with records.
    Time(u32),
    /// The producer can no longer append in this epoch. `term` and `end` are the block's.
    EndEpoch {
        producer: ProducerId,
        epoch: Epoch,
        term: Term,
        end: Offset,
    },
    Transaction(Box<Step>),
    /// From the header of a stub's or a fragment's block: its last offset and time mark.
    Large(Offset, u32),
    /// `None` abandons the objects, so that the log starts with its records on the disks.
    Archived(Option<Arc<Archived>>),
}

impl LogState {
    pub(super) fn apply(&mut self, change: &Change) {
        match change {
            Change::Members(members) => self.members = Some(Arc::clone(members)),
            Change::Fence(token) => self.fence = self.fence.max(*token),
            Change::Time(mark) => self.time = self.time.max(*mark),
            Change::Archived(it) => self.archived.clone_from(it),
            Change::EndEpoch { .. } => {}
            Change::Large(offset, mark) => {
                self.large_end = Offset(offset.0.saturating_add(1));
                self.time = self.time.max(*mark);
            }
            Change::Transaction(step) => {
                // A marker has attributes but no timestamp.
                self.time = self.time.max(matches!(**step, Step::End(_)).into());
                self.transactions.apply(step);
            }
        }
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.members.as_ref().map_or(0, |members| members.epoch)
    }
}

impl Members {
    /// Writes all but the block's index and term.
    pub(super) fn encode(&self, out: &mut impl BufMut) {
        out.put_u64_le(self.epoch);
        let learners: Vec<NodeId> = self.configuration.learners().collect();
        for list in [self.configuration.voters(), self.configuration.outgoing(), &learners] {
            out.put_u8(list.len() as u8);
            list.iter().for_each(|node| out.put_u64_le(node.0));
        }
    }

    pub(super) fn decode(bytes: &mut &[u8], index: Index, term: Term) -> Option<Arc<Self>> {
        let epoch = bytes.try_get_u64_le().ok()?;
        let mut list = || -> Option<Vec<NodeId>> {
            let count = bytes.try_get_u8().ok()?;
            (0..count)
                .map(|_| bytes.try_get_u64_le().ok().filter(|id| *id != 0).map(NodeId))
                .collect()
        };
        let configuration = Configuration::new(&list()?, &list()?, &list()?).ok()?;
        Some(Arc::new(Self { index, term, epoch, configuration }))
    }
}

impl From<Step> for Change {
    fn from(step: Step) -> Self {
        Self::Transaction(Box::new(step))
    }
}

impl Change {
    /// A configuration block with an invalid payload changes nothing, on any replica.
    pub(crate) fn of(block: &Block<'_>) -> Option<Self> {
        let header = block.header();
        if block.stub().is_some() || block.fragment().is_some() {
            let last = Offset(header.next_offset().0.saturating_sub(1));
            return Some(Self::Large(last.max(header.first_offset), block.time_mark()));
        }
        if header.kind != BlockKind::Configuration {
            if block.time_mark() == 0 {
                return None;
            }
            // A marker is alone in its block.
            let marker = block.appends().next()?.marker();
            return Some(marker.map_or(Self::Time(block.time_mark()), |it| Step::End(it).into()));
        }
        let mut bytes = block.appends().next()?.payload;
        let change = match bytes.try_get_u8().ok()? {
            TAG_MEMBERS => Self::Members(Members::decode(&mut bytes, header.index, header.term)?),
            TAG_FENCE => Self::Fence(bytes.try_get_u64_le().ok()?),
            TAG_END_EPOCH => Self::EndEpoch {
                producer: ProducerId(bytes.try_get_u64_le().ok()?),
                epoch: Epoch(bytes.try_get_u32_le().ok()?),
                term: header.term,
                end: header.first_offset,
            },
            TAG_ARCHIVED if bytes.is_empty() => Self::Archived(None),
            TAG_ARCHIVED => Self::Archived(Some(Archived::decode(&mut bytes)?.into())),
            TAG_TICKET => Step::Ticket(Ticket::decode(&mut bytes)?).into(),
            TAG_BEGIN => {
                let ticket = Ticket::decode(&mut bytes)?;
                Step::Begin(ticket, OpenTransaction::decode(&mut bytes)?).into()
            }
            _ => return None,
        };
        bytes.is_empty().then_some(change)
    }

    /// The payload of the configuration block.
    pub(crate) fn payload(&self) -> Vec<u8> {
        let mut out = Vec::new();
        match self {
            Self::Members(members) => {
                out.put_u8(TAG_MEMBERS);
                members.encode(&mut out);
            }
            Self::Fence(token) => {
                out.put_u8(TAG_FENCE);
                out.put_u64_le(*token);
            }
            Self::EndEpoch { producer, epoch, .. } => {
                out.put_u8(TAG_END_EPOCH);
                out.put_u64_le(producer.0);
                out.put_u32_le(epoch.0);
            }
            Self::Transaction(step) => match **step {
                Step::Ticket(ticket) => {
                    out.put_u8(TAG_TICKET);
                    ticket.encode(&mut out);
                }
                Step::Begin(ticket, transaction) => {
                    out.put_u8(TAG_BEGIN);
                    ticket.encode(&mut out);
                    transaction.encode(&mut out);
                }
                Step::End(_) => unreachable!("a marker is a record"),
            },
            Self::Archived(archived) => {
                out.put_u8(TAG_ARCHIVED);
                archived.iter().for_each(|it| it.encode(&mut out));
            }
            Self::Time(_) | Self::Large(..) => unreachable!("it is in block headers"),
        }
        out
    }
}
