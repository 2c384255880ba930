//! What `backup create` notices about the location and the cluster.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use ringwood_core::frame::sum::crc32c;
use ringwood_testing::{
    Fleet, command, eventually, feed, json, stderr, succeed, tempdir, unused_address,
};
use serde_json::Value;

use super::stores::Location;

/// Runs a command that must succeed, and returns its warnings.
#[track_caller]
fn warnings(fleet: &Fleet, args: &str) -> String {
    let output = feed(&mut fleet.command(&format!("{args} -o json")), b"");
    assert!(output.status.success(), "{args}: {output:?}");
    let all = json(&output)["warnings"].as_array().cloned().unwrap_or_default();
    let lines = all.iter().map(|it| format!("warning: {}\n", it.as_str().unwrap()));
    assert_eq!(String::from_iter(lines), stderr(&output));
    stderr(&output).replace("warning: ", "")
}

fn copy(from: &Path, to: &Path) {
    succeed(command("cp", "-a").arg(from).arg(to), "");
}

#[test]
fn a_backup_does_not_depend_on_what_the_location_has_lost() {
    let fleet = Fleet::start(1, "--logs a");
    for _ in 0..3 {
        fleet.feed("append a", "x\n");
        assert_eq!(warnings(&fleet, "backup create whole"), "");
    }
    let delete = |path: &Path| std::fs::remove_file(path).unwrap();
    let truncate = |path: &Path| std::fs::write(path, "x").unwrap();
    type Damage<'a> = &'a dyn Fn(&Path);
    let damages: [(_, Damage<'_>); 3] = [(0, &delete), (1, &delete), (2, &truncate)];
    for (number, (at, damage)) in damages.into_iter().enumerate() {
        let location = fleet.dir(&number.to_string());
        copy(&fleet.dir("whole"), &location);
        let name = &location.list("logs")[at];
        damage(&location.join(name));
        fleet.fails(4, &format!("backup verify {number}"), name);
        let create = format!("backup create {number}");
        assert!(warnings(&fleet, &create).contains(name));
        assert_eq!(warnings(&fleet, &create), "");
        fleet.run(&format!("backup verify {number}"));
    }
}

#[test]
fn another_cluster_with_the_same_names_is_refused_and_lost_records_are_reported() {
    let (mut fleet, home) = (Fleet::start(1, "--logs a"), tempdir());
    let location = home.path().to_owned().url();
    let create = format!("backup create {location}");
    fleet.await_health();
    fleet.run("log create b");
    fleet.kill("n1");
    copy(&fleet.dir("n1"), &fleet.dir("earlier"));
    fleet.serve("n1", "");
    fleet.feed("append a", "a\n");
    fleet.feed("append b", "a\nb\n");
    fleet.run("log trim b --before 1 --yes");
    fleet.run(&create);

    let other = Fleet::start(1, "--logs a");
    other.await_health();
    other.fails(5, &create, "another cluster with the same names");
    other.fails(5, &format!("{create} --full"), "another cluster");

    fleet.destroy("n1");
    std::fs::rename(fleet.dir("earlier"), fleet.dir("n1")).unwrap();
    fleet.serve("n1", "");
    fleet.feed("append a", "b\nc\n");
    let warnings = warnings(&fleet, &create);
    assert!(warnings.starts_with("a has lost records up to offset 0"));
    assert!(warnings.contains("b has lost records up to offset 1"));
    let mut new = Fleet::restore(&location, &[unused_address()], "");
    new.serve("n1", "");
    assert_eq!(new.run("read a"), "b\nc\n");
}

#[test]
fn trimmed_records_a_wrong_clock_and_a_mistyped_location_are_noticed() {
    let fleet = Fleet::start(1, "--logs a,b");
    fleet.run("log create compacted --compact --max-compaction-lag 1ms --yes");
    fleet.feed("append a", "0\n1\n");
    fleet.feed("append b", "0\n1\n");
    fleet.run("backup create copy");
    fleet.run("log create new");
    for log in ["a", "b", "new", "compacted"] {
        fleet.feed(&format!("append {log} --key k"), "x\nx\nx\nx\n");
    }
    for trim in ["a --before 5", "b --before 2", "new --before 1"] {
        fleet.run(&format!("log trim {trim} --yes"));
    }
    fleet.await_records("compacted", "x\n");
    assert_eq!(
        warnings(&fleet, "backup create copy"),
        "offsets 2 to 4 of a were trimmed before a backup held them\n\
         offsets 0 to 0 of new were trimmed before a backup held them\n"
    );
    assert_eq!(warnings(&fleet, "backup create copy --full"), "");

    let location = fleet.dir("copy");
    let latest = std::fs::read(location.join(location.list("manifests").pop().unwrap()));
    let mut manifest: Value = serde_json::from_slice(&latest.unwrap()[9..]).unwrap();
    manifest["written_ms"] = 32_503_680_000_000_u64.into();
    let text = manifest.to_string();
    let text = format!("{:08x}\n{text}", crc32c(text.as_bytes()));
    std::fs::write(location.join("manifests/30000101T000000.000Z"), text).unwrap();
    assert!(warnings(&fleet, "backup create copy").starts_with("a clock is or was wrong"));

    fleet.fails(2, "backup create s3:/bucket/x", "neither a directory nor s3://");
    assert!(!fleet.dir("s3:").exists());
}

#[test]
fn a_topic_without_a_leader_can_be_left_out() {
    let mut fleet = Fleet::start(3, "--logs a");
    fleet.await_gossip();
    fleet.run("topic create scratch -p 3 -r 1");
    fleet.feed("append a", "x\n");
    fleet.kill("n3");
    fleet.run("read a --timeout 60s");
    eventually("the topic is named", || {
        let output = feed(&mut fleet.command("backup create copy --timeout 1s"), b"");
        output.status.code() == Some(7) && stderr(&output).contains("--exclude scratch\n")
    });
    fleet.fails(2, "backup create copy --exclude scratch-1", "--exclude scratch");
    let left_out = "this backup leaves out scratch-0, scratch-1, scratch-2\n";
    assert_eq!(
        warnings(&fleet, "backup create copy --exclude scratch,typo"),
        format!("--exclude typo matches no log or topic\n{left_out}")
    );
    assert_eq!(warnings(&fleet, "backup verify copy"), left_out);
    let mut new = Fleet::restore(&fleet.dir("copy").url(), &[unused_address()], "");
    new.serve("n1", "");
    assert_eq!(new.run("read a"), "x\n");
    assert_eq!(new.column("log list", "logs", "name"), ["a"]);
}

#[test]
fn compaction_waits_while_a_backup_holds_its_lease() {
    let fleet = Fleet::start(1, "--logs a");
    fleet.run("log create c --compact --max-compaction-lag 1ms --yes");
    fleet.run("lease acquire kafka/backup --holder h --ttl 1h");
    let read = || fleet.run("read c");
    fleet.feed("append c --key k", "1\n2\n3\n");
    std::thread::sleep(std::time::Duration::from_secs(3));
    assert_eq!(read(), "1\n2\n3\n");
    fleet.run("lease release kafka/backup --holder h");
    fleet.await_records("c", "3\n");
}

#[test]
fn backups_archives_and_the_catalog_are_private_in_existing_folders() {
    let fleet = Fleet::start(1, "--logs a");
    for folder in ["backups", "archive"] {
        std::fs::create_dir(fleet.dir(folder)).unwrap();
    }
    // Earlier releases created it like this.
    let readable = std::fs::Permissions::from_mode(0o644);
    std::fs::set_permissions(fleet.dir("n1/catalog"), readable).unwrap();
    fleet.change(&format!("cluster set --archive {}", fleet.dir("archive").display()));
    fleet.change("log alter a --tier --local-retain-for 0s");
    fleet.feed("append a", "secret\n");
    fleet.await_eviction("a");
    fleet.run("backup create ./backups");

    let mut find = command("find", "backups/ archive/ n1/catalog -perm /077 ! -path */");
    assert_eq!(succeed(find.current_dir(fleet.dir("")), ""), "");
}
