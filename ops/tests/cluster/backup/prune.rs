//! `backup prune` and `backup list`.

use std::process::Stdio;
use std::time::Instant;

use ringwood_testing::{Fleet, HANG_TIMEOUT, Served, pid_of};
use rustix::process::{Signal, kill_process};

use super::stores::Location;

fn verify_all(fleet: &Fleet) -> usize {
    let ids = fleet.run("backup list b");
    ids.lines().for_each(|id| _ = fleet.run(&format!("backup verify b --id {id}")));
    ids.lines().count()
}

/// Starts a command, and returns as soon as the condition holds.
fn start_until(fleet: &Fleet, args: &str, condition: impl Fn() -> bool) -> Served {
    let (running, started) =
        (Served(fleet.command(args).stdout(Stdio::null()).spawn().unwrap()), Instant::now());
    while !condition() {
        assert!(started.elapsed() < HANG_TIMEOUT, "{args}");
    }
    running
}

#[test]
fn pruning_frees_only_what_no_kept_or_running_backup_needs() {
    let fleet = Fleet::start(1, "--logs kept,trimmed");
    let location = fleet.dir("b");
    for number in 0..8 {
        fleet.feed("append kept", "x\n");
        fleet.feed("append trimmed", "x\n");
        fleet.run(&format!("log trim trimmed --before {number} --yes"));
        fleet.run("backup create b");
    }
    assert_eq!(fleet.column("backup list b", "backups", "state"), ["complete"; 8]);
    let sizes = fleet.column("backup list b", "backups", "bytes");
    assert_eq!(sizes[7], fleet.json("backup verify b")["bytes"]);
    let all = location.list(".");
    assert_eq!(fleet.json("backup prune b --keep 6 --dry-run")["objects"], 2);
    fleet.fails(2, "backup prune b", "--keep");
    assert_eq!(location.list("."), all);
    assert_eq!(fleet.json("backup prune b --keep 1 --keep-for 1h --yes")["objects"], 0);
    assert_eq!(fleet.json("backup prune b --keep 6 --yes")["objects"], 2);
    assert_eq!(verify_all(&fleet), 6);
    drop(start_until(&fleet, "backup prune b --keep 2 --yes", || {
        location.list("manifests").len() < 6
    }));
    verify_all(&fleet);
    fleet.run("backup prune b --keep 2 --yes");
    assert_eq!((verify_all(&fleet), location.list("logs").len()), (2, 10));

    // A paused run builds on a backup that is pruned, and has an object that no manifest names.
    fleet.feed("append kept", "x\n");
    fleet.run("append trimmed --count 20 --size 1MB");
    let mut paused = start_until(&fleet, "backup create b", || location.list("logs").len() > 10);
    kill_process(pid_of(&paused.0), Signal::STOP).unwrap();
    fleet.run("backup create b --full");
    fleet.run("backup prune b --keep-for 0s --yes");
    kill_process(pid_of(&paused.0), Signal::CONT).unwrap();
    assert!(paused.0.wait().unwrap().success());
    verify_all(&fleet);

    let before = location.list("logs");
    fleet.feed("append kept", "x\n");
    fleet.run("backup create b");
    let lost = location.list("logs").into_iter().find(|it| !before.contains(it)).unwrap();
    std::fs::remove_file(location.join(&lost)).unwrap();
    assert_eq!(fleet.run("backup list b --long").matches("damaged").count(), 1);
    fleet.fails(4, "backup prune b --keep 1 --yes", "no intact backup would remain");
    assert_eq!(location.list("logs"), before);
}

#[test]
fn the_last_backup_of_an_excluded_log_stays_until_it_is_given_up() {
    let fleet = Fleet::start(1, "--logs a,t-0,t-1,deleted");
    fleet.run("backup create b");
    fleet.run("log delete deleted --yes");
    fleet.run("backup create b");
    fleet.run("backup create b --exclude t");
    fleet.run("backup prune b --keep 2 --yes");

    let prune = "backup prune b --keep 1 --yes";
    fleet.fails(5, prune, "is the last that has t-0, t-1");
    assert_eq!(verify_all(&fleet), 2);
    fleet.run(&format!("{prune} --forget t"));
    fleet.run("backup create b --exclude t");
    fleet.run(prune);
    assert_eq!(verify_all(&fleet), 1);
}
