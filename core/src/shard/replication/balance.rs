//! Spreads the leaders of a shard's logs over the nodes.
//!
//! Logs with the same voters are balanced among themselves, since only those nodes know all their
//! leaders. Each node decides alone. It gives a log away only if that spreads the log's topic, or evens
//! out the totals and spreads no topic less, so the moves end. It moves a few logs at a time, and only to a peer whose
//! link has been stable for a hold-off period that doubles with each recent failure.
//!
//! A log with an assignment does not count. It goes to the first of its assigned nodes that is stable.

use std::collections::{BTreeMap, BTreeSet};

use crate::fitness::may_lead;
use crate::id::{GroupId, Nanos, NodeId, ShardId, Term};
use crate::topology::{CATALOG, Topology};

/// Time between two rounds of moves.
const ROUND_INTERVAL: Nanos = Nanos::from_millis(500);

/// The same while a node is drained, or an operator has asked to balance.
const URGENT_INTERVAL: Nanos = Nanos::from_millis(50);

/// Logs moved in one round. Each move pauses the log's appends for about two round trips.
const ROUND_MOVES_MAX: usize = 128;

/// One round removes at most this fraction of the difference between two nodes, or one log.
const ROUND_FRACTION: usize = 8;

/// Hold-off of a peer without recent failures.
const HOLD_OFF_MIN: Nanos = Nanos::from_millis(5_000);

/// Hold-off after one failure.
const HOLD_OFF_FAILED: Nanos = Nanos::from_millis(15_000);

/// The longest hold-off. A peer that is stable for longer has its failures forgotten.
const HOLD_OFF_MAX: Nanos = Nanos::from_millis(240_000);

/// A target may be this many bytes behind. Appends pause until it has caught up.
pub(super) const LAG_SIZE_MAX: u64 = 1 << 20;

/// How long a request to balance lasts.
const FORCED_DURATION: Nanos = Nanos::from_millis(10_000);

/// For each set of voters, how many of this shard's logs each of them should lead. Leader counts that
/// differ by one could otherwise add up on one node, over many sets and shards.
type Quotas = BTreeMap<Vec<NodeId>, BTreeMap<NodeId, usize>>;

/// What the balancer knows about one node.
#[derive(Debug)]
struct Member {
    /// Start of its link's current stable period.
    stable_since: Option<Nanos>,
    hold_off: Nanos,
    failed_at: Nanos,
}

impl Member {
    fn fail(&mut self, now: Nanos) {
        if now.since(self.failed_at) > HOLD_OFF_MAX.after(self.hold_off) {
            self.hold_off = HOLD_OFF_MIN;
        }
        self.hold_off = Nanos(2 * self.hold_off.0).clamp(HOLD_OFF_FAILED, HOLD_OFF_MAX);
        self.failed_at = now;
    }

    fn is_eligible(&self, now: Nanos) -> bool {
        self.stable_since.is_some_and(|since| now.since(since.max(self.failed_at)) >= self.hold_off)
    }
}

/// The state of one log, as the balancer sees it.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogView<'a> {
    pub(super) voters: &'a [NodeId],
    pub(super) assigned: &'a [NodeId],
    pub(super) group: GroupId,
    pub(super) topic: Option<&'a str>,
    pub(super) term: Term,
    pub(super) leader: Option<NodeId>,
    pub(super) is_transferring: bool,
    pub(super) is_balanced: bool,
}

/// The leader balancer of one shard.
#[derive(Debug, Default)]
pub(crate) struct Balancer {
    me: NodeId,
    shard: ShardId,
    is_enabled: bool,
    /// Until then, hold-offs do not apply.
    forced_until: Nanos,
    peers: BTreeMap<NodeId, Member>,
    /// The topology's revision, and since when it has applied.
    revision: (u64, Nanos),
    /// `None` while the topology keeps changing.
    quotas: Option<Quotas>,
    round_at: Nanos,
    /// Logs that an explicit transfer has placed here, and for which term.
    kept: BTreeMap<GroupId, Term>,
    /// The last round's moves: each log's term and target.
    moving: BTreeMap<GroupId, (Term, NodeId)>,
    /// The leadership epoch and eligible peers for which no move is needed. Saves an idle shard
    /// from scanning its logs.
    settled: Option<(u64, Vec<NodeId>)>,
    /// Moves since the start, including those away from lossy links.
    pub(crate) move_count: u64,
}

