//! The operator: changes settings, topics and members, takes and restores backups, and causes faults.

mod archive;
mod backups;
mod flood;
mod outsiders;

use std::path::PathBuf;
use std::sync::PoisonError;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use fastrand::Rng;
use kafka_protocol::messages::MetadataRequest;
use ringwood_testing::file_system::Frozen;
use ringwood_testing::kafka::{Raw, fetch};
use ringwood_testing::{HANG_TIMEOUT, current, eventually, feed, stderr, tempdir};
use rustix::process::Signal;
use tempfile::TempDir;

use self::backups::Backup;
use super::access::Access;
use super::cluster::{Cluster, binary};
use super::coverage::{Count, Reader};
use super::data::{LARGE_SIZE_MAX, Record, pick};
use super::kafka::partition_of;
use super::native::Session;
use super::reference::Log;
use super::settings::Settings;
use super::{
    CHANGING, COMPACTED, DURATION, LOGS, PROGRESS_TIMEOUT, TIMEOUT, TOPICS, WHOLE, World, audit,
    lock,
};
use crate::kafka::placement::{describe, reassign, reassignments};
use crate::tiering::Outage;

enum Fault {
    Killed(String),
    Paused(String),
    /// With the file that sets the clock.
    WrongClock(PathBuf),
    Filled(Vec<PathBuf>),
    Hung(Frozen),
    Archive(Outage),
    StaleStore(TempDir),
    StalledConsumers(Vec<Raw>),
}

pub(super) struct Operator<'a> {
    world: &'a World,
    cluster: &'a mut Cluster,
    rng: Rng,
    fault: Option<Fault>,
    /// The nodes that still run the older release.
    old_nodes: Vec<String>,
    home: TempDir,
    /// The archive's location, which is a link, and the number of the volume behind it.
    archive: Option<(PathBuf, u32)>,
    running_backup: Option<JoinHandle<Result<Backup, String>>>,
    /// Those of the present cluster and topics.
    backups: Vec<Backup>,
    access: Access,
}

impl<'a> Operator<'a> {
    pub(super) fn new(world: &'a World, cluster: &'a mut Cluster, rng: Rng) -> Self {
        let nodes = cluster.fleet().running.keys().cloned();
        Self {
            world,
            old_nodes: nodes.filter(|_| world.mix.upgrade.is_some()).collect(),
            cluster,
            rng,
            fault: None,
            home: tempdir(),
            archive: None,
            running_backup: None,
            backups: Vec::new(),
            access: Access::new(<_>::default()),
        }
    }

    /// Repeats a command until it succeeds. A fault that keeps it from that ends.
    fn run(&mut self, args: &str) {
        let (world, began) = (self.world, Instant::now());
        loop {
            let output = feed(&mut self.cluster.fleet().command(args), b"");
            if output.status.success() {
                return;
            }
            world.note(format_args!("  exit code {:?}", output.status.code()));
            assert!(began.elapsed() < HANG_TIMEOUT, "{args}: {}", stderr(&output));
            self.heal();
        }
    }

    pub(super) fn create_topics(&mut self) {
        TOPICS.into_iter().for_each(|it| self.create(it));
        self.tier_whole_topic();
    }

    fn create(&mut self, (topic, logs): (&str, &[&str])) {
        let mut settings = Settings::draw(&mut self.rng);
        if topic == WHOLE.0 {
            settings = settings.whole();
        } else if topic == COMPACTED.0 {
            settings = settings.compacted();
        } else if self.world.mix.tiering && (topic == "b" || self.rng.u8(..3) == 0) {
            self.set_archive();
            settings = settings.tiered(&mut self.rng);
        }
        self.world.note(format_args!("create {topic} with {settings:?}"));
        for log in logs {
            self.world.reference().logs.insert((*log).into(), Log::new(settings));
        }
        let (count, flags) = (logs.len(), settings.flags());
        let segments = format!(
            "-c segment.bytes={} -c segment.ms=1000",
            pick(&mut self.rng, &[50_000, 1 << 20])
        );
        let size_max = if self.world.mix.large { LARGE_SIZE_MAX } else { 1_048_588 };
        let mut own_flags = format!("-p {count} -c max.message.bytes={size_max}");
        let has_level_6 = self.old_nodes.is_empty() && binary() == current();
        if has_level_6 && (count > 1 || self.rng.bool()) {
            // The topic's own retention overrides that default, and no existing topic may take it.
            self.run(&format!(
                "cluster set --topic-partitions {count} --topic-max-record-size {size_max}B --topic-retain-for 1s"
            ));
            own_flags.clear();
        }
        self.run(&format!("topic create {topic} --if-not-exists {flags} {segments} {own_flags}"));
        if has_level_6 && count > 1 {
            self.recreate_first_partition(topic, logs);
        }
    }

