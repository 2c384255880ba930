//! A user's rights. The listener's own client may do everything, so each handler checks them.
//!
//! A `check` method records a denial in the audit trail. Those that return `bool` do not, and filter lists.

use std::iter::once;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};

use ringwood_core::catalog::access::acl::{Acl, CLUSTER_NAME};
pub(crate) use ringwood_core::catalog::access::acl::{Kind, Operation};
use ringwood_core::catalog::access::{
    Certificate, Direction, Need, Policy, Principal, Quota, Verifier,
};
use ringwood_net::client::admin::Check;
use ringwood_net::client::{CatalogError, Client};
use ringwood_net::clock;
use ringwood_net::security::Security;
use ringwood_net::security::audit::{self, Actor};
use serde::{Deserialize, Serialize};

use self::Operation::{
    Alter, AlterConfigs, ClusterAction, Create, Delete, Describe, DescribeConfigs, IdempotentWrite,
    Read, Write,
};
use crate::budget::Owner;
use crate::port::Port;
use crate::topic::names::OFFSETS_TOPIC;
use crate::wire::Code;

/// The bits of a connection's number that count. The others tell processes apart.
const CONNECTION_BITS: u32 = 40;
const NO_USER: &str = "its user has no grants or ACLs, or was deleted; see `ringwood user grant`";

/// What a client has logged in with.
#[derive(Clone)]
pub(crate) enum Proof {
    /// Plaintext, or a token.
    None,
    Certificate(Certificate),
    Scram(Verifier),
    Plain(Verifier),
}

impl Proof {
    /// Why it no longer holds.
    fn flaw(
        &self,
        security: &Security,
        policy: &Policy,
        principal: &Principal,
    ) -> Option<&'static str> {
        let (current, used) = match (self, principal) {
            (Self::Certificate(it), _) if security.has_lost_ca(it) => {
                return Some("its certificate's CA is no longer trusted");
            }
            (Self::Certificate(it), _) => {
                return policy.is_revoked(it.id).then_some("its certificate was revoked");
            }
            (Self::Scram(it), Principal::User(name)) => (policy.verifier(name, &it.mechanism), it),
            (Self::Plain(it), Principal::User(name)) => (policy.latest_verifier(name), it),
            _ => return None,
        };
        (current != Some(used)).then_some("its password was removed or replaced")
    }
}

/// An authenticated client. Every check uses the grants and ACLs of that moment.
#[derive(Clone)]
pub(crate) struct User {
    pub(crate) principal: Arc<Principal>,
    /// A certificate names two users: by its common name, and as in Kafka by its whole subject.
    alias: Option<Arc<Principal>>,
    pub(crate) owner: Owner,
    /// Numbers the connections; see [`is_older`].
    pub(crate) connection: u64,
    /// See [`has_exact_epochs`](crate::wire::software::has_exact_epochs).
    pub(crate) has_exact_epochs: bool,
    /// Where it has connected.
    pub(crate) port: Arc<Port>,
    /// The [`Policy::serial`] under which its credentials were checked.
    serial: Option<u64>,
    /// With whether a check has found that it no longer holds.
    proof: Arc<(Proof, AtomicBool)>,
    actor: Arc<Actor>,
    security: Security,
}

/// A user that another listener has admitted.
#[derive(Serialize, Deserialize)]
pub(crate) struct Delegation {
    /// The user's name and its alias; empty for a node and for plaintext.
    names: Vec<String>,
    node: Option<String>,
    serial: Option<u64>,
    connection: u64,
    #[serde(default)]
    has_exact_epochs: bool,
}

impl Delegation {
    pub(crate) fn into_user(self, peer: IpAddr, port: &Arc<Port>, security: &Security) -> User {
        let mut names = self.names.into_iter().map(Principal::User);
        let principal = names.next().or(self.node.map(Principal::Node));
        let principal = principal.unwrap_or(Principal::Anonymous);
        let mut user = User::new(principal, self.serial, Proof::None, peer, port, security);
        user.connection = self.connection;
        user.has_exact_epochs = self.has_exact_epochs;
        user.with_alias(names.next())
    }
}

/// Whether one connection has logged in before another. Those of different listeners have no order.
pub(crate) fn is_older(connection: u64, other: u64) -> bool {
    connection >> CONNECTION_BITS == other >> CONNECTION_BITS && connection < other
}

/// Who a client is in the audit trail.
pub(crate) fn actor(principal: Option<&Principal>, peer: IpAddr) -> Actor {
    Actor::new("kafka", principal, Some(peer))
}

/// An "authorized operations" field.
fn bits(operations: &[Operation], is_allowed: impl Fn(Operation) -> bool) -> i32 {
    let all = operations.iter().chain(&[Describe, DescribeConfigs, AlterConfigs]);
    all.filter(|it| is_allowed(**it)).map(|it| i32::from(it.bit())).sum()
}

