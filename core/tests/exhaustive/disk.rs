//! A node's durable state, and the disk faults that can damage it.

use ringwood_core::id::{Index, Lsn};
use ringwood_core::log::{Base, HardState, PossibleLoss, Tail};

use super::wire::Block;

/// What a disk fault destroys. The node detects the loss when it restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Loss {
    /// The last block.
    Block,
    /// The vote, and the term, which falls back to that of the last block.
    Vote,
}

/// The state that survives a crash.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Disk {
    pub(crate) hard: HardState,
    /// The blocks, from index 1.
    pub(crate) log: Vec<Block>,
    /// Which of `hard` and `log` may have lost data.
    pub(crate) possible_loss: PossibleLoss,
    /// Membership changes are enabled.
    pub(crate) can_change: bool,
    /// How often the node has started unsure. Gives each start's report requests new numbers.
    pub(super) start_count: u64,
}

impl Disk {
    pub(super) fn take(&mut self, item: Item) {
        match item {
            Item::Hard(hard) => self.hard = hard,
            Item::PossibleLoss(possible_loss) => self.possible_loss = possible_loss,
            Item::Block(index, block) => {
                self.log.truncate(index.0 as usize - 1);
                assert_eq!(self.log.len() as u64, index.0 - 1, "the journal has no gap");
                self.log.push(block);
            }
        }
    }

    pub(super) fn tail(&self) -> Tail {
        let mut tail = Tail::new(Base::default());
        for block in &self.log {
            tail.push(block.entry(Lsn(0), tail.next_offset()));
        }
        tail
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Item {
    Hard(HardState),
    PossibleLoss(PossibleLoss),
    Block(Index, Block),
}
