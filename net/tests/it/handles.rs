//! How clients, their futures and embedded nodes end.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use ringwood_net::client::admin::Change;
use ringwood_net::client::{CatalogError, ReadMode};
use ringwood_net::{Batch, Client, ClusterOptions, Node};
use ringwood_testing::{HANG_TIMEOUT, eventually, skip_journal_fill, tempdir, unused_address};
use tokio::runtime::{Builder, Runtime};
use tokio::time::{sleep, timeout};

use crate::log_handle::start;
use crate::work_queue::{connect, example::layout, spawn};

const HOUR: Duration = Duration::from_secs(3600);

#[test]
fn leases_outlive_a_callers_runtime_and_end_with_their_client() {
    let ((cluster, _dir), runtime) = (start(), Runtime::new().unwrap());
    let [old, standby] = [(); 2].map(|()| connect(&runtime, &cluster.endpoints()));
    let (ttl, worker) = (Duration::from_secs(4), Runtime::new().unwrap());
    let held = worker.block_on(old.campaign("l", "old", ttl)).unwrap();
    drop(worker);
    runtime.block_on(async {
        let close = async {
            assert!(timeout(ttl, held.lost()).await.is_err());
            old.clone().close().await;
        };
        let (won, ()) = tokio::join!(old.campaign("l", "waiting", HOUR), close);
        assert_eq!(won.unwrap_err(), CatalogError::Closed.into());
        assert!(!held.is_held() && old.observe("l").next().await.is_err());
        let won = timeout(HANG_TIMEOUT, standby.campaign("l", "standby", ttl)).await;
        assert!(won.unwrap().unwrap().token() > held.token());
    });
}

/// Drops each call after a random number of polls, or when it has waited for a while.
async fn drop_calls(client: &Client, rng: &mut fastrand::Rng) {
    let (log, mut observer) = (client.log("a"), client.observe("held"));
    macro_rules! calls {
        ($($call:expr),*) => { [$(async { let _ = $call.await; }.boxed_local()),*] };
    }
    let calls = calls! {
        log.append("x"), log.append_batch(Batch::new(["x"])), log.flush(), log.fence(0),
        log.trim(1), client.with_token(1).trim("a", 1), log.start_offset(), log.end_offset(),
        log.create_if_missing(), async { log.read(..).await?.collect().await },
        client.log("jobs").tail(0).next(), client.log("jobs").tail_local(0).next_batch(),
        client.fetch("jobs", 0, 1, HOUR, ReadMode::Committed), client.offset_at_time("a", 0),
        async { let mut set = client.fetch_set(1); set.seek("jobs", 0); set.fetch(HOUR).await },
        client.next_sequence("a", 1, 0), client.transfer_leadership("a", "node-0"),
        client.cluster_status(), client.overview_with_sizes(), client.delete_logs(["none"]),
        client.wait_for_operation(9), client.leases(), client.campaign("held", "dropped", HOUR),
        async { client.acquire_lease("free", "dropped", HOUR).await?.release().await },
        async { observer.next().await?; observer.next().await },
        Client::builder().endpoints([&client.cluster().nodes[0].address]).connect()
            .then(|it| it.unwrap().close())
    };
    let calls = calls.map(|mut call| {
        let mut polls = 0..rng.u32(..6);
        let polled = poll_fn(move |cx| match call.poll_unpin(cx) {
            Poll::Pending if polls.next().is_some() => Poll::Pending,
            _ => Poll::Ready(()),
        });
        timeout(Duration::from_millis(rng.u64(..40)), polled)
    });
    // This polls a call only when it is woken.
    FuturesUnordered::from_iter(calls).count().await;
}

/// The node has its own process, so that this thread's allocations are the client's.
#[test]
fn dropped_calls_leave_no_memory_task_request_or_lease() {
    let (home, addresses) = (tempdir(), [unused_address()]);
    let _node = spawn(home.path(), 0, &addresses);
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let (client, mut rng) = (connect(&runtime, &addresses), fastrand::Rng::with_seed(1));
    let held = runtime.block_on(client.campaign("held", "kept", HOUR));
    runtime.block_on(client.log("a").create_if_missing()).unwrap();
    let mut run = |count| {
        (0..count).for_each(|_| runtime.block_on(drop_calls(&client, &mut rng)));
        eventually("the claims and tasks have ended", || {
            let leases = runtime.block_on(client.leases()).unwrap();
            // The driver, the timer of renewals and two connections remain.
            runtime.metrics().num_alive_tasks() <= 4
                && leases.iter().all(|it| it.holder != "dropped" && it.waiting == 0)
        });
        // The node answers abandoned polls when their time is over.
        runtime.block_on(async { sleep(Duration::from_millis(2500)).await });
    };
    run(20);
    let mut left_count = allocation_counter::measure(|| run(100)).count_current;
    // On a busy machine, those answers come later.
    eventually("the memory is free", || {
        let wait = || runtime.block_on(async { sleep(Duration::from_millis(100)).await });
        left_count += allocation_counter::measure(wait).count_current;
        left_count < 50
    });
    drop(held.unwrap());
    // This would wait for a fetch that was not cancelled.
    runtime.block_on(async { timeout(HANG_TIMEOUT, client.close()).await }).unwrap();
}

