//! The nodes' free space, certificate expiry, obstacles, outsiders and self-checks. They are
//! asked for on demand, and kept for a short time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringwood_core::catalog::call::Local;
use ringwood_core::catalog::{Disk, Expiries, Health, Obstacle};
use ringwood_core::id::NodeId;
use tokio::task::spawn_local;
use tokio::time::Instant;

use super::self_check::not_ready;
use super::{Control, RETRY_PAUSE};
use crate::disk::disk_space;
use crate::gossip::MemberState;
use crate::security::self_check::Findings;
use crate::threading::lock;

/// The nodes are asked again after this time, or after [`AGE_PER_NODE`] for each if that is longer.
const AGE_MIN: Duration = Duration::from_secs(1);
const AGE_PER_NODE: Duration = Duration::from_millis(10);
/// An answer overrules gossip for this long.
const ANSWER_TTL: Duration = Duration::from_secs(15);
/// With less, a disk counts as full, even if no write has failed yet.
const AVAILABLE_SIZE_MIN: u64 = 1 << 20;

type Vitals = (Option<Disk>, Option<Expiries>);

#[derive(Debug, Default)]
struct Answer {
    /// `None` if the node did not answer.
    vitals: Option<Vitals>,
    obstacles: Vec<Obstacle>,
    /// Its warnings about outsiders.
    outsiders: Vec<String>,
    /// `None` if the node did not answer.
    findings: Option<Findings>,
    /// When it answered although gossip doubted it, as happens without UDP.
    cleared_at: Option<Instant>,
}

#[derive(Debug, Default)]
pub(super) struct Disks {
    answers: Arc<Mutex<BTreeMap<NodeId, Answer>>>,
    /// Locked while a request waits for the figures.
    asked_at: tokio::sync::Mutex<Option<Instant>>,
}

impl Control {
    /// All nodes, divided by whether they seem to run. This asks none.
    pub(super) fn alive_and_suspect(&self) -> (Vec<NodeId>, Vec<NodeId>) {
        let (states, answers) = (self.gossip_states(), lock(&self.disks.answers));
        let is_alive = |node: &NodeId| match answers.get(node) {
            Some(it) if it.cleared_at.is_some_and(|at| at.elapsed() < ANSWER_TTL) => true,
            _ => states.get(node).is_none_or(|it| *it == MemberState::Alive),
        };
        self.all_nodes().into_iter().partition(is_alive)
    }

    /// The nodes that gossip has heard of, and has not declared dead or shut down.
    pub(super) fn gossiping(&self) -> BTreeSet<NodeId> {
        let mut states = self.gossip_states();
        states.retain(|_, it| matches!(it, MemberState::Alive | MemberState::Suspect));
        states.into_keys().collect()
    }

    /// The disks, obstacles and suspects, for a decision that cannot wait for every node.
    pub(super) async fn recent_health(&self) -> Health {
        self.recent_vitals().await;
        self.known_health()
    }

    pub(super) fn known_health(&self) -> Health {
        let mut health = Health::default();
        health.suspect.extend(self.alive_and_suspect().1);
        let answers = lock(&self.disks.answers);
        let reports = BTreeSet::from_iter(answers.values().flat_map(|it| &it.obstacles));
        for (&node, answer) in &*answers {
            let is_lost = answer.vitals.is_none() && reports.contains(&Obstacle::BrokenLink(node));
            health.suspect.extend(is_lost.then_some(node));
            health.disks.extend(answer.vitals.and_then(|it| Some((node, it.0?))));
            health.obstacles.insert(node, answer.obstacles.clone());
        }
        health
    }

    /// What the nodes have last reported for the operator. Clients do not ask a node that has yet to enter a recovery,
    /// so its own alarms could not tell why.
    pub(super) fn known_warnings(&self) -> Vec<String> {
        let catalog = self.catalog();
        let mut warnings = BTreeSet::new();
        for (node, answer) in &*lock(&self.disks.answers) {
            warnings.extend(answer.outsiders.iter().cloned());
            if let Some(findings) = &answer.findings {
                let name = catalog.topology().name_of(*node);
                warnings.extend(findings.warnings.iter().map(|it| format!("{name}: {it}")));
                warnings.extend(findings.start_problems.iter().map(|it| not_ready(name, it)));
            }
            for obstacle in &answer.obstacles {
                if let Obstacle::NotApplying(reason) = obstacle {
                    warnings.insert(format!("{} {reason}", catalog.topology().name_of(*node)));
                }
            }
        }
        Vec::from_iter(warnings)
    }

