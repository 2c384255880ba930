//! The ports of a listener. Kafka and the manual call each of them a listener.
//!
//! Ports of the same name on different nodes belong together: a client is told only their addresses.

use std::net::SocketAddr;
use std::sync::Arc;

use ringwood_net::security::Security;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::server::ResolvesServerCert;

/// The port that every listener has.
pub const DEFAULT: &str = "default";

/// A way to be admitted. All but the first use TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// No login, and all rights.
    Plaintext,
    Certificate,
    Scram,
    Plain,
    Oauth,
}

impl Method {
    pub const ALL: [Self; 5] =
        [Self::Plaintext, Self::Certificate, Self::Scram, Self::Plain, Self::Oauth];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Plaintext => "plaintext",
            Self::Certificate => "certificate",
            Self::Scram => "scram",
            Self::Plain => "plain",
            Self::Oauth => "oauth",
        }
    }
}

#[derive(Clone, Debug)]
pub struct Port {
    pub name: String,
    pub address: SocketAddr,
    /// `None` for the bound address.
    pub advertised: Option<String>,
    /// `None` for all that the node allows.
    pub methods: Option<Vec<Method>>,
    /// Replaces the node's certificate.
    pub certificate: Option<Arc<dyn ResolvesServerCert>>,
}

impl Port {
    #[must_use]
    pub fn new(name: &str, address: SocketAddr) -> Self {
        Self { name: name.into(), address, advertised: None, methods: None, certificate: None }
    }

    /// The `HOST:PORT` that clients are told.
    #[must_use]
    pub fn advertised(&self) -> String {
        self.advertised.clone().unwrap_or_else(|| self.address.to_string())
    }

    /// Whether it uses TLS on a node that has a certificate.
    #[must_use]
    pub fn has_tls(&self) -> bool {
        let mut methods = self.methods.iter().flatten();
        self.methods.is_none() || methods.any(|it| *it != Method::Plaintext)
    }

    #[must_use]
    pub fn accepts(&self, method: Method, security: &Security) -> bool {
        match &self.methods {
            Some(methods) => methods.contains(&method),
            None => method != Method::Plaintext || security.accepts_plaintext(),
        }
    }

    /// The configuration for its next TLS connection. It asks for a certificate only if that is a login.
    pub(crate) fn server_config(&self, security: &Security) -> Option<Arc<ServerConfig>> {
        let mut config = security.server_config().filter(|_| self.has_tls())?;
        if !self.accepts(Method::Certificate, security) {
            let builder = ServerConfig::builder_with_provider(Arc::clone(config.crypto_provider()));
            let builder = builder.with_safe_default_protocol_versions().expect("the node has them");
            let mut own =
                builder.with_no_client_auth().with_cert_resolver(Arc::clone(&config.cert_resolver));
            own.session_storage = Arc::clone(&config.session_storage);
            own.send_tls13_tickets = config.send_tls13_tickets;
            config = Arc::new(own);
        }
        if let Some(certificate) = &self.certificate {
            Arc::make_mut(&mut config).cert_resolver = Arc::clone(certificate);
        }
        Some(config)
    }
}