    /// Acts at random for [`DURATION`], and prefers more and more what the mix has drawn and the seed has not
    /// seen yet. It goes on until all that is done, and ends without a fault.
    pub(super) fn act(&mut self) {
        let (mix, began) = (self.world.mix, Instant::now());
        let disaster_at = DURATION.mul_f64(0.5 + self.rng.f64() / 3.0);
        self.change_access();
        loop {
            let (mut missing, time) =
                (lock(&self.world.counts).missing_actions(&mix), began.elapsed());
            if time > DURATION && missing.is_empty() || time > DURATION + PROGRESS_TIMEOUT {
                break;
            }
            self.world.attempt(|_| self.check_nodes());
            if self.fault.is_some() && self.rng.u8(..3) == 0 {
                self.heal();
            }
            // The disks of a restored cluster cannot be filled.
            let may_lose = time > disaster_at && !missing.contains(&Count::FullDisks);
            missing.retain(|it| *it != Count::Disasters || may_lose);
            let is_new = self.old_nodes.is_empty();
            let catches_up =
                is_new && self.fault.is_none() && DURATION.mul_f64(self.rng.f64()) < time;
            match self.rng.u8(..25) {
                _ if is_new && missing.contains(&Count::Disasters) => self.lose_and_restore(),
                _ if catches_up && !missing.is_empty() => {
                    let action = pick(&mut self.rng, &missing);
                    self.catch_up(action);
                }
                _ if time > DURATION && is_new => self.heal(),
                _ if time > DURATION => self.upgrade_node(),
                0..3 => self.change_settings(),
                3 => self.trim(),
                4..9 => self.cause_fault(),
                9..20 if !is_new && time > DURATION / 4 => self.upgrade_node(),
                9..13 if mix.backups && is_new => {
                    self.start_backup();
                    if !self.backups.is_empty() {
                        self.prune();
                    }
                }
                13..15 if !self.backups.is_empty() => self.drill(),
                15 if mix.recreations => self.recreate_topic(),
                16 if mix.member_changes && is_new => self.change_members(Self::replace_node),
                17 if is_new => self.change_members(Self::reassign),
                18 | 19 => self.move_coordinator(),
                20 if is_new && !mix.full_disks && self.fault.is_none() => self.flood(),
                23.. if is_new && binary() == current() => self.replace_archive(),
                20.. => self.change_access(),
                _ => {}
            }
            std::thread::sleep(Duration::from_millis(self.rng.u64(100..600)));
            if self.running_backup.as_ref().is_some_and(JoinHandle::is_finished) {
                self.await_backup();
            }
        }
        self.heal();
        self.await_backup();
    }

    fn catch_up(&mut self, action: Count) {
        match action {
            Count::SettingsChanges => self.change_settings(),
            Count::Trims => self.trim(),
            Count::Drills if !self.backups.is_empty() => self.drill(),
            Count::Backups | Count::Drills => self.start_backup(),
            Count::Recreations => self.recreate_topic(),
            Count::Replacements => self.change_members(Self::replace_node),
            Count::Rehearsals => self.rehearse_recovery(),
            Count::Spans => self.share_files(),
            fault => self.cause(fault),
        }
    }

    fn change_members(&mut self, action: fn(&mut Self)) {
        self.world.reference().set_changes_members(true);
        action(self);
        self.world.reference().set_changes_members(false);
    }

