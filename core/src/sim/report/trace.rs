//! The trace of a run: a digest and, on request, a record of each event.
//!
//! Comparing digests verifies that a seed replays identically. Records are created only if there is a sink.

use std::collections::BTreeMap;
use std::fmt::{self, Arguments};

use crate::id::{GroupId, Index, Nanos, Term};
use crate::raft::Role;

/// Takes the records of a run, one by one.
pub type Sink<'s> = &'s mut dyn FnMut(&Record<'_>);

/// The source of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// The network, or the run itself.
    World,
    /// A node, numbered from 0.
    Node(usize),
    /// A client, numbered from 0.
    Client(usize),
}

impl fmt::Display for Lane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::World => f.pad("-"),
            Self::Node(number) => f.pad(&format!("node {number}")),
            Self::Client(number) => f.pad(&format!("client {number}")),
        }
    }
}

/// The state of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Standing {
    /// The group.
    pub group: GroupId,
    /// The replica's term.
    pub term: Term,
    /// The replica's commit index.
    pub commit: Index,
    /// The replica's last index.
    pub last: Index,
}

/// One entry of a trace.
#[derive(Clone, Copy, Debug)]
pub struct Record<'r> {
    /// Virtual time since the run began.
    pub at: Nanos,
    /// The event it happened in, counted from 1.
    pub event: u64,
    /// The node or client that it concerns.
    pub lane: Lane,
    /// The type of record, as one word.
    pub kind: &'static str,
    /// The state of the replica that it concerns, if any.
    pub standing: Option<Standing>,
    /// What happened, in words.
    pub text: Arguments<'r>,
}

impl fmt::Display for Record<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let micros = self.at.0 / 1000;
        let (millis, micros) = (micros / 1000, micros % 1000);
        let Self { lane, kind, text, .. } = self;
        write!(f, "{millis:>7}.{micros:03} ms  {lane:<9} {kind:<8} ")?;
        if let Some(Standing { group, term, commit, last }) = self.standing {
            write!(f, "g{group} t{term} c{commit}/{last}  ")?;
        }
        f.write_fmt(*text)
    }
}

/// PCG's 128-bit multiplier. It is odd, so multiplying by it loses no information.
const FACTOR: u128 = 0x2360_ed05_1fc6_5da4_4385_df64_9fcc_f645;

/// The digest and record sink of one run.
pub(crate) struct Trace<'s> {
    sum: u128,
    at: Nanos,
    event: u64,
    sink: Option<Sink<'s>>,
    /// The last reported state of each replica. Kept only if there is a sink.
    known: BTreeMap<(usize, GroupId), (Role, Standing)>,
}

impl<'s> Trace<'s> {
    pub(crate) fn new(sink: Option<Sink<'s>>) -> Self {
        Self { sum: 0, at: Nanos(0), event: 0, sink, known: BTreeMap::new() }
    }

    pub(crate) fn begin(&mut self, at: Nanos) {
        self.at = at;
        self.event += 1;
        self.mix(at.0);
    }

    /// The number of the current event.
    pub(crate) fn event(&self) -> u64 {
        self.event
    }

    /// Mixes a value into the digest.
    pub(crate) fn mix(&mut self, number: u64) {
        let sum = (self.sum ^ u128::from(number)).wrapping_mul(FACTOR);
        // Multiplication only propagates upwards, so fold the high bits down.
        self.sum = sum ^ sum >> 71;
    }

    /// Emits a record if there is a sink.
    pub(crate) fn emit(&mut self, lane: Lane, kind: &'static str, text: Arguments<'_>) {
        self.emit_with_state(lane, kind, None, text);
    }

    /// Like `emit`, with a replica's state.
    pub(crate) fn emit_with_state(
        &mut self,
        lane: Lane,
        kind: &'static str,
        standing: Option<Standing>,
        text: Arguments<'_>,
    ) {
        if let Some(sink) = &mut self.sink {
            sink(&Record { at: self.at, event: self.event, lane, kind, standing, text });
        }
    }

    /// Emits a record if a replica's state has changed.
    pub(crate) fn on_state(&mut self, node: usize, role: Role, standing: Standing) {
        let before = self.known.insert((node, standing.group), (role, standing));
        if before == Some((role, standing)) {
            return;
        }
        let is_new_role =
            before.is_none_or(|(was, before)| was != role || before.term != standing.term);
        let (kind, text) = match role {
            _ if !is_new_role => ("log", ""),
            Role::Follower => ("role", "follows"),
            Role::PreCandidate => ("role", "starts a pre-vote"),
            Role::Candidate => ("role", "stands for election"),
            Role::Leader => ("role", "leads"),
        };
        self.emit_with_state(Lane::Node(node), kind, Some(standing), format_args!("{text}"));
    }

    pub(crate) fn has_sink(&self) -> bool {
        self.sink.is_some()
    }

    pub(crate) fn sum(&self) -> u128 {
        self.sum
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_input_bit_changes_the_digest() {
        let sum_of = |numbers: &[u64]| {
            let mut trace = Trace::new(None);
            numbers.iter().for_each(|number| trace.mix(*number));
            trace.sum()
        };
        let plain = sum_of(&[1, 2, 3]);
        for at in 0..3 {
            for bit in 0..64 {
                let mut numbers = [1, 2, 3];
                numbers[at] ^= 1 << bit;
                let differs = (sum_of(&numbers) ^ plain).count_ones();
                // The threshold is low because the last value is multiplied only once.
                assert!(differs >= 10, "number {at}, bit {bit}: {differs} bits differ");
            }
        }
        assert_ne!(plain, sum_of(&[2, 1, 3]));
    }

    #[test]
    fn a_record_is_displayed_as_one_line() {
        let record = Record {
            at: Nanos(1_234_567_890),
            event: 7,
            lane: Lane::Node(2),
            kind: "role",
            standing: Some(Standing {
                group: GroupId(1),
                term: Term(3),
                commit: Index(4),
                last: Index(5),
            }),
            text: format_args!("leads"),
        };
        assert_eq!(record.to_string(), "   1234.567 ms  node 2    role     g1 t3 c4/5  leads");
    }
}
