//! A certificate, its key and the trusted CAs, loaded from files that may be replaced.

use std::fmt;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ringwood_core::catalog::Expiries;
use ringwood_core::catalog::access::Principal;
use rustls::client::Resumption;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CipherSuite, ClientConfig, ClientConnection, Error, RootCertStore, ServerConfig};

use super::served::{self, Flaw, Trust};
use super::session::{Expected, Revoked};
use super::verifier::{CallerVerifier, CertificateClock, NodeVerifier};
use super::{NODE_UNIT, Session, certificate, explain, pem};
use crate::clock::NodeClocks;
use crate::threading::lock;

/// How often the files are read again.
pub(super) const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

const UNSUPPORTED_KEY: &str = "the key is damaged or not supported; use ECDSA P-256 or P-384, Ed25519, or RSA of 2048 to 4096 bits";

/// A file that cannot be used. The message names it, the cause and a fix.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {cause}", path.display())]
pub struct TlsError {
    pub(crate) path: PathBuf,
    pub(crate) cause: String,
}

/// The TLS credentials of a node or client. Cheap to clone.
///
/// New connections use replaced files after about a second. While the files are invalid, the previous
/// ones stay in use.
#[derive(Clone)]
pub struct Tls(Arc<Shared>);

struct Shared {
    /// The CA, certificate and key.
    paths: [PathBuf; 3],
    /// Whether one of them is a pipe, which gives its contents only once.
    has_pipe: bool,
    loaded: Mutex<Arc<Loaded>>,
    read_at: Mutex<Instant>,
    revoked: Arc<Mutex<Revoked>>,
    /// Counts the reloads that have removed a CA.
    removal_count: AtomicU64,
    clock: CertificateClock,
}

struct Loaded {
    contents: [Vec<u8>; 3],
    chain: Vec<CertificateDer<'static>>,
    /// What clients verify a node's chain with.
    callees: Arc<NodeVerifier>,
    principal: Principal,
    expiries: Expiries,
    /// The hash of each CA, and a verifier that trusts only that CA.
    authorities: Vec<(u128, Arc<dyn ClientCertVerifier>)>,
    /// Whether these CAs accepted the certificate from a caller when it was loaded.
    as_caller: Result<(), TlsError>,
    /// For the node's own port, where a client needs a certificate.
    server: Arc<ServerConfig>,
    /// For other ports, where it may log in afterwards.
    listener: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Tls").field(&self.0.paths).finish()
    }
}

impl Tls {
    /// Reads PEM files: one or more CA certificates; a certificate, followed by any intermediates; and
    /// its unencrypted key (PKCS #8, PKCS #1 or SEC 1).
    ///
    /// # Errors
    /// If a file is unreadable or invalid. A node's certificate must also be current and from these CAs.
    pub fn load(
        ca: impl Into<PathBuf>,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> Result<Self, TlsError> {
        let paths = [ca.into(), certificate.into(), key.into()];
        let clock = CertificateClock::default();
        let loaded = Loaded::parse(&paths, read(&paths)?, &clock)?;
        Ok(Self(Arc::new(Shared {
            has_pipe: !paths.iter().all(|it| it.is_file()),
            paths,
            loaded: Mutex::new(Arc::new(loaded)),
            read_at: Mutex::new(Instant::now()),
            revoked: Arc::default(),
            removal_count: AtomicU64::new(0),
            clock,
        })))
    }

    /// From now on, certificates are verified by this node's time.
    pub(super) fn set_clocks(&self, clocks: NodeClocks) {
        self.0.clock.set(clocks);
    }

    /// The node or user that the certificate names.
    #[must_use]
    pub fn principal(&self) -> Principal {
        self.loaded().principal.clone()
    }

    fn loaded(&self) -> Arc<Loaded> {
        Arc::clone(&lock(&self.0.loaded))
    }

    pub(super) fn server_config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.loaded().server)
    }

    pub(super) fn listener_config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.loaded().listener)
    }

    /// Verifies the chain in use as a start would, which cannot ask the peers for the time.
    pub(super) fn verify_by_own_clock(&self) -> Result<(), Flaw> {
        self.loaded().verify(None, &CertificateClock::default())
    }

    pub(super) fn has_pipe(&self) -> bool {
        self.0.has_pipe
    }

    /// Checks that the certificate is this node's.
    pub(crate) fn check_node(&self, name: &str) -> Result<(), TlsError> {
        check_principal(&self.0.paths[1], &self.principal(), &Principal::Node(name.to_owned()))
    }

    /// Makes new connections refuse the servers with these certificates. Returns whether they have changed.
    pub(super) fn set_revoked(&self, revoked: &Revoked) -> bool {
        std::mem::replace(&mut *lock(&self.0.revoked), Arc::clone(revoked)) != *revoked
    }

    /// The hash of a trusted CA that vouches for a caller's certificates now, or when the first one expired.
    pub(super) fn authority(&self, chain: &[CertificateDer<'_>], expires_at: i64) -> Option<u128> {
        let (leaf, intermediates) = chain.split_first()?;
        let end = UnixTime::since_unix_epoch(Duration::from_secs(expires_at.cast_unsigned()));
        let loaded = self.loaded();
        let found = loaded.authorities.iter().find(|(_, verifier)| {
            let verify =
                |now: UnixTime| verifier.verify_client_cert(leaf, intermediates, now.min(end));
            self.0.clock.verify(leaf, verify).is_ok()
        });
        found.map(|(hash, _)| *hash)
    }

    pub(super) fn trusts(&self, authority: u128) -> bool {
        lock(&self.0.loaded).trusts(authority)
    }

    pub(super) fn removal_count(&self) -> u64 {
        self.0.removal_count.load(Ordering::Acquire)
    }

    /// Reads the files again, and returns whether they have changed. They must not cut off the clients of
    /// an advertised address.
    pub(super) fn reload(&self, advertised: &[String]) -> Result<bool, TlsError> {
        let (contents, old) = (read(&self.0.paths)?, self.loaded());
        if contents == old.contents {
            return Ok(false);
        }
        let new = Loaded::parse(&self.0.paths, contents, &self.0.clock)?;
        check_principal(&self.0.paths[1], &new.principal, &old.principal)?;
        let clock = &self.0.clock;
        for address in advertised {
            let address = Some(address.as_str());
            served::check_renewal(&old.verify(address, clock), new.verify(address, clock))
                .map_err(|flaw| at(self.path())(flaw.to_string()))?;
        }
        let is_removal = old.authorities.iter().any(|(hash, _)| !new.trusts(*hash));
        *lock(&self.0.loaded) = Arc::new(new);
        self.0.removal_count.fetch_add(is_removal.into(), Ordering::Release);
        Ok(true)
    }

    /// Starts a node's connection to the node of this name, or to any node.
    pub(crate) fn connect_peer(&self, name: Option<&str>) -> Session {
        let expected = Expected {
            principal: name.map(|it| Principal::Node(it.to_owned())),
            revoked: Arc::clone(&self.0.revoked),
        };
        Session::client(self.start(any_host()), Some(expected))
    }

    fn start(&self, host: ServerName<'static>) -> ClientConnection {
        ClientConnection::new(Arc::clone(&self.loaded().client), host)
            .expect("the configuration is valid")
    }
}

