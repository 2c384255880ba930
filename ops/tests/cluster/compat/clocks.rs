//! Expiry beside nodes of a release that reports no clock.

use ringwood_testing::Fleet;

use super::release;
use crate::clocks::{TIERED, await_expiry, lead};

#[test]
fn retention_and_tiering_work_among_nodes_that_report_no_clock() {
    let Some(old) = release("0.1.3") else {
        return;
    };
    let mut fleet = Fleet::init_with(&old, 3, "--logs first");
    fleet.serve("n1", "--no-balance");
    fleet.serve("n2", "--no-balance");
    fleet.binary = ringwood_testing::current().into();
    fleet.serve("n3", "--no-balance");
    fleet.await_health();
    std::fs::create_dir(fleet.dir("archive")).unwrap();
    fleet.set_archive(fleet.dir("archive").display());
    fleet.change("log create brief --retain-for 1s");
    fleet.change(&format!("log create tiered {TIERED}"));
    lead(&fleet, &["brief", "tiered"]);
    fleet.feed("append tiered", "1\n");
    await_expiry(&fleet);
    fleet.await_eviction("tiered");
}
