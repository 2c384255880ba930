//! The read cache of a real node, as its metrics show it.

use ringwood_testing::http::scrape;
use ringwood_testing::{Fleet, eventually, unused_address};

#[test]
fn four_readers_cause_one_disk_read_and_a_deletion_frees_it() {
    let (mut fleet, http) = (Fleet::init(1, "--logs a"), unused_address());
    let args = format!("--http {http} --read-cache 48MiB");
    fleet.serve("n1", &args);
    fleet.await_health();
    fleet.run("append a --count 800 --size 10000");
    // A restart empties the write cache.
    fleet.kill("n1");
    fleet.serve("n1", &args);
    fleet.await_health();
    for _ in 0..4 {
        fleet.run("read a");
    }
    eventually("the reads are counted", || {
        scrape(&http)["read_bytes_total"] >= 32e6
    });
    let metrics = scrape(&http);
    assert!(
        (7e6..12e6).contains(&metrics["read_disk_bytes_total"]),
        "{metrics:?}"
    );
    assert!(metrics["read_cache_hit_bytes_total"] >= 24e6);
    assert!(metrics["read_cache_bytes"] >= 8e6);
    assert_eq!(metrics["read_cache_limit_bytes"], f64::from(48 << 20));
    fleet.change("log delete a");
    eventually("the cache is freed", || {
        scrape(&http)["read_cache_bytes"] < 1e6
    });
}
