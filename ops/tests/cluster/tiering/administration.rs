//! An archive that is moved, lost or unmounted, and copies of its cluster.

use std::fs::{create_dir, remove_dir_all};
use std::os::unix::fs::FileExt;

use super::*;

fn archive_line(fleet: &Fleet, line: &str) {
    fleet.feed("append a", &format!("{line}\n"));
    fleet.await_eviction("a");
}

#[test]
fn a_node_follows_a_link_to_a_whole_copy_of_any_age() {
    let mut fleet = Fleet::start(1, "--logs a --shards 1");
    let [link, old, early, new] = ["archive", "old", "early", "new"].map(|it| fleet.dir(it));
    point(&link, &old);
    fleet.set_archive(link.url());
    fleet.run(&format!("log alter a {TIERED}"));
    archive_line(&fleet, "1");
    copy(&old, &early);
    archive_line(&fleet, "2");
    fleet.run("log alter a --tier=off");
    copy(&old, &new);
    // Each start replaces the claim, as five minutes do.
    let claims = || Vec::from_iter(old.list(".").into_iter().filter(|it| it.contains("/claims/")));
    for _ in 0..2 {
        let before = claims();
        fleet.kill("n1");
        fleet.serve("n1", "");
        eventually("there is a new claim", || claims().last() > before.last());
    }
    let set = format!("cluster set --archive {}", link.url());
    point(&link, &early);
    await_failure(&fleet, &set, "that ends at offset 2");
    point(&link, &new);
    fleet.set_archive(link.url());
    fleet.run("log alter a --tier");
    archive_line(&fleet, "3");
    remove_dir_all(old).unwrap();
    assert_eq!(fleet.run("read a"), "1\n2\n3\n");
}

#[test]
fn a_lost_archive_stops_no_backup_and_can_be_abandoned() {
    let fleet = Fleet::start(1, "--logs a --shards 1");
    let archive = fleet.dir("archive");
    fleet.set_archive(archive.url());
    fleet.feed("append a", "1\n2\n");
    fleet.run("backup create backup");
    fleet.run(&format!("log alter a {TIERED}"));
    fleet.await_eviction("a");
    let set = format!("cluster set --archive {}", archive.url());
    let abandon = format!("{set} --abandon-archive");
    fleet.fails(5, &format!("{abandon} --yes"), "is not lost");

    remove_dir_all(&archive).unwrap();
    fleet.feed("append a", "3\n");
    let report = fleet.json("backup create backup");
    assert!(report["warnings"].to_string().contains("a later run checks"), "{report}");
    fleet.fails(5, "cluster set --take-over-archive --yes", "--abandon-archive");
    fleet.fails(5, &format!("{set} --yes"), "--abandon-archive");
    fleet.fails(5, &abandon, "--yes");
    let plan = fleet.run(&format!("{abandon} --dry-run"));
    assert!(plan.contains("lose offsets 0 to 1 of a"), "{plan}");
    eventually("the probe passes", || fleet.succeeds(&format!("{abandon} --yes")));
    fleet.await_eviction("a");
    assert_eq!(fleet.run("read a"), "3\n");
    fleet.run("backup restore-log backup a --as b");
    assert_eq!(fleet.run("read b"), "1\n2\n3\n");
}

#[test]
fn no_copy_of_a_cluster_deletes_while_the_owner_of_the_archive_is_in_doubt() {
    let mut fleet = Fleet::start(1, "--logs a --shards 1");
    let [archive, running, stopped] = ["archive", "n1", "stopped"].map(|it| fleet.dir(it));
    fleet.set_archive(archive.url());
    fleet.run(&format!("log alter a {TIERED}"));
    archive_line(&fleet, "1");
    fleet.kill("n1");
    copy(&running, &stopped);
    let swap = |fleet: &mut Fleet| {
        fleet.running.clear();
        let flags = rustix::fs::RenameFlags::EXCHANGE;
        rustix::fs::renameat_with(rustix::fs::CWD, &running, rustix::fs::CWD, &stopped, flags)
            .unwrap();
        fleet.serve("n1", "");
    };

    // The copy starts first.
    swap(&mut fleet);
    fleet.await_records("a", "1\n");
    fleet.run("log trim a --before 1 --yes");
    eventually("the copy knows what it is", || {
        assert_eq!(objects(&archive, ".").len(), 1);
        let status = fleet.output("status");
        String::from_utf8_lossy(&status.stdout).contains("may be a copy")
    });
    await_failure(
        &fleet,
        &format!("cluster set --archive {}", archive.url()),
        "--take-over-archive",
    );
    fleet.run("cluster set --take-over-archive --yes");
    archive_line(&fleet, "2");

    // The original comes back for a while.
    swap(&mut fleet);
    fleet.await_alarm("another copy of this cluster has used");
    swap(&mut fleet);
    archive_line(&fleet, "3");
    fleet.run("log trim a --before 3 --yes");
    fleet.await_alarm("nothing is deleted");
    assert!(objects(&archive, ".").len() >= 2);
    fleet.run("cluster set --take-over-archive --yes");
    eventually("the objects are deleted", || objects(&archive, ".").is_empty());
}