impl User {
    pub(crate) fn new(
        principal: Principal,
        serial: Option<u64>,
        proof: Proof,
        peer: IpAddr,
        port: &Arc<Port>,
        security: &Security,
    ) -> Self {
        static LOGIN_COUNT: LazyLock<AtomicU64> =
            LazyLock::new(|| AtomicU64::new(clock::random_u64() << CONNECTION_BITS));
        Self {
            connection: LOGIN_COUNT.fetch_add(1, Ordering::Relaxed),
            owner: match &principal {
                Principal::User(name) => Owner::User(name.as_str().into()),
                _ => Owner::Anonymous,
            },
            alias: None,
            has_exact_epochs: false,
            serial,
            proof: Arc::new((proof, AtomicBool::new(false))),
            actor: Arc::new(actor(Some(&principal), peer)),
            principal: Arc::new(principal),
            port: Arc::clone(port),
            security: security.clone(),
        }
    }

    /// Gives it the rights of a second user too.
    pub(crate) fn with_alias(mut self, alias: Option<Principal>) -> Self {
        self.alias = alias.map(Arc::new);
        self
    }

    pub(crate) fn delegation(&self) -> Delegation {
        let (mut names, mut node) = (Vec::new(), None);
        for principal in once(&self.principal).chain(&self.alias) {
            match &**principal {
                Principal::Anonymous => {}
                Principal::Node(name) => node = Some(name.clone()),
                user => names.extend(user.author()),
            }
        }
        Delegation {
            names,
            node,
            serial: self.serial,
            connection: self.connection,
            has_exact_epochs: self.has_exact_epochs,
        }
    }

