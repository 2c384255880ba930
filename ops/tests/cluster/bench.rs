//! `bench` and `check perf` on real clusters: their reports, and that they clean up.

use std::io::{BufRead, BufReader, Read};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};

use ringwood_bench::environment::IS_DEBUG_BUILD;
use ringwood_net::ring::{Ring, RingOptions};
use ringwood_testing::file_system::file_systems;
use ringwood_testing::{
    Dev, Fleet, await_death, command, current, eventually, feed, json, pid_of, reserve_ports, skip,
    spawn_piped, stderr, succeed, tempdir, unused_address,
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::security::{log_of, secure_fleet, serve};

/// Runs `bench` for one second with these further arguments, and returns its report.
fn measure(dev: &Dev, args: &str) -> Value {
    let report = dev.run(&format!("bench -o json --rate 500 --duration 1s {args}"));
    report.parse().unwrap()
}

#[test]
fn bench_readers_follow_the_end_or_loop_over_the_whole_log() {
    let home = tempdir();
    let dev = Dev::start_sparse(home.path(), 3, &[]);
    let number = |report: &Value, name: &str| report["readers"][name].as_u64();
    let report = measure(&dev, "--log log-0 --warmup 500ms --readers 2");
    let acked = report["acked"].as_u64().unwrap();
    let records = number(&report, "records").unwrap();
    // Each reader gets up to 750 records, including the warm-up. It may miss the last ones.
    assert!(records > acked / 2 && records <= 2 * 750, "{report:#}");
    assert_eq!(number(&report, "bytes"), Some(256 * records));
    assert_eq!(number(&report, "errors"), Some(0));
    assert_eq!(report["append_to_reader"][0]["count"], 2 * acked);

    // Without a warm-up, the subscribers must be in place before the first record.
    let report = measure(&dev, "--warmup 0s --logs 5 --subscribers 3");
    let delivery = &report["delivery"][0];
    assert_eq!([&delivery["count"], &delivery["missing"]], [1_500, 0]);

    let scan = "--log log-0 --warmup 0s --readers 1 --read-from start";
    // The reader loops, so it gets more records than the log holds, unless the host stalls.
    let mut stored = 750;
    eventually("the reader reads the log more than once", || {
        let report = measure(&dev, scan);
        assert_eq!(report["readers"]["from"], "start");
        stored += 500;
        number(&report, "records") > Some(stored + 750)
    });

    let page = dev.run(&format!("bench --duration 1s {scan}"));
    assert!(page.contains("with readers (1, from the start) for 1 s"), "{page}");
    assert!(page.contains("by 1 reader from the start, 0 errors"), "{page}");
    assert_eq!(dev.end(Signal::TERM), Some(0));
}

const SHORT: &str = "bench --rate 100 --warmup 0s --duration 100ms --timeout 60s";

#[test]
fn bench_writes_only_to_scratch_logs_unless_it_is_given_a_log() {
    let fleet = Fleet::start(1, "--logs log-0,log-1");
    for flags in ["", "--scratch", "--logs 3"] {
        assert_eq!(fleet.json(&format!("{SHORT} {flags}"))["acked"], 10);
        assert_eq!(fleet.column("status", "logs", "end_offset"), ["0", "0"], "{flags}");
    }
    fleet.run(&format!("{SHORT} --log log-1"));
    assert_eq!(fleet.column("status", "logs", "end_offset"), ["0", "10"]);
}

#[test]
fn an_interrupted_bench_prints_and_saves_a_result_that_can_be_compared() {
    let fleet = Fleet::start(1, "--logs a");
    let line = "bench --log a --rate 500 --warmup 0s --duration 100s --hdr-log run.hlog -o json";
    let bench = fleet.command(line).stdout(Stdio::piped()).spawn().unwrap();
    fleet.await_read("a", "there is load", |records| records.len() > 250);
    kill_process(pid_of(&bench), Signal::INT).unwrap();
    let output = bench.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(130));
    let report = json(&output);
    let [acked, seconds] = ["acked", "duration_s"].map(|it| report[it].as_f64().unwrap());
    assert!(acked > 250.0 && seconds < 100.0, "{report}");
    assert!((report["offered_per_s"].as_f64().unwrap() - 500.0).abs() < 5.0);
    assert!(report["cautions"].to_string().contains("s of 100 s"));
    let log = std::fs::read_to_string(fleet.dir("run.hlog")).unwrap();
    assert!(log.contains(",HIST"), "{log}");

    std::fs::write(fleet.dir("a.json"), &output.stdout).unwrap();
    let same = fleet.json("bench compare a.json a.json --fail-if-worse");
    assert_eq!(same["rows"][0]["before"]["median"], report["acked_per_s"]);
    let strict = "bench compare a.json a.json --fail-if-unknown";
    fleet.fails(4, strict, "cannot be judged");
    // A shorter run can be acknowledged all at once, which counts as a stall and not as a backlog.
    let too_fast = "bench --log a --rate 100M --payload 0 --warmup 0s --duration 100ms";
    fleet.fails(4, &format!("{too_fast} --fail-if-invalid"), "a run is invalid");
}

