//! Two of three journals lose their last flushes. After one lost flush, the nodes know what is missing
//! and fetch it. After two, they are unsure, and the logs have no leader until an operator runs
//! `log accept-loss`. No record is lost, because the third node has them all.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ringwood_core::catalog::Catalog;
use ringwood_testing::{
    Dev, Served, await_death, command, current, eventually, json, pid_of, start, tempdir,
};
use rustix::process::{Signal, kill_process};
use serde_json::Value;

use crate::corruption::places;
use crate::offline::run;
use crate::rebuild::{SECTOR_SIZE, fill};

const LINE_COUNT: usize = 300;

const LOGS: [&str; 2] = ["log-0", "log-7"];

/// Waits for a log that has no leader because its first two replicas are unsure.
fn stuck_log(dev: &Dev) -> String {
    let find = |status: &Value| {
        let is_stuck = |log: &&Value| {
            log["leader"].is_null() && (0..2).all(|node| log["replicas"][node]["state"] == "unsure")
        };
        let log = status["logs"].as_array()?.iter().find(is_stuck)?;
        log["name"].as_str().map(str::to_owned)
    };
    let status = dev.status_when(|_, status| {
        let reasons = status["reasons"].to_string();
        reasons.contains("no leader can be elected") && find(status).is_some()
    });
    find(&status).unwrap()
}

/// Whether the durable-LSN marker covers the whole journal. Only then is a lost tail detected.
pub(crate) fn is_marked_durable(dir: &Path) -> bool {
    let inspect = |path: &Path| json(&run(&["inspect", "-o", "json"], path));
    let head = &inspect(dir)["journal"]["head"]["lsn"];
    head.is_string() && *head == inspect(&dir.join("journal.persist"))["durable_through"]["lsn"]
}

fn lines(log: &str) -> String {
    String::from_iter((0..LINE_COUNT).map(|number| format!("{log} {number}\n")))
}

/// Kills a cluster, and destroys the last `lost_count` flushes of its first two nodes.
fn killed_without_last(home: &Path, lost_count: usize) -> (Dev, Vec<PathBuf>) {
    let dev = Dev::start_sparse(home, 3, &["--processes"]);
    let dirs: Vec<_> = dev.nodes.iter().map(|(name, ..)| home.join(name)).collect();
    // Restart without leader balancing, which would write more flushes after the appends.
    for (_, _, pid) in &dev.nodes {
        kill_process(*pid, Signal::KILL).unwrap();
        await_death(*pid);
    }
    let serve = |dir| start(command(current(), "serve --no-balance").arg(dir));
    let served: Vec<_> = dirs.iter().map(serve).collect();
    dev.await_status(0);
    for log in LOGS {
        dev.feed(&format!("append {log}"), &lines(log));
        dev.await_status(0);
    }
    eventually("the journals are marked durable", || {
        dirs[..2].iter().all(|dir| is_marked_durable(dir))
    });
    // Freeze all nodes first, so that none reacts to the death of another.
    for node in &served {
        kill_process(pid_of(&node.0), Signal::STOP).unwrap();
    }
    drop(served);
    for dir in &dirs[..2] {
        let journal = dir.join("journal-0");
        let flushes = places(&journal, "flush");
        let lost = &flushes[flushes.len() - lost_count..];
        // Start over after a late election: votes have a backup copy, so their flush is not lost.
        if places(&journal, "hard-state").last() > lost.first() || !is_marked_durable(dir) {
            drop(dev);
            assert!(!home.ends_with("retry/retry/retry"), "the journals never settle");
            return killed_without_last(&home.join("retry"), lost_count);
        }
        for flush in lost {
            fill(&journal, *flush, SECTOR_SIZE as usize);
        }
    }
    (dev, dirs)
}

#[test]
fn a_majority_that_lost_one_flush_each_recovers_by_itself() {
    let home = tempdir();
    let (dev, dirs) = killed_without_last(home.path(), 1);
    let served: Vec<_> = dirs.iter().map(|dir| Served::start(dir)).collect();
    dev.await_status(0);
    for log in LOGS {
        assert!(dev.run(&format!("read {log}")) == lines(log));
    }
    served.into_iter().for_each(Served::end);
    assert_eq!(dev.end(Signal::TERM), Some(0));
}

#[test]
fn accept_loss_resumes_logs_with_an_unsure_majority() {
    let home = tempdir();
    let (dev, dirs) = killed_without_last(home.path(), 2);
    let mut served: Vec<_> = dirs[..2].iter().map(|dir| Served::start(dir)).collect();
    let early = format!("log accept-loss {} --yes", stuck_log(&dev));
    dev.fails(5, &early, "node-3 is unreachable");

    served.push(Served::start(&dirs[2]));
    // Leaves time for an election, which must not succeed.
    std::thread::sleep(Duration::from_secs(1));
    let log = stuck_log(&dev);
    dev.fails(7, &format!("append {log} --count 1 --timeout 1s"), "");
    let text = dev.run(&format!("log accept-loss {log} --yes"));
    assert!(text.starts_with(&format!("{log} goes on at ")), "{text}");
    let stored = |dir: &PathBuf| Catalog::decode(&std::fs::read(dir.join("catalog")).ok()?);
    eventually("the log has an epoch that starts at its end", || {
        dirs.iter().filter_map(stored).any(|catalog| {
            let logs = catalog.topology().logs.values().filter(|it| it.name == log);
            logs.flat_map(|it| &it.restores).any(|it| text.contains(&format!(" at {},", it.offset)))
        })
    });
    eventually("an unsure node has set its state aside", || {
        dirs.iter().any(|it| it.join("set-aside").exists())
    });
    dev.run("log accept-loss --all --yes");
    dev.await_status(0);
    let again = dev.run("log accept-loss --all --yes");
    assert!(again.starts_with("nothing to accept: "));
    for log in LOGS {
        assert!(dev.run(&format!("read {log}")) == lines(log));
    }
    served.into_iter().for_each(Served::end);
    assert_eq!(dev.end(Signal::TERM), Some(0));
}
