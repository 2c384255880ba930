//! Finds out who a connection is: from its certificate, or by SASL.

mod messages;
mod rules;
pub(crate) mod turns;

use std::cell::Cell;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kafka_protocol::messages::{ApiKey, SaslAuthenticateResponse, SaslHandshakeResponse};
use ringwood_core::catalog::access::{Policy, TOKEN_USER_PREFIX};
use ringwood_net::security::audit::Kind;
use ringwood_net::security::{Principal, distinguished_name};
use tokio::time::sleep;
use tokio_rustls::rustls::pki_types::CertificateDer;

use self::rules::Asker;
use super::Gate;
use crate::Counted;
use crate::budget::{Charge, Owner};
use crate::port::{Method, Port};
use crate::security::access::{Proof, User, actor};
use crate::security::scram::{self, Challenge, MECHANISMS, Mechanism};
use crate::wire::request::Sasl;
use crate::wire::{Code, text};

const NO_LOGIN: &str = "it did not authenticate in a way that the listener accepts; see --kafka-listener-logins, and the client's security.protocol";
/// Slows down a client that retries at once. Kafka waits as long.
const FAILURE_DELAY: Duration = Duration::from_millis(100);
/// The Java client counts a session in nanoseconds, which must not overflow.
const SESSION_MAX: Duration = Duration::from_secs(30 * 24 * 3600);
/// The bytes that a held connection may deliver after its token has expired. They may have waited in the socket buffers.
const LATE_SIZE_MAX: usize = 16 << 20;

/// Verifies the tokens of SASL/OAUTHBEARER.
pub trait Tokens: std::fmt::Debug + Send + Sync {
    /// The token's subject, and how long it remains valid. It must not wait for the network.
    fn verify(&self, token: &str) -> Result<(String, Duration), Refusal>;
}

/// Why a login has failed. It names no user, because people sometimes type a password there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The client is told. The Java client then gives up.
    Final(&'static str),
    /// The connection is closed without a reply, so that the client tries again.
    Temporary(&'static str),
}

impl From<&'static str> for Refusal {
    fn from(cause: &'static str) -> Self {
        Self::Final(cause)
    }
}

enum Step {
    Start,
    Scram(Mechanism),
    Challenged(Box<Challenge>),
    Password,
    Token,
    Done,
}

impl Step {
    fn method(&self) -> Option<Method> {
        match self {
            Self::Scram(_) | Self::Challenged(_) => Some(Method::Scram),
            Self::Password => Some(Method::Plain),
            Self::Token => Some(Method::Oauth),
            Self::Start | Self::Done => None,
        }
    }
}

/// The authentication state of one connection.
pub(crate) struct Login<'a> {
    gate: &'a Gate,
    pub(crate) peer: IpAddr,
    pub(crate) port: Arc<Port>,
    pub(crate) is_encrypted: bool,
    /// See [`User::has_exact_epochs`].
    pub(crate) has_exact_epochs: bool,
    /// The user and its connection slot, or why the connection is not served. A SASL login takes
    /// precedence over a certificate.
    admitted: Result<(User, Charge), &'static str>,
    /// Who it says that it is, and that user's serial number when its credentials were looked up.
    claimed: Option<Principal>,
    serial: Option<u64>,
    proof: Proof,
    /// Whether that user has the password that it is asked for.
    has_password: bool,
    /// A SASL exchange has begun, and the audit trail lacks its outcome.
    is_under_way: Cell<bool>,
    /// When its token expires. It can log in again with a newer one (KIP-368).
    expires_at: Option<Instant>,
    /// How long quotas have held it under that token. Its next login may be that late, behind its other requests.
    pub(crate) held: Duration,
    /// The bytes of its requests after the expiry.
    late_size: usize,
    /// Cleared when it is first admitted.
    is_pending: Rc<Cell<bool>>,
    step: Step,
}

/// The answer to a SASL request.
pub(crate) enum Reply {
    Handshake(SaslHandshakeResponse),
    Authenticate(SaslAuthenticateResponse),
}

impl Reply {
    /// The connection closes after a failure.
    pub(crate) fn is_failure(&self) -> bool {
        match self {
            Self::Handshake(it) => it.error_code != 0,
            Self::Authenticate(it) => it.error_code != 0,
        }
    }
}

