//! The settings of a listener. [`ListenerBuilder`](crate::ListenerBuilder) describes them.

use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Options {
    pub(crate) auto_create: bool,
    pub(crate) partitions: u16,
    pub(crate) initial_rebalance_delay: Duration,
    pub(crate) session_timeout: Duration,
    pub(crate) offset_retention: Option<Duration>,
    pub(crate) transaction_timeout_max: Duration,
    pub(crate) group_memory: usize,
    pub(crate) transaction_memory: usize,
}
