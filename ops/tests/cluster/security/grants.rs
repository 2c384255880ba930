//! Grants, as the command line and the wire protocol enforce them.

use std::io::{BufRead, BufReader, Write};

use ringwood_core::frame::client::{Fetch, TrimRequest};
use ringwood_core::frame::extension::DENIED;
use ringwood_core::frame::greeting::Hello;
use ringwood_core::frame::message::Message;
use ringwood_net::client::{AppendError, Batch, FetchError, Ticket, TransactionStep};
use ringwood_net::config::Identity;
use ringwood_testing::wire::hello;
use ringwood_testing::{
    Dev, Served, command, current, eventually, exits, next_line, runtime, spawn_piped, succeed,
    tempdir,
};
use rustix::process::Signal;

use super::{Raw, secure_fleet, serve};

#[test]
fn dev_prints_exports_that_work_and_stays_secure() {
    let home = tempdir();
    let dir = home.path().join("it's");
    let mut expected = String::new();
    for args in [&["--secure", "--nodes=1"][..], &["--processes"]] {
        let mut dev = Dev::start(&dir, args);
        let lines = (&mut dev.stdout).lines().map(Result::unwrap);
        let exports: Vec<_> = lines
            .take_while(|it| !it.contains("seq"))
            .filter(|it| it.contains("export "))
            .collect();
        let script = exports.join("\n") + "\necho hello | $0 append log-0 >&2 && $0 read log-0";
        expected += "hello\n";
        assert_eq!(succeed(command("sh", "-c").args([&script, current()]), ""), expected);
        dev.fails(8, "status", "requires TLS");
        assert_eq!(dev.end(Signal::TERM), Some(0));
    }
}

#[test]
fn the_cleaned_part_of_a_log_has_the_grants_of_that_log() {
    let fleet = secure_fleet(1, "--logs other", "");
    for right in ["read", "append", "admin"] {
        fleet.run(&format!("cert issue --user may-{right}"));
        fleet.run(&format!("user grant may-{right} {right} --logs app"));
    }
    let as_user = |right: &str, args: &str| format!("--tls-cert certs/may-{right}.crt {args}");
    fleet.run(&as_user("admin", "log create app --compact --max-compaction-lag 1ms"));
    let lines = ["a", "a", "b"].map(|key| format!("{{\"key\":\"{key}\",\"text\":\"{key}\"}}\n"));
    fleet.feed(&as_user("append", "append app --input json"), &lines.concat());
    eventually("it is cleaned", || fleet.run(&as_user("read", "read app")) == "a\nb\n");
    fleet.fails(8, &as_user("append", "read app"), "not authorised");
    for right in ["read", "append"] {
        fleet.fails(8, &as_user(right, "log trim app --before 2 --yes"), "not authorised");
    }
    assert_eq!(fleet.run("read app"), "a\nb\n");
    fleet.run(&as_user("admin", "log trim app --before 2 --yes"));
    assert_eq!(fleet.run("read app"), "b\n");
}

#[test]
fn a_grant_covers_only_its_name_unless_that_ends_in_a_star() {
    let fleet = secure_fleet(1, "--logs orders-0,orders-cards-0,audit,audit2", "");
    fleet.run("cert issue --user bob");
    let readable = || {
        let logs = ["orders-0", "orders-cards-0", "audit", "audit2"];
        logs.map(|log| fleet.succeeds(&format!("--tls-cert certs/bob.crt read {log}")))
    };
    fleet.run("user grant bob read --topics orders --logs audit");
    assert_eq!(readable(), [true, false, true, false]);
    fleet.run("user revoke bob read --topics orders --logs audit --exact --yes");
    // Earlier releases stored this grant for a name without a star.
    fleet.run("user grant bob read --topics orders* --logs audit*");
    fleet.fails(5, "user revoke bob read --topics orders --yes", "a prefix ends in '*'");
    assert_eq!(readable(), [true; 4]);
    fleet.run("user revoke bob read --topics orders* --yes");
    assert_eq!(readable(), [false, false, true, true]);
}