impl Drop for Login<'_> {
    fn drop(&mut self) {
        if self.is_under_way.get() {
            self.report("its connection ended, or ran out of time, during its SASL exchange");
        }
    }
}

impl<'a> Login<'a> {
    pub(crate) fn new(
        gate: &'a Gate,
        peer: IpAddr,
        port: Arc<Port>,
        is_pending: Rc<Cell<bool>>,
    ) -> Self {
        Self {
            gate,
            peer,
            port,
            is_encrypted: false,
            has_exact_epochs: false,
            admitted: Err(NO_LOGIN),
            claimed: None,
            serial: None,
            proof: Proof::None,
            has_password: false,
            is_under_way: Cell::new(false),
            expires_at: None,
            held: Duration::ZERO,
            late_size: 0,
            is_pending,
            step: Step::Start,
        }
    }

    pub(crate) fn accept_plaintext(&mut self) {
        self.claimed = Some(Principal::Anonymous);
        let _ = self.admit(None);
    }

    /// A refusal is reported at the first request, because a SASL login may still follow.
    pub(crate) fn accept_certificates(&mut self, chain: &[CertificateDer<'_>]) {
        let (security, Some(leaf)) = (&self.gate.security, chain.first()) else {
            return;
        };
        let Some((mut principal, certificate)) = security.holder(chain) else {
            self.admitted =
                Err("its certificate has no usable common name; its subject needs exactly one CN");
            return;
        };
        let (policy, mut alias) = (security.policy(), None);
        if let Principal::User(name) = &mut principal
            && let Some(mut subject) = distinguished_name(leaf)
        {
            if policy.serial(name).is_none() && policy.serial(&subject).is_some() {
                std::mem::swap(name, &mut subject);
            }
            (self.serial, alias) = (policy.serial(name), Some(Principal::User(subject)));
        }
        (self.claimed, self.proof) = (Some(principal), Proof::Certificate(certificate));
        if self.admit(alias).is_ok() {
            self.report_login(Method::Certificate);
        }
    }

    fn log_out(&mut self) {
        (self.admitted, self.expires_at) = (Err(NO_LOGIN), None);
        (self.claimed, self.serial, self.proof) = (None, None, Proof::None);
    }

    /// An unknown name is not kept for the audit trail, because people sometimes type a password there.
    fn claim(&mut self, policy: &Policy, user: &str, proof: Proof) {
        self.proof = proof;
        self.serial = policy.serial(user);
        self.claimed = self.serial.map(|_| Principal::User(user.into()));
    }

    /// Serves it as the user that it has claimed, and proved, to be. What prevents that may soon change, as
    /// when a program is deployed together with its first ACL, so its client has to try again.
    fn admit(&mut self, alias: Option<Principal>) -> Result<(), Refusal> {
        let (gate, principal) = (self.gate, self.claimed.clone().ok_or(NO_LOGIN)?);
        let user = User::new(
            principal,
            self.serial,
            self.proof.clone(),
            self.peer,
            &self.port,
            &gate.security,
        );
        self.admitted = if let Some(cause) = user.flaw() {
            Err(cause)
        } else if gate.connections.free(&user.owner) == 0 {
            Err("its user has too many connections")
        } else {
            self.is_pending.set(false);
            let slot = gate.connections.charge(&user.owner, 1);
            Ok((user.with_alias(alias), slot))
        };
        self.admitted.as_ref().map(drop).map_err(|cause| Refusal::Temporary(cause))
    }

    fn password_failure(&self) -> &'static str {
        rules::password_failure(self.claimed.is_some(), self.has_password)
    }

    /// Who is charged for its requests; `None` before its login.
    pub(crate) fn owner(&self) -> Option<Owner> {
        Some(self.admitted.as_ref().ok()?.0.owner.clone())
    }

    /// Only a producer's backlog may outlast its token: with `acks=0`, it is never sent again.
    pub(crate) fn on_request(&mut self, head: &[u8], size: usize) {
        if self.expires_at.is_some_and(|it| it <= Instant::now()) {
            let is = |key| head.starts_with(&(key as i16).to_be_bytes());
            if self.late_size >= LATE_SIZE_MAX || !(is(ApiKey::Produce) || is(ApiKey::Metadata)) {
                self.held = Duration::ZERO;
            }
            self.late_size += size;
        }
    }

