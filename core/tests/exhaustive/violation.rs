//! Safety violations that are detected during a step, and cannot be seen in the resulting state alone.

use std::fmt;
use std::sync::Arc;

use ringwood_core::id::{Index, Term};
use ringwood_core::raft::Faults;

/// A rule that a step broke.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Violation {
    /// An assertion of Raft, of its invariants, or of the model failed.
    Invariant(Arc<str>),
    /// Raft counted a protocol violation by a peer.
    Fault(Faults),
    /// A node voted for two candidates in one term, or voted in an older term than before.
    TwoVotes,
    /// A vote, or a message that depends on it, was sent before the vote was durable.
    VoteNotDurable,
    /// Blocks were acknowledged before they were durable.
    AckNotDurable,
    /// A term had a second leader, perhaps long after the first.
    TwoLeaders(Term),
    /// A node became leader of this term without a quorum of votes.
    NoQuorum(Term),
    /// A block was committed before it was durable on a quorum.
    CommitNotDurable(Index),
    /// A read returned this index, although more was committed when the read began.
    StaleRead(Index),
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Invariant(text) => write!(f, "an assertion failed: {text}"),
            Self::Fault(faults) => write!(f, "a peer violated the protocol: {faults:?}"),
            Self::TwoVotes => f.write_str("a node voted twice in a term"),
            Self::VoteNotDurable => f.write_str("a vote was sent before it was durable"),
            Self::AckNotDurable => f.write_str("blocks were acknowledged before they were durable"),
            Self::TwoLeaders(term) => write!(f, "term {term} has two leaders"),
            Self::NoQuorum(term) => write!(f, "term {term} has a leader without a quorum"),
            Self::CommitNotDurable(index) => {
                write!(f, "block {index} is committed and no quorum has it")
            }
            Self::StaleRead(index) => {
                write!(f, "a read saw {index}, and more was committed before it")
            }
        }
    }
}
