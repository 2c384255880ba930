//! TLS and access control. `docs/operate/security.md` describes the certificates and the grants.
//!
//! ```no_run
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! use ringwood_net::security::Tls;
//! use ringwood_net::{Node, client::Client};
//!
//! let tls = Tls::load("certs/ca.crt", "certs/node-1.crt", "certs/node-1.key")?;
//! let node = Node::builder("data").tls(tls).gossip_key_file("certs/gossip.key").start()?;
//!
//! let tls = Tls::load("certs/ca.crt", "certs/alice.crt", "certs/alice.key")?;
//! let client = Client::builder().endpoints(["localhost:7401"]).tls(tls).connect().await?;
//! # Ok(())
//! # }
//! ```

pub(crate) mod acceptor;
#[doc(hidden)]
pub mod audit;
mod certificate;
mod explain;
pub(crate) mod freshness;
#[doc(hidden)]
pub mod pem;
mod revocation;
#[doc(hidden)]
pub mod self_check;
#[doc(hidden)]
pub mod served;
mod session;
mod tls;
mod verifier;

use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ringwood_core::catalog::access::{Certificate, Need, Policy};
#[doc(inline)]
pub use ringwood_core::catalog::access::{Grant, Principal, Resource, Right};
use ringwood_core::catalog::{Expiries, Expiry};
use ringwood_core::gossip::Key;
use ringwood_core::router::guard::Credential;
use rustls::crypto::ring::cipher_suite::TLS13_AES_128_GCM_SHA256;
use rustls::pki_types::CertificateDer;
use rustls::{ServerConfig, ServerConnection};
use tokio::sync::watch;

pub use self::tls::{Tls, TlsError};
#[doc(hidden)]
pub use self::{
    certificate::{NODE_UNIT, check_leaf, distinguished_name, holder},
    explain::{certificate_problem, handshake_failure},
    session::Session,
};
use crate::clock::NodeClocks;
use crate::notices::Notices;
use crate::threading::lock;

/// At most one refused connection is reported in this time.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// How long a request waits for the node to learn of a revocation.
const REVOCATION_WAIT: Duration = Duration::from_secs(2);

/// How strictly a node uses TLS. A running cluster moves through these in order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum TlsMode {
    /// Accepts TLS and plaintext, and connects to other nodes in plaintext.
    Allow,
    /// Accepts TLS and plaintext, and connects to other nodes with TLS.
    Prefer,
    /// Uses only TLS.
    #[default]
    Require,
}

/// A node's current certificate and grants, for listeners that run beside it. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Security(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    tls: Option<Tls>,
    mode: TlsMode,
    policy: Mutex<Arc<Policy>>,
    /// See [`Security::await_policy`].
    is_policy_ready: watch::Sender<bool>,
    freshness: Arc<freshness::Freshness>,
    trail: Mutex<audit::Trail>,
    certificates: revocation::Certificates,
    gossip_key: Option<Key>,
    notices: Notices,
    reported_at: Mutex<Option<Instant>>,
    listener_expiry: Mutex<Option<Expiry>>,
    self_check: Mutex<self_check::State>,
    clocks: NodeClocks,
}

impl Security {
    pub(crate) fn new(
        tls: Option<Tls>,
        mode: TlsMode,
        policy: Arc<Policy>,
        gossip_key: Option<&Key>,
        notices: Notices,
        clocks: NodeClocks,
    ) -> Self {
        if let Some(tls) = &tls {
            tls.set_clocks(clocks.clone());
        }
        let (policy, reported_at) = (Mutex::new(policy), Mutex::default());
        let security = Self(Arc::new(Shared {
            tls,
            mode,
            policy,
            is_policy_ready: watch::Sender::new(false),
            freshness: Arc::default(),
            trail: Mutex::default(),
            certificates: revocation::Certificates::default(),
            gossip_key: gossip_key.cloned(),
            notices,
            reported_at,
            listener_expiry: Mutex::default(),
            self_check: Mutex::default(),
            clocks,
        }));
        security.follow_revocations();
        security
    }

    /// The configuration for the next TLS connection; `None` on a plaintext node. It requests a
    /// client certificate, but does not require one.
    #[must_use]
    pub fn server_config(&self) -> Option<Arc<ServerConfig>> {
        self.0.tls.as_ref().map(Tls::listener_config)
    }

    /// Whether plaintext clients are served. They are [`Principal::Anonymous`].
    #[must_use]
    pub fn accepts_plaintext(&self) -> bool {
        self.0.tls.is_none() || self.0.mode != TlsMode::Require
    }

