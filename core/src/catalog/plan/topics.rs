//! Keeps the partitions of a topic alike. A topic's settings are those of its first partition.

use std::collections::{BTreeMap, BTreeSet};

use super::Planner;
use crate::catalog::change::listed;
use crate::catalog::count::REPLICA_COUNT_DEFAULT;
use crate::catalog::{Check, LogOptions, Refusal};
use crate::id::GroupId;
use crate::topology::{Log, topic_of};

impl Planner<'_> {
    /// Adds their topic's settings to the options of new logs that become its partitions.
    ///
    /// Unrelated logs can have such names, and must not get a limit that deletes their records. So logs count as a
    /// topic only if the first has topic settings. Those are deleted with the first, which then follows the second.
    pub(super) fn inherit(
        &mut self,
        names: &[String],
        options: LogOptions,
    ) -> Result<LogOptions, Refusal> {
        if options.storage.restoring.is_some() || names.iter().all(|it| topic_of(it).is_none()) {
            return Ok(options);
        }
        let catalog = self.catalog;
        let logs = BTreeMap::from_iter(catalog.user_logs().map(|(_, it)| (&*it.name, it)));
        let (mut new, mut heirs) =
            (BTreeSet::from_iter(names.iter().map(String::as_str)), Vec::new());
        let mut all = Vec::new();
        for topic in BTreeSet::from_iter(names.iter().filter_map(|it| topic_of(it))) {
            let [first, second] = [0, 1].map(|it| logs.get(&*format!("{topic}-{it}")).copied());
            let is_recreated = |it: &&Log| first.is_none() && catalog.may_have_deleted(&it.name);
            let first = first.filter(|it| !it.settings.is_empty());
            let Some(model) = first.or(second.filter(is_recreated)) else {
                continue;
            };
            let partitions = (0..).map(|it: u32| format!("{topic}-{it}"));
            let partitions =
                partitions.take_while(|it| logs.contains_key(&**it) || new.contains(&**it));
            let added = Vec::from_iter(partitions.filter(|it| !logs.contains_key(&**it)));
            added.iter().for_each(|it| _ = new.remove(&**it));
            let mut inherited = options.following(model, &[&Log::default()]);
            // Logs with the default count grow with the cluster.
            let count = model.wanted.map(usize::from).filter(|it| *it <= model.voters.len());
            let count = count.filter(|it| *it != REPLICA_COUNT_DEFAULT || model.has_spare);
            if options.replicas.is_none() && count.is_some() {
                (inherited.replicas, inherited.has_spare) = (count, model.has_spare);
            }
            all.extend((!added.is_empty()).then_some(inherited));
            heirs.extend(added.into_iter().filter(|_| inherited != options));
        }
        all.extend((!new.is_empty()).then_some(options));
        if heirs.is_empty() {
            return Ok(options);
        } else if all.iter().any(|it| *it != all[0]) {
            let reason = format!(
                "{} must get a topic's settings, unlike the other new logs",
                listed(&heirs)
            );
            return Err(Refusal::new(
                Check::Invalid,
                reason,
                "create each topic's partitions on their own",
            ));
        }
        self.step(format!("give {} the settings of the other partitions", listed(&heirs)));
        Ok(all[0])
    }

    /// Extends a change to a topic, so that the partitions which differ get the settings of the first.
    pub(super) fn align(
        &mut self,
        first: &str,
        groups: &BTreeSet<GroupId>,
        options: LogOptions,
    ) -> LogOptions {
        let logs = &self.catalog.topology.logs;
        let mut logs = Vec::from_iter(groups.iter().map(|it| &*logs[it]));
        let Some(first) = logs.iter().copied().find(|it| it.name == first) else {
            return options;
        };
        // `restore-log` may have yet to give them their settings.
        let is_restoring = logs.iter().any(|it| it.restoring.is_some());
        logs.retain(|it| !is_restoring && options.following(first, &[it]) != options);
        if !logs.is_empty() {
            let names = Vec::from_iter(logs.iter().map(|it| it.name.clone()));
            self.step(format!("give {} the settings of {}", listed(&names), first.name));
        }
        options.following(first, &logs)
    }
}
