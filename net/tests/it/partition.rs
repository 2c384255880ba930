//! Runs `examples/partition.rs` and checks its results.

#[path = "../../examples/partition.rs"]
#[allow(dead_code, reason = "its `main` is not called")]
mod example;

use ringwood_testing::tempdir;

#[tokio::test]
async fn the_partition_example_survives_the_loss_of_its_leader() {
    let dir = tempdir();
    let (offsets, followed) = example::run(dir.path()).await.unwrap();
    assert_eq!(offsets, [0, 1, 2, 3, 4, 5]);
    assert_eq!(followed, ["message 3", "message 4", "message 5"]);
}