#[test]
fn after_a_start_only_new_objects_are_deleted_until_the_grace_period_ends() {
    let mut fleet = Fleet::start(1, "--logs a --shards 1");
    let archive = fleet.dir("archive");
    fleet.set_archive(archive.url());
    fleet.run(&format!("log alter a {TIERED}"));
    archive_line(&fleet, "1");
    // The node stays the owner at another address.
    let address = unused_address();
    let listen = format!("--listen {address}");
    fleet.kill("n1");
    fleet.addresses.insert("n1".into(), address.clone());
    fleet.serve("n1", &listen);
    fleet.run(&format!("member set-address n1 {address} --yes"));
    archive_line(&fleet, "2");
    let old = objects(&archive, ".");
    fleet.kill("n1");
    fleet.serve("n1", &listen);
    archive_line(&fleet, "3");
    assert!(fleet.run("log delete a --dry-run").contains("wait until"));
    fleet.run("log trim a --before 3 --yes");
    await_waiting_deletions(&fleet);
    eventually("the new object goes", || objects(&archive, ".") == old);
    let sizes = old.iter().map(|it| archive.join(it).metadata().unwrap().len());
    let size = sizes.sum::<u64>().to_string();
    assert_eq!(fleet.json("status")["archive_waiting_bytes"], size);
    let description = archive.list(".").into_iter().find(|it| it.ends_with("/names/1"));
    let description = archive.join(description.unwrap());
    let starts_at_3 = || std::fs::read_to_string(&description).unwrap().contains("\"start\":3");
    assert!(!starts_at_3());
    fleet.run("cluster set --archive-grace 1s --yes");
    eventually("the new start is stored", starts_at_3);
    eventually("the others go", || objects(&archive, ".").is_empty());

    // A cloned machine gets its address from a flag.
    let address = unused_address();
    fleet.kill("n1");
    fleet.addresses.insert("n1".into(), address.clone());
    fleet.serve("n1", &format!("--voters n1={address}"));
    fleet.await_alarm("may be a copy");
}

#[test]
fn a_node_that_finds_a_copy_of_the_archive_or_none_hands_over_its_tiered_logs() {
    let mut fleet = Fleet::init(3, "--logs a --shards 1");
    let [shared, private, empty] = ["shared", "private", "empty"].map(|it| fleet.dir(it));
    // Each node has its own working directory, and so its own view of this path.
    let location = "/proc/self/cwd/archive";
    for name in NODES {
        let view = fleet.dir(&format!("view-{name}"));
        create_dir(&view).unwrap();
        point(&view.join("archive"), &shared);
        skip_journal_fill(&fleet.dir(name));
        let mut serve = fleet.command(&format!("serve ../{name} --spin never"));
        fleet.running.insert(name.into(), start(serve.current_dir(view)));
    }
    fleet.await_health();
    fleet.set_archive(location);
    fleet.run(&format!("log alter a {TIERED}"));
    archive_line(&fleet, "1");
    let leader = fleet.leader_of("a");
    let link = fleet.dir(&format!("view-{leader}/archive"));
    copy(&shared, &private);
    point(&link, &private);
    await_failure(&fleet, &format!("cluster set --archive {location}"), "finds another store");
    archive_line(&fleet, "2");
    assert_eq!(objects(&shared, ".").len(), 2);
    point(&link, &shared);
    fleet.await_health();

    let next = fleet.json("log describe a")["leader"].clone();
    point(&fleet.dir(&format!("view-{}/archive", next.as_str().unwrap())), &empty);
    archive_line(&fleet, "3");
    assert_ne!(fleet.json("log describe a")["leader"], next);
    assert_eq!(fleet.run("read a"), "1\n2\n3\n");
    assert_eq!(objects(&empty, "."), [""; 0]);
}

