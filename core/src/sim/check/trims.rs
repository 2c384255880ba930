//! Tracks each log's start offset from its committed trims, and generates and checks trim requests.
//!
//! The offsets and headers of trimmed appends are kept, so that the final audit can still check the whole
//! log.

use std::collections::VecDeque;
use std::sync::Arc;

use super::journal::{Appended, Content};
use crate::archive::Archived;
use crate::clocks::TimeBounds;
use crate::frame::client::{ArchivedTrimReply, TrimRequest};
use crate::frame::code::TrimOutcome;
use crate::id::{GroupId, Index, Nanos, UnixSeconds};
use crate::shard::Retention;
use crate::sim::clients::model::{Connection, Context};
use crate::sim::plan::swarm::Swarm;
use crate::sim::report::marks::Marks;
use crate::sim::rng::{Rng, hash};
use crate::sim::world::network::Party;
use crate::sim::world::node::Process;
use crate::topology::Topology;

/// The initial wall-clock time. Any value but the Unix epoch would do.
const START_DATE: UnixSeconds = UnixSeconds(1_800_000_000);
const MONTH: u64 = 30 * 86_400;

/// The history of one log's start offset, and all its committed appends.
#[derive(Debug, Default)]
pub(crate) struct TrimHistory {
    /// The index and new start offset of each effective trim, both ascending.
    moves: Vec<(Index, u64)>,
    /// The same for the first offset on the disks, which is later once the log has archived records.
    local_moves: Vec<(Index, u64)>,
    archived: Option<Archived>,
    /// Committed appends with their first offsets. Empty in runs without trimming.
    appends: Vec<(u64, Appended)>,
    end_offset: u64,
    is_kept: bool,
    /// Whether clients request trims, as opposed to retention alone.
    is_asked: bool,
    /// No younger record may be trimmed; 0 if age is not the only reason for trims.
    age_min: Nanos,
    /// End offsets above the start, and the true times of their commits.
    commits: VecDeque<(u64, Nanos)>,
}

impl TrimHistory {
    pub(crate) fn new(swarm: &Swarm) -> Self {
        let is_by_age =
            swarm.trim_per_mille == 0 && swarm.retained_size == 0 && swarm.clock_jump == 0;
        Self {
            is_kept: swarm.trim_per_mille > 0 || bounds(swarm) != Retention::default(),
            is_asked: swarm.trim_per_mille > 0,
            // Monotonic clocks run up to a fifth fast.
            age_min: Nanos::from_millis(u64::from(is_by_age) * swarm.retained_age_s * 800),
            ..Self::default()
        }
    }

    /// Records the next committed block. `content` is `None` if it has no appends.
    pub(crate) fn on_commit(&mut self, index: Index, content: Option<&Content>, marks: &mut Marks) {
        let Some(content) = content else {
            return;
        };
        if let Some(start) = content.trim {
            match self.archived {
                Some(it) => {
                    assert!(start <= it.end(), "the disks drop records that are not archived")
                }
                None => self.move_start(index, start, marks),
            }
            if start > self.start_at(index) {
                self.local_moves.push((index, start));
            }
        }
        for append in &content.appends {
            if self.is_kept {
                self.appends.push((self.end_offset, *append));
            }
            self.end_offset += u64::from(append.record_count);
        }
    }

    fn move_start(&mut self, index: Index, start: u64, marks: &mut Marks) {
        assert!(self.is_kept, "a log is trimmed without a request or retention");
        assert!(start <= self.end_offset, "a trim beyond the end is committed");
        if start > self.latest() {
            self.moves.push((index, start));
            marks.trims += 1;
            marks.trims_retained += u64::from(!self.is_asked);
        }
    }

    /// A restore trims the offsets below its backup's start.
    pub(crate) fn allow_trims(&mut self) {
        self.is_kept = true;
    }

    /// Records a committed change of the log's objects.
    pub(crate) fn on_archived(&mut self, index: Index, new: Archived, marks: &mut Marks) {
        let (old, last) = (self.archived.replace(new), new.head.last);
        let end = old.map_or(self.latest(), |it| it.end());
        assert!(
            old.is_some_and(|it| it.head == new.head)
                || new.head.previous == old.map(|it| it.head.last) && last.first <= end,
            "an object does not continue its log's archive"
        );
        assert!(new.start >= self.latest(), "a log's start offset decreases");
        if new.start > self.latest() {
            self.move_start(index, new.start, marks);
        }
    }

    /// Whether an object of the log is committed.
    pub(crate) fn has_objects(&self) -> bool {
        self.archived.is_some()
    }