    /// The user, if its login holds at this moment. Otherwise the connection must be closed.
    pub(crate) fn user(&self) -> Option<&User> {
        let cause = match &self.admitted {
            // As in Kafka, an idle connection stays open, so that its client can still log in again.
            Ok(_) if self.expires_at.is_some_and(|it| it + self.held <= Instant::now()) => {
                self.gate.counters.expired_sessions.fetch_add(1, Ordering::Relaxed);
                "its token has expired, and it did not log in again"
            }
            Ok((user, _)) => match user.flaw() {
                Some(cause) => cause,
                None => return Some(user),
            },
            Err(cause) => cause,
        };
        self.report(cause);
        None
    }

    fn report_login(&self, method: Method) {
        self.is_under_way.set(false);
        let what = format_args!("{} on the listener {}", method.name(), self.port.name);
        self.gate.security.audit(Kind::Login, &actor(self.claimed.as_ref(), self.peer), what);
    }

    pub(crate) fn report(&self, cause: &str) {
        let kind = match self.is_under_way.take() || self.admitted.is_err() {
            true => Kind::FailedLogin,
            false => Kind::Denial,
        };
        self.gate.security.audit(kind, &actor(self.claimed.as_ref(), self.peer), cause);
        self.gate.security.report_refusal("Kafka client", self.peer, cause);
    }

    /// Whether its next request must carry a token.
    pub(crate) fn awaits_token(&self) -> bool {
        matches!(self.step, Step::Token)
    }

    /// The mechanisms of its port, each with its method and its first step.
    fn mechanisms(&self) -> impl Iterator<Item = (&'static str, Method, Step)> {
        let scram = MECHANISMS.iter().map(|it| (it.name, Step::Scram(*it)));
        let all = scram.chain([("PLAIN", Step::Password), ("OAUTHBEARER", Step::Token)]);
        let all = all.filter_map(|(name, step)| Some((name, step.method()?, step)));
        all.filter(|it| self.port.accepts(it.1, &self.gate.security))
    }

    /// `None` closes the connection.
    pub(crate) async fn on_sasl(&mut self, version: i16, request: Sasl) -> Option<Reply> {
        let step = std::mem::replace(&mut self.step, Step::Done);
        let message = match request {
            Sasl::Handshake(name) => return Some(self.shake_hands(version, step, &name)),
            Sasl::Authenticate(message) => message,
        };
        let (counters, method) = (&self.gate.counters, step.method());
        let result = self.authenticate(step, &message).await;
        if let (Some(method), Step::Done) = (method, &self.step) {
            let counts = match result {
                Ok(_) => {
                    self.report_login(method);
                    &counters.logins
                }
                Err(_) => &counters.failed_logins,
            };
            counts[method as usize].fetch_add(1, Ordering::Relaxed);
        }
        let mut response = SaslAuthenticateResponse::default();
        match result {
            Ok(message) => response.auth_bytes = Bytes::from(message),
            Err(refusal @ (Refusal::Final(cause) | Refusal::Temporary(cause))) => {
                self.report(cause);
                self.log_out();
                sleep(FAILURE_DELAY).await;
                response.error_code = Code::SaslAuthenticationFailed.code();
                response.error_message = Some(text(rules::told(refusal)?));
            }
        }
        if let Some(end) = self.expires_at.filter(|_| version >= 1) {
            // Zero would mean that it never ends.
            let left = end.saturating_duration_since(Instant::now());
            response.session_lifetime_ms = left.as_millis().max(1) as i64;
        }
        Some(Reply::Authenticate(response))
    }

    fn shake_hands(&mut self, version: i16, step: Step, name: &str) -> Reply {
        let asker = Asker {
            is_encrypted: self.is_encrypted,
            has_tokens: self.gate.tokens.is_some(),
            has_begun: !matches!(step, Step::Start),
            is_renewal: self.expires_at.is_some(),
        };
        let offered = self.mechanisms().filter(|it| asker.may_use(it.1));
        let mut response = SaslHandshakeResponse::default()
            .with_mechanisms(offered.map(|it| text(it.0)).collect());
        let chosen = self.mechanisms().find(|it| it.0 == name);
        self.is_under_way.set(true);
        match asker.shake_hands(version, chosen.as_ref().map(|it| it.1)) {
            Ok(()) => self.step = chosen.map_or(Step::Done, |it| it.2),
            Err((code, cause)) => {
                self.report(cause);
                response.error_code = code.code();
            }
        }
        if response.error_code != 0 || !asker.is_renewal {
            self.log_out();
        }
        Reply::Handshake(response)
    }