#[test]
fn bench_logs_in_to_kafka_brokers() {
    let broker = unused_address();
    let open = unused_address();
    let listeners = format!(
        "--kafka {broker} --kafka-listener open={open} --kafka-listener-logins open=plaintext"
    );
    let mut fleet = secure_fleet(1, "--logs app-0", &listeners);
    fleet.fails(8, &format!("{SHORT} --kafka {open} --log app-0"), "does not speak TLS");
    fleet.run("user grant bob append --topics app");
    fleet.feed("user password bob", "correct-horse");
    let bench = format!("{SHORT} --kafka {broker} --log app-0");
    assert_eq!(fleet.json(&bench)["acked"], 10);
    fleet.tls = None;
    let login = format!("{bench} --sasl-user bob --sasl-password-file password --sasl");
    let secure = |mechanism| format!("{login} {mechanism} --tls-ca certs/ca.crt");
    std::fs::write(fleet.dir("password"), "wrong").unwrap();
    fleet.fails(8, &secure("scram-sha-256"), "wrong user name or password");
    fleet.fails(8, &secure("oauthbearer"), "does not offer OAUTHBEARER");
    fleet.fails(2, &format!("{login} plain"), "add --tls-ca");
    std::fs::write(fleet.dir("password"), "correct-horse\n").unwrap();
    for mechanism in ["SCRAM-SHA-256", "scram-sha-512", "plain"] {
        assert_eq!(fleet.json(&secure(mechanism))["acked"], 10);
    }
}

#[test]
fn bench_counts_leader_changes_over_the_kafka_protocol() {
    let mut fleet = Fleet::init(3, "--logs app-0");
    let brokers = ["n1", "n2", "n3"].map(|name| {
        let broker = unused_address();
        fleet.serve(name, &format!("--kafka {broker}"));
        broker
    });
    fleet.await_health();
    let load = "--log app-0 --rate 100 --warmup 0s --duration 100s -o json";
    let mut bench = fleet.command(&format!("bench --kafka {} {load}", brokers[0]));
    let bench = bench.stdout(Stdio::piped()).spawn().unwrap();
    fleet.await_read("app-0", "there is load", |records| records.len() > 50);
    for name in ["n1", "n2"] {
        fleet.run(&format!("leader transfer app-0 --to {name} --yes"));
    }
    fleet.await_leaders("n2 leads", |leaders| leaders == ["n2"]);
    kill_process(pid_of(&bench), Signal::INT).unwrap();
    assert_eq!(json(&bench.wait_with_output().unwrap())["leader_changes"], 1);
}

fn failover(args: &str) -> Command {
    let args = format!("bench failover -o json --port {} {args}", reserve_ports());
    command(current(), &args)
}

