//! Finds out who a connection is: from its certificate, or by SASL/SCRAM.

use std::cell::Cell;
use std::net::IpAddr;
use std::rc::Rc;

use bytes::Bytes;
use kafka_protocol::messages::describe_user_scram_credentials_response::{
    CredentialInfo, DescribeUserScramCredentialsResult,
};
use kafka_protocol::messages::{
    DescribeUserScramCredentialsResponse, SaslAuthenticateResponse, SaslHandshakeResponse,
};
use ringwood_net::security::Principal;

use crate::Broker;
use crate::access::User;
use crate::memory::{Charge, Owner};
use crate::scram::{self, Challenge, MECHANISMS, Mechanism};
use crate::wire::request::Sasl;
use crate::wire::{Code, text};

const NO_LOGIN: &str = "it did not authenticate; give it a certificate, or use SASL_SSL with SCRAM";
const NO_GRANTS: &str = "its user has no grants; see `ringwood user grant`";

enum Step {
    Start,
    Chosen(Mechanism),
    Challenged(Box<Challenge>),
    Done,
}

/// The authentication state of one connection.
pub(crate) struct Login {
    pub(crate) peer: IpAddr,
    /// The user and its connection slot, or why the connection is not served. A SASL login takes
    /// precedence over a certificate.
    admitted: Result<(User, Charge), &'static str>,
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

impl Login {
    pub(crate) fn new(peer: IpAddr, is_pending: Rc<Cell<bool>>) -> Self {
        Self {
            peer,
            admitted: Err(NO_LOGIN),
            is_pending,
            step: Step::Start,
        }
    }

    pub(crate) fn set_principal(&mut self, broker: &Broker, principal: Option<Principal>) {
        self.admitted = Err(NO_LOGIN);
        let Some(user) = principal.map(|it| User::new(it, &broker.security)) else {
            return;
        };
        self.admitted = if !user.has_grants() {
            Err(NO_GRANTS)
        } else if broker.connections.free(&user.owner) == 0 {
            Err("its user has too many connections")
        } else {
            self.is_pending.set(false);
            let slot = broker.connections.charge(&user.owner, 1);
            Ok((user, slot))
        };
    }

    /// Who is charged for its requests; `None` before its login.
    pub(crate) fn owner(&self) -> Option<Owner> {
        Some(self.admitted.as_ref().ok()?.0.owner.clone())
    }

    /// The user, if it has any grant at this moment. Otherwise the connection must be closed.
    pub(crate) fn user(&self, broker: &Broker) -> Option<&User> {
        let cause = match &self.admitted {
            Ok((user, _)) if user.has_grants() => return Some(user),
            Ok(_) => NO_GRANTS,
            Err(cause) => cause,
        };
        self.report(broker, cause);
        None
    }

    pub(crate) fn report(&self, broker: &Broker, cause: &str) {
        broker
            .security
            .report_refusal("Kafka client", self.peer, cause);
    }

    pub(crate) fn on_sasl(&mut self, broker: &Broker, version: i16, request: Sasl) -> Reply {
        match (request, std::mem::replace(&mut self.step, Step::Done)) {
            (Sasl::Handshake(name), step) => {
                self.set_principal(broker, None);
                let code = match MECHANISMS.iter().find(|it| it.name == name) {
                    _ if !matches!(step, Step::Start) => Code::IllegalSaslState.code(),
                    // Version 0 continues outside the Kafka protocol.
                    _ if version == 0 => Code::UnsupportedVersion.code(),
                    None => Code::UnsupportedSaslMechanism.code(),
                    Some(mechanism) => {
                        self.step = Step::Chosen(*mechanism);
                        0
                    }
                };
                let names = MECHANISMS.iter().map(|it| text(it.name));
                Reply::Handshake(
                    SaslHandshakeResponse::default()
                        .with_error_code(code)
                        .with_mechanisms(names.collect()),
                )
            }
            (Sasl::Authenticate(message), step) => {
                let response = SaslAuthenticateResponse::default();
                Reply::Authenticate(match self.authenticate(broker, step, &message) {
                    Ok(message) => response.with_auth_bytes(Bytes::from(message)),
                    Err(cause) => {
                        self.set_principal(broker, None);
                        self.report(broker, cause);
                        response
                            .with_error_code(Code::SaslAuthenticationFailed.code())
                            .with_error_message(Some(text(cause)))
                    }
                })
            }
        }
    }

    /// Errors name no user, because people sometimes type a password there.
    fn authenticate(
        &mut self,
        broker: &Broker,
        step: Step,
        message: &[u8],
    ) -> Result<String, &'static str> {
        match step {
            Step::Chosen(mechanism) => {
                let verifier_of = |user: &str| {
                    let known = broker
                        .security
                        .policy()
                        .verifier(user, mechanism.name)
                        .cloned();
                    known.unwrap_or_else(|| mechanism.decoy(&broker.security.decoy_secret(), user))
                };
                let challenge = Challenge::new(mechanism, message, &scram::nonce(), verifier_of)
                    .ok_or("the SCRAM message is malformed")?;
                let reply = challenge.message.clone();
                self.step = Step::Challenged(Box::new(challenge));
                Ok(reply)
            }
            Step::Challenged(challenge) => {
                let reply = challenge
                    .verify(message)
                    .ok_or("wrong user name or password")?;
                self.set_principal(broker, Some(Principal::User(challenge.user)));
                self.admitted
                    .as_ref()
                    .map(|_| reply)
                    .map_err(|cause| *cause)
            }
            Step::Start | Step::Done => Err("no SASL exchange is in progress"),
        }
    }
}

impl Broker {
    /// Says with which mechanisms these users, or all who have a password, can log in.
    pub(crate) async fn describe_passwords(
        &self,
        user: &User,
        mut names: Vec<String>,
    ) -> DescribeUserScramCredentialsResponse {
        let mut response = DescribeUserScramCredentialsResponse::default().with_error_message(None);
        if let Err(code) = user.check_admin() {
            return response.with_error_code(code.code());
        }
        if names.is_empty() {
            let Ok(users) = self.client.users().await else {
                return response.with_error_code(Code::RequestTimedOut.code());
            };
            names.extend(
                users
                    .into_iter()
                    .filter(|it| it.has_password)
                    .map(|it| it.name),
            );
        }
        let policy = self.security.policy();
        for name in names {
            // Kafka numbers the mechanisms from 1, in this order.
            let infos = (1..).zip(MECHANISMS).filter_map(|(number, mechanism)| {
                let iterations = policy
                    .verifier(&name, mechanism.name)?
                    .iterations
                    .cast_signed();
                Some(
                    CredentialInfo::default()
                        .with_mechanism(number)
                        .with_iterations(iterations),
                )
            });
            let mut result = DescribeUserScramCredentialsResult::default()
                .with_user(text(&name))
                .with_error_message(None)
                .with_credential_infos(infos.collect());
            if result.credential_infos.is_empty() {
                result.error_code = Code::ResourceNotFound.code();
            }
            response.results.push(result);
        }
        response
    }
}
