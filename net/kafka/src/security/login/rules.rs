//! What a client is told about its login; no I/O.

use super::Refusal;
use crate::port::Method;
use crate::wire::Code;

/// The audit trail has these causes. A client is told none of them, so that it cannot search for users.
const UNKNOWN_USER: &str = "wrong user name: there is no such user";
const NO_PASSWORD: &str = "wrong user name or mechanism: the user has no such password";
const WRONG_PASSWORD: &str = "wrong password";

/// The state of a connection that asks for a mechanism.
#[derive(Clone, Copy, Default)]
pub(super) struct Asker {
    pub(super) is_encrypted: bool,
    /// The node has an OAuth provider.
    pub(super) has_tokens: bool,
    /// It has asked before.
    pub(super) has_begun: bool,
    /// It has logged in with a token.
    pub(super) is_renewal: bool,
}

impl Asker {
    /// Whether it could use a method that its port accepts.
    pub(super) fn may_use(self, method: Method) -> bool {
        match method {
            Method::Oauth => self.is_encrypted && self.has_tokens,
            Method::Plain => self.is_encrypted && !self.is_renewal,
            _ => !self.is_renewal,
        }
    }

    /// The answer to SaslHandshake. `chosen` is the port's method for the mechanism that it names.
    pub(super) fn shake_hands(
        self,
        version: i16,
        chosen: Option<Method>,
    ) -> Result<(), (Code, &'static str)> {
        let unsupported = |cause| Err((Code::UnsupportedSaslMechanism, cause));
        match chosen {
            _ if self.has_begun && !self.is_renewal => {
                Err((Code::IllegalSaslState, "it began a second SASL exchange"))
            }
            // Version 0 continues outside the Kafka protocol.
            _ if version == 0 => {
                Err((Code::UnsupportedVersion, "its SASL handshake is from before Kafka 1.0"))
            }
            Some(method) if self.may_use(method) => Ok(()),
            Some(_) if !self.is_encrypted => unsupported("its SASL mechanism needs TLS"),
            Some(_) if self.is_renewal => unsupported("it changed its SASL mechanism"),
            _ => unsupported("the listener does not accept its SASL mechanism"),
        }
    }
}

/// Why a password has failed.
pub(super) fn password_failure(has_user: bool, has_password: bool) -> &'static str {
    match (has_user, has_password) {
        (false, _) => UNKNOWN_USER,
        (true, false) => NO_PASSWORD,
        (true, true) => WRONG_PASSWORD,
    }
}

/// The message of a failed SaslAuthenticate. `None` closes the connection.
pub(super) fn told(refusal: Refusal) -> Option<&'static str> {
    match refusal {
        Refusal::Final(UNKNOWN_USER | NO_PASSWORD | WRONG_PASSWORD) => {
            Some("wrong user name or password")
        }
        Refusal::Final(cause) => Some(cause),
        Refusal::Temporary(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_handshake_has_its_code_and_its_cause() {
        let asker = |state: &str| Asker {
            is_encrypted: state.contains("tls"),
            has_tokens: state.contains("provider"),
            has_begun: state.contains("begun"),
            is_renewal: state.contains("token"),
        };
        let [scram, plain, oauth] = [Method::Scram, Method::Plain, Method::Oauth].map(Some);
        let unsupported = |cause| Some((Code::UnsupportedSaslMechanism, cause));
        for (state, version, chosen, expected) in [
            ("", 1, scram, None),
            ("", 1, plain, unsupported("needs TLS")),
            ("provider", 1, oauth, unsupported("needs TLS")),
            ("tls", 1, plain, None),
            ("tls", 1, oauth, unsupported("does not accept")),
            ("tls", 1, None, unsupported("does not accept")),
            ("tls", 0, plain, Some((Code::UnsupportedVersion, "Kafka 1.0"))),
            ("tls begun", 1, plain, Some((Code::IllegalSaslState, "second"))),
            ("tls provider begun token", 1, oauth, None),
            ("tls provider begun token", 1, scram, unsupported("changed")),
        ] {
            let found = asker(state).shake_hands(version, chosen).err();
            let is_right = match (found, expected) {
                (Some(found), Some((code, cause))) => found.0 == code && found.1.contains(cause),
                (found, expected) => found == expected,
            };
            assert!(is_right, "{state}, {chosen:?}: {found:?}");
        }
    }

    #[test]
    fn only_the_audit_trail_learns_why_a_password_has_failed() {
        let causes =
            [(false, false), (true, false), (true, true)].map(|it| password_failure(it.0, it.1));
        assert!(causes[0] != causes[1] && causes[1] != causes[2]);
        assert_eq!(causes.map(|it| told(it.into())), [Some("wrong user name or password"); 3]);
    }
}
