//! The nodes of this process. A client whose socket would lead to one of them gets a pipe instead.

use std::fmt;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::{Arc, Mutex, Weak};

use crate::pipe::{self, Carrier, ClientEnd};
use crate::security::acceptor::Handover;
use crate::security::{Security, Session};
use crate::threading::lock;

static NODES: Mutex<Vec<Weak<LocalNode>>> = Mutex::new(Vec::new());

/// Clients find the node for as long as this lives.
pub(crate) struct LocalNode {
    listening: SocketAddr,
    security: Security,
    /// Returns false if the node has stopped.
    hand_over: Box<dyn Fn(Handover) -> bool + Send + Sync>,
}

impl fmt::Debug for LocalNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("LocalNode").field(&self.listening).finish()
    }
}

impl LocalNode {
    pub(crate) fn register(
        listening: SocketAddr,
        security: Security,
        hand_over: impl Fn(Handover) -> bool + Send + Sync + 'static,
    ) -> Arc<Self> {
        let node = Arc::new(Self { listening, security, hand_over: Box::new(hand_over) });
        let mut nodes = lock(&NODES);
        nodes.retain(|it| it.strong_count() > 0);
        nodes.push(Arc::downgrade(&node));
        node
    }
}

/// Whether a connection to `address` would arrive at a socket of this process that listens on `listening`.
fn leads_to(address: SocketAddr, listening: SocketAddr) -> bool {
    // Connecting a UDP socket sends nothing. It shows the route's source, which for an address of this machine
    // is that address. Binding would not tell, because `ip_nonlocal_bind` allows any address.
    let is_own = || {
        let socket = UdpSocket::bind((listening.ip(), 0))?;
        socket.connect(address)?;
        io::Result::Ok(socket.local_addr()?.ip() == address.ip())
    };
    address == listening
        || listening.ip().is_unspecified()
            && (address.port(), address.is_ipv4()) == (listening.port(), listening.is_ipv4())
            && (address.ip().is_loopback() || is_own().unwrap_or(false))
}

/// Sends the hello to the node at `address`, if that runs in this process. `None` also if the TLS handshake
/// fails: both sides report the cause when it fails again over a socket.
pub(super) fn connect(
    address: SocketAddr,
    hello: &[u8],
    start_tls: impl Fn() -> io::Result<Option<Session>>,
) -> io::Result<Option<ClientEnd>> {
    let nodes: Vec<_> = lock(&NODES).iter().filter_map(Weak::upgrade).collect();
    for node in nodes.iter().filter(|it| leads_to(address, it.listening)) {
        let Some((credential, certificate)) = node.security.identify(start_tls()?) else {
            continue;
        };
        let (client, shard) = pipe::open()?;
        let handover = Handover {
            carrier: Carrier::Pipe(shard),
            received: hello.to_vec(),
            tls: None,
            credential,
            certificate,
        };
        if (node.hand_over)(handover) {
            return Ok(Some(client));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_that_a_listener_serves_lead_to_it() {
        for (address, listening, expected) in [
            ("127.0.0.1:7401", "127.0.0.1:7401", true),
            ("127.0.0.1:7402", "127.0.0.1:7401", false),
            ("127.0.0.2:7401", "127.0.0.1:7401", false),
            ("127.0.0.2:7401", "0.0.0.0:7401", true),
            ("127.0.0.1:7402", "0.0.0.0:7401", false),
            ("[::1]:7401", "[::]:7401", true),
            ("[::1]:7401", "0.0.0.0:7401", false),
        ] {
            let found = leads_to(address.parse().unwrap(), listening.parse().unwrap());
            assert_eq!(found, expected, "{address} to {listening}");
        }
    }
}
