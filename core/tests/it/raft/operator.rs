//! Membership changes in the simulated network. An operator adds, promotes, removes and deletes
//! replicas at random while disks lose blocks and votes. Then the faults stop, and the group must
//! elect a leader, move to a random voter set and ignore the removed nodes.

use std::collections::BTreeMap;

use ringwood_core::id::{Index, Nanos, NodeId, Term};
use ringwood_core::log::Entry;
use ringwood_core::raft::{Configuration, ConfigurationEntry};

use super::host::{Host, Wire};
use super::payload::{self, is_quorum};
use super::world::{MILLI, Options, Random, World};

/// How often each notable event happened.
pub(crate) type Coverage = BTreeMap<&'static str, usize>;

pub(crate) fn play(seed: u64) -> Coverage {
    let mut operator = Operator::new(seed);
    while operator.world.now < operator.world.options.duration {
        operator.step();
    }
    operator.world.heal();
    operator.elect_without_a_minority();
    operator.recover();
    operator.move_to_random_voters();
    operator.check_removed_nodes_are_ignored();
    std::mem::take(&mut operator.coverage)
}

struct Operator {
    world: World,
    damage_percent: u64,
    /// When each term's leader was first seen.
    elected_at: BTreeMap<Term, u64>,
    coverage: Coverage,
}

impl Drop for Operator {
    /// Shows every replica when a seed fails.
    fn drop(&mut self) {
        for host in self.world.hosts.iter().filter(|_| std::thread::panicking()) {
            let Some(raft) = &host.raft else { continue };
            println!(
                "{} {:?}, term {}, last {}@{}, commit {}, unsure of [{}], removed at {:?}, {:?}",
                host.me(),
                raft.role(),
                raft.term(),
                raft.last(),
                raft.tail().last_term(),
                raft.commit(),
                raft.possible_loss(),
                host.durable.removed_at,
                raft.configuration_at(raft.last())
            );
        }
    }
}

fn slot(node: NodeId) -> usize {
    node.0 as usize - 1
}

fn log_end(log: &[Entry]) -> (Option<Term>, usize) {
    (log.last().map(|entry| entry.term), log.len())
}

impl Operator {
    fn new(seed: u64) -> Self {
        let mut random = Random::new(seed.wrapping_mul(0x2545_f491_4f6c_dd1d));
        let mut options = Options::draw(&mut random);
        options.host_count = 3 + random.below(5);
        options.duration *= 2;
        let founder_count = 1 + random.below(options.host_count);
        let damage_percent = [0, 0, 1, 4][random.below(4) as usize];
        let mut world = World::with(options, random, seed);
        for host in &mut world.hosts {
            host.config.voters.truncate(founder_count as usize);
            host.can_change = true;
            host.raft = None;
            host.restart(Nanos(0));
        }
        Self { world, damage_percent, elected_at: BTreeMap::new(), coverage: Coverage::new() }
    }

    fn note(&mut self, event: &'static str, has_happened: bool) {
        *self.coverage.entry(event).or_default() += usize::from(has_happened);
    }

    fn host(&self, node: NodeId) -> &Host {
        &self.world.hosts[slot(node)]
    }

    fn random_node(&mut self) -> NodeId {
        NodeId(1 + self.world.random.below(self.world.options.host_count))
    }

    fn wait(&mut self, timeouts: u64) {
        self.world.run_until(self.world.now + timeouts * self.world.options.timeout);
    }

    /// Lets delayed messages arrive, then waits for a leader and for all members to recover, or times out.
    fn wait_for_recovery(&mut self) {
        self.wait(12);
        // A candidate whose requests were lost may wait 3 s for replies.
        let deadline = self.world.now + 3_000 * MILLI + 20 * self.world.options.timeout;
        while !self.has_recovered() && self.world.now < deadline {
            self.wait(1);
        }
    }

    fn has_recovered(&self) -> bool {
        let is_sure = |node: &NodeId| !self.host(*node).durable.possible_loss.is_any();
        self.settled_leader().is_some()
            && self.committed().configuration.members().iter().all(is_sure)
    }

    fn committed(&self) -> ConfigurationEntry {
        let oracle = &self.world.oracle;
        let found = oracle.configurations.values().rfind(|entry| {
            oracle
                .committed
                .get(entry.block.index.0 as usize - 1)
                .is_some_and(|(term, _)| *term == entry.block.term)
        });
        found.cloned().unwrap_or_else(|| self.world.hosts[0].configuration_in(&[]))
    }

    /// The committed configuration and all that were proposed after it.
    fn possible(&self) -> Vec<Configuration> {
        let committed = self.committed();
        let newer = self
            .world
            .oracle
            .configurations
            .range((committed.block.term, committed.block.index.next())..);
        newer
            .map(|(_, entry)| entry.configuration.clone())
            .chain([committed.configuration])
            .collect()
    }

