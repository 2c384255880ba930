//! The interface through which a script controls a cluster.
//!
//! It has two implementations: real shards on simulated machines, and a bully election for comparison. Nodes
//! are numbered from 0 here.

use std::fmt;

use crate::id::{Nanos, Term};
use crate::sim::clients::caller::{Answer, Operation};
use crate::sim::world::network::Party;

/// Why a cluster cannot perform a command.
pub(crate) type Refusal = String;

/// An event for the transcript.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Observation {
    /// A node became leader. A bully election has no terms.
    Leads { node: Party, term: Option<Term> },
    /// A node stopped being leader.
    StepsDown { node: Party },
    /// A client won the lease.
    LeaseGranted { client: usize, token: u64 },
    /// A client's lease ended for lack of renewals.
    LeaseExpired { client: usize },
    /// A client's operation completed.
    Completed { client: usize, operation: Operation, answer: Answer },
}

/// A node's state and its view of the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum NodeState {
    Leads {
        term: Option<Term>,
    },
    Follows {
        leader: Party,
    },
    /// It knows no leader.
    Waits,
    /// Its process is frozen.
    Paused,
    /// It has no process.
    Down,
}

/// One replica's log.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Replica {
    /// Records that the node knows to be committed.
    pub(crate) records: Vec<String>,
    /// Number of uncommitted records after them.
    pub(crate) uncommitted_count: u64,
}

impl fmt::Display for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.records.as_slice() {
            [] => f.write_str("nothing")?,
            records => f.write_str(&records.join(" "))?,
        }
        match self.uncommitted_count {
            0 => Ok(()),
            count => write!(f, ", and {count} undecided"),
        }
    }
}

/// A fault or restart applied to one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeAction {
    /// Kills its process.
    Crash,
    /// Cuts its machine's power.
    LosePower,
    Restart,
    /// Freezes its process for this long.
    Pause(Nanos),
    /// Sets its clock's drift.
    Drift {
        per_mille: i64,
    },
    Jump(Nanos),
    /// Adds this latency to each disk operation.
    SlowDisk(Nanos),
}

/// A cluster that a script controls.
pub(crate) trait Backend {
    fn node_count(&self) -> usize;

    fn now(&self) -> Nanos;

    /// Advances virtual time.
    fn run_for(&mut self, span: Nanos);

    /// What happened since the last call, in order.
    fn take_observations(&mut self) -> Vec<Observation>;

    /// Blocks (`is_up`) or unblocks a directed link. Clients are numbered after the nodes.
    fn set_blocked(&mut self, from: Party, to: Party, is_blocked: bool);

    /// Applies a fault or restart to a node.
    fn act(&mut self, node: Party, action: NodeAction) -> Result<(), Refusal>;

    /// Adds a client, bound to `home` if given. Clients are numbered from 0.
    fn add_client(&mut self, home: Option<Party>);

    /// Binds a client to another node, or to none.
    fn move_client(&mut self, client: usize, home: Option<Party>);

    /// Sets the fencing token of a client's further appends; 0 means none. A bully election ignores tokens.
    fn set_token(&mut self, _client: usize, _token: u64) {}

    /// Queues an operation on a client.
    fn submit(&mut self, client: usize, operation: Operation) -> Result<(), Refusal>;

    /// A client's operations that have no result yet.
    fn pending(&self, client: usize) -> Vec<Operation>;

    /// A node's state and its view of the leader.
    fn node_state(&self, node: Party) -> NodeState;

    /// The highest term of any node that is up, where there are terms.
    fn term_max(&self) -> Option<Term>;

    /// A node's log; `None` if it is down or does not respond.
    fn replica(&mut self, node: Party) -> Option<Replica>;

    /// Whether all running nodes have a leader and the same committed log.
    fn is_settled(&self) -> bool;
}
