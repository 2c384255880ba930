//! Endpoints as users give them, and names with several addresses.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use bytes::BytesMut;
use ringwood_core::frame::assembler::TagPolicy;
use ringwood_core::frame::greeting::Hello;
use ringwood_core::frame::header::ClusterTag;
use ringwood_core::frame::writer::FrameWriter;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;

use super::*;
use crate::client::stream::Stream;

fn bound_socket() -> (TcpSocket, SocketAddr) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let address = socket.local_addr().unwrap();
    (socket, address)
}

#[tokio::test]
async fn the_working_address_of_a_name_is_found_behind_broken_ones() {
    let (_bound, refusing) = bound_socket();
    // A listener with a full backlog drops packets, as a firewall does.
    let (socket, dropping) = bound_socket();
    let _full = socket.listen(0).unwrap();
    let mut backlog = Vec::new();
    while let Ok(stream) = timeout(ms(100), TcpStream::connect(dropping)).await {
        backlog.push(stream.unwrap());
    }
    // A port forwarder without a target accepts and closes.
    let (socket, closing) = bound_socket();
    let forwarder = socket.listen(8).unwrap();
    tokio::spawn(async move { while forwarder.accept().await.is_ok() {} });
    let mut addresses = vec![refusing, dropping, closing];
    let frozen_v6 = TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).await;
    addresses.extend(frozen_v6.iter().map(|v6| v6.local_addr().unwrap()));
    let http = Behaviour::Garbage(b"HTTP/1.1 400 Bad Request\r\n\r\n");
    let cluster = Cluster::start(&[Behaviour::Garbage(b""), http, Behaviour::Leads]).await;
    addresses.extend(&cluster.addresses);

    let mut hello = BytesMut::new();
    FrameWriter::new(ClusterTag::UNKNOWN).write(&Hello::default(), &mut hello);
    let dial = |addresses| {
        dial::connect_any(
            addresses,
            hello.clone().freeze(),
            TagPolicy::Learn,
            Duration::MAX,
            <_>::default(),
            || Ok(None),
        )
    };
    let greeted = timeout(ms(20_000), dial(addresses)).await.unwrap().unwrap();
    let Stream::Tcp(stream) = greeted.stream else { panic!("no node runs in this process") };
    assert_eq!(stream.peer_addr().unwrap(), cluster.addresses[2]);
    let error = dial(Vec::new()).await.unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::NotFound);
}

#[tokio::test]
async fn the_builder_validates_endpoints_and_timeouts() {
    let cluster = Cluster::start(&[Behaviour::Leads]).await;
    let list = format!(" {} ,", cluster.endpoint(0));
    let builder = || Client::builder().endpoints(list.split(','));
    for bad in ["localhost", "localhost:0", ":7401", "::1", "http://localhost:1"] {
        let error = builder().endpoints([bad]).connect().await.unwrap_err();
        assert!(
            matches!(&error, ConnectError::InvalidEndpoint { endpoint, .. } if endpoint == bad),
            "{error}"
        );
    }
    for zero in [builder().append_timeout(ms(0)), builder().request_timeout(ms(0))] {
        assert_eq!(zero.connect().await.unwrap_err(), ConnectError::ZeroTimeout);
    }
    let unlimited = builder().append_timeout(Duration::MAX).request_timeout(Duration::MAX);
    let client = unlimited.connect().await.unwrap();
    assert_eq!(offset(client.append("log-0", "a").await), 0);
    assert_eq!(client.end_offset("log-0").await, Ok(1));
}