    /// TimeBounds the latest commits, and checks the age of the records that they have trimmed.
    pub(crate) fn check_ages(&mut self, now: Nanos) {
        let start = self.latest();
        if self.age_min > Nanos(0)
            && self.end_offset > self.commits.back().map_or(0, |it| it.0).max(start)
        {
            self.commits.push_back((self.end_offset, now));
        }
        while let Some((_, at)) = self.commits.pop_front_if(|it| it.0 <= start) {
            assert!(now.since(at) >= self.age_min, "a record expires before its time");
        }
    }

    /// The first offset on the disks as of the commit index `commit`.
    pub(crate) fn start_at(&self, commit: Index) -> u64 {
        let count = self.local_moves.partition_point(|(index, _)| *index <= commit);
        count.checked_sub(1).map_or(0, |last| self.local_moves[last].1)
    }

    /// Whether `offset` was ever the first on the disks.
    pub(crate) fn is_local_start(&self, offset: u64) -> bool {
        offset == 0 || self.local_moves.iter().any(|(_, start)| *start == offset)
    }

    /// The start offset after all committed trims.
    pub(crate) fn latest(&self) -> u64 {
        self.moves.last().map_or(0, |(_, start)| *start)
    }

    /// Whether `offset` was ever the log's start.
    pub(crate) fn is_start(&self, offset: u64) -> bool {
        offset == 0 || self.moves.iter().any(|(_, start)| *start == offset)
    }

    /// The committed appends whose first offset is in `from..to`.
    pub(crate) fn between(&self, from: u64, to: u64) -> &[(u64, Appended)] {
        let place = |offset: u64| self.appends.partition_point(|(first, _)| *first < offset);
        &self.appends[place(from)..place(to)]
    }
}

/// Gives the logs of a founding topology the swarm's limits.
pub(crate) fn with_retention(swarm: &Swarm, mut topology: Topology) -> Topology {
    let retention = bounds(swarm);
    if retention != Retention::default() {
        for log in topology.logs.values_mut() {
            Arc::make_mut(log).retention = Some(retention);
        }
    }
    topology
}

fn bounds(swarm: &Swarm) -> Retention {
    Retention {
        bytes: (swarm.retained_size > 0).then_some(swarm.retained_size),
        seconds: (swarm.retained_age_s > 0).then_some(swarm.retained_age_s),
    }
}

/// A node's wall-clock time, with a fixed skew of up to 30 seconds. One of several nodes is also a month
/// behind, right and a month ahead in turn, for a second or a tenth of the run each.
pub(crate) fn date(swarm: &Swarm, node: Party, now: Nanos) -> UnixSeconds {
    let offset = hash(swarm.seed ^ node as u64) % 30;
    let (seconds, choice) = (now.0 / 1_000_000_000, hash(!swarm.seed));
    let date = START_DATE.0 + offset + seconds;
    if swarm.node_count == 1 || (choice / 2) as usize % swarm.node_count != node {
        return UnixSeconds(date);
    }
    let period = seconds / [1, 1 + swarm.fault_span.0 / 10_000_000_000][choice as usize % 2];
    UnixSeconds(date - MONTH + (hash(choice) % 3 + period) % 3 * MONTH)
}

/// Asserts that the time which a node takes from all clocks ignores the one that is a month off.
pub(crate) fn check_dates(dates: TimeBounds, now: Nanos) {
    let (right, error) = (START_DATE.0 + now.0 / 1_000_000_000, MONTH / 2);
    assert!(
        dates.earliest() / 1000 < right + error && dates.latest() / 1000 > right - error,
        "one wrong clock sets a node's time"
    );
}

/// May schedule a crash within the next few steps, to interrupt a snapshot installation that has just begun.
pub(crate) fn maybe_crash_soon(process: &mut Process, swarm: &Swarm, rng: &mut Rng) {
    if swarm.crash > 0 && rng.one_in(2) {
        process.crash_countdown = Some(rng.below(6));
    }
}

/// Sends a trim to an offset near the start, near the end, in between, or occasionally beyond the end.
/// Returns the request id and the offset.
pub(crate) fn send_trim(
    group: GroupId,
    position: usize,
    connection: &mut Connection,
    context: &mut Context<'_>,
) -> (u64, u64) {
    let end = context.history.known_end(position);
    let start = context.oracle.trim_history(position).latest().min(end);
    let rng: &mut Rng = context.rng;
    let before = match rng.below(8) {
        0 => start + rng.below(3),
        1 => rng.below(end + 3),
        2..=4 => end.saturating_sub(rng.below(4)).max(start),
        _ => rng.between(start, end),
    };
    let group = group.0;
    let request = connection.send_request(|request| TrimRequest { request, before, group });
    (request, before)
}

