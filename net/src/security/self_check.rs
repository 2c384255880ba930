//! What a node has found wrong with itself: flaws in the certificates that it serves, and whatever would
//! stop its next start.
//!
//! A node whose own chain is invalid is unfit to lead. A flaw of one port proves less, because its clients may
//! use another name or may not exist. It makes the node unfit only while clients refuse it, and most other
//! nodes have no flaw. Only a client's TLS alert about the certificate is a refusal. A health check sends none.

use std::collections::BTreeMap;
use std::{fmt, io};

use ringwood_core::id::Nanos;
use rustls::{AlertDescription as Alert, Error};
use serde::{Deserialize, Serialize};

use super::served::Flaw;
use super::{Security, Tls, TlsError};
use crate::clock;
use crate::threading::lock;

/// A client's refusal or acceptance counts for this long. Clients rarely connect to an unfit node, so only leading again
/// can show whether they still refuse it.
const EVIDENCE_TTL: Nanos = Nanos::from_millis(600_000);

/// A port whose address clients are told.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PortName {
    Node,
    /// With the listener's name.
    Kafka(String),
}

impl fmt::Display for PortName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node => f.write_str("the node's port"),
            Self::Kafka(name) => write!(f, "Kafka listener '{name}'"),
        }
    }
}

/// The files that a problem is about. Each source has at most one problem.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    Tls,
    /// With the name of a Kafka listener that has its own certificate.
    Listener(String),
    Settings,
    /// A start has only this machine's clock, and not yet the peers'.
    Clock,
}

/// The answer to `Local::SelfCheck`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Findings {
    /// The ports whose certificate has a flaw, even if their clients accept it.
    pub flaw_count: usize,
    /// The flaws, except those that clients accept.
    pub warnings: Vec<String>,
    /// Why the node would not start again, or would start with files that it has refused.
    pub start_problems: Vec<String>,
}

#[derive(Debug)]
struct PortFlaw {
    text: String,
    /// When a client last refused the certificate, and when one last accepted it.
    refused_at: Option<Nanos>,
    accepted_at: Option<Nanos>,
}

impl PortFlaw {
    fn is_accepted(&self, now: Nanos) -> bool {
        self.accepted_at.is_some_and(|at| now.since(at) < EVIDENCE_TTL)
    }

    fn is_refused(&self, now: Nanos) -> bool {
        self.refused_at.is_some_and(|at| now.since(at) < EVIDENCE_TTL) && !self.is_accepted(now)
    }
}

/// Whether a handshake has failed because the client refuses a certificate whose CA it trusts.
fn is_refusal(failure: &io::Error) -> bool {
    let Some(Error::AlertReceived(alert)) = failure.get_ref().and_then(|it| it.downcast_ref())
    else {
        return false;
    };
    matches!(
        alert,
        Alert::BadCertificate
            | Alert::CertificateUnknown
            | Alert::CertificateExpired
            | Alert::UnsupportedCertificate
    )
}

#[derive(Debug, Default)]
pub(super) struct State {
    /// The addresses of the ports that show the node's own certificate.
    advertised: BTreeMap<PortName, String>,
    /// Why the node's own chain is invalid on every port.
    invalid: Option<String>,
    flaws: BTreeMap<PortName, PortFlaw>,
    /// Whether most other nodes have no flaw.
    is_exception: bool,
    start_problems: BTreeMap<Source, String>,
}

impl State {
    fn refused_flaw(&self, now: Nanos) -> Option<&PortFlaw> {
        self.flaws.values().find(|it| it.is_refused(now))
    }

    fn alarm(&self, now: Nanos) -> Option<String> {
        let cause = match (&self.invalid, self.refused_flaw(now)) {
            (Some(cause), _) => cause,
            (None, Some(flaw)) if self.is_exception => &flaw.text,
            _ => return None,
        };
        Some(format!("clients refuse this node: {cause}"))
    }

    /// Returns whether the flaw is new.
    fn set_flaw(&mut self, port: &PortName, text: Option<&str>) -> bool {
        let Some(text) = text else {
            self.flaws.remove(port);
            return false;
        };
        if self.flaws.get(port).is_some_and(|it| it.text == text) {
            return false;
        }
        let flaw = PortFlaw { text: text.to_owned(), refused_at: None, accepted_at: None };
        self.flaws.insert(port.clone(), flaw);
        true
    }

    fn on_handshake(&mut self, now: Nanos, port: &PortName, failure: Option<&io::Error>) {
        let Some(flaw) = self.flaws.get_mut(port) else {
            return;
        };
        match failure {
            Some(failure) if is_refusal(failure) => flaw.refused_at = Some(now),
            // A native client can use a node by any name. A Kafka client uses another name only to bootstrap.
            None if *port == PortName::Node => flaw.accepted_at = Some(now),
            _ => {}
        }
    }
}

#[doc(hidden)]
impl Security {
    /// Records the `HOST:PORT` of a port that shows the node's own certificate.
    pub fn advertise(&self, port: PortName, address: String) {
        let known = lock(&self.0.self_check).advertised.insert(port, address.clone());
        // The other nodes must not take this one for flawless in the meantime.
        if known != Some(address)
            && let Some(tls) = &self.0.tls
        {
            self.verify_own(tls);
        }
    }

