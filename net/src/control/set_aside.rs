//! Sets a running node's state aside, and measures all that it has set aside.

use std::cell::Cell;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ringwood_core::id::ShardId;
use ringwood_core::topology::era_of;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::Control;
use crate::config::shard_directory;
use crate::disk::set_aside::set_aside_size;
use crate::shards::Pause;

/// The pause between two measurements, or [`PAUSE_FACTOR`] times the last one if that is longer.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_FACTOR: u32 = 50;

#[derive(Debug, Default)]
pub(super) struct State {
    /// The latest era for which this process has set its state aside.
    era: Cell<u64>,
    has_accepted_loss: Cell<bool>,
}

impl Control {
    /// Call it before a catalog is stored. The pause must last until the shards have its topology, so that they
    /// acknowledge nothing that the copy lacks.
    pub(super) async fn set_aside_for(&self, era: u64) -> Result<Option<Pause>, String> {
        let own = era_of(self.published().revision);
        if era <= own.max(self.set_aside.era.get()) {
            return Ok(None);
        }
        let pause = self.on_disk(|_, shards| shards.set_aside()).await?;
        self.set_aside.era.set(era);
        Ok(Some(pause))
    }

    /// A replica that lacks blocks has no leader, and so stays as it was at the start. One copy serves all logs.
    pub(super) async fn set_aside_for_loss(&self) {
        if !self.set_aside.has_accepted_loss.replace(true)
            && let Err(error) = self.on_disk(|_, shards| shards.set_aside()).await
        {
            self.set_aside.has_accepted_loss.set(false);
            let text = format!("the records that the accepted loss drops are not kept: {error}");
            self.setup.notices.report(text);
        }
    }

    /// Never ends.
    pub(super) async fn measure_set_aside(&self) {
        loop {
            let path =
                |shard| self.setup.dir.join(shard_directory(ShardId(shard)).unwrap_or_default());
            let shards = Vec::from_iter((0..self.published().shard_count).map(path));
            let started = Instant::now();
            if let Ok(size) = spawn_blocking(move || set_aside_size(&shards)).await {
                self.shared.set_aside_size.store(size, Ordering::Relaxed);
            }
            sleep(PAUSE_MIN.max(PAUSE_FACTOR * started.elapsed())).await;
        }
    }
}