#[doc(hidden)]
impl Tls {
    /// When the certificate and its CA expire.
    #[must_use]
    pub fn expiries(&self) -> Expiries {
        self.loaded().expiries
    }

    /// Checks that a certificate is current and from the trusted CAs, before it and its key are in their files.
    pub fn verify_new(paths: &[PathBuf; 3], certificate: &str, key: &str) -> Result<(), TlsError> {
        let ca = pem::read(&paths[0]).map_err(at(&paths[0]))?;
        let contents = [ca, certificate.into(), key.into()];
        Loaded::parse(paths, contents, &CertificateClock::default())?.as_caller
    }

    /// Verifies the chain in use, as a client of `HOST:PORT` would now.
    pub fn verify(&self, address: Option<&str>) -> Result<(), Flaw> {
        self.loaded().verify(address, &self.0.clock)
    }

    /// The certificate's file.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0.paths[1]
    }

    /// Starts a client's connection to `HOST:PORT`.
    pub fn connect(&self, address: &str) -> std::io::Result<Session> {
        if matches!(self.loaded().principal, Principal::Node(_)) {
            return Ok(self.connect_peer(None));
        }
        let mut read_at = lock(&self.0.read_at);
        if read_at.elapsed() >= RELOAD_INTERVAL {
            *read_at = Instant::now();
            // A client has nowhere to report this. An outdated certificate fails the handshake.
            let _ = self.reload(&[]);
        }
        let host = ServerName::try_from(served::host_of(address).to_owned())
            .map_err(std::io::Error::other)?;
        Ok(Session::client(self.start(host), None))
    }
}

/// For connections whose host is not checked. An IP address is not sent in the handshake.
fn any_host() -> ServerName<'static> {
    Ipv4Addr::UNSPECIFIED.into()
}

fn at<E: Into<String>>(path: &Path) -> impl Fn(E) -> TlsError {
    |cause| TlsError { path: path.to_owned(), cause: cause.into() }
}

fn read(paths: &[PathBuf; 3]) -> Result<[Vec<u8>; 3], TlsError> {
    let [ca, certificate, key] = paths.each_ref().map(|path| pem::read(path).map_err(at(path)));
    // The other two paths are often derived from the certificate's.
    let certificate = certificate?;
    Ok([ca?, certificate, key?])
}

fn check_principal(path: &Path, found: &Principal, expected: &Principal) -> Result<(), TlsError> {
    let fix = match expected {
        _ if found == expected => return Ok(()),
        Principal::Node(name) => format!(
            "use one from 'ringwood cert issue --node {name}', or with OU={NODE_UNIT} and CN={name}"
        ),
        _ => "keep the name when you renew it".into(),
    };
    Err(at(path)(format!("the certificate is for {found}, not {expected}; {fix}")))
}

fn trust(verifier: &NodeVerifier) -> Trust<'_> {
    Trust { roots: &verifier.roots, algorithms: verifier.algorithms }
}