    /// Records the verdict on the certificate that a port shows, and logs a new flaw.
    pub fn set_flaw(&self, port: &PortName, flaw: Option<String>) {
        let text = flaw.map(|it| format!("{port}: {it}"));
        let is_new = lock(&self.0.self_check).set_flaw(port, text.as_deref());
        if is_new && let Some(text) = text {
            self.0.notices.report(format!("warning: {text}"));
        }
    }

    /// Records the end of a handshake with a client that is not a node. Nodes do not check hosts.
    pub fn note_handshake(&self, port: &PortName, failure: Option<&io::Error>) {
        lock(&self.0.self_check).on_handshake(clock::now(), port, failure);
    }

    /// Replaces what these files would do to the next start.
    pub fn set_start_problem(&self, source: Source, problem: Option<String>) {
        let mut state = lock(&self.0.self_check);
        match problem {
            Some(problem) => state.start_problems.insert(source, problem),
            None => state.start_problems.remove(&source),
        };
    }

    #[must_use]
    pub fn findings(&self) -> Findings {
        let state = lock(&self.0.self_check);
        let unaccepted = state.flaws.values().filter(|it| !it.is_accepted(clock::now()));
        let mut findings = Findings {
            flaw_count: state.flaws.len(),
            warnings: unaccepted.map(|it| it.text.clone()).collect(),
            start_problems: state.start_problems.values().cloned().collect(),
        };
        if let Some(cause) = &state.invalid {
            findings.flaw_count += 1;
            if !state.start_problems.contains_key(&Source::Tls) {
                findings.start_problems.push(cause.clone());
            }
        }
        findings
    }

    /// Why the node must hand over its logs.
    #[must_use]
    pub fn certificate_alarm(&self) -> Option<String> {
        lock(&self.0.self_check).alarm(clock::now())
    }

    pub(crate) fn has_refused_flaw(&self) -> bool {
        lock(&self.0.self_check).refused_flaw(clock::now()).is_some()
    }

    /// Records whether most other nodes have no flaw.
    pub(crate) fn set_exception(&self, is_exception: bool) {
        lock(&self.0.self_check).is_exception = is_exception;
    }

    pub(super) fn advertised(&self) -> BTreeMap<PortName, String> {
        lock(&self.0.self_check).advertised.clone()
    }

    /// Verifies the node's own certificate for this moment, and for each port that shows it.
    pub(super) fn verify_own(&self, tls: &Tls) {
        let describe = |flaw: Flaw| {
            TlsError { path: tls.path().to_owned(), cause: flaw.to_string() }.to_string()
        };
        let invalid = tls.verify(None).err().map(describe);
        let is_valid = invalid.is_none();
        lock(&self.0.self_check).invalid = invalid;
        let at_start = tls.verify_by_own_clock().err().filter(|_| is_valid);
        self.set_start_problem(Source::Clock, at_start.map(describe));
        if is_valid {
            for (port, address) in self.advertised() {
                self.set_flaw(&port, tls.verify(Some(&address)).err().map(describe));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn alert(alert: Alert) -> Option<io::Error> {
        Some(io::Error::new(io::ErrorKind::InvalidData, Error::AlertReceived(alert)))
    }

    fn flawed(port: &PortName) -> State {
        let mut state = State { is_exception: true, ..State::default() };
        // What clients made of an earlier certificate does not count.
        state.on_handshake(Nanos(0), port, None);
        assert!(state.set_flaw(port, Some("no host")));
        state
    }

    #[test]
    fn only_an_alert_about_the_certificate_is_a_refusal() {
        for (failure, has_alarm) in [
            (None, false),
            (Some(io::ErrorKind::UnexpectedEof.into()), false),
            (alert(Alert::UnknownCA), false),
            (alert(Alert::ProtocolVersion), false),
            (alert(Alert::BadCertificate), true),
            (alert(Alert::CertificateUnknown), true),
            (alert(Alert::CertificateExpired), true),
        ] {
            let mut state = flawed(&PortName::Node);
            state.on_handshake(Nanos(1), &PortName::Node, failure.as_ref());
            assert!(!state.set_flaw(&PortName::Node, Some("no host")));
            assert_eq!(state.alarm(Nanos(1)).is_some(), has_alarm, "{failure:?}");
            assert_eq!(state.alarm(Nanos(1).after(EVIDENCE_TTL)), None);
            state.is_exception = false;
            assert_eq!(state.alarm(Nanos(1)), None);
        }
    }

    #[test]
    fn a_success_excuses_only_the_native_port_and_only_for_a_time() {
        let refusal = alert(Alert::BadCertificate);
        for (port, is_excused) in [(PortName::Node, true), (PortName::Kafka("a".into()), false)] {
            let mut state = flawed(&port);
            state.on_handshake(Nanos(1), &port, refusal.as_ref());
            state.on_handshake(Nanos(2), &port, None);
            assert_eq!(state.alarm(Nanos(3)).is_none(), is_excused);
            let later = Nanos(2).after(EVIDENCE_TTL);
            state.on_handshake(later, &port, refusal.as_ref());
            assert!(state.alarm(later).is_some());
            state.set_flaw(&port, None);
            assert_eq!(state.alarm(later), None);
        }
    }
}