#[test]
fn bench_failover_measures_every_kind_of_fault_and_cleans_up() {
    let base = tempdir();
    let mut bench = failover("--trials 1 --warmup 100ms --kind kill,freeze,cut,transfer --rtt 1ms");
    let output = feed(bench.env("TMPDIR", base.path()), b"");
    let errors = stderr(&output);
    assert_eq!(output.status.code(), Some(0), "{errors}");
    let report = json(&output);
    assert_eq!(report["rtt_ms"], 1.0);
    // A new leader logs that within two seconds, so the run may end before the fourth message.
    let is_takeover =
        |line: &&str| line.contains(" leads log-") || line.contains(" leads @catalog");
    assert!(errors.lines().filter(is_takeover).count() >= 3, "{errors}");
    let kinds = ["kill", "freeze", "cut", "transfer"];
    for (number, kind) in kinds.into_iter().enumerate() {
        let trial = &report["trials"][number];
        assert_eq!(trial["kind"], kind, "{report:#}");
        assert!(trial["leaderless_ms"].as_f64() > Some(0.0), "{trial:#}");
        assert!(trial["acked"].as_u64() > Some(0), "{trial:#}");
        assert_eq!(report["kinds"][number]["trials"], 1);
    }
    let mut left = base.path().read_dir().unwrap();
    assert!(left.next().is_none(), "node directories were left behind");
}

#[test]
fn bench_failover_measures_a_stalled_disk() {
    let base = tempdir();
    let Some(disks) = file_systems(base.path(), 3) else {
        return;
    };
    let homes = ["node-1", "node-2", "node-3"].map(|name| base.path().join(name));
    let named = homes.each_ref().map(|home| home.display().to_string());
    let mut bench = failover("--kind stall --trials 1 --disks");
    let report: Value = succeed(bench.arg(named.join(",")), "").parse().unwrap();
    let trial = &report["trials"][0];
    assert_eq!(trial["kind"], "stall");
    assert!(trial["leaderless_ms"].as_f64() > Some(0.0), "{trial:#}");
    assert_eq!(trial["errors"], 0, "{trial:#}");
    for home in homes {
        let mut left = home.read_dir().unwrap();
        assert!(left.next().is_none(), "a node directory was left behind");
    }
    drop(disks);
}

#[test]
fn bench_levers_compares_clusters_with_and_without_an_optimisation() {
    if let Err(error) = Ring::new(&RingOptions::default()) {
        return skip(format!("needs io_uring: {error}"));
    }
    let base = tempdir();
    let args = "bench levers --lever MultishotReceive --rounds 1 --duration 200ms -o json --dir";
    let report = succeed(command(current(), args).arg(base.path()), "");
    let report: Value = report.parse().unwrap();
    let row = &report["levers"][0];
    assert_eq!(row["lever"], "MultishotReceive");
    for (number, in_flight) in [1, 1_024].into_iter().enumerate() {
        let gain = &row["gains"][number];
        assert_eq!(gain["in_flight"], in_flight);
        for side in ["with", "without"] {
            let acked = gain["rounds"][0][side]["acked_per_s"].as_f64();
            assert!(acked > Some(0.0), "{gain:#}");
        }
    }
    let mut left = base.path().read_dir().unwrap();
    assert!(left.next().is_none(), "node directories were left behind");
}

#[test]
fn serve_without_disables_the_named_optimisations() {
    if let Err(error) = Ring::new(&RingOptions::default()) {
        return skip(format!("needs io_uring: {error}"));
    }
    let mut fleet = Fleet::init(1, "");
    let args = "--listen 127.0.0.1:0 --without MultishotReceive,BatchedSubmission";
    serve(&mut fleet, "n1", args);
    fleet.running.remove("n1").unwrap().end();
    let errors = log_of(&fleet, "n1");
    for lever in ["MultishotReceive", "BatchedSubmission"] {
        let line = format!("{lever}: not used: switched off");
        assert!(errors.contains(&line), "{errors}");
    }
    assert!(errors.contains("SingleIssuer: used"), "{errors}");
}

/// `bench failover` blocks the `--dial` addresses to isolate a leader, which clients must still reach.
#[test]
fn dial_addresses_are_not_advertised_to_clients() {
    let mut fleet = Fleet::init(2, "");
    let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
    fleet.serve("n1", &format!("--dial n2={}", proxy.local_addr().unwrap()));
    proxy.accept().expect("the node dials");
    let status = fleet.json("status");
    assert_eq!(status["nodes"][1]["address"], fleet.addresses["n2"]);
    fleet.running.remove("n1").unwrap().end();
}

