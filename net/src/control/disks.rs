//! The nodes' free space and certificate expiry. They are asked for on demand, and kept for a short time.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringwood_core::catalog::call::Local;
use ringwood_core::catalog::{Disk, Expiries, Obstacle};
use ringwood_core::id::NodeId;
use tokio::task::spawn_local;
use tokio::time::{Instant, timeout};

use super::Control;
use crate::disk::disk_space;
use crate::gossip::MemberState;
use crate::threading::lock;

/// How long a request waits for the figures. Those that come later serve the next request.
const WAIT_MAX: Duration = Duration::from_millis(300);
/// The nodes are asked again after this time, or after [`AGE_PER_NODE`] for each if that is longer.
const AGE_MIN: Duration = Duration::from_secs(1);
const AGE_PER_NODE: Duration = Duration::from_millis(10);
/// With less, a disk counts as full, even if no write has failed yet.
const AVAILABLE_SIZE_MIN: u64 = 1 << 20;

type Vitals = (Option<Disk>, Option<Expiries>);

#[derive(Debug, Default)]
pub(super) struct Disks {
    /// `None` if the node did not answer, or runs release 0.1.1.
    answers: Arc<Mutex<BTreeMap<NodeId, Option<Vitals>>>>,
    /// Locked while a request waits for the figures.
    asked_at: tokio::sync::Mutex<Option<Instant>>,
}

impl Control {
    pub(super) async fn recent_disks(&self) -> BTreeMap<NodeId, Disk> {
        let vitals = self.recent_vitals().await.into_iter();
        vitals.filter_map(|(id, it)| Some((id, it.0?))).collect()
    }

    /// Recent figures. This does not wait for nodes that are known to be down.
    pub(super) async fn recent_vitals(&self) -> BTreeMap<NodeId, Vitals> {
        let mut asked_at = self.disks.asked_at.lock().await;
        let (nodes, answers) = (self.all_nodes(), &self.disks.answers);
        let age_max = AGE_MIN.max(AGE_PER_NODE * nodes.len() as u32);
        if asked_at.is_none_or(|it| it.elapsed() > age_max) {
            let states = self.gossip_states();
            let members = |node: &NodeId| nodes.binary_search(node).is_ok();
            lock(answers).retain(|node, _| members(node));
            let (doubtful, expected) = nodes.into_iter().partition(|node| {
                states.get(node).is_some_and(|it| *it != MemberState::Alive)
                    || lock(answers).get(node) == Some(&None)
            });
            let ask = |nodes| {
                let answers = Arc::clone(answers);
                spawn_local(self.ask_each(nodes, Local::Vitals, move |node, answer| {
                    lock(&answers).insert(node, answer.ok().map(|(_, vitals)| vitals));
                }))
            };
            drop(ask(doubtful));
            let _ = timeout(WAIT_MAX, ask(expected)).await;
            *asked_at = Some(Instant::now());
        }
        let answers = lock(answers);
        let known = answers.iter().filter_map(|(id, it)| Some((*id, (*it)?)));
        known.collect()
    }

    pub(super) fn own_disk(&self) -> Option<Disk> {
        disk_space(&self.setup.dir).map(|(available, size)| Disk::new(available, size))
    }

    pub(super) async fn own_obstacles(&self) -> Vec<Obstacle> {
        let shards = self.setup.shards.observations().await;
        let is_disk_full = shards.iter().any(|it| it.state.is_disk_full)
            || self
                .own_disk()
                .is_some_and(|it| it.available < AVAILABLE_SIZE_MIN);
        let is_journal_full = shards.iter().any(|it| it.state.journal_free_bytes == 0);
        let obstacles = [
            is_disk_full.then_some(Obstacle::DiskFull),
            is_journal_full.then_some(Obstacle::JournalFull),
            (self.publish_error.borrow().clone()).map(Obstacle::NotApplying),
        ];
        obstacles.into_iter().flatten().collect()
    }
}