    fn check_nodes(&mut self) {
        for (name, node) in &mut self.cluster.fleet().running {
            assert_eq!(node.0.try_wait().unwrap(), None, "{name} has exited");
        }
    }

    fn any_node(&mut self) -> String {
        self.rng.choice(self.cluster.fleet().running.keys()).unwrap().clone()
    }

    fn cause_fault(&mut self) {
        let (mix, has_disks) = (self.world.mix, !self.cluster.nodes.disks.is_empty());
        let fault = match self.rng.u8(..8) {
            _ if self.fault.is_some() => return,
            0 if mix.kills => Count::KillsOfAll,
            1..3 if mix.kills => Count::Kills,
            4 if mix.wrong_clocks && self.old_nodes.is_empty() => Count::WrongClocks,
            3..5 if mix.pauses => Count::Pauses,
            6 if has_disks && self.old_nodes.is_empty() => Count::HungDisks,
            5..7 if has_disks => Count::FullDisks,
            7 if self.old_nodes.is_empty() && self.rng.bool() => Count::StalledConsumers,
            _ if self.archive.is_some() && self.old_nodes.is_empty() && self.rng.bool() => {
                Count::StaleStores
            }
            _ if self.archive.is_some() => Count::ArchiveOutages,
            _ => return,
        };
        self.cause(fault);
    }

    fn cause(&mut self, fault: Count) {
        self.world.count(fault);
        if matches!(fault, Count::KillsOfAll | Count::Kills | Count::Pauses | Count::HungDisks) {
            self.world.reference().interrupt();
        }
        let name = self.any_node();
        let fleet = self.cluster.fleet();
        self.fault = Some(match fault {
            Count::KillsOfAll => {
                self.world.note("kill and restart all nodes");
                let names = Vec::from_iter(std::mem::take(&mut fleet.running).into_keys());
                return names.iter().for_each(|it| self.serve(it));
            }
            Count::Kills => {
                self.world.note(format_args!("kill {name}"));
                fleet.kill(&name);
                Fault::Killed(name)
            }
            Count::Pauses => {
                self.world.note(format_args!("pause {name}"));
                fleet.signal(&name, Signal::STOP);
                Fault::Paused(name)
            }
            Count::WrongClocks => {
                let error = pick(&mut self.rng, &["days-behind", "years-ahead"]);
                self.world.note(format_args!("set the clock of {name} to 30 {error}"));
                let file = self.cluster.view(&name).join(error);
                std::fs::write(&file, [0; 30]).unwrap();
                Fault::WrongClock(file)
            }
            Count::HungDisks => {
                self.world.note("hang a disk");
                Fault::Hung(self.rng.choice(&self.cluster.nodes.disks).unwrap().freeze())
            }
            Count::FullDisks => {
                let count = self.rng.usize(1..=3);
                self.world.note(format_args!("fill {count} disks"));
                let disks = self.rng.choose_multiple(&self.cluster.nodes.disks, count);
                Fault::Filled(disks.iter().map(|it| it.fill()).collect())
            }
            Count::ArchiveOutages => {
                self.world.note("take the archive away");
                Fault::Archive(Outage::of(&self.archive.as_ref().unwrap().0))
            }
            Count::StaleStores => Fault::StaleStore(self.show_stale_store(&name)),
            Count::StalledConsumers => {
                self.world.note(format_args!("stall consumers of {name}"));
                let stall = |_| {
                    let mut raw = Raw::try_connect(self.cluster.broker(&name), TIMEOUT).ok()?;
                    (0..8).for_each(|_| raw.send(12, &fetch(WHOLE.0, &[0], 1 << 20)));
                    Some(raw)
                };
                Fault::StalledConsumers((0..40).filter_map(stall).collect())
            }
            other => unreachable!("{other:?} is no fault"),
        });
    }