#[test]
fn an_interrupted_failover_bench_leaves_no_node_running_or_frozen() {
    for signal in [Signal::INT, Signal::KILL] {
        let base = tempdir();
        let mut bench = failover("--kind freeze --warmup 100ms --dir");
        let mut bench = spawn_piped(bench.arg(base.path()));
        let errors = BufReader::new(bench.stderr.take().unwrap()).lines();
        let mut errors = errors.map(|line| line.unwrap());
        let is_trial =
            |line: &String| line.starts_with("freeze ") && line.contains(" of 20: leader was ");
        assert!(errors.any(|line| is_trial(&line)));
        let nodes = nodes_in(base.path());
        assert_eq!(nodes.len(), 3);
        await_frozen(&nodes);
        kill_process(pid_of(&bench), signal).unwrap();
        nodes.into_iter().for_each(await_death);
        let mut text = String::new();
        let mut stdout = bench.stdout.take().unwrap();
        stdout.read_to_string(&mut text).unwrap();
        let code = bench.wait().unwrap().code();
        if signal == Signal::INT {
            assert_eq!(code, Some(130));
            let report: Value = serde_json::from_str(&text).unwrap();
            let completed = 1 + errors.filter(is_trial).count();
            assert_eq!(report["kinds"][0]["trials"], completed, "{report:#}");
            let mut left = base.path().read_dir().unwrap();
            assert!(left.next().is_none(), "node directories were left behind");
        }
    }
}

/// The process ids of the nodes below `base`, from their lock files.
fn nodes_in(base: &Path) -> Vec<Pid> {
    let mut homes = base.read_dir().unwrap();
    let home = homes.next().unwrap().unwrap();
    let entries = home.path().read_dir().unwrap();
    let nodes = entries.map(|it| it.unwrap().path()).filter(|it| it.is_dir());
    let number = |node: std::path::PathBuf| {
        let lock = node.join("lock");
        let number = std::fs::read_to_string(lock).unwrap();
        Pid::from_raw(number.trim().parse().unwrap()).unwrap()
    };
    nodes.map(number).collect()
}

/// Waits until one of the processes is stopped by a signal.
fn await_frozen(nodes: &[Pid]) {
    let is_frozen = |node: &Pid| {
        let status = std::fs::read_to_string(format!("/proc/{}/status", node.as_raw_nonzero()));
        status.unwrap().contains("\nState:\tT")
    };
    eventually("a node is frozen", || nodes.iter().any(is_frozen));
}

#[test]
fn check_perf_appends_only_to_a_scratch_or_named_log() {
    let home = tempdir();
    let dev = Dev::start_sparse(home.path(), 3, &[]);
    // No machine meets this objective, so the check fails after its first two seconds.
    let check = "check perf --slo p50=1ns -o json";
    let report = json(&dev.fails(4, check, ""));
    let findings = report["findings"].as_array().unwrap();
    let last = findings.last().unwrap();
    assert_eq!((&last["check"], &last["state"]), (&"end_to_end".into(), &"bad".into()));
    assert_eq!(report["run"]["acked"], 2_000);
    dev.await_offsets(0, "0", "0");
    assert!(!dev.run("log list").contains("ringwood-bench"));
    assert!(dev.run("check perf --dry-run").contains("scratch log"));

    // The records are trimmed from a log that was empty, and stay in any other.
    let named = format!("{check} --log log-0");
    dev.fails(4, &named, "trimmed afterwards");
    dev.await_offsets(0, "2000", "2000");
    dev.run("append log-0 --count 1");
    dev.fails(4, &named, "will stay");
    dev.await_offsets(0, "2000", "4001");
    assert_eq!(dev.end(Signal::TERM), Some(0));
}

#[test]
fn a_debug_build_warns_in_the_server_log_and_after_each_measurement() {
    let mut fleet = Fleet::init(1, "--logs a --shards 1");
    serve(&mut fleet, "n1", "");
    fleet.await_health();
    let commands =
        ["bench reads --log a --count 100", "check perf --slo p50=1s", "doctor --dir new"];
    let messages = commands.map(|args| stderr(&fleet.output(args)));
    let log = log_of(&fleet, "n1");
    for text in messages.iter().chain([&log]) {
        assert_eq!(text.contains("not for measuring"), IS_DEBUG_BUILD, "{text}");
    }
}