#[test]
fn a_log_with_one_replica_frees_nothing_while_the_other_nodes_are_silent() {
    let fleet = Fleet::start(3, "--logs b --shards 1");
    fleet.set_archive(fleet.dir("archive").url());
    fleet.run(&format!("log create a --replicas 1 {TIERED}"));
    archive_line(&fleet, "1");
    let leader = fleet.json("log describe a")["leader"].clone();
    let others = || NODES.into_iter().filter(|it| leader != *it);
    others().for_each(|it| fleet.signal(it, Signal::STOP));
    fleet.feed("append a", "2\n");
    eventually("the alarm", || {
        let status = fleet.output("status --timeout 2s");
        String::from_utf8_lossy(&status.stdout).contains("no other node finds")
    });
    others().for_each(|it| fleet.signal(it, Signal::CONT));
    fleet.await_eviction("a");
}

#[test]
fn the_records_of_a_corrupt_object_stay_on_the_disks() {
    let fleet = Fleet::start(1, "--logs a --shards 1");
    let (archive, lines) = (fleet.dir("archive"), ("x".repeat(1 << 19) + "\n").repeat(34));
    fleet.set_archive(archive.url());
    fleet.feed("append a", &lines);
    fleet.run("log alter a --tier");
    let first = || objects(&archive, ".").into_iter().find(|it| !it.contains('#'));
    eventually("an object is uploaded", || first().is_some());
    // In place, because the node uploads again if its first look finds the object short.
    let path = archive.join(first().unwrap());
    let file = std::fs::File::options().write(true).open(path).unwrap();
    file.write_all_at(b"damage", 5 << 20).unwrap();
    fleet.change(&format!("log alter a {TIERED}"));
    fleet.await_alarm("archive damaged");
    assert!(fleet.run("read a") == lines);
}

fn truncate(path: &Path) {
    let file = std::fs::File::options().write(true).open(path);
    file.unwrap().set_len(10).unwrap();
}

#[test]
fn a_copy_with_a_truncated_object_is_refused_or_raises_the_alarm() {
    let fleet = Fleet::start(1, "--logs a --shards 1");
    let [link, old, new] = ["archive", "old", "new"].map(|it| fleet.dir(it));
    point(&link, &old);
    fleet.set_archive(link.url());
    fleet.run(&format!("log alter a {TIERED}"));
    for line in ["1", "2", "3", "4"] {
        archive_line(&fleet, line);
    }
    fleet.run("log alter a --tier=off");
    copy(&old, &new);
    truncate(&new.join(&objects(&new, ".")[1]));
    let set = format!("cluster set --archive {}", new.url());
    await_failure(&fleet, &set, "or a part of it");
    point(&link, &new);
    fleet.await_alarm("archive damaged");
}

#[test]
fn a_restore_from_an_archive_follows_its_last_owner_and_reports_a_corrupt_end() {
    let mut fleet = Fleet::start(1, "--logs a --shards 1");
    let [archive, running, stopped, lost] =
        ["archive", "n1", "stopped", "lost"].map(|it| fleet.dir(it));
    fleet.set_archive(archive.url());
    fleet.run(&format!("log alter a {TIERED}"));
    archive_line(&fleet, "1");
    fleet.kill("n1");
    copy(&running, &stopped);
    fleet.serve("n1", "");
    for line in ["old 2", "old 3", "old 4"] {
        archive_line(&fleet, line);
    }
    fleet.kill("n1");
    let replaced = objects(&archive, ".")[1].clone();
    remove_dir_all(&running).unwrap();
    std::fs::rename(&stopped, &running).unwrap();
    fleet.serve("n1", "");
    eventually("the copy takes over", || fleet.succeeds("cluster set --take-over-archive --yes"));
    archive_line(&fleet, "2");
    eventually("the replaced object is deleted", || !objects(&archive, ".").contains(&replaced));
    copy(&archive, &lost);
    let folder = replaced.trim_start_matches("./").split('/').next().unwrap();
    // The old owner could have left a later log with the same name.
    let names = lost.join(folder).join("names");
    let mut other: serde_json::Value =
        serde_json::from_slice(&std::fs::read(names.join("1")).unwrap()).unwrap();
    other["claim"] = 2.into();
    std::fs::write(names.join("9"), other.to_string()).unwrap();
    let restore = format!("backup restore-log {} a --from-archive --id {folder}", lost.url());
    let first = objects(&lost, ".").into_iter().find(|it| it.contains("/0000000000-")).unwrap();
    let rival = lost.join(format!("{}{:016x}", &first[..first.len() - 16], 7));
    std::fs::copy(lost.join(first), &rival).unwrap();
    fleet.fails(4, &format!("{restore} --as b"), "a second version");
    std::fs::remove_file(rival).unwrap();
    fleet.run(&format!("{restore} --as b"));
    assert_eq!(fleet.run("read b"), "1\n2\n");
    truncate(&lost.join(objects(&lost, ".").last().unwrap()));
    fleet.fails(4, &format!("{restore} --as c"), "is corrupt");
}
