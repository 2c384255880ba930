//! An operator who changes logs and members during the faults.
//!
//! The catalog's state machine and planner are the shipped ones. Its log is modelled as a list that
//! each node follows with its own delays; group 0 exists and moves, but holds no records.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::catalog::access::{Grant, Right};
use crate::catalog::{Action, Catalog, Change, Health, LogOptions};
use crate::id::{GroupId, Nanos, NodeId, UnixSeconds};
use crate::sim::check::trims;
use crate::sim::clients::AnyClient;
use crate::sim::clients::model::Role;
use crate::sim::clients::producer::Producer;
use crate::sim::clients::tokens::Tokens;
use crate::sim::report::trace::Lane;
use crate::sim::rng::Rng;
use crate::sim::world::network::Party;
use crate::sim::world::node::{self, Arrival, Node, party_of};
use crate::sim::world::{Event, World};
use crate::topology::{CATALOG, Level, Report, Settled, Topology};

/// Logs that a run may create. One of them exists at a time, always under the same name.
pub(crate) const NEW_LOG_COUNT: usize = 3;
const NEW_LOG: &str = "new";

#[derive(Debug)]
pub(crate) struct Operator {
    catalog: Catalog,
    rng: Rng,
    entry_count: u64,
    /// Every topology so far, by revision.
    revisions: BTreeMap<u64, Arc<Topology>>,
    /// Logs may have fewer than three replicas, so no disk may fail.
    allows_small: bool,
    /// A member whose disk is lost, and whether its replacement has been started.
    lost: Option<(NodeId, bool)>,
    /// By node: it is cut off from the catalog until this time.
    cut_until: Vec<Nanos>,
    is_scheduled: bool,
}

/// A process's pending reports to the catalog.
#[derive(Debug, Default)]
pub(crate) struct Reports {
    pub(crate) unsent: Vec<Report>,
    applied: Option<u64>,
    settled: Vec<(GroupId, Settled)>,
}

impl Operator {
    pub(crate) fn topology(&self) -> &Topology {
        self.catalog.topology()
    }

    /// Whether every log survives the failure of one more disk, if none is damaged.
    pub(crate) fn tolerates_damage(&self) -> bool {
        !self.allows_small && self.lost.is_none()
    }

    fn commit(&mut self, action: Action) {
        self.entry_count += 1;
        let entry = self.catalog.entry(self.entry_count, UnixSeconds(0), action);
        self.catalog.apply(entry).expect("a fresh plan applies");
        let topology = self.catalog.topology();
        self.revisions.entry(topology.revision).or_insert_with(|| Arc::new(topology.clone()));
    }

    fn choose(&mut self, group_max: usize) -> Option<Change> {
        let (topology, rng) = (self.catalog.topology(), &mut self.rng);
        let nodes: Vec<_> = topology.nodes.keys().copied().collect();
        let [node, other] = [(); 2].map(|()| rng.pick(&nodes).to_string());
        let logs: Vec<_> = topology.logs.range(GroupId(1)..).map(|(_, log)| &log.name).collect();
        let least = if self.allows_small { 1 } else { 3 };
        let options =
            LogOptions::default().replicas(rng.between(least, nodes.len() as u64) as usize);
        let may_create = topology.next_group.0 as usize <= group_max;
        Some(match rng.below(20) {
            0 | 1 if may_create => Change::CreateLogs(vec![NEW_LOG.into()], options),
            2 if rng.one_in(3) => Change::DeleteLogs(vec![NEW_LOG.into()]),
            3 => Change::Cancel(self.catalog.running()?.id),
            4 => Change::Drain(node),
            5 | 6 => Change::Undrain(node),
            7 => Change::BalanceReplicas,
            8..=10 => Change::AddMembers(vec![node]),
            11 => Change::RemoveMembers(vec![node]),
            12..=14 => Change::ReplaceMember { old: node, new: other },
            _ => Change::AlterLogs(vec![rng.pick(&logs).clone()], options),
        })
    }
}

