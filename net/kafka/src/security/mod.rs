//! Who a client is, and what it may do.

pub(crate) mod access;
pub(crate) mod login;
pub(crate) mod scram;

use std::sync::Arc;

use ringwood_net::security::Security;

use self::login::Tokens;
use self::login::turns::Turns;
use crate::CONNECTION_COUNT_MAX;
use crate::budget::Pool;
use crate::metrics::Counters;

/// What the logins of all threads share.
pub(crate) struct Gate {
    security: Security,
    tokens: Option<Arc<dyn Tokens>>,
    turns: Turns,
    /// One user may have half of the connections.
    connections: Arc<Pool>,
    counters: Arc<Counters>,
}

impl Gate {
    pub(crate) fn new(
        security: Security,
        tokens: Option<Arc<dyn Tokens>>,
        counters: Arc<Counters>,
    ) -> Self {
        Self {
            security,
            tokens,
            turns: Turns::default(),
            connections: Pool::new(CONNECTION_COUNT_MAX, CONNECTION_COUNT_MAX / 2),
            counters,
        }
    }

    pub(crate) fn security(&self) -> &Security {
        &self.security
    }
}
