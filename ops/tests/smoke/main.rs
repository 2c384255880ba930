//! The main job and each feature once, through the real binary.
//!
//! These tests need neither root nor other programs, and assert no speed. `cluster` has the thorough ones.

mod kafka;
mod operator;
mod readme;
mod records;

use ringwood_testing::Fleet;

/// Healthy nodes with the log `a`. Their commands wait long enough for a busy machine.
fn start(count: usize, serve_args: &str) -> Fleet {
    let mut fleet = Fleet::init(count, "--logs a --shards 1").with_long_timeout();
    (1..=count).for_each(|number| fleet.serve(&format!("n{number}"), serve_args));
    fleet.await_health();
    fleet
}