    fn heal(&mut self) {
        let Some(fault) = self.fault.take() else {
            return;
        };
        self.world.note("end the fault");
        match fault {
            Fault::Archive(outage) => drop(outage),
            Fault::StaleStore(_copy) => self.show_store(),
            Fault::StalledConsumers(connections) => drop(connections),
            Fault::Hung(disk) => drop(disk),
            Fault::WrongClock(file) => std::fs::remove_file(file).unwrap(),
            Fault::Killed(name) => self.serve(&name),
            Fault::Paused(name) => self.cluster.fleet().signal(&name, Signal::CONT),
            Fault::Filled(files) => files.iter().for_each(|it| std::fs::remove_file(it).unwrap()),
        }
    }

    fn serve(&mut self, name: &str) {
        let is_old = self.old_nodes.iter().any(|it| it == name);
        let fleet = self.cluster.fleet();
        fleet.binary = match is_old {
            true => self.world.mix.upgrade.and_then(crate::compat::release).unwrap(),
            false => binary(),
        };
        self.cluster.serve(name);
    }

    fn upgrade_node(&mut self) {
        self.heal();
        let name = self.old_nodes.remove(0);
        self.world.note(format_args!("upgrade {name}"));
        self.world.reference().interrupt();
        self.cluster.fleet().running.remove(&name).unwrap().end();
        self.serve(&name);
        if self.old_nodes.is_empty() {
            self.run("cluster upgrade --yes");
            self.world.count(Count::Upgrades);
            self.tier_whole_topic();
        }
    }

    fn change_access(&mut self) {
        if matches!(self.fault, Some(Fault::Filled(_))) {
            self.heal();
        }
        self.world.note("change users");
        self.access.change(self.cluster.fleet(), &mut self.rng);
    }

    fn change_settings(&mut self) {
        let (topic, logs) = pick(&mut self.rng, CHANGING);
        let settings = self.world.reference().log(logs[0]).settings();
        let settings = settings.changed(&mut self.rng);
        self.alter(topic, logs, settings);
        self.world.count(Count::SettingsChanges);
    }

    fn alter(&mut self, topic: &str, logs: &[&str], settings: Settings) {
        let world = self.world;
        world.note(format_args!("alter {topic} to {settings:?}"));
        logs.iter().for_each(|it| world.reference().log(it).begin_change(settings));
        let differs = logs.len() > 1 && self.old_nodes.is_empty() && binary() == current();
        if differs {
            self.run(&format!("log alter {} --max-record-size 20MiB", logs[1]));
        }
        self.run(&format!("topic alter {topic} {} --yes", settings.flags()));
        if differs {
            self.heal();
            eventually("the partition keeps the limit that the change has not named", || {
                let described = self.cluster.fleet().json(&format!("log describe {}", logs[1]));
                described["max_record_size_bytes"] == 20 << 20
            });
            self.level_record_sizes(topic);
        }
        logs.iter().for_each(|it| world.reference().log(it).finish_change());
    }

    /// The earlier coordinator stays alive. A fault may prevent the move.
    fn move_coordinator(&mut self) {
        let name = self.any_node();
        self.world.note(format_args!("move the coordinator to {name}"));
        let transfer = format!("leader transfer __kafka_groups {name} --yes --timeout 1s");
        self.cluster.fleet().succeeds(&transfer);
    }

    fn trim(&mut self) {
        let (_, logs) = pick(&mut self.rng, CHANGING);
        let name = pick(&mut self.rng, logs);
        let before = {
            let mut reference = self.world.reference();
            let log = reference.log(name);
            let before = self.rng.u64(..=log.end());
            log.trimmed_to = log.trimmed_to.max(before);
            reference.interrupt();
            before
        };
        self.world.note(format_args!("trim {name} before {before}"));
        let (topic, index) = partition_of(name);
        let args = match self.old_nodes.is_empty() && self.rng.bool() {
            true => format!("topic trim {topic} -p {index} --before {before} --yes"),
            false => format!("log trim {name} --before {before} --yes"),
        };
        self.run(&args);
        self.world.count(Count::Trims);
    }