impl World<'_> {
    /// Founds the cluster with some of the nodes, and registers the others.
    pub(crate) fn add_operator(&mut self) {
        let mut rng = Rng::new(self.swarm.seed ^ 0x4f50_4552_4154_4f52);
        let allows_small = self.swarm.damage + self.swarm.rot + self.swarm.relay == 0
            && (self.nodes.len() == 3 || rng.one_in(2));
        self.founder_count = rng.pick(&[3, 3, self.nodes.len()]);
        let config = node::config(0, self.founder_count, &self.groups, 0);
        let fixed = Topology::founding(&config.voters, &config.logs, &self.placement);
        let mut catalog = Catalog::founding(trims::with_retention(&self.burst_swarm, fixed));
        catalog.enable();
        if self.swarm.seed % 16 == 8 {
            self.history.tokens = Some(Tokens::new(self.swarm.seed));
        }
        let founding = Arc::new(catalog.topology().clone());
        self.nodes.iter_mut().for_each(|node| node.topology = Some(Arc::clone(&founding)));
        self.oracle.add_log(CATALOG, &founding.logs[&CATALOG].founders);
        for group in &self.groups {
            self.oracle.add_log(*group, &founding.logs[group].founders);
        }
        // A quarter of these clusters come from an older release.
        let seed = self.swarm.seed;
        let level = if seed % 8 == 6 { Level(1 + (seed / 8 % 5) as u8) } else { Level::LATEST };
        let first = catalog.found_at(level, &founding);
        self.operator
            .insert(Operator {
                catalog,
                rng,
                entry_count: 0,
                revisions: BTreeMap::new(),
                allows_small,
                lost: None,
                cut_until: vec![Nanos(0); self.nodes.len()],
                is_scheduled: false,
            })
            .commit(first);
        if let Some(raise) = self.operator().catalog.raise() {
            self.operator().commit(raise);
        }
        (self.founder_count..self.nodes.len()).for_each(|node| self.register(node));
        if self.swarm.seed % 11 < 3 {
            let limit = Change::LimitMoveRate(Some(self.swarm.shape.ring.file_size));
            assert!(self.try_change(&limit), "the limit is refused");
        }
        // The uncommitted blocks of one more log must fit the journal.
        let (count, shape) = (self.groups.len() as u64, &mut self.burst_swarm.shape);
        let (size, run) = (&mut shape.bounds.undecided_size_full, shape.ring.run_size as u64);
        *size = (*size + run) * count / (count + 1) - run;
        // These expect that any majority of the nodes can serve every log.
        (self.burst_swarm.calm_stop, self.burst_swarm.minority_late) = (false, false);
        self.swarm = self.burst_swarm.clone();
    }

    pub(crate) fn operator(&mut self) -> &mut Operator {
        self.operator.as_mut().expect("the run has changes")
    }

    pub(crate) fn schedule_operator(&mut self) {
        if let Some(operator) = &mut self.operator
            && !std::mem::replace(&mut operator.is_scheduled, true)
        {
            let pause = operator.rng.about(Nanos(self.swarm.election_timeout().0 / 10));
            self.schedule(self.now.after(pause), Event::Operate);
        }
    }

    pub(crate) fn operate(&mut self) {
        (0..self.nodes.len()).for_each(|node| self.sync_catalog(node));
        // The journal has room for one more log, which may be the restored one.
        let new_count = if self.services.is_some() { 0 } else { NEW_LOG_COUNT };
        let (in_burst, group_max) = (self.in_burst, self.groups.len() + new_count);
        let operator = self.operator();
        operator.is_scheduled = false;
        if let Some((old, is_started)) = operator.lost {
            self.replace_lost(old, is_started);
        } else if in_burst && operator.rng.one_in(20) {
            self.maybe_wipe();
        } else if in_burst && let Some(change) = operator.choose(group_max) {
            self.try_change(&change);
            self.maybe_revoke();
        }
        if in_burst || !self.are_changes_done() {
            self.schedule_operator();
        }
    }

    /// Each shard announces a revocation, and holds its journal writes until it has stored that.
    fn maybe_revoke(&mut self) {
        if self.swarm.seed % 7 == 3 && self.operator().rng.one_in(4) {
            let (user, grants) = (String::from("user"), vec![Grant::cluster(Right::Read)]);
            for change in [Change::Grant { user: user.clone(), grants }, Change::DeleteUser(user)] {
                assert!(self.try_change(&change), "a change of users is refused");
            }
        }
    }

    /// Whether every operation has ended, and every node has applied the result.
    pub(crate) fn are_changes_done(&self) -> bool {
        self.operator.as_ref().is_none_or(|operator| {
            let revision = Some(operator.topology().revision);
            let has_applied = |node: &Node| {
                node.is_permanently_down
                    || node.process.as_ref().is_some_and(|it| it.reports.applied == revision)
            };
            operator.catalog.is_settled()
                && operator.lost.is_none()
                && self.nodes.iter().all(has_applied)
        })
    }

    /// Passes a node's reports to the catalog, and a later topology to the node.
    fn sync_catalog(&mut self, node: Party) {
        let (Some(operator), machine) = (&mut self.operator, &mut self.nodes[node]) else {
            return;
        };
        let Some(process) = machine.process.as_mut().filter(|it| it.shard.is_open()) else {
            return;
        };
        if self.in_burst && operator.rng.one_in(200) {
            operator.cut_until[node] =
                self.now.after(operator.rng.about(self.swarm.partition_span));
        }
        if self.in_burst && (self.now < operator.cut_until[node] || operator.rng.one_in(3)) {
            return;
        }
        let Reports { unsent, applied, settled } = &mut process.reports;
        for report in unsent.drain(..) {
            match report {
                Report::Applied(revision) => *applied = Some(revision),
                Report::Settled(group, block) => settled.push((group, block)),
            }
        }
        let applied = applied.unwrap_or(0);
        if !settled.is_empty() || operator.catalog.awaits_applied(machine.id, applied) {
            operator.commit(Action::Progress {
                node: machine.id,
                applied,
                settled: std::mem::take(settled),
            });
        }
        let known = machine.topology.as_ref().map_or(0, |it| it.revision);
        let later: Vec<_> = operator.revisions.range(known + 1..).map(|(_, it)| it).collect();
        let Some(&latest) = later.last() else {
            return;
        };
        let next =
            Arc::clone(if operator.rng.one_in(3) { operator.rng.pick(&later) } else { latest });
        machine.topology = Some(Arc::clone(&next));
        let generation = machine.generation;
        self.arrive(node, generation, Arrival::Topology(next));
    }

    /// Returns false if the planner refuses. The planner learns only of lost disks, so that it accepts most
    /// changes.
    pub(crate) fn try_change(&mut self, change: &Change) -> bool {
        let operator = self.operator();
        let mut health = Health::default();
        health.down.extend(operator.lost.map(|(old, _)| old));
        let Ok((_, Some(action))) = operator.catalog.plan(change, &health) else {
            return false;
        };
        operator.commit(action);
        let topology = operator.topology().clone();
        self.trace.emit(
            Lane::World,
            "change",
            format_args!("revision {}: {change:?}", topology.revision),
        );
        if let Change::CreateLogs(..) = change {
            let (group, log) = topology.logs.last_key_value().expect("it was just created");
            let position = self.oracle.add_log(*group, &log.founders);
            if log.restoring.is_none() {
                let producer = Producer::new(self.clients.len() as u64 + 1, *group, position);
                self.add_client(Role::Producer(producer), None);
            }
        }
        for client in &mut self.clients {
            if let AnyClient::Model(client) = client
                && let Role::Producer(producer) = &mut client.role
                && topology.is_deleted(producer.group)
            {
                producer.abandon();
            }
        }
        true
    }

    /// Gives a machine an empty disk and a new id: if it was removed, or rarely as a fault.
    fn maybe_wipe(&mut self) {
        let (count, can_damage) = (self.nodes.len() as u64, self.can_damage());
        let node = self.operator().rng.below(count) as usize;
        let old = self.nodes[node].id;
        let operator = self.operator();
        if operator.topology().nodes.contains_key(&old) {
            if !can_damage || !operator.rng.one_in(8) {
                return;
            }
            operator.lost = Some((old, false));
        }
        self.stop(node, false);
        self.trace.emit(Lane::Node(node), "wiped", format_args!("was node {old}"));
        let id = node::next_id(old);
        self.oracle.on_wiped(node, id, self.swarm.shape.ring);
        self.nodes[node] = Node {
            generation: self.nodes[node].generation,
            ..Node::new(id, &self.swarm.shape.ring)
        };
        self.register(node);
        self.schedule(self.now, Event::Start { node });
    }

    fn register(&mut self, node: Party) {
        let voter = node::voter(node);
        let change = Change::Register {
            node: self.nodes[node].id,
            name: voter.name,
            address: voter.address,
            rack: String::new(),
        };
        assert!(self.try_change(&change), "a node cannot register");
        self.nodes[node].topology = Some(Arc::new(self.operator().topology().clone()));
    }

    /// Cancels whatever may wait for the lost node, and replaces it with its successor.
    fn replace_lost(&mut self, old: NodeId, is_started: bool) {
        let new = self.nodes[party_of(old)].id;
        let operator = self.operator();
        if !operator.topology().nodes.contains_key(&old) {
            operator.lost = None;
        } else if let Some(running) = operator.catalog.running().map(|it| it.id) {
            if !is_started {
                self.try_change(&Change::Cancel(running));
            }
        } else if self
            .try_change(&Change::ReplaceMember { old: old.to_string(), new: new.to_string() })
            || self.try_change(&Change::RemoveMembers(vec![old.to_string()]))
        {
            self.operator().lost = Some((old, true));
        }
    }

    /// Asserts that every node has exactly the replicas and members that the catalog says.
    pub(crate) fn check_topology(&self) {
        let Some(topology) = self.operator.as_ref().map(Operator::topology) else {
            return;
        };
        for (machine, process) in
            self.nodes.iter().filter_map(|it| Some((it, it.process.as_ref()?)))
        {
            let held: BTreeMap<_, _> = topology
                .logs_of(machine.id, self.shard)
                .map(|(group, log)| (group, &log.voters[..]))
                .collect();
            let found: BTreeMap<_, _> = process
                .shard
                .rafts()
                .map(|raft| (raft.group(), raft.configuration().members()))
                .collect();
            assert!(
                held == found,
                "replicas differ from the catalog: node {} has {found:?}, not {held:?}",
                machine.id
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::sim::{Record, Swarm, run};

    #[test]
    fn seeds_make_every_kind_of_change() {
        let mut missing = vec![
            "CreateLogs",
            "DeleteLogs",
            "AlterLogs",
            "AddMembers",
            "RemoveMembers",
            "ReplaceMember",
            "Cancel",
            "Drain",
            "was node",
        ];
        for swarm in (0..100).map(Swarm::new).filter(Swarm::has_changes) {
            let mut note = |record: &Record<'_>| {
                if ["change", "wiped"].contains(&record.kind) {
                    missing.retain(|it| !record.text.to_string().contains(it));
                }
            };
            run(&swarm, Some(&mut note)).unwrap();
            if missing.is_empty() {
                return;
            }
        }
        panic!("no seed had {missing:?}");
    }
}
