//! Commands over far and slow links.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use ringwood_bench::relay::Relays;
use ringwood_net::client::{AppendError, Batch};
use ringwood_testing::kafka::{Raw, produce, record};
use ringwood_testing::{
    Fleet, command, eventually, feed, proxy, proxy_replies, runtime, setting, stderr,
    unused_address,
};

use crate::kafka::python::has_clients;
use crate::security::{secure_fleet, serve};

/// Carries 1 Mbit/s, so that a large record takes longer than any wait for a reply.
fn slow_link(carried: &Arc<AtomicUsize>) -> impl FnMut(usize) -> usize + Clone + use<> {
    let carried = Arc::clone(carried);
    move |size| {
        carried.fetch_add(size, Ordering::Relaxed);
        sleep(Duration::from_micros(8 * size as u64));
        size
    }
}

#[test]
fn a_far_client_connects_with_tls() {
    let mut fleet = secure_fleet(1, "--logs a --shards 1", "");
    let hosts = format!("--host {} --host 127.0.0.1", fleet.addresses["n1"]);
    fleet.run(&format!("cert issue --force --node n1 {hosts}"));
    serve(&mut fleet, "n1", "--tls-cert certs/n1.crt");
    fleet.await_health();
    let addresses = [fleet.addresses["n1"].clone(), "127.0.0.1:1".into()];
    let relays = Relays::start(&addresses, Duration::from_millis(400)).unwrap();
    let far = format!("--endpoints {} --timeout 20s", relays.address(1, 0));
    fleet.feed(&format!("append a {far}"), "record\n");
    fleet.run(&format!("log create b {far}"));
    assert!(fleet.run(&format!("log list {far}")).contains("\nb "));
}

#[test]
fn a_slow_upload_is_sent_once() {
    let fleet = Fleet::start(1, "--logs a --shards 1");
    let (target, carried) = (fleet.addresses["n1"].clone(), Arc::new(AtomicUsize::new(0)));
    let slow = proxy(move || target.clone(), slow_link(&carried));
    fleet.run(&format!("append a --count 1 --size 800000 --endpoints {slow}"));
    assert!((800_000..900_000).contains(&carried.load(Ordering::Relaxed)));
}

#[test]
fn a_slow_link_carries_each_record_once() {
    let fleet = Fleet::start(1, "--logs a --shards 1");
    fleet.run("append a --count 1 --size 800000");
    let (target, carried) = (fleet.addresses["n1"].clone(), Arc::new(AtomicUsize::new(0)));
    let slow = proxy_replies(target, slow_link(&carried));
    assert_eq!(fleet.run(&format!("read a --endpoints {slow}")).len(), 800_001);
    assert!((800_000..900_000).contains(&carried.load(Ordering::Relaxed)));
}

#[test]
#[ignore = "takes 40 s; `.ci/soak distance` runs it"]
fn a_produce_request_waits_as_long_as_it_asks() {
    let (own, carried) = ([(); 3].map(|()| unused_address()), Arc::default());
    let mut fleet = Fleet::init(0, "");
    for (name, target) in ["n1", "n2"].into_iter().zip(own.clone()) {
        let slow = proxy(move || target.clone(), slow_link(&carried));
        fleet.addresses.insert(name.into(), slow);
    }
    let voters = format!("n1={},n2={}", fleet.addresses["n1"], fleet.addresses["n2"]);
    for (at, name) in ["n1", "n2"].into_iter().enumerate() {
        let layout = format!("--cluster c --shards 1 --voters {voters} --logs t-0");
        fleet.run(&format!("init {name} --node {name} {layout}"));
        let kafka = [format!("--kafka {}", own[2]), String::new()];
        fleet.serve(name, &format!("--listen {} {}", own[at], kafka[at]));
    }
    fleet.await_health();
    let mut raw = Raw::connect(&own[2]);
    let request = produce("t", 0, record(vec![7; 450_000])).with_timeout_ms(120_000);
    (0..10).for_each(|_| raw.send(9, &request));
    for offset in 0..10 {
        let reply = raw.produced();
        assert_eq!((reply.error_code, reply.base_offset), (0, offset));
    }
}