#[test]
fn topic_commands_need_the_grants_of_the_partitions() {
    let fleet = secure_fleet(1, "--logs other", "");
    for right in ["read", "append", "admin"] {
        fleet.run(&format!("cert issue --user may-{right}"));
        fleet.run(&format!("user grant may-{right} {right} --logs app-*"));
    }
    let as_user = |right: &str, args: &str| format!("--tls-cert certs/may-{right}.crt {args}");
    fleet.run(&as_user("admin", "topic create app -p 2"));
    fleet.feed(&as_user("append", "topic produce app"), "a\n");
    assert_eq!(fleet.run(&as_user("read", "topic consume app -e")), "a\n");
    let mut produce = fleet.command(&as_user("read", "topic produce app"));
    exits(&mut produce, "b\n", 8, "");
    for (right, args) in [
        ("admin", "topic create elsewhere"),
        ("append", "topic consume app"),
        ("append", "topic alter app -c retention.ms=1 --yes"),
        ("read", "topic produce app --dry-run"),
        ("read", "log trim app-0 --before 0 --dry-run"),
        ("admin", "scrub --dry-run"),
        ("read", "topic delete app --yes"),
        ("admin", "consumer seek g --topic app --to end --yes"),
    ] {
        fleet.fails(8, &as_user(right, args), "not authorised");
    }
    fleet.run("consumer seek g --topic app --to end --yes");
    assert_eq!(fleet.json("consumer describe g")["lag"], "0");
}

#[test]
fn each_role_may_do_only_what_its_grants_allow() {
    let mut fleet = secure_fleet(1, "--shards 2 --logs other,app-0", "");
    let roles = ["outsider", "reader", "appender", "owner"];
    for (user, right) in roles.iter().zip(["", "read", "append", "admin"]) {
        fleet.run(&format!("cert issue --user {user}"));
        if !right.is_empty() {
            fleet.run(&format!("user grant {user} {right}, --logs app* --leases app*"));
        }
    }
    fleet.run("log create __kafka_groups");
    fleet.run("user grant owner admin --logs _* --leases k*");
    fleet.run("lease acquire other --holder admin --ttl 1h");
    let known = "reader appender owner";
    for (args, allowed) in [
        ("status", known),
        ("log list", known),
        ("gossip members", known),
        ("user list", known),
        ("lease list", known),
        ("append app-0 --count 3", "appender owner"),
        ("log fence app-0", "appender owner"),
        ("read app-0", "reader owner"),
        ("log trim app-0 --before 1 --yes", "owner"),
        ("log create app-1", "owner"),
        ("log alter app-1 --retain-for 1d --yes", "owner"),
        ("log delete app-1 --yes", "owner"),
        ("lease acquire app --holder h --ttl 1h", "appender owner"),
        ("elect app-leader -- true", "appender owner"),
        ("lease observe other", ""),
        ("append other --count 1", ""),
        ("bench --log other --warmup 10ms --duration 100ms", ""),
        ("read other", ""),
        ("tail other --from 0", ""),
        ("log create x", ""),
        ("lease release other --holder admin", ""),
        ("append __kafka_groups --count 1", ""),
        ("consumer list", ""),
        ("lease acquire kafka/coordinator --holder h", ""),
        ("scrub", ""),
        ("member history", ""),
        ("node drain n1 --yes", ""),
        ("user grant owner admin --cluster", ""),
        ("user password admin --generate", ""),
        ("init n2 --node n2 --address 127.0.0.1:1 --join ENDPOINT", ""),
    ] {
        for user in roles {
            let args = format!(
                "--tls-cert certs/{user}.crt {}",
                args.replace("ENDPOINT", &fleet.addresses["n1"])
            );
            match allowed.contains(user) {
                true => drop(fleet.run(&args)),
                false => fleet.fails(8, &args, "not authorised"),
            }
        }
    }
    assert_eq!(fleet.run("read app-0").lines().count(), 5);
    assert_eq!(fleet.run("read other"), "");
    assert_eq!(fleet.column("--tls-cert certs/reader.crt user list", "users", "name"), ["reader"]);
    assert_eq!(fleet.column("--tls-cert certs/reader.crt lease list", "leases", "name"), ["app"]);
    let history = fleet.json("member history");
    for (summary, by) in
        [("grant reader", "admin"), ("create app-1", "owner"), ("delete app-1", "owner")]
    {
        let mut operations = history["operations"].as_array().unwrap().iter();
        assert!(
            operations
                .any(|it| it["summary"].as_str().unwrap().starts_with(summary) && it["by"] == by),
            "{summary}: {history:#}"
        );
    }

    // Connect to each shard: grants must also apply to a request that is forwarded to the other.
    let node = Identity::read(&fleet.dir("n1")).unwrap();
    for shard in 0..2 {
        let mut raw = Raw::connect(&fleet.addresses["n1"], &fleet.load_tls("reader"), &node);
        let hello = Hello { shard, version_max: 2, ..hello() };
        assert!(raw.call(&hello, |it| matches!(it, Message::Welcome(_))));
        for (group, may_read) in [(0, false), (1, false), (2, true)] {
            let outcome = |reply: Message<'_>| match reply {
                Message::FetchReply(it) => it.outcome,
                Message::TrimReply(it) => it.outcome,
                other => panic!("{other:?}"),
            };
            assert_eq!(raw.call(&Fetch { group, ..Fetch::default() }, outcome) != DENIED, may_read);
            assert_eq!(raw.call(&TrimRequest { group, ..TrimRequest::default() }, outcome), DENIED);
        }
    }

    // A revocation ends a reader that is already connected.
    let mut tail = fleet.command("--tls-cert certs/reader.crt tail app-0 --from 1");
    let (mut tail, mut records) = Served::spawn(&mut tail);
    next_line(&mut records);
    fleet.run("user revoke reader read --logs app* --leases app*");
    assert_eq!(tail.await_exit(), Some(8));

    // It also stops a connected writer, even on a log that the writer has not used yet.
    fleet.tls = Some("appender".into());
    let runtime = runtime();
    runtime.block_on(async {
        let client = fleet.client().await;
        let append = async |log| {
            let mut pending = client.enqueue(log, "record").await;
            let outcome = (&mut pending).await;
            assert_eq!(outcome.offset().is_some(), pending.error().is_none());
            pending.error()
        };
        assert_eq!(append("app-0").await, None);
        // Only a node's listener, which checks them, may store Kafka batches.
        let batch = client.append_batch("app-0", Batch::encoded(vec![0; 80].into(), 1));
        assert_eq!(batch.await, Err(AppendError::Denied));
        let (log, ticket) = (client.log_id("app-0").unwrap(), Ticket::default());
        let begin = client.transact(log, TransactionStep::Begin, 1, 0, ticket);
        assert_eq!(begin.await, Err(AppendError::Denied));
        fleet.run("--tls-cert certs/admin.crt user delete appender --yes");
        assert_eq!([append("app-0").await, append("other").await], [Some(AppendError::Denied); 2]);
        assert_eq!(client.end_offset("other").await, Err(FetchError::Denied));
    });
    fleet.tls = Some("admin".into());

    // A node's certificate can appoint a new administrator, in case the old one's is lost.
    fleet.fails(5, "user delete admin --yes", "last administrator");
    fleet.run("--tls-cert certs/n1.crt user grant outsider admin --cluster");
    fleet.run("--tls-cert certs/outsider.crt user delete admin --yes");
    assert_eq!(fleet.output("status").status.code(), Some(8));
}