#[tokio::test]
async fn a_supervisor_learns_of_its_nodes_removal() {
    let (dir, mut options) = (tempdir(), ClusterOptions::default());
    (options.node_count, options.logs) = (4, vec!["a".into()]);
    let cluster = ringwood_testing::embed(dir.path(), options);
    let client = cluster.connect().await.unwrap();
    let node = cluster.nodes()[3].as_ref().unwrap();
    let removal = Change::RemoveMembers(vec![node.name().into()]);
    let second = Duration::from_secs(1);
    while timeout(second, node.stopped()).await.is_err() {
        // The log needs all four nodes.
        let _ = client.delete_logs(["a"]).await;
        let _ = client.apply(&removal).await;
    }
    assert!(node.exclusion().unwrap().contains("removed"));
}

#[tokio::test]
async fn a_local_cluster_of_new_nodes_needs_only_a_majority() {
    let (home, nowhere) = (tempdir(), [(); 3].map(|()| unused_address()));
    let options = ClusterOptions { logs: vec!["a".into()], ..ClusterOptions::default() };
    // The third node meets no peer, as if the program had stopped it at once.
    let cluster =
        ringwood_net::Cluster::start_with(home.path(), options, 1, |position, builder| {
            skip_journal_fill(&home.path().join(format!("node-{}", position + 1)));
            match position {
                2 => builder.dial(ringwood_testing::layout(3, &nowhere, &["a"]).voters),
                _ => builder,
            }
        });
    let mut cluster = cluster.unwrap();
    cluster.stop_node(2).unwrap();
    let client = cluster.connect().await.unwrap();
    assert_eq!(client.append("a", "x").await.offset(), Some(0));
}

#[tokio::test]
async fn a_node_is_supervised_and_a_majority_with_lost_disks_founds_no_cluster() {
    let (home, addresses) = (tempdir(), [(); 3].map(|()| unused_address()));
    let start = |number: &str, disk: &str| {
        let (dir, layout) = (home.path().join(disk), layout(number, &addresses));
        // Filling a journal takes time, so only one node creates its own directory.
        if disk != "a" && ringwood_net::init(&dir, &layout).is_ok() {
            skip_journal_fill(&dir);
        }
        let builder = Node::builder(dir).create_if_missing(layout);
        Arc::new(builder.start().unwrap())
    };
    let nodes = [start("0", "a"), start("1", "b"), start("2", "c")];
    let client = nodes[0].client_builder().connect().await.unwrap();
    let jobs = client.log("jobs");
    jobs.append("x").await.unwrap();
    let record = jobs.tail_local(0).next().await;
    assert!(nodes[0].metrics().await.unwrap().log_bytes["jobs"] > 0);
    for node in nodes.into_iter().rev() {
        // The last time, there is no majority.
        assert_eq!(jobs.tail_local(0).next().await, record);
        let shared = Arc::clone(&node);
        tokio::spawn(async move { shared.begin_stop() });
        node.stopped().await.unwrap();
        assert!(node.metrics().await.is_none());
    }

    let emptied = [start("1", "d"), start("2", "e")];
    let client = emptied[0].client_builder().connect().await.unwrap();
    let (jobs, unknown) = (client.log("jobs"), client.log("unknown"));
    let (mut tail, wait) = (unknown.tail(0), Duration::from_secs(9));
    let tail = timeout(wait, tail.next());
    let (end, read, tail) = tokio::join!(jobs.end_offset(), unknown.read(..), tail);
    assert!(end.is_err() && read.unwrap_err().is_retryable() && tail.is_err());
    for node in &emptied {
        let shard = node.observer().observe().await.unwrap().shards.remove(0).state;
        let broken = shard.obstacles.iter().filter(|it| it.peer().is_some());
        assert_eq!(broken.count(), 1, "only the missing node has no link");
        let alarms = node.metrics().await.unwrap().alarms;
        assert!(alarms.iter().any(|it| it.starts_with("waiting for ")), "{alarms:?}");
    }
    let _survivor = start("0", "a");
    for node in emptied {
        let ended = timeout(HANG_TIMEOUT, node.stopped()).await.unwrap();
        assert!(ended.is_err() && node.exclusion().is_some());
    }
}
