//! The facts that nodes send only as text, because the wire format has no field for them. No other code
//! of the command line looks into a node's text.

use ringwood_core::topology::{CATALOG_NAME, KEPT_LABEL};
use ringwood_net::client::admin::Overview;
use ringwood_net::node::backend::{poll_report, split_storage_text};

use super::{Node, Survey};

impl Node {
    /// Fills the fields that share the `storage` text of a status.
    pub(super) fn set_storage(&mut self, text: &str) {
        let (storage, epoll_reason) = split_storage_text(text);
        self.storage = Some(storage.into());
        self.io_backend = Some(epoll_reason.map_or("io_uring", |_| "epoll"));
        self.io_backend_reason = epoll_reason.map(String::from);
        self.polled_mode = poll_report(text);
    }
}

impl Survey {
    pub fn has_catalog_alarm(&self) -> bool {
        self.has_alarm_about(CATALOG_NAME)
    }

    /// Whether an alarm is about the kept log of any compacted log.
    pub fn has_kept_log_alarm(&self) -> bool {
        self.has_alarm_about(KEPT_LABEL)
    }

    fn has_alarm_about(&self, name: &str) -> bool {
        let mut alarms = self.nodes.iter().flat_map(|node| &node.alarms);
        alarms.any(|alarm| alarm.contains(name))
    }
}

/// Whether the overview is out of date because the catalog has no quorum.
pub fn lacks_quorum(overview: &Overview) -> bool {
    overview.problem.as_ref().is_some_and(|it| it.contains("quorum"))
}