impl Balancer {
    pub(crate) fn new(now: Nanos, me: NodeId, shard: ShardId) -> Self {
        Self {
            me,
            shard,
            is_enabled: true,
            forced_until: now,
            revision: (0, now),
            round_at: now,
            ..Self::default()
        }
    }

    pub(crate) fn disable(&mut self) {
        self.is_enabled = false;
    }

    /// Balances all logs now, even if balancing is disabled.
    pub(crate) fn force(&mut self, now: Nanos) {
        self.kept.clear();
        (self.round_at, self.forced_until, self.settled) = (now, now.after(FORCED_DURATION), None);
    }

    /// Excludes a log from balancing for one term.
    pub(crate) fn keep(&mut self, group: GroupId, term: Term) {
        let kept = self.kept.entry(group).or_default();
        *kept = term.max(*kept);
    }

    /// Starts a round if one is due. Each peer comes with the start of its current period without a
    /// failure, or `None` if it is failing now.
    pub(super) fn begin_round(
        &mut self,
        now: Nanos,
        topology: &Topology,
        peers: impl Iterator<Item = (NodeId, Option<Nanos>)>,
    ) -> bool {
        if self.revision.0 != topology.revision {
            (self.revision, self.quotas, self.settled) = ((topology.revision, now), None, None);
            self.kept.retain(|group, _| topology.logs.contains_key(group));
            self.round_at = self.round_at.min(now.after(URGENT_INTERVAL));
        }
        if now < self.round_at {
            return false;
        }
        let is_forced = now < self.forced_until;
        self.round_at = now.after(if is_forced { URGENT_INTERVAL } else { ROUND_INTERVAL });
        if self.quotas.is_none() && (is_forced || now.since(self.revision.1) >= HOLD_OFF_MIN) {
            (self.quotas, self.settled) = (Some(quotas(topology, self.shard)), None);
        }
        let peers = peers.filter(|(id, _)| may_lead(topology, *id)).map(|(id, since)| {
            let mut peer = self.peers.remove(&id).unwrap_or(Member {
                stable_since: None,
                hold_off: HOLD_OFF_MIN,
                failed_at: Nanos(0),
            });
            if peer.stable_since.is_some() && since != peer.stable_since {
                peer.fail(now);
            }
            peer.stable_since = since;
            (id, peer)
        });
        self.peers = peers.collect();
        true
    }

