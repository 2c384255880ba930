//! Turns a [`Change`] into a [`Plan`] for the operator and an [`Edit`] for the log, or refuses it.

mod assignments;
mod defaults;
mod logs;
mod members;
mod repairs;
mod topics;
mod users;

use std::collections::{BTreeMap, BTreeSet};

use super::change::{counted, listed};
use super::disk::{SPARE_SIZE, shown};
use super::entry::{Moves, Roster};
use super::place::Placer;
use super::{
    Action, Catalog, Change, Check, Duty, Edit, Health, Obstacle, Plan, Racks, Refusal,
    SettingChanges, Tolerance,
};
use crate::id::{GroupId, NodeId};
use crate::limits::{JOURNAL_FILE_COUNT, JOURNAL_FILE_SIZE, SHARD_COUNT_MAX};
use crate::topology::{AWAITS_LEVEL, CATALOG, Level, main_name};

/// A plan lists the copies to each node, up to this many.
const LISTED_NODE_COUNT_MAX: usize = 12;
/// The lowest rate limit for moves, in bytes per second.
const MOVE_RATE_MIN: u64 = 64 << 10;

/// The journal that each shard creates.
const JOURNAL_SIZE: u64 = JOURNAL_FILE_COUNT as u64 * JOURNAL_FILE_SIZE;

struct Planner<'a> {
    catalog: &'a Catalog,
    health: &'a Health,
    plan: Plan,
}

impl Catalog {
    /// Checks and plans a change. [`Change::Upgrade`] has no action if the cluster is at the latest level.
    pub fn plan(
        &self,
        change: &Change,
        health: &Health,
    ) -> Result<(Plan, Option<Action>), Refusal> {
        if !self.topology.takes_writes() {
            return Err(Refusal::new(Check::NotUpgraded, AWAITS_LEVEL, "then try again"));
        }
        let mut planner = Planner { catalog: self, health, plan: self.empty_plan(health) };
        let unset = SettingChanges::new();
        let edit = match change {
            Change::CreateLogs(names, options) => planner.create_logs(names, options, &unset, None),
            Change::AlterLogs(names, options) => planner.alter_logs(names, options, &unset),
            Change::CreateTopic(names, options, settings) => {
                planner.create_logs(names, options, settings, None)
            }
            Change::CreateAssigned(names, options, settings, nodes) => {
                planner.create_logs(names, options, settings, Some(nodes))
            }
            Change::Reassign(assignments) => planner.reassign(assignments),
            Change::MoveReplica(log, from, to) => planner.move_replica(log, *from, *to),
            Change::Several(changes) => planner.set_several(changes),
            Change::AlterTopic(names, options, settings) => {
                planner.alter_logs(names, options, settings)
            }
            Change::DeleteLogs(names) => planner.delete_logs(names),
            Change::StartEpochs(names) => planner.start_epochs(names),
            Change::Register { node, name, address, rack } => {
                planner.register(*node, name, address, rack)
            }
            Change::AddMembers(names) => planner.add(names),
            Change::RemoveMembers(names) => planner.remove(names),
            Change::ReplaceMember { old, new } => planner.replace(old, new),
            Change::ReplaceDead(nodes) => planner.replace_dead(nodes),
            Change::RebuildMembers(names) => planner.rebuild_members(names),
            Change::Retarget(nodes) => planner.retarget(nodes),
            Change::Heal(unsteady) => planner.heal(unsteady),
            Change::HealAfter(delay) => planner.set_heal_delay(*delay),
            Change::BalanceReplicas => planner.balance(),
            Change::SetAddress { node, address } => planner.set_address(node, address),
            Change::Drain(name) => planner.drain(name, true),
            Change::Undrain(name) => planner.drain(name, false),
            Change::SetShards(count) => planner.set_shards(*count),
            Change::ReplaceDeadAfter(delay) => planner.set_dead_delay(*delay),
            Change::LimitMoveRate(limit) => planner.limit_move_rate(*limit),
            Change::ThrottleMoves(limit) => planner.throttle_moves(*limit),
            Change::SetArchive(location, id) => planner.set_archive(Some((location, *id))),
            Change::ArchiveGrace(seconds) => planner.archive_grace(*seconds),
            Change::TakeOverArchive => planner.set_archive(None),
            Change::AbandonArchive(location, id) => planner.abandon_archive(location, *id),
            Change::SetTopicDefaults(changes) => planner.set_topic_defaults(changes),
            Change::Cancel(id) => planner.cancel(*id),
            Change::Grant { user, grants } => planner.grant(user, grants),
            Change::Revoke { user, grants } => planner.revoke(user, grants),
            Change::SetPassword { user, verifiers } => planner.set_password(user, verifiers),
            Change::DeleteUser(user) => planner.delete_user(user),
            Change::Access(changes) => planner.change_access(changes),
            Change::Upgrade => match planner.upgrade()? {
                Some(edit) => Ok(edit),
                None => return Ok((planner.plan, None)),
            },
        }?;
        let action =
            Action::Edit { version: self.version, summary: planner.plan.summary.clone(), edit };
        Ok((planner.plan, Some(action)))
    }

