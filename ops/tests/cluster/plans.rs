//! What plans and dry runs tell, and the operator's smaller commands.

use std::fs;

use ringwood_testing::http::scrape;
use ringwood_testing::{Fleet, eventually, exits, feed, stderr, succeed, unused_address};
use serde_json::Value;

#[track_caller]
fn assert_says(fleet: &Fleet, args: &str, words: &str) {
    let text = fleet.run(args);
    assert!(text.contains(words), "{args}: {text}");
}

/// A password needs a node with a certificate. The commands still use plaintext.
fn serve_with_optional_tls(fleet: &mut Fleet, args: &str) {
    fleet.run("cert init");
    crate::security::issue_node(fleet, "n1");
    fleet.serve("n1", &format!("--tls-cert certs/n1.crt --tls-mode allow {args}"));
    fleet.await_health();
}

#[test]
fn plans_count_what_they_delete_and_dry_runs_change_nothing() {
    let mut fleet = Fleet::init(1, "--logs a");
    serve_with_optional_tls(&mut fleet, "");
    fleet.run("append a --count 100 --size 1000");
    let alter = "log alter a --dry-run --retain";
    assert_says(&fleet, &format!("{alter}-size 10B"), "delete about 99 of the 100 records now");
    assert_says(&fleet, &format!("{alter}-size 10GB"), "delete none of the 100");
    assert_says(&fleet, &format!("{alter}-for 1h"), "delete up to 100 of the 100");
    assert_says(&fleet, "log delete a --dry-run", "delete up to 100 records");

    fleet.run("lease acquire l --holder me --ttl 1h");
    fleet.run("backup create copy");
    fleet.run("topic create t -p 2");
    let join = fleet.join_args("new", "n2", &unused_address());
    let archive = fleet.dir("archive");
    let set =
        format!("cluster set --heal-after 1h --archive-grace 1h --archive {}", archive.display());
    for args in [
        &join,
        "init new --cluster d --node n --voters n=127.0.0.1:1",
        "backup restore copy new --cluster d --node n --voters n=127.0.0.1:1",
        "backup create new",
        "cert init --dir new",
        "append a --count 1",
        "append a --count 1 --if-end 100 --producer 5 --sequence 0",
        "topic produce t",
        "scrub",
        "check perf --log a",
        "lease acquire other --holder you",
        "lease renew l --holder me",
        "log trim a --before 50",
        "log fence a 5",
        "log accept-loss a",
        "user password bob",
        "lease release l --holder me",
        "backup restore-log copy a --as b",
        &set,
    ] {
        assert_says(&fleet, &format!("{args} --dry-run --yes"), "nothing was changed");
    }
    assert_says(&fleet, "lease list", "me");
    assert!(!fleet.run("user list").contains("bob"));
    let log = fleet.json("log describe a");
    assert_eq!([&log["first_offset"], &log["end_offset"]], ["0", "100"]);
    assert!(!fleet.dir("new").exists() && !fleet.run("lease list").contains("you"));
    assert_eq!(fleet.members("name"), ["n1"]);
    assert_eq!(fs::read_dir(archive).unwrap().count(), 0);
    #[rustfmt::skip]
    let refused = [
        (5, "lease acquire l --holder you", "held by me"),
        (2, "lease acquire m --holder you --ttl 1ms", "TTL"),
        (5, "init n1 --cluster d --node n --voters n=127.0.0.1:1", "not empty"),
        (5, "init n1/lock/x --cluster d --node n --voters n=127.0.0.1:1", "n1/lock/x"),
        (5, "cert init --dir n1/lock/x", "Not a directory"),
        (5, "cert issue --user ca --force", "the cluster's own"),
        (5, "backup create n1/lock/x", "Not a directory"),
        (5, "backup restore-log copy a", "exists"),
        (5, "topic produce t -p 2", "no partition 2"),
        (5, "topic produce t --input json", "line 1 is not a record"),
        (5, "append a --input json", "line 1 is not a record"),
        (5, "append a --if-end 7", "100"),
        (5, "append a --producer 5 --sequence 7", "--sequence"),
        (2, "user password bob", "several lines"),
        (5, "unpin n1 --node n1", "in use"),
        (5, "cluster set --heal-after 1h --archive /dev/null/x", "cannot use the archive"),
        (5, "cluster set --heal-after 1h --archive-grace 1h --yes", "no archive"),
    ];
    for (code, args, words) in refused {
        for args in [&format!("{args} --dry-run"), args] {
            exits(&mut fleet.command(args), "x\ny\n", code, words);
        }
    }
    assert_says(&fleet, "cluster show", "heal-after: off");
    for flag in ["--dry-run", ""] {
        let documents = fleet.run(&format!("{set} -o json --yes {flag}"));
        assert_eq!(documents.matches("ringwood.change/v1").count(), 3);
    }
    assert_says(&fleet, "cluster show", "archive-grace: 1h");
    let off = "cluster set --replace-dead-after off";
    assert_says(&fleet, off, "down for 3600s");
    assert_says(&fleet, &format!("{off} --heal-after off"), "1. never move");

    fleet.feed("topic produce t -p 0", "1\n2\n3\n");
    fleet.feed("topic produce t -p 1", "4\n");
    assert_says(&fleet, "topic alter t -c retention.ms=1h --dry-run", "delete none of the 4");
    let firsts = || fleet.column("topic describe t", "partitions", "first_offset");
    fleet.fails(5, "topic trim t --before 2 --yes", "past the end of t-1");
    fleet.fails(5, "topic trim t --all", "add --yes");
    fleet.run("topic trim t --before-time 1h --yes");
    assert_eq!(firsts(), ["0", "0"]);
    fleet.run("topic trim t -p 0 --before 2 --yes");
    assert_eq!(firsts(), ["2", "0"]);
    fleet.run("topic trim t --all --yes");
    assert_eq!(firsts(), ["3", "1"]);
    fleet.feed("append t-1", "new\n");
    fleet.fails(5, "topic trim t --before-time 1h --yes", "has no timestamp");
}