#[test]
fn commands_that_wait_end_when_they_are_denied() {
    let mut fleet = secure_fleet(1, "--logs a", "");
    fleet.run("cert issue --user alice");
    fleet.run("append a --count 1");
    for (lease, cause) in [("job1", "not authorised"), ("job2", "does not use TLS")] {
        fleet.run("user grant alice read,append --logs a --leases job*");
        fleet.run(&format!("lease acquire {lease} --holder h --ttl 1h"));
        let spawn = |args: &str| {
            let mut command = fleet.command(&format!("--tls-cert certs/alice.crt {args}"));
            Served(spawn_piped(&mut command))
        };
        let mut waiting =
            vec![spawn("append a --timeout 3s"), spawn(&format!("elect {lease} --ttl 1h -- true"))];
        writeln!(waiting[0].0.stdin.as_ref().unwrap(), "{lease}").unwrap();
        eventually("both have connected", || {
            fleet.run("read a").contains(lease)
                && fleet.column("lease list", "leases", "waiting").pop() == Some(1.into())
        });
        for args in [
            "tail a --from 0 --timeout 3s",
            "gossip members --watch",
            "status --watch",
            &format!("lease observe {lease}"),
        ] {
            let mut process = spawn(args);
            let mut stdout = BufReader::new(process.0.stdout.take().unwrap());
            next_line(&mut stdout);
            process.0.stdout = Some(stdout.into_inner());
            waiting.push(process);
        }
        match lease {
            "job1" => drop(fleet.run("user delete alice --yes")),
            _ => {
                // A start in the mode `allow` would do the same, but would let the commands reconnect.
                std::fs::remove_file(fleet.dir("n1/tls-required")).unwrap();
                serve(&mut fleet, "n1", "");
            }
        }
        writeln!(waiting[0].0.stdin.take().unwrap(), "denied").unwrap();
        for process in &mut waiting {
            let code = process.await_exit();
            let errors = std::io::read_to_string(process.0.stderr.take().unwrap()).unwrap();
            assert_eq!(code, Some(8), "{errors}");
            assert!(errors.contains(cause), "{errors}");
        }
    }
}
