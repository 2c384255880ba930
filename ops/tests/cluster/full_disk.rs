//! A log keeps working while a majority of its disks have space. Commands that free space work even
//! when all disks are full.

use ringwood_testing::file_system::{FileSystem, file_systems_of_size};
use ringwood_testing::{Fleet, eventually, feed, stderr};
use rustix::process::Signal;

/// A cluster in which some nodes have small file systems of their own.
pub(crate) struct Mounted {
    pub(crate) fleet: Fleet,
    pub(crate) disks: Vec<FileSystem>,
}

impl Mounted {
    /// The nodes must not have started. `None` if this process cannot mount.
    pub(crate) fn new(fleet: Fleet, names: &[&str], size: u64) -> Option<Self> {
        let disks = file_systems_of_size(&fleet.dir(""), names.len(), size)?;
        for (name, number) in names.iter().zip(1..) {
            fleet.move_to(name, &fleet.dir(&format!("node-{number}")));
        }
        Some(Self { fleet, disks })
    }
}

impl Drop for Mounted {
    /// Kills the nodes, then unmounts their disks, before the directory is deleted.
    fn drop(&mut self) {
        self.fleet.running.clear();
        self.disks.clear();
    }
}

fn append(log: &str, mebibytes: u64) -> String {
    format!("append {log} --count {} --size 64KiB", 16 * mebibytes)
}

fn alarm_count(fleet: &Fleet, text: &str) -> usize {
    fleet.json("status")["nodes"].to_string().matches(text).count()
}

fn await_removal(fleet: &Fleet, path: &str) {
    for name in fleet.running.keys() {
        eventually(path, || !fleet.dir(name).join(path).exists());
    }
}

#[test]
fn one_full_disk_stops_nothing_and_three_can_be_emptied() {
    const NODES: [&str; 3] = ["n1", "n2", "n3"];
    let fleet = Fleet::init(3, "--shards 1 --logs a,b,c");
    let Some(mut cluster) = Mounted::new(fleet, &NODES, 480 << 20) else {
        return;
    };
    let Mounted { fleet, disks } = &mut cluster;
    NODES.iter().for_each(|name| fleet.serve(name, ""));
    fleet.await_health();
    for log in ["a", "b", "c"] {
        fleet.run(&append(log, 4));
    }
    fleet.run("lease acquire job --holder h --ttl 1h");
    // This makes n1 lead the catalog.
    for verb in ["drain", "undrain"] {
        for name in ["n2", "n3"] {
            fleet.change(&format!("node {verb} {name}"));
        }
    }
    fleet.run("leader transfer a n1 --yes");
    for path in ["n1/log-1", "n1/log-2", "n1/log-3"] {
        eventually(path, || fleet.dir(path).join("segment-00000000").exists());
    }

    disks[0].fill();
    fleet.run(&append("a", 100));
    fleet.await_leaders("n1 leads nothing", |all| all.iter().all(|it| ["n2", "n3"].contains(it)));

    disks.iter().for_each(|disk| drop(disk.fill()));
    // Appends stop once two journals are full, so the third may never fill.
    eventually("most journals are full", || {
        for log in ["b", "c", "b", "c"] {
            fleet.succeeds(&format!("{} --timeout 1s", append(log, 7)));
        }
        alarm_count(fleet, "journal full") >= 2
    });
    for (name, disk) in NODES.iter().zip(disks.iter()) {
        fleet.kill(name);
        disk.fill();
        fleet.serve(name, "");
    }
    eventually("appends are refused", || {
        let output = fleet.output(&format!("{} --timeout 1s", append("c", 1)));
        stderr(&output).contains("disk is full")
    });

    // The catalog files grow by several blocks.
    let names: Vec<_> = (0..100).map(|number| format!("empty-{number}")).collect();
    fleet.change(&format!("log create {}", names.join(" ")));
    fleet.run("lease renew job --holder h");
    fleet.change("log delete b");
    await_removal(fleet, "log-2");
    // n1 must apply this trim although it has no space to catch up to it.
    let end = fleet.json("status")["logs"][0]["end_offset"].clone();
    let end = end.as_str().unwrap();
    fleet.run(&format!("log trim a --before {end} --timeout 60s --yes"));
    await_removal(fleet, "log-1/segment-00000000");
    fleet.run(&append("c", 1));
}

#[test]
fn a_move_to_a_new_node_with_a_full_disk_can_be_cancelled() {
    let mut fleet = Fleet::start(1, "--shards 1 --logs a");
    fleet.register("n2", "");
    let Some(mut cluster) = Mounted::new(fleet, &["n2"], 700 << 20) else {
        return;
    };
    let Mounted { fleet, disks } = &mut cluster;
    fleet.serve("n2", "");
    fleet.run(&append("a", 220));
    let operation = fleet.json("member replace n1 n2 --yes")["operation"].clone();
    // The disk fills only after the plan has passed its check for free space.
    fleet.signal("n2", Signal::STOP);
    disks[0].fill();
    fleet.signal("n2", Signal::CONT);
    fleet.await_alarm("journal full");
    assert_eq!(alarm_count(fleet, "journal full"), 1);
    fleet.run(&format!("op cancel {operation} --yes"));
    fleet.run("lease acquire job --holder h --ttl 1h");
    fleet.change("member remove n2");
    fleet.run(&append("a", 1));
}

#[test]
fn a_compacted_log_on_a_full_disk_can_be_read_and_emptied() {
    let fleet = Fleet::init(1, "--shards 1 --logs a");
    let Some(mut cluster) = Mounted::new(fleet, &["n1"], 400 << 20) else {
        return;
    };
    let Mounted { fleet, disks } = &mut cluster;
    fleet.serve("n1", "");
    fleet.run("log create c --compact --max-compaction-lag 1ms --timeout 60s");
    // Records without a key all survive, and these do not compress.
    let mut rng = fastrand::Rng::with_seed(1);
    let line = |_| {
        let mut line = Vec::from_iter((0..64 << 10).map(|_| rng.u8(b'\n' + 1..)));
        line.push(b'\n');
        line
    };
    let lines = Vec::from_iter((0..96).flat_map(line));
    assert!(feed(&mut fleet.command("append c --raw"), &lines).status.success());
    let kept = "log-3/segment-00000000";
    eventually("it is cleaned", || fleet.dir("n1").join(kept).exists());
    await_removal(fleet, "log-2/segment-00000000");

    disks[0].fill();
    eventually("appends are refused", || {
        let mut command = fleet.command(&format!("{} --timeout 3s", append("a", 32)));
        stderr(&feed(&mut command, b"")).contains("disk is full")
    });
    assert!(fleet.output("read c").stdout == lines);
    fleet.run("backup create copy");
    assert_eq!(fleet.run("log trim c --before 96 --timeout 2s --yes"), "c begins at 96\n");
    await_removal(fleet, kept);
    assert_eq!(fleet.run("read c"), "");
}