    /// A plan that moves nothing.
    #[must_use]
    pub fn empty_plan(&self, health: &Health) -> Plan {
        let logs = self.topology.logs.iter();
        let logs = logs.map(|(group, log)| (*group, &*log.name, &log.voters[..], &log.voters[..]));
        let mut plan = Plan { version: self.version, ..Plan::default() };
        plan.set_tolerances(health, &self.racks_with(&[]), &Vec::from_iter(logs));
        plan
    }
}

/// A log, its name, and its voters before and after a change.
type Placed<'a> = (GroupId, &'a str, &'a [NodeId], &'a [NodeId]);

impl Plan {
    /// States what the weakest of these logs tolerates.
    fn set_tolerances(&mut self, health: &Health, racks: &Racks, logs: &[Placed<'_>]) {
        let weakest = |of: &dyn Fn(GroupId, &[NodeId]) -> usize| {
            let before = logs.iter().map(|it| of(it.0, it.2)).min().unwrap_or(0);
            let after = match logs.iter().all(|it| it.2 == it.3) {
                true => before,
                false => logs.iter().map(|it| of(it.0, it.3)).min().unwrap_or(0),
            };
            Tolerance { before, during: before.min(after), after }
        };
        self.failures_tolerated = weakest(&|group, voters| {
            let live = voters.iter().filter(|it| health.is_trusted(group, **it));
            live.count().saturating_sub(voters.len() / 2 + 1)
        });
        self.rack_failures_tolerated =
            racks.are_used().then(|| weakest(&|group, it| racks.tolerance(health, group, it)));
    }
}

fn delay_millis(delay: Option<std::time::Duration>) -> Result<Option<u64>, Refusal> {
    match delay.map(|delay| u64::try_from(delay.as_millis()).unwrap_or(u64::MAX)) {
        Some(0) => {
            Err(Refusal::new(Check::Invalid, "the delay is zero", "give a longer one, or 'off'"))
        }
        millis => Ok(millis),
    }
}

/// A rate for messages.
fn shown_rate(bytes_per_second: u64) -> String {
    match bytes_per_second {
        bytes @ ..10_240 => format!("{bytes}B/s"),
        bytes if bytes < 10 << 20 && !bytes.is_multiple_of(1 << 20) => {
            format!("{}KiB/s", (bytes + 512) >> 10)
        }
        bytes => format!("{}/s", shown(bytes)),
    }
}

impl Planner<'_> {
    fn step(&mut self, text: impl Into<String>) {
        self.plan.steps.push(text.into());
    }

    fn roster(&self) -> Roster {
        Roster(self.catalog.members.keys().copied().collect())
    }

