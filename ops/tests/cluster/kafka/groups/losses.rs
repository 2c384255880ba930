//! Records that are deleted before a group has read them.

use ringwood_testing::http::scrape;

use super::*;
use crate::security::{await_log, serve};

#[test]
fn the_records_that_a_group_has_lost_are_shown_counted_and_logged() {
    let (http, broker) = (unused_address(), unused_address());
    let mut fleet = Fleet::init(1, "--logs t-0");
    serve(&mut fleet, "n1", &format!("--http {http} --kafka {broker}"));
    fleet.await_health();
    fleet.feed("append t-0", &"record\n".repeat(100));
    fleet.run("consumer seek slow --topic t --to 10 --yes");
    fleet.run("consumer seek prompt --topic t --to end --yes");
    fleet.run("log trim t-0 --before 100 --yes");

    let lost = |group| fleet.column(&format!("consumer describe {group}"), "partitions", "lost");
    assert_eq!([lost("slow"), lost("prompt")], [["90"], ["0"]]);
    assert!(fleet.run("consumer describe slow").contains("lost: 90 records of t partition 0"));
    await_log(&fleet, "n1", "\"slow\" has lost 90 records that were deleted before it read them;");
    let series = wait_for("the metric appears", || {
        let all = scrape(&http).into_iter();
        let series = Vec::from_iter(all.filter(|it| it.0.starts_with("consumer_lost_records")));
        (!series.is_empty()).then_some(series)
    });
    assert_eq!(series, [("consumer_lost_records{group=\"slow\"}".into(), 90.0)]);
}
