//! Native clients that outlive a restore.

use std::io::Write;
use std::process::Stdio;
use std::time::Duration;

use ringwood_net::client::{Client, FetchError};
use ringwood_testing::{Fleet, HANG_TIMEOUT, stderr, unused_address};

#[tokio::test]
async fn clients_that_wait_through_outages_learn_that_their_cluster_was_replaced() {
    let mut old = Fleet::start(1, "--logs a,t-0");
    let mut writers = [("append a", "a"), ("topic produce t", "t-0")].map(|(args, log)| {
        let mut command = old.command(&format!("{args} --timeout 5s"));
        let writer = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        writeln!(writer.stdin.as_ref().unwrap(), "x").unwrap();
        old.await_records(log, "x\n");
        writer
    });
    old.run("backup create copy");
    let client = Client::builder().endpoints(old.endpoints());
    let client = client.request_timeout(Duration::from_secs(2));
    let client = client.connect().await.unwrap();
    let (mut tail, mut observer) = (client.tail("a", 0), client.observe("l"));
    assert_eq!(tail.next().await.unwrap().bytes, "x");

    let (location, addresses) = (old.dir("copy").display().to_string(), old.endpoints());
    old.kill("n1");
    let mut new = Fleet::restore(&location, &addresses, "");
    new.serve("n1", "");
    for writer in &mut writers {
        writeln!(writer.stdin.take().unwrap(), "y").unwrap();
    }
    let campaign = client.campaign("l", "h", Duration::from_secs(1));
    let all = async { tokio::join!(tail.next(), campaign, observer.next()) };
    let (read, won, observed) = tokio::time::timeout(HANG_TIMEOUT, all).await.unwrap();
    assert_eq!(read.unwrap_err(), FetchError::OtherCluster);
    let errors = [won.unwrap_err(), observed.unwrap_err()].map(|it| it.to_string());
    let printed = writers.map(|it| stderr(&it.wait_with_output().unwrap()));
    for error in errors.into_iter().chain(printed) {
        assert!(error.contains("another cluster"), "{error}");
    }
}

#[tokio::test]
async fn a_second_restore_of_a_backup_stops_the_leftover_node_and_refuses_its_clients() {
    let original = Fleet::start(1, "--logs a --shards 1");
    original.run("backup create copy");
    let location = original.dir("copy").display().to_string();
    let addresses = [(); 3].map(|()| unused_address());
    let [mut first, mut second] =
        [(); 2].map(|()| Fleet::restore(&location, &addresses, "--shards 1"));
    for name in ["n1", "n2", "n3"] {
        first.serve(name, "");
    }
    first.await_health();
    first.run("log create first");
    let client = Client::builder().endpoints(addresses.clone());
    let client = client.request_timeout(Duration::from_secs(2)).connect().await.unwrap();
    first.kill("n1");
    first.kill("n2");
    second.serve("n1", "");
    second.serve("n2", "");
    assert_eq!(first.running.get_mut("n3").unwrap().await_exit(), Some(5));
    second.serve("n3", "");
    second.await_health();
    second.feed("append a", "new\n");
    let mut tail = client.tail("a", 0);
    let (read, deleted) = tokio::join!(tail.next(), client.delete_logs(["a"]));
    assert_eq!(read.unwrap_err(), FetchError::OtherCluster);
    assert!(deleted.unwrap_err().to_string().contains("another cluster"));
    assert_eq!(second.run("read a"), "new\n");
}