impl Loaded {
    fn trusts(&self, authority: u128) -> bool {
        self.authorities.iter().any(|(hash, _)| *hash == authority)
    }

    fn verify(&self, address: Option<&str>, clock: &CertificateClock) -> Result<(), Flaw> {
        clock.verify(&self.chain[0], |now| {
            served::verify(&self.chain, Some(trust(&self.callees)), address, now)
        })
    }

    fn parse(
        [ca_path, path, key_path]: &[PathBuf; 3],
        contents: [Vec<u8>; 3],
        clock: &CertificateClock,
    ) -> Result<Self, TlsError> {
        let chain = pem::certificates(&contents[1]).map_err(at(path))?;
        let (leaf, intermediates) = chain.split_first().expect("there is at least one");
        certificate::check_leaf(leaf).map_err(at(path))?;
        let (principal, own) = certificate::holder(leaf).map_err(at(path))?;
        let validity = certificate::validity(leaf).map_err(at(path))?;

        let mut roots = RootCertStore::empty();
        let authorities = pem::certificates(&contents[0]).map_err(at(ca_path))?;
        for root in &authorities {
            certificate::check_authority(root).map_err(at(ca_path))?;
            roots.add(root.clone()).map_err(|error| at(ca_path)(error.to_string()))?;
        }
        let roots = Arc::new(roots);

        #[allow(
            deprecated,
            reason = "ring has no post-quantum key exchange, but builds with a C compiler alone"
        )]
        let mut provider = rustls::crypto::ring::default_provider();
        // The fastest suite on processors with AES instructions.
        provider
            .cipher_suites
            .sort_by_key(|it| it.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
        let provider = Arc::new(provider);
        let invalid = |error| match error {
            Error::InvalidCertificate(error) => {
                at(path)(format!("the certificate {}", explain::certificate_problem(&error)))
            }
            Error::InconsistentKeys(_) => {
                at(key_path)(format!("this is not the key of {}; give its own key", path.display()))
            }
            _ => at(key_path)(UNSUPPORTED_KEY),
        };
        let key = pem::private_key(&contents[2]).map_err(at(key_path))?;
        let key = CertifiedKey::from_der(chain.clone(), key, &provider).map_err(invalid)?;
        let key = Arc::new(SingleCertAndKey::from(key));

        let is_node = matches!(principal, Principal::Node(_));
        let callers =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
        let [callers, optional_callers] = [callers.clone(), callers.allow_unauthenticated()]
            .map(|builder| builder.build().expect("there is a root"))
            .map(|inner| Arc::new(CallerVerifier { clock: clock.clone(), inner }));
        let callees = Arc::new(NodeVerifier {
            clock: clock.clone(),
            roots,
            algorithms: provider.signature_verification_algorithms,
            checks_host: !is_node,
        });
        let as_caller = callers.verify_client_cert(leaf, intermediates, UnixTime::now());
        let as_caller = as_caller.map(drop).map_err(invalid);
        if is_node {
            clock
                .verify(leaf, |now| served::verify(&chain, Some(trust(&callees)), None, now))
                .map_err(|flaw| at(path)(flaw.to_string()))?;
            as_caller.clone()?;
        }

        let validity_of = |it: &CertificateDer<'_>| certificate::validity(it).ok();
        let (mut verifiers, mut issuers) = (Vec::new(), Vec::new());
        for root in &authorities {
            let mut only = RootCertStore::empty();
            only.add_parsable_certificates([root.clone()]);
            let verifier =
                WebPkiClientVerifier::builder_with_provider(only.into(), Arc::clone(&provider));
            let verifier = verifier.build().expect("the root was added before");
            // While a CA is replaced or renewed, the file also has roots whose expiry does not matter.
            let verify = |now| verifier.verify_client_cert(leaf, intermediates, now);
            if clock.verify(leaf, verify).is_ok() {
                issuers.extend(validity_of(root));
            }
            verifiers.push((certificate::authority(root).map_err(at(ca_path))?, verifier));
        }
        let root = issuers.into_iter().max_by_key(|(_, end)| *end);
        let mut expiries =
            Expiries::new(validity, intermediates.iter().filter_map(validity_of).chain(root));
        expiries.own.id = Some(own.id);

        let [server, listener] = [callers, optional_callers].map(|callers| {
            let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
                .with_safe_default_protocol_versions()
                .expect("the provider supports them")
                .with_client_cert_verifier(callers)
                .with_cert_resolver(key.clone());
            // A resumed session would skip the check of the client's certificate.
            server.session_storage = Arc::new(NoServerSessionStorage {});
            server.send_tls13_tickets = 0;
            Arc::new(server)
        });
        let mut client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .expect("the provider supports it")
            .dangerous()
            .with_custom_certificate_verifier(callees.clone())
            .with_client_cert_resolver(key);
        client.resumption = Resumption::disabled();
        Ok(Self {
            contents,
            chain,
            callees,
            principal,
            expiries,
            authorities: verifiers,
            as_caller,
            server,
            listener,
            client: Arc::new(client),
        })
    }
}