    /// Returns the server's next message.
    async fn authenticate(&mut self, step: Step, message: &[u8]) -> Result<String, Refusal> {
        self.gate.security.await_policy().await;
        let (policy, secret) = (self.gate.security.policy(), self.gate.security.decoy_secret());
        let verifier_of = |it: Mechanism, user: &str| policy.verifier(user, it.name).cloned();
        match step {
            Step::Scram(mechanism) => {
                let verifier_of = |user: &str| {
                    verifier_of(mechanism, user).unwrap_or_else(|| mechanism.decoy(&secret, user))
                };
                let challenge = Challenge::new(mechanism, message, &scram::nonce(), verifier_of)
                    .ok_or("the SCRAM message is malformed")?;
                let proof = Proof::Scram(challenge.verifier.clone());
                self.claim(&policy, &challenge.user, proof);
                self.has_password = policy.verifier(&challenge.user, mechanism.name).is_some();
                let reply = challenge.message.clone();
                self.step = Step::Challenged(Box::new(challenge));
                return Ok(reply);
            }
            Step::Challenged(challenge) => {
                let answer = challenge.parse(message);
                let answer = answer.ok_or("the SCRAM message does not answer the challenge")?;
                let reply = challenge.verify(answer).ok_or(self.password_failure())?;
                self.admit(None)?;
                return Ok(reply);
            }
            Step::Password => {
                let (user, password) = messages::plain(message)
                    .ok_or("the PLAIN message is malformed, or asks to act as another user")?;
                let named = |name: &str| MECHANISMS.into_iter().find(|it| it.name == name);
                let latest = policy.latest_verifier(user);
                let known = latest.and_then(|it| Some((named(&it.mechanism)?, it.clone())));
                self.has_password = known.is_some();
                let [.., usual] = MECHANISMS;
                let (mechanism, verifier) =
                    known.unwrap_or_else(|| (usual, usual.decoy(&secret, user)));
                self.claim(&policy, user, Proof::Plain(verifier.clone()));
                // A login may wait for a while, and must not keep an old catalog's users.
                drop(policy);
                let password = password.to_owned();
                let check = move || mechanism.matches(&verifier, &password);
                let is_right = self.in_turn(check).await?;
                is_right.then_some(()).ok_or(self.password_failure())?;
                self.admit(None)?;
            }
            Step::Token => self.accept_token(message).await?,
            Step::Start | Step::Done => return Err("no SASL exchange is in progress".into()),
        }
        Ok(String::new())
    }

    async fn accept_token(&mut self, message: &[u8]) -> Result<(), Refusal> {
        let (acts_as, token) =
            messages::bearer(message).ok_or("the OAUTHBEARER message is malformed")?;
        let (tokens, token) = (self.gate.tokens.clone(), token.to_owned());
        let tokens = tokens.ok_or(NO_LOGIN)?;
        let verify = move || (Instant::now(), tokens.verify(&token));
        let (verified_at, verdict) = self.in_turn(verify).await?;
        let (subject, lifetime) = verdict?;
        if !acts_as.is_empty() && acts_as != subject {
            return Err("the token is for another user than the client names".into());
        }
        let name = format!("{TOKEN_USER_PREFIX}{subject}");
        match &self.admitted {
            // It keeps its `User`, whose number orders its EndTxn requests.
            Ok((user, _)) if matches!(&*user.principal, Principal::User(it) if *it == name) => {
                self.gate.counters.renewed_sessions.fetch_add(1, Ordering::Relaxed);
            }
            Ok(_) => return Err("a connection cannot change its user".into()),
            Err(_) => {
                self.serial = self.gate.security.policy().serial(&name);
                self.claimed = Some(Principal::User(name));
                self.admit(None)?;
            }
        }
        self.expires_at = Some(verified_at + lifetime.min(SESSION_MAX));
        (self.held, self.late_size) = (Duration::ZERO, 0);
        Ok(())
    }

    async fn in_turn<T: Send + 'static>(
        &self,
        check: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Refusal> {
        let _waiting = Counted::new(&self.gate.counters.waiting_logins);
        let result = self.gate.turns.run(self.peer, check).await;
        result.ok_or(Refusal::Temporary("the listener is stopping"))
    }
}