    fn step(&mut self) {
        let pause = self.world.random.below(self.world.options.timeout / 4);
        self.world.run_until(self.world.now + pause);
        for leader in self.world.leaders() {
            self.check_leader_hears_a_quorum(leader);
            self.change_at_random(leader);
        }
        let node = self.random_node();
        if self.world.random.percent(self.damage_percent) {
            self.damage(node);
        } else if self.world.random.percent(50) {
            self.recreate_if_removed(node);
        }
    }

    fn check_leader_hears_a_quorum(&mut self, leader: usize) {
        let world = &self.world;
        let raft = world.hosts[leader].raft();
        let elected_at = *self.elected_at.entry(raft.term()).or_insert(world.now);
        let is_heard = |node| {
            slot(node) == leader
                || world.links[slot(node)][leader].heard_at.max(elected_at) + world.options.timeout
                    >= world.now
        };
        assert!(is_quorum(raft.configuration(), is_heard), "a leader without a quorum steps down");
    }

    fn change_at_random(&mut self, leader: usize) {
        let current = self.world.hosts[leader].raft().configuration().clone();
        let (mut voters, mut learners) = (Vec::new(), Vec::new());
        for node in (1..=self.world.options.host_count).map(NodeId) {
            let is_member = current.members().contains(&node);
            match (current.is_voter(node), is_member, self.world.random.below(10)) {
                (true, _, 0..8) | (false, true, 0..5) => voters.push(node),
                (false, true, 5..9) | (false, false, 0..4) => learners.push(node),
                _ => {}
            }
        }
        self.change(leader, &voters, &learners);
    }

    fn change(&mut self, leader: usize, voters: &[NodeId], learners: &[NodeId]) {
        let host = &mut self.world.hosts[leader];
        let Ok(configuration) = host.raft().plan_change(voters, learners) else {
            return;
        };
        let (is_joint, departs) = (configuration.is_joint(), !voters.contains(&host.me()));
        host.propose_configuration(configuration);
        self.world.after_input(leader);
        self.note("voter changes", is_joint);
        self.note("leader removals", departs);
    }

    /// Restarts a node with a disk that has lost the end of its log, its term and vote, or both.
    fn damage(&mut self, node: NodeId) {
        self.world.crash(slot(node));
        let mut disk = self.host(node).durable.clone();
        let kind = self.world.random.below(3);
        if kind != 0 {
            let count = 1 << self.world.random.below(7);
            let kept = disk.log.len().saturating_sub(count).max(self.lowest_cut(node));
            let lost = disk.log.split_off(kept);
            self.note(
                "lost configurations",
                !payload::configurations_after(Index(0), &lost).is_empty(),
            );
            disk.possible_loss.log = true;
        }
        if kind != 1 {
            disk.hard.term = disk.log.last().map_or(Term(0), |entry| entry.term);
            (disk.hard.vote, disk.possible_loss.vote) = (None, true);
            self.world.oracle.forget_votes(node);
        }
        self.note(
            "disk faults during a change",
            self.possible().iter().any(Configuration::is_joint),
        );
        self.world.hosts[slot(node)].replace_disk(disk);
        self.world.restart(slot(node));
    }

    /// How many blocks must survive `damage`: those in segments, and the last copy of a configuration among
    /// its voters. Raft cannot recover a group whose members have all lost its configuration.
    fn lowest_cut(&self, node: NodeId) -> usize {
        let disk = &self.host(node).durable;
        let entries = payload::configurations_after(Index(0), &disk.log);
        let last_copy = entries.iter().rfind(|entry| {
            let has = |other: &NodeId| {
                let block = self.host(*other).durable.log.get(entry.block.index.0 as usize - 1);
                *other != node && block.is_some_and(|block| block.term == entry.block.term)
            };
            !entry.configuration.voters().iter().any(has)
        });
        last_copy.map_or(Index(0), |entry| entry.block.index).max(disk.checkpoint).0 as usize
    }

    /// Replaces a removed replica with an empty one, which keeps only a tombstone.
    fn recreate_if_removed(&mut self, node: NodeId) {
        if self.host(node).durable.log.is_empty()
            || self.possible().iter().any(|known| known.members().contains(&node))
        {
            return;
        }
        self.world.crash(slot(node));
        let mut disk = self.host(node).durable.clone();
        (disk.log, disk.checkpoint, disk.possible_loss.log) = (Vec::new(), Index(0), false);
        disk.removed_at = Some(self.committed().block);
        self.world.hosts[slot(node)].replace_disk(disk);
        self.world.restart(slot(node));
        self.note("recreated replicas", true);
    }

