//! The operator sets, moves and abandons the archive, and starts copies of it and of the cluster.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ringwood_core::archive::Name;
use ringwood_testing::{command, current, eventually, feed, tempdir};
use tempfile::TempDir;

use super::super::cluster::binary;
use super::super::coverage::Count;
use super::super::native::Session;
use super::super::{TOPICS, WHOLE, WHOLE_LOG, lock};
use super::Operator;
use crate::backup::stores::Location;
use crate::tiering::{await_waiting_deletions, copy, point, roll_back};

fn set_command(link: &Path) -> String {
    let name = link.file_name().unwrap().display();
    format!("cluster set --archive /proc/self/cwd/stores/{name}")
}

impl Operator<'_> {
    /// A restored cluster uses the same location as the lost one.
    pub(super) fn set_archive(&mut self) {
        let link = match self.archive.clone() {
            Some((link, _)) => link,
            None => self.use_volume("archive", 0),
        };
        self.show_store();
        self.run(&set_command(&link));
    }

    pub(super) fn show_store(&self) {
        for name in ["n1", "n2", "n3", "n4"] {
            point(&self.cluster.view(name).join("stores"), self.home.path());
        }
    }

    /// The node leads the log that keeps all records, and finds a copy of the store, which is lost later.
    pub(super) fn show_stale_store(&mut self, name: &str) -> TempDir {
        self.world.note(format_args!("give {name} a stale store"));
        let (stale, (link, number)) = (tempdir(), self.archive.as_ref().unwrap());
        let to = stale.path().join(link.file_name().unwrap());
        feed(command("cp", "-al").arg(self.volume(*number)).arg(to), b"");
        point(&self.cluster.view(name).join("stores"), stale.path());
        let transfer = format!("leader transfer {WHOLE_LOG} {name} --yes --timeout 1s");
        self.cluster.fleet().succeeds(&transfer);
        std::thread::sleep(Duration::from_secs(2));
        stale
    }

    /// A perfect clone deletes the log that keeps all records. The original then continues.
    pub(super) fn run_clone(&mut self) {
        if self.archive.is_none() || binary() != current() {
            return;
        }
        self.world.note("run a clone of the cluster");
        let names = Vec::from_iter(self.cluster.fleet().running.keys().cloned());
        let restart = |it: &mut Self, work: fn(&Path, &Path)| {
            it.cluster.fleet().running.clear();
            for name in &names {
                work(&it.cluster.fleet().dir(name), &it.home.path().join(name));
            }
            names.iter().for_each(|name| it.serve(name));
        };
        restart(self, |dir, snapshot| copy(&dir.join("."), snapshot));
        self.cluster.fleet().await_health();
        let delete = format!("topic delete {} --yes --timeout 60s", WHOLE.0);
        self.cluster.fleet().run(&delete);
        await_waiting_deletions(self.cluster.fleet());
        restart(self, roll_back);
        self.run("cluster set --take-over-archive --yes");
        self.world.count(Count::Clones);
    }

    /// Call it once the cluster has level 3.
    pub(super) fn tier_whole_topic(&mut self) {
        let mut settings = self.world.reference().log(WHOLE_LOG).settings();
        if self.world.mix.tiering && settings.tiering.replace((-2, 0, false)).is_none() {
            self.set_archive();
            self.alter(WHOLE.0, WHOLE.1, settings);
        }
    }

    /// Waits until only the archive has the log that keeps all records, and counts the objects that a reader then needs.
    pub(in super::super) fn await_archive(&mut self) {
        let (world, Some((link, _))) = (self.world, &self.archive) else {
            return;
        };
        let folder = world.persist("the archive", |era| {
            let Session { client, runtime, .. } =
                Session::connect(lock(&world.endpoints).clone(), era)?;
            let catalog = runtime.block_on(client.catalog()).map_err(|it| it.to_string())?;
            let archive = catalog.topology().archive.as_ref().unwrap();
            let group = client.log_id(WHOLE_LOG).unwrap();
            Ok(format!("{:016x}/logs/{}", archive.id, group.0))
        });
        self.cluster.fleet().await_eviction(WHOLE_LOG);
        // A repeated upload has the same number.
        let number = |path: &String| Some(Name::parse(path.rsplit_once('/')?.1)?.number);
        let numbers = BTreeSet::from_iter(link.list(&folder).iter().filter_map(number));
        lock(&world.counts).add(Count::Objects, numbers.len());
    }

    fn volume(&self, number: u32) -> PathBuf {
        self.home.path().join(format!("volume-{number}"))
    }

    fn use_volume(&mut self, link: &str, number: u32) -> PathBuf {
        let link = self.home.path().join(link);
        point(&link, &self.volume(number));
        self.archive.insert((link, number)).0.clone()
    }

    /// Pauses the uploads, and moves the archive to a new volume or abandons it. The old volume is then lost.
    pub(super) fn replace_archive(&mut self) {
        let Some((link, number)) = self.archive.clone() else {
            return;
        };
        self.heal();
        let (world, old, new) = (self.world, self.volume(number), self.volume(number + 1));
        let settings =
            TOPICS.map(|(topic, logs)| (topic, logs, world.reference().log(logs[0]).settings()));
        let tiered = Vec::from_iter(settings.into_iter().filter(|it| it.2.tiering.is_some()));
        for &(topic, logs, mut settings) in &tiered {
            settings.tiering.iter_mut().for_each(|it| it.2 = true);
            self.alter(topic, logs, settings);
        }
        eventually("the uploads have ended", || {
            let before = old.list(".");
            std::thread::sleep(Duration::from_secs(2));
            old.list(".").iter().all(|it| before.contains(it))
        });
        let name = match self.rng.bool() {
            true => link.file_name().unwrap().display().to_string(),
            false => format!("archive-{number}"),
        };
        if self.rng.u8(..3) == 0 {
            world.note(format_args!("abandon the archive for {name}"));
            let link = self.use_volume(&name, number + 1);
            let abandon = set_command(&link) + " --abandon-archive";
            let plan = world.persist("the plan", |_| {
                let args = format!("{abandon} --dry-run");
                let output = feed(&mut self.cluster.fleet().command(&args), b"");
                let plan = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
                (output.status.success() && !plan.contains("unknown"))
                    .then(|| plan.clone())
                    .ok_or(plan)
            });
            for (_, lost) in plan.lines().filter_map(|it| it.split_once("lose offsets ")) {
                let words = Vec::from_iter(lost.split(' '));
                let mut reference = world.reference();
                let log = reference.log(words[4]);
                log.trimmed_to = log.trimmed_to.max(words[2].parse::<u64>().unwrap() + 1);
            }
            self.run(&format!("{abandon} --yes"));
        } else {
            world.note(format_args!("move the archive to {name}"));
            // Objects that are deleted meanwhile make it fail.
            feed(command("cp", "-a").arg(&old).arg(&new), b"");
            self.use_volume(&name, number + 1);
            self.set_archive();
        }
        eventually("the old volume is lost", || std::fs::remove_dir_all(&old).is_ok());
        for (topic, logs, settings) in tiered {
            self.alter(topic, logs, settings);
        }
        world.count(Count::ArchiveReplacements);
    }
}