/// These use only local files or a cluster of their own. `bench reads` would take minutes, and needs read leases.
const SKIPPED: &str = "\
    dev, serve, profile, verify, inspect, dump, recover, resume, unpin, doctor, sim, generate, help, cert init, \
    backup list, backup prune, backup verify, backup restore, \
    bench compare, bench failover, bench gossip, bench levers, bench reads, bench report";

/// In this order, each succeeds without a longer `--timeout`. An operation that is still running ends its line with `&`.
const COMMANDS: &str = "\
    status; gossip members; cluster show; cluster set --heal-after 1h -y; cluster upgrade -y; cluster set --archive ARCHIVE -y; \
    log create a b -y; append a; read a; tail a --from 0 --count 1; log list; log describe a; \
    log alter a --retain-for 7d -y; log fence b 3 -y; log trim a --before 1 -y; log resolve a RECEIPT; log accept-loss a --dry-run; \
    leader transfer a n2 -y; leader balance -y; log delete b -y; \
    topic create t -p 3; topic produce t; topic consume t -e; topic list; topic describe t; topic alter t -p 4 -y; kcat; \
    consumer list; consumer describe g; consumer seek g --to start -y; consumer delete g -y; topic trim t -p 0 --before 0 -y; \
    lease acquire x --holder me --ttl 1m; lease renew x --holder me; lease list; lease observe x; lease release x --holder me; \
    elect y --ttl 20s -- true; \
    member list; member history; member balance --dry-run; node safe-to-stop n3; node drain n3 -y; node undrain n3 -y; op list; \
    user grant alice read --logs a; user password alice --generate; user list; user revoke alice read --logs a -y; user delete alice -y; \
    backup create backups; backup restore-log backups a --as copy -y; topic delete t -y; scrub; bug-report report; \
    bench --log a --rate 50 --duration 2s --subscribers 1; bench --kafka BROKER --log l-0 --rate 50 --duration 2s; \
    check perf --log a; cert issue --user bob; cert revoke certs/bob.crt -y; cert list; \
    log create m --replicas 1 -y; append m --count 300 --size 100000; \
    init; member replace n3 n4 --dry-run; member add n4 -y --wait; member set-address n4 ADDRESS -y; \
    cluster set --move-rate-limit 64KiB/s -y; log move m --from HOLDER --to n4 -y; op watch --timeout 20s &; \
    op cancel -y --wait; cluster set --move-rate-limit off -y; \
    log move m --from HOLDER --to n4 -y --wait; log alter m --replicas 3 -y; op watch; \
    member rebuild n4 -y --wait; member remove n4 -y --wait; read m --count 1";

#[test]
fn the_campaign_of_distance_has_every_command() {
    let fleet = Fleet::init(0, "");
    let verbs = |parent: &str| {
        let help = fleet.run(&format!("{parent} -h"));
        let lines = help.lines().take_while(|it| *it != "Options:");
        let lines = lines.skip_while(|it| !["Get started:", "Commands:"].contains(it));
        let verbs = lines.filter_map(|it| it.strip_prefix("  ")?.split(' ').next());
        let verbs = verbs.filter(|it| !it.is_empty() && *it != "help");
        Vec::from_iter(verbs.map(|it| format!("{parent} {it}").trim().to_owned()))
    };
    let mut all = verbs("");
    all.retain(|it| !SKIPPED.split(", ").any(|skipped| skipped == it));
    all.extend(all.clone().iter().flat_map(|it| verbs(it)));
    assert!(all.contains(&"op watch".into()));
    all.retain(|verb| {
        let mut lines = COMMANDS.split("; ").chain(SKIPPED.split(", "));
        !lines.any(|it| format!("{it} ").starts_with(&format!("{verb} ")))
    });
    assert_eq!(all, [""; 0]);
}

/// The receipt of an append whose timeout is shorter than the round trip.
async fn receipt(fleet: &Fleet, round_trip: Duration) -> String {
    let builder = fleet.builder().append_timeout(round_trip / 2);
    let client = builder.connect().await.unwrap();
    loop {
        if let Err(AppendError::Unknown(Some(it))) =
            client.append_batch("a", Batch::new(["x"])).await
        {
            return it.to_string();
        }
    }
}

