//! Verifies the certificates of both ends of a connection, by the time that the node's peers confirm.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringwood_core::catalog::access::Principal;
use ringwood_core::clocks::CertificateTimes;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};

use super::certificate;
use crate::clock::NodeClocks;
use crate::threading::lock;

/// The time for certificates. It is this machine's until a node starts with these credentials.
#[derive(Clone, Debug, Default)]
pub(super) struct CertificateClock(Arc<Mutex<NodeClocks>>);

impl CertificateClock {
    pub(super) fn set(&self, clocks: NodeClocks) {
        *lock(&self.0) = clocks;
    }

    /// Runs `verify` at each time at which the certificate may be valid, until it succeeds.
    pub(super) fn verify<T, E>(
        &self,
        leaf: &CertificateDer<'_>,
        verify: impl Fn(UnixTime) -> Result<T, E>,
    ) -> Result<T, E> {
        let CertificateTimes { for_users, for_nodes } = lock(&self.0).certificate_times();
        let verify_at = |millis| verify(UnixTime::since_unix_epoch(Duration::from_millis(millis)));
        match verify_at(for_users) {
            Err(_) if for_nodes != for_users && is_node(leaf) => verify_at(for_nodes),
            result => result,
        }
    }
}

fn is_node(leaf: &CertificateDer<'_>) -> bool {
    matches!(certificate::principal(leaf), Ok(Principal::Node(_)))
}

/// Verifies that the called end of a connection is a node of the cluster.
#[derive(Debug)]
pub(super) struct NodeVerifier {
    pub(super) clock: CertificateClock,
    pub(super) roots: Arc<RootCertStore>,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
    /// False between nodes. They check each other's node names, and their addresses may change.
    pub(super) checks_host: bool,
}

impl ServerCertVerifier for NodeVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(leaf)?;
        self.clock.verify(leaf, |now| {
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &self.roots,
                intermediates,
                now,
                self.algorithms.all,
            )
        })?;
        if !is_node(leaf) {
            return Err(CertificateError::ApplicationVerificationFailure.into());
        }
        if self.checks_host {
            verify_server_name(&parsed, host)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Verifies the calling end of a connection.
#[derive(Debug)]
pub(super) struct CallerVerifier {
    pub(super) clock: CertificateClock,
    pub(super) inner: Arc<dyn ClientCertVerifier>,
}

impl ClientCertVerifier for CallerVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.inner.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.clock.verify(leaf, |now| self.inner.verify_client_cert(leaf, intermediates, now))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}