    /// Whether most of the other nodes that answer, and have TLS, serve certificates without a flaw.
    pub(super) async fn are_most_others_flawless(&self) -> bool {
        self.recent_vitals().await;
        let mut flawless_count = 0;
        let mut flawed_count = 0;
        for (node, answer) in &*lock(&self.disks.answers) {
            let has_tls = matches!(answer.vitals, Some((_, Some(_))));
            match &answer.findings {
                _ if *node == self.me() || !has_tls => {}
                Some(Findings { flaw_count: 0, .. }) => flawless_count += 1,
                Some(_) => flawed_count += 1,
                None => {}
            }
        }
        flawless_count > flawed_count
    }

    /// Recent figures. This does not wait for nodes that are known to be down.
    pub(super) async fn recent_vitals(&self) -> BTreeMap<NodeId, Vitals> {
        let mut asked_at = self.disks.asked_at.lock().await;
        let (nodes, answers) = (self.all_nodes(), &self.disks.answers);
        // An obstacle that has passed must not refuse the next command.
        let is_sound = lock(answers).values().all(|it| it.obstacles.is_empty());
        let age_min = if is_sound { AGE_MIN } else { RETRY_PAUSE };
        let age_max = age_min.max(AGE_PER_NODE * nodes.len() as u32);
        if asked_at.is_none_or(|it| it.elapsed() > age_max) {
            let members = |node: &NodeId| nodes.binary_search(node).is_ok();
            lock(answers).retain(|node, _| members(node));
            lock(answers).values_mut().for_each(|it| it.cleared_at = None);
            let is_silent =
                |it: &NodeId| lock(answers).get(it).is_some_and(|it| it.vitals.is_none());
            let (silent, expected) = nodes.into_iter().partition(is_silent);
            let ask = |nodes: Vec<NodeId>| {
                let (known, states) = (Arc::clone(answers), self.gossip_states());
                let vitals = self.ask_each(nodes.clone(), Local::Vitals, move |node, answer| {
                    let is_doubted = states.get(&node).is_some_and(|it| *it != MemberState::Alive);
                    let mut known = lock(&known);
                    let it = known.entry(node).or_default();
                    it.vitals = answer.ok().map(|(_, vitals)| vitals);
                    it.cleared_at = (is_doubted && it.vitals.is_some()).then(Instant::now);
                });
                let known = Arc::clone(answers);
                let obstacles =
                    self.ask_each(nodes.clone(), Local::Obstacles, move |node, answer| {
                        lock(&known).entry(node).or_default().obstacles =
                            answer.unwrap_or_default().1;
                    });
                let known = Arc::clone(answers);
                let findings =
                    self.ask_each(nodes.clone(), Local::SelfCheck, move |node, answer| {
                        lock(&known).entry(node).or_default().findings =
                            answer.ok().map(|(_, findings)| findings);
                    });
                let known = Arc::clone(answers);
                let outsiders = self.ask_each(nodes, Local::Outsiders, move |node, answer| {
                    lock(&known).entry(node).or_default().outsiders = answer.unwrap_or_default().1;
                });
                spawn_local(async { tokio::join!(vitals, obstacles, findings, outsiders) })
            };
            drop(ask(silent));
            // Figures that come later serve the next request.
            self.wait_briefly(ask(expected)).await;
            *asked_at = Some(Instant::now());
        }
        let answers = lock(answers);
        let known = answers.iter().filter_map(|(id, it)| Some((*id, it.vitals?)));
        known.collect()
    }

    pub(super) fn own_disk(&self) -> Option<Disk> {
        let (available, size) = disk_space(&self.setup.dir)?;
        let mut disk = Disk::new(available, size);
        disk.set_aside = self.shared.set_aside_size.load(Ordering::Relaxed);
        Some(disk)
    }

    pub(super) async fn own_obstacles(&self) -> BTreeSet<Obstacle> {
        let shards = self.setup.shards.observations().await;
        let is_disk_full = shards.iter().any(|it| it.state.is_disk_full)
            || self.own_disk().is_some_and(|it| it.available < AVAILABLE_SIZE_MIN);
        let is_journal_full = shards.iter().any(|it| it.state.journal_free_bytes == 0);
        let obstacles = [
            is_disk_full.then_some(Obstacle::DiskFull),
            is_journal_full.then_some(Obstacle::JournalFull),
            self.publish_error.borrow().clone().map(Obstacle::NotApplying),
        ];
        let others = shards.into_iter().flat_map(|it| it.state.obstacles);
        obstacles.into_iter().flatten().chain(others).collect()
    }
}