    /// Why its connection must end. A user without rights stays, and gets Kafka's errors for that.
    pub(crate) fn flaw(&self) -> Option<&'static str> {
        match *self.principal {
            Principal::Anonymous => None,
            _ if self.check_expiry() => Some("its certificate has expired"),
            _ => self.flaw_in(&self.security.policy()),
        }
    }

    /// Whether its certificate has expired. The clock is read for each request and after a wait for records.
    /// The checks of rights, of which a request can need thousands, use that result.
    fn check_expiry(&self) -> bool {
        let (proof, is_outdated) = &*self.proof;
        let has_expired = matches!(proof, Proof::Certificate(it) if it.has_lapsed(self.security.clocks().date_for_users()));
        is_outdated.fetch_or(has_expired, Ordering::Relaxed);
        has_expired
    }

    fn flaw_in(&self, policy: &Policy) -> Option<&'static str> {
        let missing = match &*self.principal {
            Principal::User(name) => match policy.serial(name) {
                None if self.serial.is_some() => return Some(NO_USER),
                None => Some(NO_USER),
                serial if serial == self.serial => None,
                Some(_) => {
                    return Some(
                        "its user was created again, or has lost a password that a delegate had set",
                    );
                }
            },
            other => {
                (!policy.permits_login(other)).then_some("its node was removed from the cluster")
            }
        };
        let outdated = self.proof.0.flaw(&self.security, policy, &self.principal);
        if outdated.is_some() {
            self.proof.1.store(true, Ordering::Relaxed);
        }
        outdated.or(missing)
    }

    fn test(&self, test: impl Fn(&Policy, &Principal) -> bool) -> bool {
        if *self.principal == Principal::Anonymous {
            return true;
        }
        let (policy, mut names) =
            (self.security.policy(), once(&self.principal).chain(&self.alias));
        let is_valid = !self.must_log_in_again() && self.flaw_in(&policy).is_none();
        is_valid && names.any(|it| test(&policy, it))
    }

    /// Call it between reading records and checking the right to them. Clients retry after its error.
    pub(crate) async fn await_revocations(&self) -> Result<(), Code> {
        let is_current = self.security.await_revocations(&self.principal).await;
        self.check_expiry();
        is_current.then_some(()).ok_or(Code::NotLeaderOrFollower)
    }

    /// Whether a check has failed for its old password or certificate. The client may have a new one, and
    /// would take a denial as final, so it gets no reply.
    pub(crate) fn must_log_in_again(&self) -> bool {
        self.proof.1.load(Ordering::Relaxed)
    }

    pub(crate) fn report_denial(&self, what: impl std::fmt::Display) {
        self.security.audit(audit::Kind::Denial, &self.actor, what);
    }

    /// For a change that does not pass through the catalog.
    pub(crate) fn report_change(&self, what: impl std::fmt::Display) {
        self.security.audit(audit::Kind::Change, &self.actor, what);
    }

    fn require(
        &self,
        is_allowed: bool,
        operation: Operation,
        kind: Kind,
        name: &str,
    ) -> Result<(), Code> {
        if is_allowed {
            return Ok(());
        }
        self.report_denial(Acl { user: "", kind, name, is_prefix: false, operation });
        Err(match kind {
            Kind::Topic => Code::TopicAuthorizationFailed,
            Kind::Group => Code::GroupAuthorizationFailed,
            Kind::Cluster => Code::ClusterAuthorizationFailed,
            Kind::TransactionalId => Code::TransactionalIdAuthorizationFailed,
        })
    }

    /// Makes a change, which the catalog checks and records as this user's.
    pub(crate) async fn act<T>(
        &self,
        own: &Client,
        change: impl AsyncFn(Client) -> Result<T, CatalogError>,
    ) -> Result<T, CatalogError> {
        let client = |name: &Principal| own.on_behalf_of(name).for_kafka_client(&self.actor);
        match (change(client(&self.principal)).await, &self.alias) {
            (Err(CatalogError::Refused(it)), Some(alias))
                if it.check == Check::Denied && self.security.policy().permits_login(alias) =>
            {
                change(client(alias)).await
            }
            (result, _) => result,
        }
    }

    pub(crate) fn security(&self) -> &Security {
        &self.security
    }

    /// `None` also once its connection must end, so that its request waits no longer.
    pub(crate) fn quota(&self, direction: Direction, client: &str) -> Option<Quota> {
        let quota = self.security.policy().quota(direction, &self.principal, client);
        quota.filter(|_| self.flaw().is_none())
    }

    /// Any grant allows some requests for which Kafka has ACLs.
    pub(crate) fn has_grants(&self) -> bool {
        self.test(|policy, it| policy.allows(it, Need::Status))
    }

    pub(crate) fn is_admin(&self) -> bool {
        self.test(|policy, it| policy.allows(it, Need::Admin))
    }

    pub(crate) fn may(&self, operation: Operation, kind: Kind, name: &str) -> bool {
        self.test(|policy, it| policy.permits(it, operation, kind, name))
    }

    pub(crate) fn check(&self, operation: Operation, kind: Kind, name: &str) -> Result<(), Code> {
        self.require(self.may(operation, kind, name), operation, kind, name)
    }

    /// Of the grants, only `admin` on the cluster counts.
    pub(crate) fn on_cluster(&self, operation: Operation) -> bool {
        self.test(|policy, it| policy.permits_by_acl(it, operation, Kind::Cluster, CLUSTER_NAME))
    }

    pub(crate) fn check_cluster(&self, operation: Operation) -> Result<(), Code> {
        self.require(self.on_cluster(operation), operation, Kind::Cluster, CLUSTER_NAME)
    }

    /// For what any grant allows on the cluster.
    pub(crate) fn check_status(&self, operation: Operation) -> Result<(), Code> {
        self.check(operation, Kind::Cluster, CLUSTER_NAME)
    }

    pub(crate) fn check_idempotence(&self) -> Result<(), Code> {
        match self.test(Policy::permits_some_write) {
            true => Ok(()),
            false => self.check_status(IdempotentWrite),
        }
    }

    /// The grants that apply to it now. A change replaces them.
    pub(crate) fn policy(&self) -> Arc<Policy> {
        self.security.policy()
    }

    pub(crate) fn on_topic(&self, operation: Operation, topic: &str) -> bool {
        self.may(operation, Kind::Topic, topic)
    }

    /// Topics can also be created and deleted by an ACL on the cluster.
    pub(crate) fn check_topic(&self, operation: Operation, topic: &str) -> Result<(), Code> {
        match operation {
            Create | Delete if self.on_cluster(operation) => Ok(()),
            _ => self.check(operation, Kind::Topic, topic),
        }
    }

    pub(crate) fn sees_offsets(&self, topic: &str) -> bool {
        self.test(|policy, it| policy.permits_offsets(it, topic))
    }

    pub(crate) fn check_offsets(&self, topic: &str) -> Result<(), Code> {
        self.require(self.sees_offsets(topic), Describe, Kind::Topic, topic)
    }

    /// Whether it may read or describe the view of groups, whose records are filtered too.
    pub(crate) fn on_view(&self, operation: Operation) -> bool {
        self.has_grants() || self.on_topic(operation, OFFSETS_TOPIC)
    }

    pub(crate) fn on_group(&self, operation: Operation, group: &str) -> bool {
        self.may(operation, Kind::Group, group)
    }

    pub(crate) fn check_group(&self, operation: Operation, group: &str) -> Result<(), Code> {
        self.check(operation, Kind::Group, group)
    }

    pub(crate) fn check_transactional_id(
        &self,
        operation: Operation,
        id: &str,
    ) -> Result<(), Code> {
        self.check(operation, Kind::TransactionalId, id)
    }

    pub(crate) fn topic_operations(&self, topic: &str) -> i32 {
        bits(&[Read, Write, Create, Delete, Alter], |it| self.on_topic(it, topic))
    }

    pub(crate) fn view_operations(&self) -> i32 {
        bits(&[Read], |it| it != AlterConfigs && self.on_view(it))
    }

    pub(crate) fn group_operations(&self, group: &str) -> i32 {
        bits(&[Read, Delete], |it| self.on_group(it, group))
    }

    pub(crate) fn cluster_operations(&self) -> i32 {
        let may = |it| self.may(it, Kind::Cluster, CLUSTER_NAME);
        bits(&[Create, Alter, ClusterAction, IdempotentWrite], |it| may(Describe) && may(it))
    }
}
