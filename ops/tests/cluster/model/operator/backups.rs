//! The operator takes, prunes and restores backups.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use ringwood_testing::{feed, json, stderr, succeed, unused_address};
use serde_json::Value;

use super::super::access::Access;
use super::super::cluster::Cluster;
use super::super::coverage::{Count, Reader};
use super::super::data::{Record, pick};
use super::super::native::Session;
use super::super::reference::Reference;
use super::super::{Era, LOGS, TOPICS, audit, lock};
use super::Operator;

/// A backup that has succeeded.
pub(super) struct Backup {
    id: String,
    time: Range<Instant>,
    /// A restore adds markers after them.
    ends: BTreeMap<String, u64>,
}

impl Operator<'_> {
    fn location(&self) -> String {
        let restores = self.world.attempt(|era| era.restores);
        format!("{}/{restores}", self.home.path().display())
    }

    /// It runs beside the next actions.
    pub(super) fn start_backup(&mut self) {
        if self.running_backup.is_some() {
            return;
        }
        self.world.note("start a backup");
        let args = format!("backup create {} -o json", self.location());
        let mut command = self.cluster.fleet().command(&args);
        self.running_backup = Some(std::thread::spawn(move || {
            let (began, output) = (Instant::now(), feed(&mut command, b""));
            output.status.success().then_some(()).ok_or_else(|| stderr(&output))?;
            let report = json(&output);
            let text = |it: &Value| it.as_str().unwrap().to_owned();
            let end = |it: &Value| (text(&it["name"]), text(&it["end_offset"]).parse().unwrap());
            let ends = report["logs"].as_array().unwrap().iter().map(end);
            Ok(Backup {
                id: text(&report["id"]),
                ends: ends.filter(|it| LOGS.contains(&&*it.0)).collect(),
                time: began..Instant::now(),
            })
        }));
    }

    pub(super) fn await_backup(&mut self) {
        match self.running_backup.take().map(|it| it.join().unwrap()) {
            Some(Ok(backup)) => {
                self.world.note(format_args!("backup {} is complete", backup.id));
                self.world.count(Count::Backups);
                self.backups.push(backup);
            }
            Some(Err(error)) => {
                self.world.note(format_args!("the backup fails: {:.200}", error.trim()))
            }
            None => {}
        }
    }

    /// Restores any backup, and turns `reference` into the new cluster's model.
    fn restore(
        &mut self,
        location: &str,
        addresses: &[String],
        brokers: &[String],
        reference: &Mutex<Reference>,
    ) -> (Cluster, Session, Access) {
        let backup = self.rng.choice(&self.backups).unwrap();
        self.world.note(format_args!("restore backup {} on {} nodes", backup.id, addresses.len()));
        // One topic comes back through the running cluster.
        let ((topic, _), id) = (pick(&mut self.rng, &TOPICS), &backup.id);
        let (args, restored_at) = (format!("--id {id} --shards 1 --defer {topic}"), Instant::now());
        let mut cluster = Cluster::restore(location, addresses, &args, brokers, self.world.mix.bug);
        let restore_log = format!("backup restore-log {location} {topic} --id {id}");
        succeed(&mut cluster.command(&restore_log), "");
        let session = Session::connect(cluster.fleet().endpoints(), Era::default()).unwrap();
        lock(reference).restore(backup.time.clone(), restored_at, &backup.ends);
        let access = self.access.check(cluster.fleet(), backup.time.clone());
        (cluster, session, access)
    }

    /// Restores a backup beside the running cluster, and reads it before and after its cleaner has looked.
    pub(super) fn drill(&mut self) {
        self.heal();
        let reference = Mutex::new(self.world.reference().clone());
        let (_cluster, session, _) =
            self.restore(&self.location(), &[unused_address()], &[unused_address()], &reference);
        for pause in [0, 1500] {
            std::thread::sleep(Duration::from_millis(pause));
            for log in LOGS {
                self.world.persist("the restored cluster", |_| {
                    audit::read_all(Reader::Drill, &session, &reference, log)
                });
            }
        }
        self.world.reference().checked.append(&mut lock(&reference).checked);
        self.world.count(Count::Drills);
    }

    /// Loses all nodes, and restores a backup at their addresses. The clients keep their state.
    pub(super) fn lose_and_restore(&mut self) {
        self.heal();
        self.await_backup();
        if self.backups.is_empty() {
            self.start_backup();
            self.await_backup();
            assert!(!self.backups.is_empty(), "a backup fails without a fault");
            std::thread::sleep(Duration::from_secs(1));
        }
        let (world, location) = (self.world, self.location());
        let mut era = world.era.write().unwrap_or_else(PoisonError::into_inner);
        era.restores += 1;
        let old_end = world.reference().log(LOGS[0]).end();
        let addresses = self.cluster.fleet().endpoints();
        self.cluster.fleet().running.clear();
        let (cluster, _, access) =
            self.restore(&location, &addresses, &world.brokers, &world.reference);
        (*self.cluster, self.access) = (cluster, access);
        if world.mix.tiering {
            self.set_archive();
        }
        self.backups.clear();
        let end = world.reference().log(LOGS[0]).restored_end;
        let group_end = end.min(*lock(&world.group_end));
        *lock(&world.group_end) = group_end;
        // The backup may have any of the settings that the model now allows.
        for (topic, logs) in TOPICS {
            let settings = world.reference().log(logs[0]).settings();
            self.alter(topic, logs, settings);
        }
        let mut session = Session::connect(addresses, *era).unwrap();
        drop(era);
        // A writer with a backlog uses the lost offsets again.
        let count = old_end.saturating_sub(end).min(9000) as u32;
        let backlog = (0..=count).map(|it| Record::small(3_000_000 + it));
        session.append(world, LOGS[0], backlog.collect());
        world.count(Count::Disasters);
    }

    /// It runs beside a backup.
    pub(super) fn prune(&mut self) {
        self.world.note("prune the backups");
        let args = format!("backup prune {} --keep 2 --yes", self.location());
        let report = self.cluster.fleet().json(&args);
        let deleted = report["deleted"].as_array().unwrap();
        self.backups.retain(|backup| deleted.iter().all(|it| *it != backup.id));
    }
}
