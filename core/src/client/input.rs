//! The configuration and the input events of the client state machine.

use super::produce::Identity;
use super::session::LinkFault;
use crate::frame::Frame;
use crate::frame::status_request::Wish;
use crate::id::{ConnectionId, GroupId, Nanos, NodeId};

/// A client's configuration.
#[derive(Clone, Debug)]
pub struct Config {
    /// Addresses of some nodes, `host:port`; at least one.
    pub addresses: Vec<String>,
    /// The producer identity used for appends.
    pub identity: Identity,
    /// How long an append is retried.
    pub append_timeout: Nanos,
    /// How long a fetch, trim or transfer is retried, in addition to a fetch's own wait.
    pub request_timeout: Nanos,
    /// The seed for retry jitter.
    pub seed: u64,
}

/// An event or request for the client to handle.
#[derive(Debug)]
pub enum Input<'a> {
    /// Time has passed. The first tick starts connecting.
    Tick,
    /// A connection requested by `Effect::Connect` is open.
    Connected {
        /// The connection that opened.
        connection: ConnectionId,
    },
    /// A frame has arrived.
    Received {
        /// The connection that it arrived on.
        connection: ConnectionId,
        /// The frame.
        frame: Frame<'a>,
    },
    /// A connection failed to open, broke, ended, or delivered invalid bytes.
    Closed {
        /// The connection that closed.
        connection: ConnectionId,
        /// The cause.
        fault: LinkFault,
    },
    /// Transfers a log's leadership. The result is `Effect::Transferred`.
    Transfer {
        /// The log's group.
        group: GroupId,
        /// A unique token that identifies the result.
        token: u64,
        /// The node that should become leader.
        to: NodeId,
    },
    /// Requests every node's status. The result is `Effect::Surveyed`.
    Survey {
        /// A unique token that identifies the result.
        token: u64,
        /// An action that each node should also perform.
        wish: Wish,
        /// How long to wait for answers.
        timeout: Nanos,
    },
    /// Ends all pending requests and closes all connections.
    Stop,
}
