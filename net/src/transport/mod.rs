//! Connections to clients and peers: buffering, timeouts and name resolution.

pub(super) mod conn;
pub(super) mod link;
pub(super) mod peers;
pub(super) mod resolver;
pub(super) mod stream;
pub(super) mod timeouts;