    /// Like [`plan`](Self::plan), for a node that must give up all its logs.
    pub(super) fn plan_drain<'a>(
        &mut self,
        now: Nanos,
        logs: impl Iterator<Item = LogView<'a>>,
        can_take: impl Fn(usize, NodeId) -> bool,
    ) -> Vec<(usize, NodeId)> {
        let logs: Vec<_> = logs.collect();
        let mut counts = leader_counts(logs.iter());
        let led = logs
            .iter()
            .enumerate()
            .filter(|(_, log)| log.leader == Some(self.me) && !log.is_transferring);
        let is_live = |node| self.peers.get(&node).is_some_and(|peer| peer.stable_since.is_some());
        let moves = led.filter_map(|(at, log)| {
            let targets = log.voters.iter().filter(|to| is_live(**to) && can_take(at, **to));
            let to = *targets.min_by_key(|to| counts.get(to).copied())?;
            *counts.entry(to).or_default() += 1;
            Some((at, to))
        });
        let moves: Vec<_> = moves.take(ROUND_MOVES_MAX).collect();
        if !moves.is_empty() {
            self.round_at = now.after(URGENT_INTERVAL);
        }
        moves
    }

    /// The positions of the logs to hand over in this round, each with its target. `epoch` changes
    /// whenever a leader does. `can_take` says whether a peer is up to date in a log.
    pub(super) fn plan<'a>(
        &mut self,
        now: Nanos,
        epoch: u64,
        logs: impl Iterator<Item = LogView<'a>>,
        can_take: impl Fn(usize, NodeId) -> bool,
    ) -> Vec<(usize, NodeId)> {
        let is_eligible = |peer: &Member| match now < self.forced_until {
            true => peer.stable_since.is_some(),
            false => self.is_enabled && peer.is_eligible(now),
        };
        let eligible = self.peers.iter().filter(|(_, peer)| is_eligible(peer));
        let state = (epoch, eligible.map(|(id, _)| *id).collect::<Vec<_>>());
        if state.1.is_empty() || self.settled.as_ref() == Some(&state) {
            return Vec::new();
        }
        let logs: Vec<_> = logs.collect();
        if logs.iter().any(|log| log.is_transferring) || !self.finish_moves(now, &logs) {
            return Vec::new();
        }
        let mut sets: BTreeMap<&[NodeId], Vec<usize>> = BTreeMap::new();
        for (at, log) in logs
            .iter()
            .enumerate()
            .filter(|(_, log)| log.group != CATALOG && log.is_balanced && log.assigned.is_empty())
        {
            sets.entry(log.voters).or_default().push(at);
        }
        let is_free = |log: &LogView<'_>| {
            log.leader == Some(self.me) && self.kept.get(&log.group) != Some(&log.term)
        };
        let is_movable = |at: usize, to| is_free(&logs[at]) && can_take(at, to);
        let preferred = logs.iter().enumerate().filter_map(|(at, log)| {
            let before = log.assigned.iter().take_while(|it| **it != self.me);
            let mut able = before.filter(|it| log.voters.contains(it) && state.1.contains(it));
            Some((at, *able.next().filter(|_| is_free(log))?))
        });
        let mut moves = Vec::from_iter(preferred);
        let mut is_settled = moves.is_empty();
        moves.retain(|(at, to)| can_take(*at, *to));
        for (voters, set) in sets {
            let counts = leader_counts(set.iter().map(|at| &logs[*at]));
            let mut topics: BTreeMap<&str, BTreeMap<NodeId, usize>> = BTreeMap::new();
            for log in set.iter().map(|at| &logs[*at]) {
                if let Some((topic, leader)) = log.topic.zip(log.leader) {
                    *topics.entry(topic).or_default().entry(leader).or_default() += 1;
                }
            }
            let lead = |counts: &BTreeMap<NodeId, usize>, to| {
                let count = |node| counts.get(&node).copied().unwrap_or(0);
                count(self.me).saturating_sub(count(to))
            };
            // The least lead over the target that this node must have in a log's topic.
            let totals = self.targets(voters, &counts, &state.1).into_iter();
            let mut targets = Vec::from_iter(totals.map(|(rank, to, count)| (rank, to, count, 1)));
            for to in voters.iter().filter(|it| state.1.contains(it)) {
                let uneven_count = topics.values().filter(|it| lead(it, *to) >= 2).count();
                let count = uneven_count.div_ceil(ROUND_FRACTION);
                targets.extend((count > 0).then_some((0, *to, count, 2)));
            }
            for (rank, to, count, lead_min) in targets {
                is_settled = false;
                let mut movable: Vec<_> =
                    set.iter().enumerate().rev().filter(|(_, at)| is_movable(**at, to)).collect();
                // Adjacent logs should end up on different nodes.
                movable.sort_by_key(|(number, _)| number % voters.len() != rank);
                let spreads = |at: &usize| {
                    let Some(counts) = logs[*at].topic.and_then(|it| topics.get_mut(it)) else {
                        return lead_min == 1;
                    };
                    let spreads = lead(counts, to) >= lead_min;
                    *counts.entry(self.me).or_default() -= usize::from(spreads);
                    *counts.entry(to).or_default() += usize::from(spreads);
                    spreads
                };
                let chosen = movable.into_iter().map(|(_, at)| *at).filter(spreads);
                let move_count = moves.len();
                moves.extend(chosen.take(count).map(|at| (at, to)));
                if moves.len() > move_count {
                    break;
                }
            }
        }
        moves.truncate(ROUND_MOVES_MAX);
        self.settled = is_settled.then_some(state);
        self.move_count += moves.len() as u64;
        self.moving =
            moves.iter().map(|(at, to)| (logs[*at].group, (logs[*at].term, *to))).collect();
        moves
    }

    /// Whether the last round's moves have all succeeded. A move that timed out counts as a
    /// failure of its target.
    fn finish_moves(&mut self, now: Nanos, logs: &[LogView<'_>]) -> bool {
        let moved = || logs.iter().filter_map(|log| Some((log, self.moving.get(&log.group)?)));
        if moved().any(|(log, _)| log.leader.is_none()) {
            return false;
        }
        let failed: BTreeSet<NodeId> =
            moved().filter(|(log, (term, _))| log.term <= *term).map(|(_, (_, to))| *to).collect();
        for (_, peer) in self.peers.iter_mut().filter(|(id, _)| failed.contains(id)) {
            peer.fail(now);
        }
        self.moving.clear();
        failed.is_empty()
    }

    /// The voters to which a move improves the balance, best first. Each comes with its position
    /// counted from this node, and with how many logs it should get in this round.
    fn targets(
        &self,
        voters: &[NodeId],
        counts: &BTreeMap<NodeId, usize>,
        eligible: &[NodeId],
    ) -> Vec<(usize, NodeId, usize)> {
        let count = |node| counts.get(&node).copied().unwrap_or(0);
        let quotas = self.quotas.as_ref().and_then(|quotas| quotas.get(voters));
        let quota = |node| quotas.and_then(|it| it.get(&node)).copied().unwrap_or(0);
        let own = count(self.me);
        let improves = |to| own >= count(to) + 2 || own > quota(self.me) && count(to) < quota(to);
        let (before, after) = voters.split_at(voters.partition_point(|id| *id < self.me));
        let ranked = after.iter().chain(before).copied().enumerate();
        let mut targets: Vec<_> = ranked
            .filter(|(_, to)| eligible.contains(to) && improves(*to))
            .map(|(rank, to)| (rank, to, (own.saturating_sub(count(to)) / ROUND_FRACTION).max(1)))
            .collect();
        targets.sort_by_key(|(_, to, _)| count(*to));
        targets
    }
}

