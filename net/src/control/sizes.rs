//! The sizes of all logs, from one request to each node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ringwood_core::catalog::call::Local;
use ringwood_core::id::GroupId;
use ringwood_core::shard::observe::LogSize;
use tokio::sync::Notify;

use super::Control;

/// How long a request waits for a node that leads a log, on a local network.
const WAIT_MAX: Duration = Duration::from_secs(1);

impl Control {
    /// Each log's size on its leader, or else on its largest replica that answers.
    pub(super) async fn log_sizes(&self) -> BTreeMap<String, LogSize> {
        self.recent_vitals().await;
        let (nodes, _) = self.alive_and_suspect();
        // The stored topology may be older, and give a recreated log's name to the deleted log.
        let topology = self.catalog().topology().clone();
        let logs = topology.logs.range(GroupId(1)..);
        let mut awaited =
            BTreeSet::from_iter(logs.filter(|(_, log)| !log.is_kept()).map(|(id, _)| *id));
        let (mut best, complete) = (BTreeMap::<GroupId, LogSize>::new(), Notify::new());
        let asking = self.ask_each::<Vec<LogSize>, _>(nodes, Local::Sizes, |_, answer| {
            for it in answer.into_iter().flat_map(|(_, sizes)| sizes) {
                let known = best.entry(it.group).or_insert(it);
                *known = std::cmp::max_by_key(it, *known, |it| (it.is_leader, it.bytes));
                if it.is_leader {
                    awaited.remove(&it.group);
                }
            }
            if awaited.is_empty() {
                complete.notify_one();
            }
        });
        tokio::select! {
            _ = self.links.wait(WAIT_MAX, asking) => {}
            () = complete.notified() => {}
        }
        let named = |(id, size)| Some((topology.logs.get(&id)?.name.clone(), size));
        best.into_iter().filter_map(named).collect()
    }

    pub(super) async fn own_sizes(&self) -> Vec<LogSize> {
        let shards = self.setup.shards.observations().await;
        shards.into_iter().flat_map(|it| it.state.log_sizes).collect()
    }
}
