//! How a node's own process connects to it.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use super::{Client, ClientBuilder};
use crate::security::Security;

/// Where a process reaches its own listener.
pub(crate) fn own_address(mut listening: SocketAddr) -> String {
    match listening {
        _ if !listening.ip().is_unspecified() => {}
        SocketAddr::V4(_) => listening.set_ip(Ipv4Addr::LOCALHOST.into()),
        SocketAddr::V6(_) => listening.set_ip(Ipv6Addr::LOCALHOST.into()),
    }
    listening.to_string()
}

pub(crate) fn own_client(listening: SocketAddr, security: &Security) -> ClientBuilder {
    let mut builder = Client::builder().endpoints([own_address(listening)]).spins(false);
    builder.node = Some(security.freshness().clone());
    security.dialling().cloned().into_iter().fold(builder, ClientBuilder::tls)
}