fn leader_counts<'a>(logs: impl Iterator<Item = &'a LogView<'a>>) -> BTreeMap<NodeId, usize> {
    let mut counts = BTreeMap::new();
    for leader in logs.filter_map(|log| log.leader) {
        *counts.entry(leader).or_default() += 1;
    }
    counts
}

/// Deals the logs to their voters, one shard after another. Every node gets the same result. It is
/// empty if the cluster has only one shard and one set of voters.
fn quotas(topology: &Topology, shard: ShardId) -> Quotas {
    // Divisible by every voter count.
    const LOG_WEIGHT: i64 = 420;
    let (mut quotas, mut excess) = (Quotas::new(), BTreeMap::<NodeId, i64>::new());
    for shard in (0..=shard.0).map(ShardId) {
        quotas.clear();
        for (_, log) in topology
            .logs
            .iter()
            .filter(|(group, log)| **group != CATALOG && log.is_balanced() && log.shard == shard)
            .filter(|(_, log)| log.assigned.is_empty())
        {
            let willing = log.voters.iter().filter(|node| may_lead(topology, **node));
            let set = quotas
                .entry(log.voters.clone())
                .or_insert_with(|| willing.map(|node| (*node, 0)).collect());
            for node in set.keys() {
                *excess.entry(*node).or_default() -= LOG_WEIGHT / set.len() as i64;
            }
            if let Some((node, quota)) =
                set.iter_mut().min_by_key(|(node, quota)| (**quota, excess[node]))
            {
                *quota += 1;
                *excess.entry(*node).or_default() += LOG_WEIGHT;
            }
        }
    }
    if topology.shard_count == 1 && quotas.len() == 1 {
        quotas.clear();
    }
    quotas
}

#[cfg(test)]
mod tests;
