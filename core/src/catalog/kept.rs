//! Creates the kept logs of [compaction](crate::compaction). A kept log has the replicas of its main
//! log, and lasts until that is deleted, because it holds records also after compaction is turned off.

use std::sync::Arc;

use super::{Catalog, Check, Refusal};
use crate::id::GroupId;
use crate::limits::LOG_NAME_SIZE_MAX;
use crate::topology::{Compaction, KEPT_SUFFIX, Log, Retention, kept_name};

impl Catalog {
    /// The names of the kept logs that a change adds to logs without one.
    pub(super) fn new_kept_names<'a>(
        change: Compaction,
        names: impl IntoIterator<Item = &'a str>,
    ) -> Result<Vec<String>, Refusal> {
        let size_max = LOG_NAME_SIZE_MAX - KEPT_SUFFIX.len();
        let name = |name: &str| match name.len() <= size_max {
            true => Ok(kept_name(name)),
            false => Err(Refusal::new(
                Check::Invalid,
                format!("the name of a compacted log has at most {size_max} characters"),
                "use a shorter name",
            )),
        };
        let names = names.into_iter().filter(|_| change.is_on());
        names.map(name).collect()
    }

    /// Checks a change to the compaction of existing logs.
    pub(super) fn check_compaction(
        &self,
        change: Compaction,
        groups: &[GroupId],
    ) -> Result<Vec<String>, Refusal> {
        let logs = groups.iter().filter_map(|it| self.topology.logs.get(it));
        for log in logs.clone() {
            self.check_compaction_settings(log.compaction.changed(change))?;
        }
        let names = logs.filter(|it| it.kept.is_none()).map(|it| &*it.name);
        let kept = Self::new_kept_names(change, names)?;
        if !kept.is_empty() {
            self.check_new_names(&[], &kept)?;
        }
        Ok(kept)
    }

    pub(super) fn check_compaction_settings(&self, it: Compaction) -> Result<(), Refusal> {
        if it == Compaction::default() {
            return Ok(());
        }
        if it.lag_max_ms.is_some_and(|max| it.lag_min_ms > Some(max)) {
            let reason = "the minimum compaction lag would exceed the maximum";
            return Err(Refusal::new(Check::Invalid, reason, "change one of them"));
        }
        Ok(())
    }

    pub(super) fn change_compaction(&mut self, group: GroupId, change: Compaction) {
        self.alter(group, |log| log.compaction = log.compaction.changed(change));
        let needs_kept = |it: &&Arc<Log>| it.compaction.is_on() && it.kept.is_none();
        let Some(log) = self.topology.logs.get(&group).filter(needs_kept) else {
            return;
        };
        // Up to release 0.1.7, a node's own limits applied to a log without any. Replays must agree.
        let kept = Log {
            retention: Some(Retention::default()),
            restoring: log.restoring,
            ..Log::new(&kept_name(&log.name), log.shard, self.target_of(group).to_vec())
        };
        let id = self.topology.next_group;
        self.topology.next_group.0 += 1;
        self.topology.logs.insert(id, Arc::new(kept));
        self.alter(group, |log| {
            log.kept = Some(id);
            log.retention.get_or_insert_default();
        });
    }

    /// Removes a log and its kept log. [`count_partitions`](Self::count_partitions) must follow.
    pub(super) fn remove_log(&mut self, group: GroupId) {
        self.moves.remove(&group);
        let Some(log) = self.topology.logs.remove(&group) else {
            return;
        };
        self.keep_topic_settings(&log);
        if let Some(kept) = log.kept {
            self.remove_log(kept);
        }
    }
}
