//! What a node has found wrong with itself: flaws in the certificates that it serves, and whatever would
//! stop its next start.
//!
//! A node whose own chain is invalid is unfit to lead. A flaw of one port proves less, because its clients may
//! use another name or may not exist. It makes the node unfit only if the port's clients all refuse it, and
//! most other nodes have no flaw.

use std::collections::BTreeMap;
use std::{fmt, io};

use rustls::Error;
use serde::{Deserialize, Serialize};

use super::served::Flaw;
use super::{Security, Tls, TlsError};
use crate::threading::lock;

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
}

/// The answer to `Local::SelfCheck`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Findings {
    /// The ports whose certificate has a flaw, even if their clients accept it.
    pub flaw_count: usize,
    /// The flaws that no client has accepted.
    pub warnings: Vec<String>,
    /// Why the node would not start again, or would start with files that it has refused.
    pub start_problems: Vec<String>,
}

/// What a port's clients have made of its flaw. It only moves down this list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Reception {
    Untried,
    Refused,
    Accepted,
}

#[derive(Debug)]
struct PortFlaw {
    text: String,
    reception: Reception,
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
    fn refused_flaw(&self) -> Option<&PortFlaw> {
        self.flaws.values().find(|it| it.reception == Reception::Refused)
    }

    fn alarm(&self) -> Option<String> {
        let cause = match (&self.invalid, self.refused_flaw()) {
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
        let flaw = PortFlaw { text: text.to_owned(), reception: Reception::Untried };
        self.flaws.insert(port.clone(), flaw);
        true
    }

    fn note(&mut self, port: &PortName, reception: Reception) {
        if let Some(flaw) = self.flaws.get_mut(port) {
            flaw.reception = flaw.reception.max(reception);
        }
    }
}

#[doc(hidden)]
impl Security {
    /// Records the `HOST:PORT` of a port that shows the node's own certificate.
    pub fn advertise(&self, port: PortName, address: String) {
        lock(&self.0.self_check).advertised.insert(port, address);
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
        let error = failure.and_then(|it| it.get_ref()?.downcast_ref::<Error>());
        // A client sends its own certificate only after it has accepted the server's.
        let has_answered =
            matches!(error, Some(Error::InvalidCertificate(_) | Error::NoCertificatesPresented));
        if failure.is_none() {
            lock(&self.0.self_check).note(port, Reception::Accepted);
        } else if !has_answered {
            lock(&self.0.self_check).note(port, Reception::Refused);
        }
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
        let unaccepted = state.flaws.values().filter(|it| it.reception != Reception::Accepted);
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
        lock(&self.0.self_check).alarm()
    }

    pub(crate) fn has_refused_flaw(&self) -> bool {
        lock(&self.0.self_check).refused_flaw().is_some()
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

    #[test]
    fn a_flaw_raises_an_alarm_only_if_clients_refuse_it_and_other_nodes_lack_it() {
        use Reception::{Accepted, Refused};
        for (receptions, is_exception, has_alarm) in [
            (&[][..], true, false),
            (&[Refused], false, false),
            (&[Refused], true, true),
            (&[Refused, Accepted], true, false),
            (&[Accepted, Refused], true, false),
        ] {
            let mut state = State { is_exception, ..State::default() };
            // What clients made of an earlier certificate does not count.
            state.note(&PortName::Node, Accepted);
            assert!(state.set_flaw(&PortName::Node, Some("no host")));
            for reception in receptions {
                state.note(&PortName::Node, *reception);
                assert!(!state.set_flaw(&PortName::Node, Some("no host")));
            }
            assert_eq!(state.alarm().is_some(), has_alarm, "{receptions:?}");
            state.set_flaw(&PortName::Node, None);
            assert_eq!(state.alarm(), None);
        }
    }
}
