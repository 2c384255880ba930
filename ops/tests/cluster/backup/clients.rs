//! Native clients that outlive a restore.

use std::time::Duration;

use ringwood_net::client::{Client, FetchError};

use crate::HANG_TIMEOUT;
use crate::fleet::Fleet;

#[tokio::test]
async fn clients_that_wait_through_outages_learn_that_their_cluster_was_replaced() {
    let mut old = Fleet::start(1, "--logs a");
    old.feed("append a", "x\n");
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
    let campaign = client.campaign("l", "h", Duration::from_secs(1));
    let all = async { tokio::join!(tail.next(), campaign, observer.next()) };
    let (read, won, observed) = tokio::time::timeout(HANG_TIMEOUT, all).await.unwrap();
    assert_eq!(read.unwrap_err(), FetchError::OtherCluster);
    for error in [won.unwrap_err(), observed.unwrap_err()] {
        assert!(error.to_string().contains("another cluster"), "{error}");
    }
}
