//! Runs `examples/work_queue.rs` in three processes, and kills and freezes them.

#[path = "../../examples/work_queue.rs"]
#[allow(dead_code, reason = "its `main` is not called")]
pub(crate) mod example;

use std::collections::BTreeMap;
use std::io::{BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use ringwood_net::Client;
use ringwood_testing::{
    Served, next_line, pid_of, skip_journal_fill, tempdir, unused_address, wait_for,
};
use rustix::process::{Signal, kill_process};
use tokio::runtime::Runtime;

/// Holds the arguments of a process that runs the example, one in each line.
const CHILD: &str = "RINGWOOD_TEST_WORK_QUEUE";

pub(crate) fn spawn(home: &Path, number: usize, addresses: &[String]) -> Served {
    let dir = home.join(number.to_string());
    if ringwood_net::init(&dir, &example::layout(&number.to_string(), addresses)).is_ok() {
        skip_journal_fill(&dir);
    }
    let args = format!("{}\n{number}\n{}", dir.display(), addresses.join("\n"));
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["no_job_is_lost_or_finished_twice", "--nocapture", "--quiet"]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    Served(command.env(CHILD, args).spawn().unwrap())
}

pub(crate) fn connect(runtime: &Runtime, addresses: &[String]) -> Client {
    let connect = || Client::builder().endpoints(addresses).connect();
    wait_for("a node answers", || runtime.block_on(connect()).ok())
}

#[test]
fn no_job_is_lost_or_finished_twice() {
    if let Ok(args) = std::env::var(CHILD) {
        return example::run(args.lines().map(String::from).collect()).unwrap();
    }
    let (home, addresses) = (tempdir(), [(); 3].map(|()| unused_address()));
    let mut nodes = [0, 1, 2].map(|it| spawn(home.path(), it, &addresses));
    let runtime = Runtime::new().unwrap();
    let client = connect(&runtime, &addresses);
    let (jobs, mut expected) = (client.log("jobs"), BTreeMap::new());
    let await_trim = |offset| {
        let start = || runtime.block_on(jobs.start_offset()).ok();
        wait_for("jobs are finished", || start().filter(|it| *it > offset))
    };
    let mut submit = || {
        let words = Vec::from_iter((0..60).map(|it| format!("w{}", expected.len() + it)));
        expected.extend(words.iter().map(|it| (it.clone(), 1)));
        let batch = ringwood_net::Batch::new(words);
        runtime.block_on(jobs.append_batch(batch)).unwrap()
    };
    for signal in [Signal::STOP, Signal::KILL, Signal::STOP, Signal::KILL] {
        let lease = wait_for("a leader", || runtime.block_on(client.leases()).ok()?.pop());
        let leader: usize = lease.holder["node-".len()..].parse().unwrap();
        await_trim(submit());
        kill_process(pid_of(&nodes[leader].0), signal).unwrap();
        // The old leader returns behind a trim, and while its successor works.
        await_trim(submit());
        kill_process(pid_of(&nodes[leader].0), Signal::CONT).unwrap();
        if signal == Signal::KILL {
            nodes[leader].await_exit();
            nodes[leader] = spawn(home.path(), leader, &addresses);
        }
    }
    let last = format!("w{}", expected.len() - 1);
    for Served(node) in &mut nodes {
        let mut answers = BufReader::new(node.stdout.take().unwrap());
        let counts = wait_for("the last job is finished", || {
            writeln!(node.stdin.as_ref().unwrap()).unwrap();
            let counts = serde_json::from_str::<BTreeMap<String, u64>>(&next_line(&mut answers));
            counts.ok().filter(|it| it.contains_key(&last))
        });
        assert_eq!(counts, expected);
        node.stdout = Some(answers.into_inner());
    }
}