/// Every connection passes a relay: those of the commands, of Kafka's clients, and between the nodes.
#[test]
#[ignore = "takes a quarter of an hour; `.ci/soak distance` runs it"]
fn every_command_works_across_continents() {
    if !has_clients() {
        return;
    }
    let round_trip = Duration::from_millis(setting("ROUND_TRIP_MS", 400) as u64);
    // Four nodes, three Kafka listeners, and the place from which all are dialled.
    let own = Vec::from_iter((0..8).map(|_| unused_address()));
    let relays = Relays::start(&own, round_trip).unwrap();
    let far = |at: usize| relays.address(7, at).to_string();
    let mut fleet = Fleet::init(0, "");
    fleet.run("cert init");
    fleet.tls = Some("admin".into());
    let start = |fleet: &mut Fleet, at: usize, args: &str| {
        let name = format!("n{}", at + 1);
        fleet.addresses.insert(name.clone(), far(at));
        let args = format!("--tls-cert certs/{name}.crt --listen {} {args}", own[at]);
        serve(fleet, &name, &args);
    };
    let voters = Vec::from_iter((0..3).map(|at| format!("n{}={}", at + 1, far(at)))).join(",");
    let logs = Vec::from_iter((0..setting("LOGS", 2_000)).map(|it| format!("l-{it}"))).join(",");
    (1..=4).for_each(|it| _ = fleet.run(&format!("cert issue --node n{it} --host 127.0.0.1")));
    for (at, name) in ["n1", "n2", "n3"].into_iter().enumerate() {
        let layout = format!("--cluster c --shards 1 --voters {voters} --logs {logs}");
        fleet.run(&format!("init {name} --node {name} {layout}"));
        let kafka = format!("--kafka {} --kafka-advertise {}", own[4 + at], far(4 + at));
        start(&mut fleet, at, &kafka);
    }
    // A log has no leader for a few round trips while it is being balanced.
    assert!((0..60).any(|_| fleet.succeeds("status")), "{:?}", fleet.output("status"));
    let mut failures = Vec::new();
    for line in COMMANDS.split("; ") {
        let began = Instant::now();
        let (line, code) = line.strip_suffix(" &").map_or((line, 0), |it| (it, 6));
        let words = line.split(' ').map(|word| match word {
            "ARCHIVE" => fleet.dir("archive").display().to_string(),
            "RECEIPT" => runtime().block_on(receipt(&fleet, round_trip)),
            "BROKER" => far(4),
            "ADDRESS" => relays.address(6, 3).to_string(),
            "HOLDER" => fleet.leader_of("m"),
            word => word.into(),
        });
        let line = Vec::from_iter(words).join(" ");
        if line.starts_with("member rebuild") {
            fleet.kill("n4");
        }
        let output = match &*line {
            "kcat" => {
                let tls = "-X security.protocol=ssl -X ssl.ca.location=certs/ca.crt \
                    -X ssl.certificate.location=certs/admin.crt -X ssl.key.location=certs/admin.key";
                let kcat = |args: &str, input: &[u8]| {
                    let args = format!("120 kcat -q -m 60 -b {} {tls} {args}", far(4));
                    feed(command("timeout", &args).current_dir(fleet.dir("")), input)
                };
                let sent = kcat("-P -t t -X transactional.id=x", b"3\n4\n");
                assert!(sent.status.success(), "{sent:?}");
                let read = kcat("-e -X auto.offset.reset=earliest -G g t", b"");
                assert_eq!(read.stdout.len(), "1\n2\n3\n4\n".len(), "{read:?}");
                read
            }
            "init" => {
                let join = fleet.join_args("n4", "n4", &far(3));
                let joined = fleet.output(&format!("{join} --tls-cert certs/n4.crt"));
                start(&mut fleet, 3, "");
                eventually("n4 answers", || fleet.succeeds("member add n4 --dry-run"));
                joined
            }
            "lease observe x" => {
                let observer = fleet.command(&line).stdout(Stdio::piped()).spawn();
                let mut observer = observer.unwrap();
                let first = BufReader::new(observer.stdout.take().unwrap()).lines().next();
                observer.kill().unwrap();
                observer.wait().unwrap();
                assert!(first.unwrap().unwrap().contains("me"));
                continue;
            }
            line => feed(&mut fleet.command(line), b"1\n2\n"),
        };
        println!("{:5.1} s: {line}", began.elapsed().as_secs_f64());
        if output.status.code() != Some(code) {
            let printed = String::from_utf8_lossy(&output.stdout);
            failures.push(format!("{line}: {printed:.300} {}", stderr(&output)));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