#[test]
fn without_a_terminal_only_changes_that_delete_or_are_final_need_confirmation() {
    let fleet = Fleet::start(1, "--logs a");
    fleet.run("topic create t -c retention.ms=7d");
    fleet.feed("append a", "kept\n");
    fleet.run("backup create b");
    fleet.run("backup create b");
    for args in [
        "log alter a --retain-for 1s",
        "log alter a --retain-size 1KB",
        "log alter a --compact",
        "log trim a --before 1",
        "log accept-loss a",
        "topic alter t -c retention.ms=7",
        "topic alter t -c cleanup.policy=compact",
        "topic alter t -p 2",
        "backup prune b --keep 1",
        "cluster set --shards 3",
    ] {
        fleet.fails(5, args, "add --yes");
    }
    assert_eq!(fleet.run("read a"), "kept\n");
    assert_eq!(fleet.run("backup list b").lines().count(), 2);
    fleet.run("log alter a --retain-for off --max-record-size 2MiB");
    fleet.run("topic alter t -c retention.ms=-1 -c max.message.bytes=2MiB");
    fleet.run("cluster set --heal-after 1h");
    assert!(fleet.run("cluster upgrade").contains("nothing needs to change"));
}

#[test]
fn a_change_of_limits_stays_open_while_a_majority_of_the_log_has_not_confirmed_it() {
    let mut fleet = Fleet::start(3, "--logs a --shards 1");
    fleet.change("log create single --replicas 1 --retain-for 1h");
    fleet.await_health();
    fleet.kill(&fleet.leader_of("single"));
    fleet.change("log alter a --retain-for 1h");
    fleet.fails(
        6,
        "log alter single --retain-for off --timeout 60s",
        "can run single under the old limits",
    );
}

#[test]
fn one_replica_moves_and_status_says_why_it_is_not_rebuilt() {
    let (mut fleet, http) = (Fleet::init(1, "--logs a"), unused_address());
    fleet.serve("n1", &format!("--http {http}"));
    fleet.await_health();
    fleet.feed("append a", "kept\n");
    fleet.join("n2", "");
    fleet.change("member add n2");
    fleet.fails(5, "log move a --from n1 --to n1", "of a already");
    fleet.fails(5, "log move a --from n1 --to n9", "n9 is not a member");
    assert_eq!(fleet.json("log describe a")["pinned"], false);
    for _ in 0..2 {
        fleet.change("log move a --from n1 --to n2");
        let log = &fleet.json("log list")["logs"][0];
        assert!(log["replicas"][0] == "n2" && log["wanted_replicas"] == 3);
    }
    assert!(fleet.run("log describe a").contains("\npinned: "));
    fleet.await_records("a", "kept\n");
    fleet.kill("n2");
    for (delay, wait) in [("1h", " s for n2, "), ("1s", "healing waits: there is no live")] {
        fleet.run(&format!("cluster set --replace-dead-after {delay}"));
        eventually(wait, || {
            let status = feed(&mut fleet.command("status"), b"");
            String::from_utf8_lossy(&status.stdout).contains(wait)
                && scrape(&http)["healing_waits"] == 1.0
        });
    }
}

#[test]
fn a_node_starts_with_its_old_cpus_and_memory_after_the_shard_count_was_raised() {
    let mut fleet = Fleet::start(1, "--logs a");
    assert!(fleet.change("cluster set --shards 2").contains("--cpus"));
    fleet.kill("n1");
    let allowed = rustix::thread::sched_getaffinity(None).unwrap();
    let cpu = (0..1024).find(|it| allowed.is_set(*it)).unwrap();
    fleet.serve("n1", &format!("--cpus {cpu} --memory 700MiB"));
    fleet.await_health();
}

#[test]
fn a_chosen_profile_applies_and_a_bug_report_has_no_records_or_secrets() {
    let (mut fleet, http) = (Fleet::init(1, "--logs a"), unused_address());
    serve_with_optional_tls(&mut fleet, &format!("--http {http}"));
    fleet.feed("append a", "a-private-record\n");
    fleet.feed("user password bob", "a-private-password");
    let command = |args: &str| {
        let mut command = fleet.command(args);
        command.env("XDG_CONFIG_HOME", fleet.dir("")).env_remove("RINGWOOD_PROFILE");
        command
    };
    succeed(&mut command("profile save p"), "");
    assert!(stderr(&feed(&mut command("profile use q"), b"")).contains("no profile 'q'"));
    succeed(&mut command("profile use p"), "");
    let mut report = command(&format!("bug-report report.json --http {http}"));
    succeed(report.env_remove("RINGWOOD_ENDPOINTS"), "");
    assert!(stderr(&feed(&mut report, b"")).contains("name a new file"));
    succeed(&mut command("profile delete p"), "");
    succeed(&mut command("log list"), "");

    let text = fs::read_to_string(fleet.dir("report.json")).unwrap();
    for secret in ["a-private", "stored_key", "salt"] {
        assert!(!text.contains(secret), "{text}");
    }
    let report: Value = serde_json::from_str(&text).unwrap();
    assert_eq!(report["status"]["nodes"][0]["name"], "n1");
    assert_eq!(report["catalog"]["logs"][0]["name"], "a");
    assert!(report["catalog"]["operations"].is_array() && report["metrics"][&http].is_array());
}