    /// The leader, if there is exactly one and it has no change in progress.
    fn settled_leader(&self) -> Option<usize> {
        let [leader] = self.world.leaders()[..] else {
            return None;
        };
        let raft = self.world.hosts[leader].raft();
        (!raft.is_changing() && raft.commit() == raft.last()).then_some(leader)
    }

    fn elect_without_a_minority(&mut self) {
        if self.world.hosts.iter().any(|host| host.durable.possible_loss.is_any()) {
            return;
        }
        for _ in 0..4 {
            let any = slot(self.random_node());
            let victim =
                self.world.leaders().pop().filter(|_| self.world.random.percent(70)).unwrap_or(any);
            let survives = |node| slot(node) != victim && self.world.is_up(slot(node));
            if self.possible().iter().all(|known| is_quorum(known, survives)) {
                self.world.crash(victim);
            }
        }
        self.wait_for_recovery();
        assert!(self.settled_leader().is_some(), "a change finishes without a minority");
        self.world.heal();
    }

    /// Waits for a leader. Only a majority of unsure voters may make the operator accept a loss.
    fn recover(&mut self) {
        self.wait_for_recovery();
        let is_unsure = |node: &&NodeId| self.host(**node).raft().possible_loss().is_any();
        let members = self.committed().configuration.members().to_vec();
        if self.has_recovered() {
            return;
        }
        let is_blocked = |known: &Configuration| {
            [known.voters(), known.outgoing()]
                .iter()
                .any(|set| 2 * set.iter().filter(is_unsure).count() > set.len())
        };
        assert!(self.possible().iter().any(is_blocked), "an unsure minority recovers by itself");
        // After the loss is accepted, every committed block that the newest log still holds must survive.
        let logs = members.iter().map(|node| &self.host(*node).durable.log);
        let newest = logs.max_by_key(|log| log_end(log)).unwrap();
        let committed = &self.world.oracle.committed;
        let kept = committed
            .iter()
            .zip(newest)
            .take_while(|(block, entry)| **block == (entry.term, entry.sum))
            .count();
        self.note("accepted losses of committed blocks", kept < committed.len());
        self.note("accepted losses", true);
        self.world.oracle.forget_commits(kept);
        for known in self.possible() {
            for host in known.members().iter().copied().map(slot) {
                self.world.hosts[host].call(|raft, out| raft.accept_loss(out));
                self.world.after_input(host);
            }
        }
        self.wait_for_recovery();
        assert!(self.settled_leader().is_some(), "accepting the loss restores a leader");
        // Removed replicas may hold lost blocks as committed, and must not return with them.
        for node in (1..=self.world.options.host_count).map(NodeId) {
            self.recreate_if_removed(node);
        }
    }

    fn move_to_random_voters(&mut self) {
        let bits = 1 + self.world.random.below((1 << self.world.options.host_count) - 1);
        let target = payload::founding(&payload::nodes((bits as u32) << 1)).configuration;
        for _ in 0..100 {
            if let Some(leader) = self.settled_leader() {
                let current = self.world.hosts[leader].raft().configuration().clone();
                if current == target {
                    return;
                }
                let mut missing = target.voters().to_vec();
                missing.retain(|node| !current.is_voter(*node));
                self.change(leader, target.voters(), &[]);
                self.change(leader, current.voters(), &missing);
            }
            self.wait(1);
        }
        panic!("a healthy group reaches any voter set");
    }

    fn check_removed_nodes_are_ignored(&mut self) {
        self.wait(5);
        let leader = self.settled_leader().expect("a leader after the change");
        let beat = self.world.hosts[leader].raft().beat().unwrap();
        let members = self.committed().configuration.members().to_vec();
        for host in 0..self.world.hosts.len() {
            if !members.contains(&self.world.hosts[host].me()) {
                // Raise the removed node's term, as failed elections would, and send it a late heartbeat.
                self.world.crash(host);
                self.world.hosts[host].durable.hard.term.0 += beat.term.0 + 1;
                self.world.restart(host);
                self.world.route(leader, host, Wire::Beat(beat));
            }
        }
        let last = self.world.hosts[leader].propose(1);
        let read_count = self.world.oracle.read_ready_count;
        self.world.read(leader);
        self.world.after_input(leader);
        self.wait(6);
        for node in members {
            let raft = self.host(node).raft();
            assert_eq!(raft.term(), beat.term, "removed nodes do not disturb the group");
            assert_eq!((raft.commit(), raft.durable()), (last, last), "every member catches up");
            assert!(!raft.possible_loss().is_any(), "every member recovers");
            assert_eq!(*raft.faults(), Default::default(), "no member saw a protocol violation");
        }
        assert_eq!(self.world.oracle.read_ready_count, read_count + 1, "a read is served");
    }
}
