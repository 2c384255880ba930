//! A node's TLS settings, and the credentials that it shares with other listeners in its process.

use std::net::SocketAddr;

use super::{Node, NodeBuilder};
use crate::client::ClientBuilder;
use crate::client::loopback::own_client;
use crate::config::ConfigError;
use crate::security::{Security, Tls, TlsMode};

impl NodeBuilder {
    /// Uses TLS for peers and clients, and enforces the cluster's grants. The certificate must be this
    /// node's, and [`gossip_key_file`](Self::gossip_key_file) must be set too.
    ///
    /// A node that has required TLS refuses to start without it, until it has run in [`TlsMode::Allow`].
    #[must_use]
    pub fn tls(mut self, tls: Tls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Whether plaintext is still used beside [`tls`](Self::tls). By default it is not.
    #[must_use]
    pub fn tls_mode(mut self, mode: TlsMode) -> Self {
        self.tls_mode = mode;
        self
    }

    /// Lets a node without [`tls`](Self::tls) listen beyond loopback. Anyone who reaches it then has all rights.
    #[must_use]
    pub fn allow_plaintext(mut self, allowed: bool) -> Self {
        self.allows_plaintext = allowed;
        self
    }

    /// Makes the start fail early if [`Node::check_port`] would refuse one of these addresses.
    #[doc(hidden)]
    #[must_use]
    pub fn other_ports(mut self, addresses: Vec<SocketAddr>) -> Self {
        self.other_ports = addresses;
        self
    }

    /// `None` without a certificate.
    pub(super) fn mode_in_use(&self) -> Option<TlsMode> {
        self.tls.as_ref().map(|_| self.tls_mode)
    }

    pub(super) fn check_tls(&self, node_name: &str) -> Result<(), ConfigError> {
        let Some(tls) = &self.tls else {
            return Ok(());
        };
        tls.check_node(node_name)
            .map_err(|error| ConfigError::unusable(&error.path, error.cause))?;
        if self.gossip_key_file.is_none() {
            let why = "TLS does not cover gossip; also give the node a gossip key file";
            return Err(ConfigError::unusable(&self.dir, why.into()));
        }
        Ok(())
    }
}

impl Node {
    /// A builder for a client of this node's cluster. It uses the node's certificate, and so has all
    /// rights. Its [local tails](crate::Log::tail_local) read this node's replicas.
    pub fn client_builder(&self) -> ClientBuilder {
        own_client(self.address, &self.security).spins(true).prefer_node(self.id)
    }

    /// Refuses a further port, with the node's own security, that would expose plaintext without the operator's choice.
    #[doc(hidden)]
    pub fn check_port(&self, address: SocketAddr) -> Result<(), String> {
        self.reach.check(address)
    }

    /// The node's current certificate and grants.
    #[must_use]
    pub fn security(&self) -> Security {
        self.security.clone()
    }
}