    fn recreate_topic(&mut self) {
        self.heal();
        self.await_backup();
        self.cluster.fleet().await_health();
        let (world, (topic, logs)) = (self.world, pick(&mut self.rng, &CHANGING[1..]));
        let mut era = world.era.write().unwrap_or_else(PoisonError::into_inner);
        era.recreations += 1;
        self.backups.clear();
        world.note(format_args!("delete {topic}"));
        self.cluster.fleet().run(&format!("topic delete {topic} --yes --timeout 60s"));
        self.await_unlisted(topic);
        self.create((topic, logs));
        world.count(Count::Recreations);
    }

    /// The partition must get the settings of its topic, and not the limit of its neighbour. It has no records yet.
    fn recreate_first_partition(&mut self, topic: &str, logs: &[&str]) {
        self.world.note(format_args!("recreate {}", logs[0]));
        let describe = format!("topic describe {topic} --timeout 60s");
        let fleet = self.cluster.fleet();
        let given = fleet.json(&describe)["settings"].take();
        fleet.run(&format!("log alter {} --max-record-size 20MiB --timeout 60s", logs[1]));
        fleet.run(&format!("log delete {} --yes --timeout 60s", logs[0]));
        self.await_unlisted(topic);
        let fleet = self.cluster.fleet();
        fleet.run(&format!("log create {} --wait --timeout 60s", logs[0]));
        assert_eq!(fleet.json(&describe)["settings"], given);
        self.level_record_sizes(topic);
    }

    /// Gives all partitions the topic's limit for records again.
    fn level_record_sizes(&mut self, topic: &str) {
        let described = self.cluster.fleet().json(&format!("topic describe {topic} --timeout 60s"));
        self.run(&match described["settings"]["max.message.bytes"].as_str() {
            Some(size) => format!("topic alter {topic} -c max.message.bytes={size}"),
            None => format!("topic alter {topic} --reset max.message.bytes"),
        });
    }

    fn await_unlisted(&mut self, topic: &str) {
        for name in Vec::from_iter(self.cluster.fleet().running.keys().cloned()) {
            let mut raw = Raw::connect(self.cluster.broker(&name));
            eventually("each listener forgets the topic", || {
                let topics = raw.call(9, &MetadataRequest::default().with_topics(None)).topics;
                topics.iter().all(|it| it.name.as_ref().unwrap().as_str() != topic)
            });
        }
    }

    /// Moves a log's only replica to any other node.
    fn move_replica(&mut self, log: &str) {
        let (logs, to) = (self.cluster.fleet().json("log list"), self.any_node());
        let found = logs["logs"].as_array().unwrap().iter().find(|it| it["name"] == log);
        let from = found.unwrap()["replicas"][0].as_str().unwrap();
        if from != to {
            self.world.note(format_args!("move {log} from {from} to {to}"));
            self.run(&format!("log move {log} --from {from} --to {to} --yes --wait --timeout 60s"));
            let logs = self.cluster.fleet().json("log list");
            let mut logs = logs["logs"].as_array().unwrap().iter();
            let moved = logs.find(|it| it["name"] == log).unwrap();
            assert_eq!(moved["replicas"], serde_json::json!([to]));
            assert_eq!(moved["wanted_replicas"], found.unwrap()["wanted_replicas"]);
        }
    }

    /// Shrinks a partition to one replica, and grows it again before or after that move has ended.
    fn reassign(&mut self) {
        self.heal();
        self.cluster.fleet().await_health();
        let (log, name) = (pick(&mut self.rng, &LOGS), self.any_node());
        let ((topic, index), mut brokers) = (partition_of(log), Vec::new());
        let mut raw = Raw::connect(self.cluster.broker(&name));
        eventually("three brokers are listed", || {
            let listed = raw.call(9, &MetadataRequest::default()).brokers;
            brokers = Vec::from_iter(listed.iter().map(|it| it.node_id));
            brokers.len() == 3
        });
        for count in [1, self.rng.usize(2..=3)] {
            self.rng.shuffle(&mut brokers);
            self.world.note(format_args!("reassign {log} to {:?}", &brokers[..count]));
            eventually("the reassignment is accepted", || {
                reassign(&mut raw, topic, index, Some(&brokers[..count])) == 0
            });
            match self.rng.u8(..3) {
                0 if count == 1 => drop(reassign(&mut raw, topic, index, None)),
                1 if count == 1 => {}
                _ => {
                    eventually("it ends", || reassignments(&mut raw).is_empty());
                    let partition = describe(&mut raw, topic).remove(index as usize);
                    assert_eq!(partition.replica_nodes, brokers[..count]);
                    if count == 1 {
                        self.move_replica(log);
                    }
                }
            }
        }
        self.world.count(Count::Reassignments);
    }