    fn log_names(&self, groups: impl IntoIterator<Item = GroupId>) -> String {
        listed(groups.into_iter().map(|group| self.catalog.topology.logs[&group].shown_name()))
    }

    /// Whether the node is of no more use to a log than a dead one.
    fn has_failed(&self, node: NodeId) -> bool {
        self.health.judge(node, Duty::Vote).is_err()
    }

    /// Describes those of the nodes that can take no replica now.
    fn unfit<'n>(&self, nodes: impl Iterator<Item = &'n NodeId>) -> Vec<String> {
        let judged = nodes.filter_map(|it| Some((*it, self.health.judge(*it, Duty::Hold).err()?)));
        let described = judged.map(|(node, it)| self.catalog.explain(node, &it));
        described.take(LISTED_NODE_COUNT_MAX).collect()
    }

    fn require_idle(&self) -> Result<(), Refusal> {
        let Some(running) = self.catalog.running() else {
            return Ok(());
        };
        let (id, summary) = (running.id, &running.summary);
        let fix = format!(
            "wait for it with 'ringwood op watch {id}', or stop it with 'ringwood op cancel {id}'"
        );
        Err(Refusal::new(
            Check::Conflict,
            format!("operation {id} ({summary}) is still running"),
            fix,
        ))
    }

    /// Gives a log `count` replicas on the nodes that the placer may use.
    fn resize(
        &self,
        placer: &mut Placer<'_>,
        group: GroupId,
        count: usize,
        preferred: Option<NodeId>,
    ) -> Result<(), Refusal> {
        let (name, nodes) = (self.log_names([group]), placer.node_count());
        if count > nodes || count == 0 {
            let reason = format!(
                "log {name} needs {}, but there would be only {nodes}",
                counted(count.max(1), "node")
            );
            let fix = "add a node first, use 'ringwood member replace', or lower the count with 'ringwood log alter --replicas'";
            return Err(Refusal::new(Check::TooFewNodes, reason, fix));
        }
        let voters = placer.resized(group, count, preferred);
        if voters.len() < count {
            let reason = format!(
                "log {name} needs another node, and cannot use {}",
                self.unfit(self.catalog.members.keys()).join(", or ")
            );
            return Err(Refusal::new(
                Check::Unreachable,
                reason,
                "start or repair that node, or add another",
            ));
        }
        placer.set(group, &voters);
        Ok(())
    }

    /// States the failures that these logs tolerate, and names those that will depend on one rack.
    fn state_risks(&mut self, logs: &[Placed<'_>], adding: &[NodeId]) {
        let racks = self.catalog.racks_with(adding);
        self.plan.set_tolerances(self.health, &racks, logs);
        let is_exposed = |(_, name, _, to): &&Placed<'_>| {
            to.len() >= 3 && main_name(name).is_none() && !racks.fatal_to(to).is_empty()
        };
        let exposed = listed(logs.iter().filter(is_exposed).map(|it| it.1));
        if !exposed.is_empty() {
            self.plan.warnings.push(format!("the loss of one rack would stop {exposed}"));
        }
    }

    /// Checks the quorums of the placer's `targets`, and describes how to get there. `leaving` is sorted.
    fn moves(
        &mut self,
        placer: &Placer<'_>,
        targets: BTreeMap<GroupId, Vec<NodeId>>,
        adding: Vec<NodeId>,
        leaving: Vec<NodeId>,
    ) -> Result<Moves, Refusal> {
        let (catalog, health) = (self.catalog, self.health);
        let mut moves = Moves { nodes: self.roster(), adding, leaving, ..Moves::default() };
        let mut copies: BTreeMap<NodeId, Vec<GroupId>> = BTreeMap::new();
        let mut donors = BTreeSet::new();
        let (mut placed, mut after) = (Vec::new(), usize::MAX);
        // The logs that lack a working replica are first, and the catalog is last.
        let mut logs = Vec::from_iter(&targets);
        logs.sort_by_cached_key(|&(&group, to)| {
            let origin = catalog.origin_of(group).iter();
            let live = origin.filter(|it| health.is_live(group, **it));
            (group == CATALOG, live.count() >= to.len())
        });
        for (&group, to) in logs {
            let (log, from) = (&catalog.topology.logs[&group], catalog.origin_of(group));
            if to == catalog.target_of(group)
                && !log.holders.iter().any(|it| moves.leaving.binary_search(it).is_ok())
            {
                continue;
            }
            if log.is_forced {
                let reason = format!("log {} is still being recovered", log.shown_name());
                return Err(Refusal::new(
                    Check::Conflict,
                    reason,
                    "wait until 'ringwood status' is healthy",
                ));
            }
            self.require_majority(group, from, "has")?;
            placed.push((group, &*log.name, from, &to[..]));
            after = after.min(self.require_majority(group, to, "would have")?);
            let mut bytes = 0;
            for node in to.iter().filter(|node| !from.contains(node)) {
                self.require_blocks(&[group])?;
                copies.entry(*node).or_default().push(group);
                bytes += health.size_of(group);
            }
            donors.extend(from.iter().filter(|node| !to.contains(node)));
            self.plan.bytes += bytes;
            moves.targets.push((group, moves.nodes.positions(to), bytes));
        }
        for (node, groups) in &copies {
            let bytes: u64 = groups.iter().map(|group| health.size_of(*group)).sum();
            let bytes = bytes.max(placer.incoming(*node));
            let fix =
                "add space there, use a node with a larger disk, or trim or delete logs first";
            self.require_room(*node, bytes, &described(groups), fix)?;
        }
        if let Err(refusal) = self.require_blocks(&Vec::from_iter(health.uncopyable.clone())) {
            self.plan.warnings.push(refusal.to_string());
        }
        for node in self.unfit(copies.keys()) {
            self.plan.warnings.push(format!("it will wait for {node}"));
        }
        if copies.len() > LISTED_NODE_COUNT_MAX {
            let count = copies.values().map(Vec::len).sum();
            self.step(format!(
                "copy {} to {}, as learners",
                counted(count, "replica"),
                catalog.names(copies.keys())
            ));
        } else {
            for (node, groups) in &copies {
                self.step(format!(
                    "copy {} to {}, as a learner",
                    described(groups),
                    catalog.names([node])
                ));
            }
        }
        if let Some(limit) = catalog.topology.move_rate_limit.filter(|_| !copies.is_empty()) {
            self.plan.warnings.push(format!(
                "each node copies at most {}; 'ringwood cluster set --move-rate-limit' changes that",
                shown_rate(limit)
            ));
        }
        self.plan.logs_moved = moves.targets.len();
        if !moves.targets.is_empty() {
            self.state_risks(&placed, &moves.adding);
            self.step("switch each log to its new voters once they have caught up");
        }
        if !donors.is_empty() {
            self.step(format!("delete the old replicas on {}", catalog.names(donors)));
        }
        if after == 0 {
            self.plan.warnings.push("afterwards, one more failure can stop a log".into());
        }
        Ok(moves)
    }

    /// Refuses to write `bytes` to a node that has no room for them, and warns if they leave little.
    fn require_room(
        &mut self,
        node: NodeId,
        bytes: u64,
        what: &str,
        fix: &str,
    ) -> Result<(), Refusal> {
        if let Some(disk) = self.health.disks.get(&node).filter(|it| !it.has_room_for(bytes)) {
            let reason = format!(
                "{} has {} of free disk space, but needs {} for {what}, and {} to spare",
                self.catalog.names([&node]),
                shown(disk.available),
                shown(bytes),
                shown(SPARE_SIZE)
            );
            return Err(Refusal::new(Check::Limit, reason, fix));
        }
        self.warn_if_nearly_full(node, bytes);
        Ok(())
    }

    fn warn_if_nearly_full(&mut self, node: NodeId, bytes: u64) {
        let disk = self.health.disks.get(&node).map(|disk| disk.after(bytes));
        if let Some(disk) = disk.filter(|disk| disk.is_nearly_full()) {
            self.plan.warnings.push(format!(
                "the disk of {} will have only {} of {} free",
                self.catalog.names([&node]),
                shown(disk.available),
                shown(disk.size)
            ));
        }
    }

    fn require_majority(
        &self,
        group: GroupId,
        voters: &[NodeId],
        verb: &str,
    ) -> Result<usize, Refusal> {
        self.health.tolerance(group, voters).ok_or_else(|| {
            let failed = self.catalog.names(voters.iter().filter(|it| !self.health.is_live(group, **it)));
            let (log, all) = (self.log_names([group]), self.catalog.names(voters));
            let reason = format!("log {log} {verb} no live majority of {all}; down or unsure: {failed}");
            let fix = "start or replace the failed nodes first; if a majority is lost for good, see 'ringwood recover --help'";
            Refusal::new(Check::NoMajority, reason, fix)
        })
    }

    /// Plans each change on the result of those before it.
    fn set_several(&mut self, changes: &[Change]) -> Result<Edit, Refusal> {
        let (mut draft, mut edits, mut summaries) = (self.catalog.clone(), Vec::new(), Vec::new());
        // The plans of both delays describe the result of both.
        if let Some(Change::HealAfter(delay)) =
            changes.iter().find(|it| matches!(it, Change::HealAfter(_)))
        {
            draft.heal_after_ms = delay_millis(*delay)?;
        }
        for change in changes {
            let (plan, action) = draft.plan(change, self.health)?;
            match action {
                Some(Action::Edit { edit, .. }) if draft.set(edit.clone()).is_ok() => {
                    edits.push(edit)
                }
                _ => {
                    let reason = format!("'{}' is not a setting", plan.summary);
                    return Err(Refusal::new(Check::Invalid, reason, "send it by itself"));
                }
            }
            summaries.push(plan.summary.clone());
            self.plan.warnings.extend_from_slice(&plan.warnings);
            if !self.plan.steps.ends_with(&plan.steps) {
                self.plan.steps.extend_from_slice(&plan.steps);
            }
            self.plan.parts.push(plan);
        }
        self.plan.summary = summaries.join("; ");
        Ok(Edit::Several(edits))
    }

    fn set_shards(&mut self, shard_count: u16) -> Result<Edit, Refusal> {
        let current = self.catalog.topology.shard_count;
        if !(current..=SHARD_COUNT_MAX as u16).contains(&shard_count) {
            let reason = format!("the shard count is {current}, and cannot become {shard_count}");
            return Err(Refusal::new(
                Check::Invalid,
                reason,
                format!("use {current} to {SHARD_COUNT_MAX}; it only grows"),
            ));
        }
        self.plan.summary = format!("set the shard count to {shard_count}");
        let added = counted((shard_count - current).into(), "more shard");
        let bytes = u64::from(shard_count - current) * JOURNAL_SIZE;
        for node in self.catalog.members.keys().filter(|_| bytes > 0) {
            self.require_room(*node, bytes, &added, "add space there, or use fewer shards")?;
        }
        self.step(format!("start {added} on every node, each with a thread and a 256 MiB journal"));
        self.step("place new logs on the emptiest shards; existing logs stay");
        self.plan.warnings.push("the shard count cannot be lowered again".into());
        Ok(Edit::Settings {
            shard_count,
            replace_dead_after_ms: self.catalog.replace_dead_after_ms,
        })
    }

    fn set_dead_delay(&mut self, delay: Option<std::time::Duration>) -> Result<Edit, Refusal> {
        let millis = delay_millis(delay)?;
        self.plan.summary = match delay {
            Some(delay) => format!("set --replace-dead-after to {delay:?}"),
            None => "turn --replace-dead-after off".into(),
        };
        self.describe_delays(millis, self.catalog.heal_after_ms);
        Ok(Edit::Settings {
            shard_count: self.catalog.topology.shard_count,
            replace_dead_after_ms: millis,
        })
    }

    fn limit_move_rate(&mut self, bytes_per_second: Option<u64>) -> Result<Edit, Refusal> {
        self.plan.summary = match bytes_per_second {
            // A number without its unit is the likely cause.
            Some(rate @ ..MOVE_RATE_MIN) => {
                let (rate, least) = (shown_rate(rate), shown_rate(MOVE_RATE_MIN));
                return Err(Refusal::new(
                    Check::Invalid,
                    format!("a limit of {rate} is below the minimum of {least}"),
                    "give a rate such as 50MB/s, or 'off'",
                ));
            }
            Some(rate) => format!("limit replica moves to {} per node", shown_rate(rate)),
            None => "lift the rate limit of replica moves".into(),
        };
        self.step("store the setting in the catalog; running moves follow it");
        Ok(Edit::LimitMoveRate { bytes_per_second })
    }

    fn throttle_moves(&mut self, bytes_per_second: Option<u64>) -> Result<Edit, Refusal> {
        self.limit_move_rate(bytes_per_second)?;
        if bytes_per_second.is_none() {
            self.plan.summary = "lift Kafka's throttle of replica moves".into();
        }
        Ok(Edit::ThrottleMoves { bytes_per_second })
    }

    fn cancel(&mut self, id: u64) -> Result<Edit, Refusal> {
        let Some(running) = self.catalog.running().filter(|running| running.id == id) else {
            return Err(Refusal::new(
                Check::NotFound,
                format!("operation {id} is not running"),
                "see 'ringwood op list'",
            ));
        };
        self.plan.summary = format!("cancel operation {id} ({})", running.summary);
        self.step(format!("keep the new voters of {}", counted(running.logs_done, "moved log")));
        self.step(format!(
            "keep or restore the old voters of {}",
            counted(running.logs_total - running.logs_done, "log")
        ));
        if let Some(delay) = self.catalog.rebuild_delay() {
            self.plan.warnings.push(format!(
                "automatic repairs pause for {delay:?}, and may then start again; 'ringwood node drain' keeps a node from being rebuilt"
            ));
        }
        Ok(Edit::Cancel { operation: id })
    }

    /// `health.down` includes the nodes that run an older release.
    fn upgrade(&mut self) -> Result<Option<Edit>, Refusal> {
        let (topology, level) = (&self.catalog.topology, Level::LATEST);
        self.plan.summary = "upgrade the cluster".into();
        if topology.level >= level {
            return Ok(None);
        }
        if !self.health.down.is_empty() {
            let names = self.catalog.names(&self.health.down);
            return Err(Refusal::new(
                Check::NotUpgraded,
                format!("{names} is down, or runs an older release"),
                "run the new release on every node first",
            ));
        }
        let hangs = |it: &&NodeId| self.health.judge(**it, Duty::Vote) == Err(Obstacle::DiskHung);
        if let Some(node) = self.unfit(topology.nodes.keys().filter(hangs)).pop() {
            let reason = format!("cannot upgrade {node}");
            return Err(Refusal::new(Check::Unreachable, reason, "repair it first"));
        }
        self.step("mark every data directory for the new level");
        self.step(format!("raise the feature level from {} to {}", topology.level.0, level.0));
        self.plan
            .warnings
            .push("earlier releases cannot open the data directories afterwards".into());
        Ok(Some(Edit::SetLevel { level }))
    }
}

/// Such as "16 logs and the catalog".
fn described(groups: &[GroupId]) -> String {
    match groups {
        [CATALOG] => "the catalog".into(),
        [logs @ .., CATALOG] => format!("{} and the catalog", counted(logs.len(), "log")),
        logs => counted(logs.len(), "log"),
    }
}
