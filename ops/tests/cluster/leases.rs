//! Leases and elections through the command line and the Rust client.

#[path = "../../../net/examples/cron.rs"]
#[allow(dead_code, reason = "its main is not called")]
mod cron;

use std::io::{BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{ChildStdout, Stdio};
use std::time::{Duration, Instant};

use ringwood_net::client::lease::{LeaseError, LeaseRefusal, Owner};
use ringwood_testing::{Fleet, Served, eventually, next_line, pid_of};
use rustix::process::{Pid, Signal, kill_process};

#[test]
fn a_lease_excludes_others_across_failovers_until_it_expires() {
    let mut fleet = Fleet::start(3, "--logs a");
    assert_eq!(fleet.json("lease acquire long --holder a --ttl 1h")["token"], "1");
    assert_eq!(fleet.json("lease acquire long --holder a --ttl 1h")["token"], "1");
    fleet.fails(2, "lease acquire x --holder a --ttl 0s", "100ms and 24h");
    fleet.fails(2, "lease acquire x --holder a --ttl 100years", "100ms and 24h");
    fleet.fails(5, "lease renew x --holder a", "no such lease");
    fleet.fails(5, "lease release long --holder b", "held by a");
    let asked = Instant::now();
    assert_eq!(fleet.json("lease acquire short --holder a --ttl 3s")["token"], "2");
    for name in ["n1", "n2", "n3"] {
        fleet.kill(name);
        fleet.fails(5, "lease acquire long --holder b --timeout 60s", "held by a, with token 1");
        fleet.serve(name, "");
    }
    eventually("the lease expires", || fleet.succeeds("lease acquire short --holder b --ttl 1h"));
    assert!(asked.elapsed() >= Duration::from_secs(3));
    fleet.fails(5, "lease renew short --token 2", "held by b, with token 3");
    fleet.run("lease renew long --holder a");
    fleet.run("lease release long --token 1");
    assert_eq!(fleet.column("lease list", "leases", "name"), ["short"]);
}

fn candidate(fleet: &Fleet, args: &str, script: &str) -> (Served, BufReader<ChildStdout>) {
    let mut elect = fleet.command(&format!("elect {args} -- sh -c"));
    Served::spawn(elect.arg(script).stdin(Stdio::piped()))
}

#[test]
fn elect_runs_one_command_at_a_time_and_stops_it_on_loss() {
    let fleet = Fleet::start(1, "--logs a");
    let mut queue = Vec::new();
    for waiting in 0..4 {
        queue.push(candidate(&fleet, "job --ttl 1h", "echo $RINGWOOD_TOKEN; read line; exit 42"));
        eventually("the candidate is queued", || {
            fleet.column("lease list", "leases", "waiting") == [waiting]
        });
    }
    let (mut withdrawn, _) = queue.remove(1);
    kill_process(pid_of(&withdrawn.0), Signal::TERM).unwrap();
    assert_eq!(withdrawn.0.wait().unwrap().code(), Some(130));
    for ((mut process, mut lines), token) in queue.into_iter().zip(["1", "2", "3"]) {
        assert_eq!(next_line(&mut lines), token);
        assert_eq!(process.0.wait().unwrap().code(), Some(42));
    }
    assert_eq!(fleet.run("elect job -- echo $HOME;"), "$HOME;\n");
    assert_eq!(fleet.run("elect job --cluster c -- printenv RINGWOOD_CLUSTER"), "c\n");
    fleet.fails(127, "elect job -- no-such-program", "cannot run");

    // The pipe closes only once the command has exited.
    let (killed, mut lines) = candidate(&fleet, "other", "echo up; exec sleep 1000");
    next_line(&mut lines);
    drop(killed);
    assert_eq!(std::io::read_to_string(lines).unwrap(), "");
    let (mut cut_off, mut lines) =
        candidate(&fleet, "job --ttl 3s", "trap '' TERM; echo up; sleep 1000");
    next_line(&mut lines);
    fleet.signal("n1", Signal::STOP);
    assert_eq!(std::io::read_to_string(lines).unwrap(), "");
    assert_eq!(cut_off.0.wait().unwrap().code(), Some(137));
}

/// Prints the process ids of the watchdog, the command, a child, and an orphan in another session.
const FAMILY: &str = "trap '' TERM; sleep 1000 & \
    echo $PPID $$ $! $(setsid sleep 1000 >/dev/null & echo $!); read line";

#[test]
fn no_process_of_a_command_overlaps_with_the_next_holder() {
    let fleet = Fleet::start(1, "--logs a");
    let start = |(number, fault)| {
        let (first, mut lines) = candidate(&fleet, &format!("job{number} --ttl 3s"), FAMILY);
        let pids = next_line(&mut lines);
        let (watchdog, family) = pids.split_once(' ').unwrap();
        let watchdog = Pid::from_raw(watchdog.parse().unwrap()).unwrap();
        let check = format!("echo running: $(for p in {family}; do ls -d /proc/$p; done 2>&-)");
        let next = candidate(&fleet, &format!("job{number}"), &check);
        (fault, first, watchdog, next)
    };
    // The signals for `elect` and for its watchdog, and the exit code of `elect`.
    let faults = [
        (None, None, Some(0)),
        (Some(Signal::STOP), None, Some(137)),
        (Some(Signal::KILL), None, None),
        (None, Some(Signal::KILL), Some(1)),
    ];
    let mut cases: Vec<_> = faults.into_iter().enumerate().map(start).collect();
    for ((for_elect, for_watchdog, _), first, watchdog, _) in &mut cases {
        match (*for_elect, *for_watchdog) {
            (Some(signal), _) => kill_process(pid_of(&first.0), signal).unwrap(),
            (_, Some(signal)) => kill_process(*watchdog, signal).unwrap(),
            _ => writeln!(first.0.stdin.as_ref().unwrap()).unwrap(),
        }
    }
    for (fault, mut first, _, (_next, mut lines)) in cases {
        assert_eq!(next_line(&mut lines), "running:", "{fault:?}");
        kill_process(pid_of(&first.0), Signal::CONT).unwrap();
        assert_eq!(first.0.wait().unwrap().code(), fault.2, "{fault:?}");
    }
}

#[test]
fn elect_renews_while_stderr_is_blocked_and_reports_a_loss() {
    let fleet = Fleet::start(1, "--logs a");
    let (stderr, _unread) = UnixStream::pair().unwrap();
    stderr.set_nonblocking(true).unwrap();
    while (&stderr).write(&[0; 4096]).is_ok() {}
    stderr.set_nonblocking(false).unwrap();
    let mut blocked = fleet.command("elect blocked --ttl 3s -- sleep 4");
    let mut blocked = Served(blocked.stderr(OwnedFd::from(stderr)).spawn().unwrap());
    assert_eq!(blocked.await_exit(), Some(0));

    let script = "trap 'exit 0' TERM; echo $PPID; sleep 1000 & wait";
    let [(mut polite, _), (mut unwatched, watchdog)] = ["a", "b"].map(|name| {
        let (process, mut lines) = candidate(&fleet, &format!("{name} --ttl 4s"), script);
        (process, next_line(&mut lines).parse().unwrap())
    });
    kill_process(Pid::from_raw(watchdog).unwrap(), Signal::STOP).unwrap();
    fleet.signal("n1", Signal::STOP);
    assert_eq!(polite.0.wait().unwrap().code(), Some(6));
    assert_eq!(unwatched.0.wait().unwrap().code(), Some(137));
}

#[tokio::test]
async fn a_guard_renews_its_lease_and_a_lagging_node_catches_up_from_a_snapshot() {
    let mut fleet = Fleet::start(3, "--logs a");
    fleet.kill("n3");
    let (client, ttl) = (fleet.client().await, Duration::from_secs(6));
    let mut observer = client.observe("job");
    assert_eq!(observer.next().await, Ok(None));
    let lease = client.acquire_lease("job", "a", ttl).await.unwrap();
    assert_eq!(observer.next().await.unwrap().unwrap().token, lease.token());
    assert!(tokio::time::timeout(ttl + ttl / 6, lease.lost()).await.is_err());
    assert!(matches!(
        client.acquire_lease("job", "a", ttl).await,
        Err(LeaseError::Refused(LeaseRefusal::Held(_)))
    ));
    client.release_lease("job", Owner::Token(lease.token())).await.unwrap();
    lease.lost().await;
    assert_eq!(observer.next().await, Ok(None));

    // More than a mebibyte of entries, after which the catalog log is trimmed.
    for _ in 0..20 {
        let acquire = |number: usize| {
            let (client, text) = (client.clone(), format!("{number:0250}"));
            async move {
                client
                    .acquire_unmanaged_lease(&text, &text, Duration::from_secs(3600))
                    .await
                    .unwrap()
            }
        };
        (0..100).map(acquire).collect::<tokio::task::JoinSet<_>>().join_all().await;
    }
    fleet.running.clear();
    fleet.serve("n3", "");
    fleet.serve("n1", "");
    let list = format!("lease list --timeout 60s --endpoints {}", fleet.addresses["n3"]);
    assert_eq!(fleet.column(&list, "leases", "token").len(), 100);
}

#[tokio::test]
async fn the_cron_example_runs_on_one_host_at_a_time() {
    let fleet = Fleet::start(1, "--logs a");
    let runs = cron::run(fleet.client().await).await.unwrap();
    assert!(
        runs.chunk_by(|one, next| one.value == next.value).map(<[_]>::len).eq([2, 2, 2]),
        "{runs:?}"
    );
}