    /// Replaces a founder, dead or alive, with `n4`. The cluster may also heal itself onto `n4`.
    fn replace_node(&mut self) {
        if self.cluster.fleet().addresses.contains_key("n4") {
            return;
        }
        self.heal();
        self.cluster.fleet().await_health();
        let (name, is_dead) = (self.any_node(), self.rng.bool());
        let heals = self.rng.bool() && binary() == current();
        self.world.note(format_args!("replace {name}; dead: {is_dead}; heals: {heals}"));
        self.cluster.fleet().register("n4", "");
        self.serve("n4");
        let fleet = self.cluster.fleet();
        fleet.await_gossip();
        if heals {
            fleet.change("member add n4");
            assert!(!fleet.succeeds("cluster set --heal-after 9h --archive /dev/null/x"));
            assert_ne!(fleet.json("cluster show")["heal_after"], "9h");
            fleet.change("cluster set --heal-after 1s");
        }
        if is_dead {
            fleet.kill(&name);
        } else if heals {
            fleet.running.remove(&name).unwrap().end();
        }
        let boots_late = is_dead && self.world.mix.outsiders;
        if boots_late {
            outsiders::recover_copy(fleet, &name);
        }
        if heals {
            fleet.await_overview("its replicas are rebuilt", |it| {
                let mut old = it.members.iter().filter(|it| it.name == name);
                old.all(|it| it.replicas == 0 && !it.holds_catalog)
            });
            fleet.change(&format!("member remove {name}"));
        } else {
            fleet.change(&format!("member replace {name} n4"));
        }
        fleet.running.remove(&name);
        *lock(&self.world.endpoints) = fleet.endpoints();
        self.world.count(Count::Replacements);
        if boots_late {
            self.world.note(format_args!("boot the recovered {name} at its old address"));
            outsiders::refuse_copy(fleet, "", "a node that it has removed");
            self.world.count(Count::LateBoots);
        }
    }

    /// Without faults and writers, everything that must disappear does, and nothing else.
    pub(super) fn settle(&mut self) {
        let world = self.world;
        world.note("the clients have finished");
        self.run_clone();
        self.cluster.fleet().await_health();
        self.access.check(self.cluster.fleet(), Instant::now()..Instant::now());
        let connect = |era| Session::connect(lock(&world.endpoints).clone(), era);
        let mut session = world.persist("connecting", connect);
        for (topic, logs) in TOPICS {
            let mut settings = world.reference().log(logs[0]).settings();
            settings.lag_max = Some(settings.lag_min + 1);
            self.alter(topic, logs, settings);
            // The second record replaces the first. The last is never cleaned, and starts no run.
            for log in logs {
                session.append(
                    world,
                    log,
                    [u32::MAX, u32::MAX, u32::MAX - 1].map(Record::small).into(),
                );
            }
        }
        for log in LOGS {
            world.persist("settling", |_| {
                let offsets = audit::read_all(Reader::Audit, &session, &world.reference, log)?;
                audit::check_settled(&world.reference(), log, &offsets)?;
                audit::check_disks(
                    self.cluster.fleet(),
                    &session,
                    &world.reference(),
                    log,
                    &offsets,
                )
            });
        }
        self.run("scrub --wait");
        let status = self.cluster.fleet().json("status");
        for disk in status["disks"].as_array().unwrap() {
            assert!(disk["set_aside_bytes"].is_null(), "{disk}");
        }
        self.check_nodes();
    }
}

impl Drop for Operator<'_> {
    fn drop(&mut self) {
        self.fault.take_if(|it| matches!(it, Fault::Hung(_)));
        // A running backup ends with its cluster.
        self.cluster.fleet().running.clear();
    }
}
