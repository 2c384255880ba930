//! Native clients that outlive a restore.

use std::io::Write;
use std::process::Stdio;
use std::time::Duration;

use ringwood_net::client::{Client, FetchError};
use ringwood_testing::{Fleet, HANG_TIMEOUT, stderr};

#[tokio::test]
async fn clients_that_wait_through_outages_learn_that_their_cluster_was_replaced() {
    let mut old = Fleet::start(1, "--logs a,t-0");
    let mut writers = [("append a", "a"), ("topic produce t", "t-0")].map(|(args, log)| {
        let mut command = old.command(&format!("{args} --timeout 5s"));
        let writer = command
            .stdin(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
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
