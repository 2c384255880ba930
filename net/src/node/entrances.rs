//! How connections reach a node, other than through the listening socket of shard 0.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use crate::client::local::LocalNode;
use crate::ring::Socket;
use crate::security::Security;
use crate::security::acceptor::{self, Acceptor};
use crate::shards::threads::Threads;

/// Dropping it closes them.
#[derive(Debug)]
pub(super) struct Entrances {
    /// Accepts connections in place of shard 0, if the node has TLS.
    _acceptor: Option<Acceptor>,
    _local: Arc<LocalNode>,
}

impl Entrances {
    pub(super) fn open(
        address: SocketAddr,
        tls_listener: Option<Socket>,
        security: &Security,
        threads: &Threads,
        client_memory: usize,
    ) -> io::Result<Self> {
        let shards = threads.shards.clone();
        let hand_over = move |connection| shards.hand_over(connection);
        let local = LocalNode::register(address, security.clone(), hand_over.clone());
        let acceptor = tls_listener.map(|listener| {
            Acceptor::start(acceptor::Plan {
                listener,
                security: security.clone(),
                hand_over: Arc::new(move |connection| _ = hand_over(connection)),
                shards_stopping: threads.stopping.clone(),
                client_memory,
            })
        });
        Ok(Self { _acceptor: acceptor.transpose()?, _local: local })
    }
}
