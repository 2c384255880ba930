//! When a real node polls, as its metrics show it.

use std::time::Duration;

use ringwood_net::ring::{IoBackend, Ring, RingOptions};
use ringwood_testing::http::scrape;
use ringwood_testing::{Fleet, eventually, unused_address};

#[test]
fn a_node_polls_for_its_writes_and_not_while_idle() {
    let (mut fleet, http) = (Fleet::init(1, "--logs a"), unused_address());
    // The epoll backend polls only on request.
    let spin = if Ring::with_backend(&RingOptions::default(), IoBackend::IoUring).is_ok() {
        "adaptive"
    } else {
        "always"
    };
    fleet.serve("n1", &format!("--http {http} --spin {spin}"));
    fleet.await_health();
    let polled = || scrape(&http)["append_poll_seconds_total"];
    let before = polled();
    eventually("polling", || {
        fleet.run("append a --count 1 --size 10");
        polled() > before
    });
    eventually("an idle second without polling", || {
        let before = polled();
        std::thread::sleep(Duration::from_secs(1));
        polled() <= before
    });
}