    /// Whom a client's certificates name. A handshake under [`server_config`](Self::server_config) must
    /// have verified them. A certificate names nobody once it is revoked or its CA is removed, so call this
    /// again for each request.
    #[must_use]
    pub fn principal(&self, chain: &[CertificateDer<'_>]) -> Option<Principal> {
        let (principal, certificate) = self.holder(chain)?;
        let is_void = self.policy().is_revoked(certificate.id) || self.has_lost_ca(&certificate);
        (!is_void).then_some(principal)
    }

    /// Whether the principal has a right on the log, group or lease of this name.
    #[must_use]
    pub fn allows(
        &self,
        principal: &Principal,
        right: Right,
        resource: Resource,
        name: &str,
    ) -> bool {
        self.policy().allows(principal, Need::On(right, resource, name))
    }

    /// Whether the principal may see the nodes, and the names and offsets of the logs.
    #[must_use]
    pub fn allows_status(&self, principal: &Principal) -> bool {
        self.policy().allows(principal, Need::Status)
    }

    /// Whether the principal administers the whole cluster.
    #[must_use]
    pub fn is_admin(&self, principal: &Principal) -> bool {
        self.policy().allows(principal, Need::Admin)
    }

    pub(crate) fn freshness(&self) -> &Arc<freshness::Freshness> {
        &self.0.freshness
    }

    pub(crate) fn is_policy_ready(&self) -> bool {
        *self.0.is_policy_ready.borrow()
    }

    pub(crate) fn set_policy_ready(&self) {
        self.0.is_policy_ready.send_replace(true);
    }

    /// Who a client without TLS is. The shard answers a refused one's hello with the reason.
    fn plaintext_credential(&self) -> Credential {
        match self.accepts_plaintext() {
            true => Credential::Accepted(Principal::Anonymous),
            false => Credential::Plaintext,
        }
    }

    /// Who a client in this process is. With TLS, both sides verify each other in a handshake through memory,
    /// as they would over a socket. `None` if that fails.
    pub(crate) fn identify(
        &self,
        client: Option<Session>,
    ) -> Option<(Credential, Option<Certificate>)> {
        let Some(mut client) = client else {
            return Some((self.plaintext_credential(), None));
        };
        let config = self.0.tls.as_ref()?.server_config();
        let mut server = Session::server(ServerConnection::new(config).ok()?);
        // TLS 1.3 takes two rounds, or three after a retry request.
        for _ in 0..3 {
            server.decrypt(&client.encrypt(&[]), |_| ()).ok()?;
            client.decrypt(&server.encrypt(&[]), |_| ()).ok()?;
        }
        let (principal, certificate) = self.holder(server.peer_certificates())?;
        (client.is_established() && server.is_established())
            .then_some((Credential::Accepted(principal), Some(certificate)))
    }

    pub(crate) fn set_policy(&self, policy: Arc<Policy>) {
        *lock(&self.0.policy) = policy;
        self.follow_revocations();
    }

    /// The credentials for connections to nodes; `None` for plaintext.
    pub(crate) fn dialling(&self) -> Option<&Tls> {
        self.0.tls.as_ref().filter(|_| self.0.mode != TlsMode::Allow)
    }
}

#[doc(hidden)]
impl Security {
    /// What the node knows of the time.
    #[must_use]
    pub fn clocks(&self) -> &NodeClocks {
        &self.0.clocks
    }

    /// When the node's current certificates expire; `None` on a plaintext node.
    #[must_use]
    pub fn expiries(&self) -> Option<Expiries> {
        Some(Expiries {
            listener: *lock(&self.0.listener_expiry),
            ..self.0.tls.as_ref()?.expiries()
        })
    }

    /// Sets [`Expiries::listener`].
    pub fn set_listener_expiry(&self, expiry: Option<Expiry>) {
        *lock(&self.0.listener_expiry) = expiry;
    }

    #[must_use]
    pub fn policy(&self) -> Arc<Policy> {
        Arc::clone(&lock(&self.0.policy))
    }

    /// Waits until a node that has just started knows of the users that changed while it was down, or has
    /// given up on the catalog.
    pub async fn await_policy(&self) {
        let _ = self.0.is_policy_ready.subscribe().wait_for(|it| *it).await;
    }

    /// Call it after reading records for a client, and check its rights afterwards. Returns false if the
    /// records must be withheld, because this node still lacks a revocation that a peer knows.
    pub async fn await_revocations(&self, principal: &Principal) -> bool {
        let freshness = self.freshness();
        if *principal == Principal::Anonymous || !freshness.is_behind() {
            return true;
        }
        let needed = freshness.state().access_revision;
        let wait = freshness.until(|it| it.enforced() >= needed);
        Box::pin(tokio::time::timeout(REVOCATION_WAIT, wait)).await.is_ok()
    }

    /// Whether a peer knows of a revocation that this node lacks.
    #[must_use]
    pub fn lacks_revocations(&self) -> bool {
        self.freshness().is_behind()
    }

    /// The secret from which the SCRAM salts of unknown users are made. It is derived from the gossip key,
    /// which all nodes with TLS share and no user has. Without TLS, anyone may list the users anyway.
    #[must_use]
    pub fn decoy_secret(&self) -> [u8; 32] {
        let key = self.0.gossip_key.as_ref().map_or([0; 32], |key| key.0);
        let suite = TLS13_AES_128_GCM_SHA256.tls13().expect("a TLS 1.3 suite");
        let mut secret = [0; 32];
        suite
            .hkdf_provider
            .extract_from_secret(None, &key)
            .expand_slice(&[b"ringwood scram decoy"], &mut secret)
            .expect("one block of output");
        secret
    }

    /// Tells the operator why a connection was refused, unless one was reported recently.
    pub fn report_refusal(&self, what: &str, from: IpAddr, cause: &str) {
        let mut reported_at = lock(&self.0.reported_at);
        if reported_at.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL) {
            *reported_at = Some(Instant::now());
            self.0.notices.report(format!("refused a {what} from {from}: {cause}"));
        }
    }
}