/// Checks the reply to a trim. If the node is not the leader, returns its leader hint, which is 0 if unknown.
pub(crate) fn check_reply(
    position: usize,
    before: u64,
    reply: &ArchivedTrimReply,
    context: &mut Context<'_>,
) -> Option<u64> {
    let (first, end) = (reply.first_offset.to_native(), reply.end_offset.to_native());
    let trim_history = context.oracle.trim_history(position);
    assert!(trim_history.is_start(first), "no committed trim starts the log at {first}");
    assert!(
        end <= context.oracle.end_offset(position),
        "a trim reply's end is beyond the committed end"
    );
    match TrimOutcome::from_code(reply.outcome).expect("a known outcome") {
        TrimOutcome::Done => {
            assert!(first >= before, "trimmed to {first}, asked for {before}");
            context.history.on_trimmed(position, first);
            None
        }
        TrimOutcome::BeyondEnd => {
            assert!(before > end, "{before} is not beyond {end}");
            None
        }
        TrimOutcome::NotLeader => Some(reply.leader.to_native()),
        TrimOutcome::Busy => None,
        TrimOutcome::UnknownLog => panic!("a node does not know its log"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::check::fixtures::{Fixture, append, assert_violates, block, trim};

    fn content(trim: Option<u64>, record_count: u32) -> Content {
        let append = Appended { producer: 1, epoch: 1, sequence: 0, record_count };
        Content {
            group: GroupId(1),
            index: Index(1),
            sum: 0,
            appends: if trim.is_some() { Vec::new() } else { vec![append] },
            trim,
        }
    }

    #[test]
    fn the_start_offset_follows_commits_and_never_decreases() {
        let (mut trim_history, mut marks) = (TrimHistory::default(), Marks::default());
        trim_history.is_kept = true;
        trim_history.on_commit(Index(1), None, &mut marks);
        trim_history.on_commit(Index(2), Some(&content(None, 10)), &mut marks);
        trim_history.on_commit(Index(3), Some(&content(Some(7), 0)), &mut marks);
        trim_history.on_commit(Index(4), Some(&content(Some(4), 0)), &mut marks);
        trim_history.on_commit(Index(5), Some(&content(None, 5)), &mut marks);
        trim_history.on_commit(Index(6), Some(&content(Some(15), 0)), &mut marks);
        let starts = [2, 3, 4, 5, 6].map(|index| trim_history.start_at(Index(index)));
        assert_eq!(starts, [0, 7, 7, 7, 15]);
        assert_eq!((trim_history.latest(), marks.trims, marks.trims_retained), (15, 2, 2));
        assert!(trim_history.is_start(0) && trim_history.is_start(7) && !trim_history.is_start(4));
        let offsets =
            |from, to| trim_history.between(from, to).iter().map(|(at, _)| *at).collect::<Vec<_>>();
        assert_eq!(offsets(0, 15), [0, 10]);
        assert_eq!(offsets(0, 10), [0]);
    }

    #[test]
    fn invalid_committed_trims_are_detected() {
        let on_commit = |is_kept, before| {
            let mut trim_history = TrimHistory { is_kept, ..TrimHistory::default() };
            let marks = &mut Marks::default();
            trim_history.on_commit(Index(1), Some(&content(None, 10)), marks);
            trim_history.on_commit(Index(2), Some(&content(Some(before), 0)), marks);
        };
        on_commit(true, 10);
        assert_violates("a log is trimmed without a request or retention", || on_commit(false, 7));
        assert_violates("a trim beyond the end is committed", || on_commit(true, 11));
    }

    #[test]
    fn wrong_trim_replies_are_detected() {
        let check = |outcome: TrimOutcome, before: u64, first: u64, end: u64| {
            let log = [block(1, 0, &[append(1, 0, 3)]), trim(2, 3, 2)];
            let mut fixture = Fixture::new(&log);
            let reply = ArchivedTrimReply {
                request: 1.into(),
                first_offset: first.into(),
                end_offset: end.into(),
                leader: 2.into(),
                outcome: outcome.code(),
            };
            let (_, mut context) = fixture.open();
            check_reply(0, before, &reply, &mut context)
        };
        assert_eq!(check(TrimOutcome::Done, 2, 2, 3), None);
        assert_eq!(check(TrimOutcome::BeyondEnd, 4, 2, 3), None);
        assert_eq!(check(TrimOutcome::NotLeader, 2, 0, 3), Some(2));
        let cases = [
            ("no committed trim starts the log at 1", TrimOutcome::Done, 1, 1, 3),
            ("a trim reply's end", TrimOutcome::Done, 2, 2, 4),
            ("trimmed to 2, asked for 3", TrimOutcome::Done, 3, 2, 3),
            ("3 is not beyond 3", TrimOutcome::BeyondEnd, 3, 2, 3),
            ("a node does not know its log", TrimOutcome::UnknownLog, 2, 2, 3),
        ];
        for (message, outcome, before, first, end) in cases {
            assert_violates(message, || {
                check(outcome, before, first, end);
            });
        }
    }
}
