//! A user's rights. The listener's own client may do everything, so each handler checks them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ringwood_core::catalog::access::{Need, Principal, Resource, Right};
use ringwood_net::security::Security;

use crate::memory::Owner;
use crate::port::Port;
use crate::wire::Code;

/// Kafka's operations, as bits of an "authorized operations" field.
const READ: i32 = 1 << 3;
const WRITE: i32 = 1 << 4;
const CREATE: i32 = 1 << 5;
const DELETE: i32 = 1 << 6;
const ALTER: i32 = 1 << 7;
const DESCRIBE: i32 = 1 << 8;
const CLUSTER_ACTION: i32 = 1 << 9;
const DESCRIBE_CONFIGS: i32 = 1 << 10;
const ALTER_CONFIGS: i32 = 1 << 11;
const IDEMPOTENT_WRITE: i32 = 1 << 12;
pub(crate) const READ_ONLY_OPERATIONS: i32 = DESCRIBE | DESCRIBE_CONFIGS | READ;

/// An authenticated client. Every check uses the grants of that moment.
#[derive(Clone)]
pub(crate) struct User {
    pub(crate) principal: Arc<Principal>,
    pub(crate) owner: Owner,
    /// Numbers the connections in the order of their logins.
    pub(crate) connection: u64,
    /// Where it has connected.
    pub(crate) port: Arc<Port>,
    security: Security,
}

impl User {
    pub(crate) fn new(principal: Principal, port: &Arc<Port>, security: &Security) -> Self {
        static LOGIN_COUNT: AtomicU64 = AtomicU64::new(0);
        Self {
            connection: LOGIN_COUNT.fetch_add(1, Ordering::Relaxed),
            owner: match &principal {
                Principal::User(name) => Owner::User(name.as_str().into()),
                _ => Owner::Anonymous,
            },
            principal: Arc::new(principal),
            port: Arc::clone(port),
            security: security.clone(),
        }
    }

    fn meets(&self, need: Need<'_>) -> bool {
        self.security.policy().allows(&self.principal, need)
    }

    pub(crate) fn has_grants(&self) -> bool {
        self.meets(Need::Status)
    }

    pub(crate) fn check_admin(&self) -> Result<(), Code> {
        let is_admin = self.meets(Need::Admin);
        is_admin
            .then_some(())
            .ok_or(Code::ClusterAuthorizationFailed)
    }

    /// A grant covers a topic if it covers all possible partitions.
    pub(crate) fn on_topic(&self, right: Right, topic: &str) -> bool {
        *self.principal == Principal::Anonymous
            || self.meets(Need::On(right, Resource::Log, &format!("{topic}-")))
    }

    pub(crate) fn check_topic(&self, right: Right, topic: &str) -> Result<(), Code> {
        let is_allowed = self.on_topic(right, topic);
        is_allowed
            .then_some(())
            .ok_or(Code::TopicAuthorizationFailed)
    }

    /// Any right on a topic shows its partitions and settings.
    pub(crate) fn check_visible(&self, topic: &str) -> Result<(), Code> {
        self.check_topic(Right::Read, topic)
            .or_else(|_| self.check_topic(Right::Append, topic))
    }

    pub(crate) fn on_group(&self, right: Right, group: &str) -> bool {
        self.meets(Need::On(right, Resource::Group, group))
    }

    pub(crate) fn check_transactional_id(&self, right: Right, id: &str) -> Result<(), Code> {
        let is_allowed = self.meets(Need::On(right, Resource::Transaction, id));
        is_allowed
            .then_some(())
            .ok_or(Code::TransactionalIdAuthorizationFailed)
    }

    /// The authorized operations on a visible topic.
    pub(crate) fn topic_operations(&self, topic: &str) -> i32 {
        let granted = |right, bits| if self.on_topic(right, topic) { bits } else { 0 };
        DESCRIBE
            | DESCRIBE_CONFIGS
            | granted(Right::Read, READ)
            | granted(Right::Append, WRITE)
            | granted(Right::Admin, CREATE | DELETE | ALTER | ALTER_CONFIGS)
    }

    pub(crate) fn cluster_operations(&self) -> i32 {
        let administration = CREATE | ALTER | ALTER_CONFIGS | CLUSTER_ACTION;
        let granted = self.check_admin().map_or(0, |()| administration);
        DESCRIBE | DESCRIBE_CONFIGS | IDEMPOTENT_WRITE | granted
    }
}
