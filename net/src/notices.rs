//! Messages for the operator, queued until the application takes them. They report changes, not
//! every occurrence.

use std::collections::BTreeMap;
use std::sync::Arc;

use crossbeam::channel::{Receiver, Sender, bounded};
use ringwood_core::frame::Lane;
use ringwood_core::id::{NodeId, ShardId};
use ringwood_core::shard::observe::INFO_LABEL;
use ringwood_core::topology::Node;

/// Queue limit. Further notices are dropped.
const NOTICE_COUNT_MAX: usize = 64;

/// Characters kept of a line from a [`Notifier`].
const LINE_SIZE_MAX: usize = 1024;

/// Adds lines to a node's notices, for listeners that run beside it.
#[derive(Clone, Debug)]
pub struct Notifier(Sender<String>);

impl Notifier {
    /// Queues a line, which may quote a client. It is dropped if the queue is half full, so that the node's
    /// own notices keep their room.
    pub fn notify(&self, line: String) {
        if self.0.len() < NOTICE_COUNT_MAX / 2 {
            let shown = line.chars().filter(|char| !char.is_control());
            let _ = self.0.try_send(shown.take(LINE_SIZE_MAX).collect());
        }
    }
}

/// A shard's sending end.
#[derive(Clone, Debug)]
pub(crate) struct Notices {
    sender: Sender<String>,
    prefix: String,
    nodes: BTreeMap<NodeId, Arc<Node>>,
    /// The last notice about each peer.
    last: BTreeMap<NodeId, String>,
}

impl Notices {
    pub(crate) fn new() -> (Self, Receiver<String>) {
        let (sender, receiver) = bounded(NOTICE_COUNT_MAX);

        let notices =
            Self { sender, prefix: String::new(), nodes: BTreeMap::new(), last: BTreeMap::new() };
        (notices, receiver)
    }

    /// The sender for one shard of several. Its notices name the shard.
    pub(crate) fn of_shard(&self, shard: ShardId) -> Self {
        Self { prefix: format!("shard {shard}: "), ..self.clone() }
    }

    /// Whether a line that can wait would leave room for those that cannot.
    pub(crate) fn has_room(&self) -> bool {
        self.sender.len() < NOTICE_COUNT_MAX / 4
    }

    pub(crate) fn notifier(&self) -> Notifier {
        Notifier(self.sender.clone())
    }

    pub(crate) fn set_nodes(&mut self, nodes: BTreeMap<NodeId, Arc<Node>>) {
        self.last.retain(|node, _| nodes.contains_key(node));
        self.nodes = nodes;
    }

    /// Reports something to the operator.
    pub(crate) fn report(&self, mut text: String) {
        let label = Some(INFO_LABEL).filter(|it| text.starts_with(it));
        text.insert_str(label.map_or(0, str::len), &self.prefix);
        let _ = self.sender.try_send(text);
    }

    /// Reports that a peer rejected this node.
    pub(crate) fn peer_refused(&mut self, peer: NodeId, why: &str) {
        // The text comes from the network and is shown on a terminal.
        let shown: String = why.chars().filter(|char| !char.is_control()).collect();
        self.report_once(peer, format!("{} refuses this node: {shown}", self.nodes[&peer].name));
    }

    /// A peer's host name has no address.
    pub(crate) fn peer_unresolved(&mut self, peer: NodeId) {
        let Node { name, address, .. } = &*self.nodes[&peer];
        self.report_once(peer, format!("address {address:?} of {name} does not resolve; retrying"));
    }

    /// A lane to a peer has failed while the control lane works, or works again.
    pub(crate) fn lane_changed(&self, peer: NodeId, lane: Lane, has_failed: bool) {
        let lane = format!("the {lane} lane to {}", self.nodes[&peer].name);
        self.report(match has_failed {
            true => format!(
                "{lane} fails, although the control lane works; check any proxy or firewall between the nodes"
            ),
            false => format!("{INFO_LABEL}{lane} works again"),
        });
    }

    /// Skips a notice that repeats the last one about the same peer.
    fn report_once(&mut self, peer: NodeId, text: String) {
        if self.last.insert(peer, text.clone()).as_ref() != Some(&text) {
            self.report(text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_notifier_leaves_room_for_the_nodes_own_notices() {
        let (notices, receiver) = Notices::new();
        for _ in 0..NOTICE_COUNT_MAX {
            notices.notifier().notify("a\n".repeat(2 * LINE_SIZE_MAX));
        }
        notices.report("own".into());
        let lines: Vec<String> = receiver.try_iter().collect();
        assert_eq!(lines[0], "a".repeat(LINE_SIZE_MAX));
        assert_eq!(lines[NOTICE_COUNT_MAX / 2..], ["own"]);
    }

    #[test]
    fn repeated_notices_are_suppressed() {
        let node =
            Node { avoids_leading: false, name: "node-2".into(), address: "127.0.0.1:1".into() };
        let (mut notices, receiver) = Notices::new();
        notices.set_nodes([(NodeId(2), node.into())].into());
        for _ in 0..3 {
            notices.peer_refused(NodeId(2), "wrong\u{7} cluster");
        }
        notices.peer_refused(NodeId(2), "unknown node");
        let last: Vec<String> = receiver.try_iter().collect();
        assert_eq!(
            last,
            ["node-2 refuses this node: wrong cluster", "node-2 refuses this node: unknown node"]
        );
    }
}
