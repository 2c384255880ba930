//! Restores of single logs, and restores without some.

use ringwood_testing::{Fleet, Served, eventually, stderr, unused_address};

use super::stores::Location;

#[test]
fn a_log_returns_at_its_offsets_and_a_damaged_one_stops_no_other() {
    let mut fleet = Fleet::start(3, "--logs large,trimmed,emptied,empty,t-0,t-1,t-2");
    fleet.change("log alter large --max-record-size 8MiB");
    fleet.run("log create compacted --compact --max-compaction-lag 1ms");
    fleet.run("append large --count 5 --size 5MB");
    fleet.run("append trimmed --count 70000 --size 8");
    fleet.feed("append trimmed --key k --timestamp 1h --fence 35", "a\nb\n");
    fleet.run("log trim trimmed --before 70001 --yes");
    fleet.feed("append emptied", "a\nb\n");
    fleet.run("log trim emptied --before 2 --yes");
    (0..6).for_each(|n| {
        _ = fleet.feed(&format!("append compacted --key k{}", n % 3), &format!("{n}\n"))
    });
    fleet.await_records("compacted", "3\n4\n5\n");
    fleet.run("log alter t-1 --retain-size 1GB --yes");
    fleet.feed("append t-1", "1\n");
    fleet.run("backup create b");
    let contents = |fleet: &Fleet, log: &str| {
        let it = fleet.json(&format!("log describe {log}"));
        let fields = ["first_offset", "end_offset", "compaction", "max_record_size_bytes"];
        (fields.map(|field| it[field].clone()), fleet.run(&format!("read {log}")))
    };
    fleet.fails(5, "backup restore-log b empty", "log empty exists");
    fleet.fails(5, "backup restore-log b other", "no log or topic other");
    for log in ["trimmed", "emptied", "empty", "compacted"] {
        let expected = contents(&fleet, log);
        fleet.run(&format!("log delete {log} --yes"));
        fleet.run(&format!("backup restore-log b {log}"));
        assert_eq!(contents(&fleet, log), expected);
    }
    fleet.fails(5, "append trimmed --count 1 --fence 34", "35");
    assert_eq!(fleet.run("read trimmed --since 2h"), "b\n");
    fleet.feed("append compacted --key k0", "6\n7\n");
    fleet.await_records("compacted", "4\n5\n7\n");

    let (location, restore) = (fleet.dir("b"), "backup restore-log b large --as copy");
    let object = &location.list("logs/1")[1];
    location.change(object, &|bytes| bytes[200] ^= 1);
    fleet.fails(4, restore, "offsets 1 to 1 of large");
    assert_eq!(fleet.json("log describe copy")["restoring"], true);
    eventually("a reader is told why it waits", || {
        let output = fleet.output("read copy --timeout 300ms");
        stderr(&output).contains("being restored")
    });
    assert!(!fleet.succeeds("append copy --count 1 --timeout 300ms"));
    assert_eq!(fleet.json("backup create other --exclude large")["left_out"][1], "copy");
    let mut partial =
        Fleet::restore(&location.url(), &[unused_address()], "--exclude large --defer compacted,t");
    partial.serve("n1", "");
    partial.fails(5, "read large", "large");
    partial.run(&format!("backup restore-log {} compacted", location.url()));
    assert_eq!(partial.run("read compacted") + &partial.run("read trimmed"), "3\n4\n5\nb\n");
    // A deferred topic may grow, and come back by partition.
    partial.run("log create t-3");
    partial.run("log alter t-1 --retain-size 7GB --yes");
    partial.run(&format!("backup restore-log {} t-0", location.url()));
    partial.run("backup create early");
    partial.fails(4, "backup restore-log early t --as u", "has left out partition t-1");
    partial.run("backup restore-log early t-0 --as u-0");
    partial.run(&format!("backup restore-log {} t", location.url()));
    assert_eq!(partial.run("read t-1"), "1\n");
    assert!(partial.json("log describe t-1")["retention"].to_string().contains("7000000000"));
    let token = &partial.json("lease acquire l --holder h --ttl 5s")["token"];
    partial.feed(&format!("append u-0 --fence {}", token.as_str().unwrap()), "1\n");
    partial.run("backup create early --exclude t");
    // The other cluster's tokens would lock out this one's leaseholders.
    let unfencing = format!("backup restore-log {} u-0", partial.dir("early").url());
    fleet.fails(5, &unfencing, "would let u-0 accept any writer");
    assert!(!fleet.succeeds("log describe u-0"));
    fleet.run(&format!("{unfencing} --yes"));
    fleet.feed("append u-0 --fence 1", "2\n");
    drop(partial);

    // The restore continues, also after its leader has died.
    location.change(object, &|bytes| bytes[200] ^= 1);
    let leader = fleet.leader_of("copy");
    let (mut running, _stdout) = Served::spawn(&mut fleet.command(restore));
    eventually("it continues", || fleet.json("log describe copy")["end_offset"] != "1");
    fleet.kill(&leader);
    assert!(running.0.wait().unwrap().success());
    fleet.serve(&leader, "");
    fleet.await_health();
    assert!(contents(&fleet, "copy") == contents(&fleet, "large"));
}
