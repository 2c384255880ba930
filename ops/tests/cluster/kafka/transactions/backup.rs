//! Backups that are taken while transactions commit.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;

use ringwood_testing::{Fleet, HANG_TIMEOUT, feed, stderr, succeed, tempdir, unused_address};

use super::{Brokers, LONG_TIMEOUT_MS, Producer};
use crate::backup::s3::Mock;

#[test]
fn a_restored_transaction_is_in_all_its_partitions_and_offsets_or_in_none() {
    let mut brokers = Brokers::start(1, "");
    brokers.connect("n1").create("t", 3, 1, &[]);
    let (location, is_done) = (tempdir(), AtomicBool::new(false));
    let location = location.path().to_str().unwrap();
    let outputs = std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut producer = Producer::new(&brokers, "a", LONG_TIMEOUT_MS);
            for count in (1..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                producer.begin(&brokers, "x", count);
                producer.end(&brokers, true).unwrap();
            }
        });
        let fleet = &brokers.fleet;
        fleet.await_read("t-0", "one has committed", |it| !it.is_empty());
        let create = format!("backup create {location}");
        let outputs = [(); 4].map(|()| feed(&mut fleet.command(&create), b""));
        is_done.store(true, Ordering::Relaxed);
        outputs
    });
    assert!(outputs.iter().all(|it| it.status.success()), "{outputs:?}");
    for id in brokers.fleet.run(&format!("backup list {location}")).lines() {
        let args = format!("--id {id} --shards 1");
        brokers.fleet = Fleet::restore(location, &[unused_address()], &args);
        // Readers need no coordinator.
        brokers.fleet.serve("n1", "");
        let count = |log| brokers.fleet.run(&format!("read {log}")).lines().count() as i64;
        let counts = ["t-0", "t-1", "t-2"].map(count);
        brokers.fleet.kill("n1");
        brokers.serve("n1");
        assert_eq!(counts, [brokers.stable_offset(); 3]);
    }
    assert_eq!(String::from_iter(outputs.iter().map(stderr)), "");
}

#[test]
fn all_logs_are_cut_again_if_a_trim_overtakes_one_with_transactions() {
    let mut brokers = Brokers::start(1, "");
    brokers.connect("n1").create("t", 3, 1, &[]);
    let mut producer = Producer::new(&brokers, "a", LONG_TIMEOUT_MS);
    let mut commit = |value, offset| {
        producer.begin(&brokers, value, offset);
        producer.end(&brokers, true).unwrap();
    };
    commit("first", 1);
    // The run waits for its first upload, before it has copied the topic.
    brokers.fleet.run("append a --count 9 --size 1MB");
    let ((uploading, uploads), (resume, resumed)) = (mpsc::channel(), mpsc::channel::<()>());
    let store = Mock::start(move |request, _| {
        if request.writes("logs/1/") && uploading.send(()).is_ok() {
            let _ = resumed.recv();
        }
        None
    });
    let mut create = store.backup(&brokers.fleet, "create", "");
    let create = std::thread::spawn(move || succeed(&mut create, ""));
    uploads.recv_timeout(HANG_TIMEOUT).unwrap();
    commit("second", 2);
    brokers.fleet.run("log trim t-1 --before 2 --yes");
    drop(resume);
    create.join().unwrap();

    brokers.fleet.destroy("n1");
    let address = &brokers.fleet.addresses["n1"];
    let node = format!("n1 --cluster c --node n1 --voters n1={address} --shards 1");
    succeed(&mut store.backup(&brokers.fleet, "restore", &node), "");
    brokers.serve("n1");
    let reads = ["t-0", "t-1"].map(|log| brokers.fleet.run(&format!("read {log}")));
    assert_eq!(reads, ["first\nsecond\n", "second\n"]);
    assert_eq!(brokers.stable_offset(), 2);
}
