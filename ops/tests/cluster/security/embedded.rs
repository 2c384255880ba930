//! Clients in a node's process have the rights of their certificates, although they use no socket.

use std::time::Duration;

use ringwood_net::Node;
use ringwood_net::client::{Client, ClientBuilder, FetchError, ReadMode};

use super::*;

#[tokio::test]
async fn a_client_through_memory_is_identified_by_its_certificate() {
    let mut fleet = secure_fleet(1, "--logs app,other", "");
    fleet.run("cert issue --user reader");
    fleet.run("user grant reader read --logs app");
    fleet.running.remove("n1").unwrap().end();
    let node = Node::builder(fleet.dir("n1")).tls(fleet.load_tls("n1"));
    let node = node.gossip_key_file(fleet.dir("certs/gossip.key"));
    let node = node.start().unwrap();
    let plain = || {
        let builder = Client::builder().endpoints([&fleet.addresses["n1"]]);
        builder.request_timeout(HANG_TIMEOUT)
    };

    let own = node.client_builder().connect().await.unwrap();
    assert_eq!(own.append("app", "record").await.offset(), Some(0));
    let reader = plain().tls(fleet.load_tls("reader"));
    let reader = reader.connect().await.unwrap();
    let fetch = |log| reader.fetch(log, 0, 100, Duration::ZERO, ReadMode::Linearizable);
    assert_eq!(fetch("app").await.unwrap().records[0].bytes, "record");
    assert_eq!(fetch("other").await, Err(FetchError::Denied));
    assert_eq!(reader.append("app", "denied").await.offset(), None);
    let shards = node.observer().observe().await.unwrap().shards;
    assert!(shards.iter().map(|it| it.pipe_count).sum::<usize>() >= 2);
    assert!(shards.iter().all(|it| it.pipe_count >= it.client_count));

    let connect_error =
        async |builder: ClientBuilder| builder.connect().await.unwrap_err().to_string();
    let error = connect_error(plain()).await;
    assert!(error.contains("requires TLS"), "{error}");
    // It trusts the node, and claims to be the administrator, but another CA has issued its certificate.
    let other = Fleet::init(1, "");
    other.run("cert init");
    let [certificate, key] = ["certs/admin.crt", "certs/admin.key"].map(|it| other.dir(it));
    let untrusted = Tls::load(fleet.dir("certs/ca.crt"), certificate, key).unwrap();
    let error = connect_error(plain().tls(untrusted)).await;
    assert!(error.contains("certificate"), "{error}");
    assert_eq!(own.end_offset("app").await, Ok(1));
}
