//! Creating, changing and deleting logs in a running cluster.

use std::time::Duration;

use ringwood_net::Node;
use ringwood_net::client::admin::{Check, LogOptions};
use ringwood_net::client::{
    CatalogError, Client, FetchError, NotCommittedReason, Outcome, ReplicaState,
};
use ringwood_testing::{Fleet, HANG_TIMEOUT, eventually};
use serde_json::json;

#[test]
fn logs_are_created_altered_and_deleted_and_outlive_the_catalog_quorum() {
    let mut fleet = Fleet::start(3, "--logs first");
    fleet.run("log create a b --retain-for 7d --retain-size 1GiB");
    fleet.feed("append a", "old\n");
    fleet.fails(5, "log create c a", "log a already exists");
    fleet.fails(5, "log create c --replicas 5", "need 5 members");
    fleet.fails(2, "log create c --retain-for 0s", "'off'");
    fleet.fails(5, "log delete a", "--yes");
    fleet.fails(5, "log delete a c --yes", "no log c");
    assert_eq!(fleet.column("log list", "logs", "name"), ["first", "a", "b"]);

    let deletes = |flags| fleet.run(&format!("log alter b {flags} --dry-run")).contains("delete");
    assert!(deletes("--retain-for off"), "the size limit stays");
    assert!(!deletes("--retain-for off --retain-size off"));
    fleet.run("log alter b --retain-for 1s --yes");
    assert_eq!(
        fleet.json("log describe b")["retention"],
        json!({ "bytes": "1073741824", "seconds": "1" })
    );
    fleet.feed("append b", "expires\n");
    eventually("the record expires", || fleet.json("log describe b")["first_offset"] == "1");

    fleet.change("log delete a first");
    fleet.change("cluster set --shards 2");
    fleet.fails(5, "cluster set --shards 1 --yes", "only grows");
    fleet.run("log create a");
    assert_eq!(fleet.json("log describe a")["shard"], 1);
    fleet.feed("append a", "new\n");
    fleet.change("log alter a --replicas 1");
    let holder = fleet.json("log describe a")["replicas"][0]["node"].as_str().unwrap().to_owned();

    fleet.running.clear();
    std::fs::write(fleet.dir(&holder).join("catalog"), "damaged").unwrap();
    fleet.fails(4, &format!("verify {holder}"), "");
    fleet.serve(&holder, "");
    fleet.feed("append a", "alone\n");
    fleet.fails(7, "log create c --timeout 1s", "no quorum");
    for name in ["n1", "n2", "n3"].into_iter().filter(|name| *name != holder) {
        fleet.serve(name, "");
    }
    fleet.await_health();
    fleet.change("log alter a --replicas 3");
    fleet.kill(&holder);
    fleet.run(&format!("verify {holder}"));
    assert_eq!(fleet.run("read a"), "new\nalone\n");
}

#[tokio::test]
async fn running_clients_learn_of_logs_and_never_mix_two_of_one_name() {
    let mut fleet = Fleet::start(1, "--logs first");
    let builder = Client::builder().endpoints(fleet.endpoints()).request_timeout(HANG_TIMEOUT);
    fleet.kill("n1");
    let node = Node::builder(fleet.dir("n1")).start().unwrap();
    let mut leaderships = node.watch_leadership();
    let mut await_leading = async |expected: bool| {
        while !leaderships
            .changes()
            .await
            .unwrap()
            .iter()
            .any(|it| it.log == "x" && it.is_leader == expected)
        {}
    };
    let admin = builder.clone().connect().await.unwrap();
    let stream = builder.stop_on_failure().connect().await.unwrap();
    admin.create_logs(["x"], LogOptions::default()).await.unwrap();
    await_leading(true).await;
    while stream.cluster().logs.len() < 2 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(stream.append("x", "old").await.offset(), Some(0));
    let status = admin.cluster_status().await;
    let (log, id) = (&status.logs["x"], status.nodes[0].id);
    assert_eq!(
        (log.leader, log.end_offset, log.replicas[&id]),
        (Some(id), 1, ReplicaState::Leader)
    );
    let mut tail = admin.tail("x", 0);
    assert_eq!(tail.next().await.unwrap().bytes, "old");

    admin.delete_logs(["x"]).await.unwrap();
    await_leading(false).await;
    let creations: tokio::task::JoinSet<_> = std::iter::repeat_n(admin.clone(), 4)
        .map(async |it| it.create_logs(["x"], LogOptions::default()).await)
        .collect();
    let results = creations.join_all().await;
    assert_eq!(
        results
            .iter()
            .filter(
                |it| matches!(it, Err(CatalogError::Refused(it)) if it.check == Check::Duplicate)
            )
            .count(),
        3
    );
    stream.refresh().await.unwrap();
    assert_eq!(
        stream.append("x", "late").await,
        Outcome::NotCommitted(NotCommittedReason::UnknownLog)
    );
    assert_eq!(admin.append("x", "new").await.offset(), Some(0));
    assert_eq!(tail.next().await, Err(FetchError::UnknownLog));
    assert_eq!(
        admin.append("@catalog", "{}").await,
        Outcome::NotCommitted(NotCommittedReason::UnknownLog)
    );
}
