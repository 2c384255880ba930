//! A node's TLS settings, and the credentials that it shares with other listeners in its process.

use super::{Node, NodeBuilder};
use crate::client::ClientBuilder;
use crate::client::loopback::own_client;
use crate::config::ConfigError;
use crate::security::{Security, Tls, TlsMode};

impl NodeBuilder {
    /// Uses TLS for peers and clients, and enforces the cluster's grants. The certificate must be this
    /// node's, and [`gossip_key_file`](Self::gossip_key_file) must be set too.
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

    /// The node's current certificate and grants.
    #[must_use]
    pub fn security(&self) -> Security {
        self.security.clone()
    }
}
