//! The caller's side of a connection between nodes: reads the callee's replies, and times out.

use super::assembler::{Assembler, TagPolicy};
use super::code::RefusedReason;
use super::extension::{self, Receipt, Received};
use super::message::Message;
use crate::bugs::{self, Bug};
use crate::id::{Nanos, NodeId};

/// A link that is not accepted within this time is closed, so that the caller tries another
/// address. A port forwarder or another service may accept a connection and never answer. Equal to
/// the longest election timeout.
const ACCEPT_TIMEOUT: Nanos = Nanos::from_millis(3_000);

/// What has come back on one connection to a peer.
#[derive(Debug)]
pub struct LinkReplies {
    peer: NodeId,
    assembler: Assembler<&'static [u8]>,
    accept_by: Option<Nanos>,
    is_accepted: bool,
    receipt: Option<Receipt>,
    is_given_up: bool,
}

impl LinkReplies {
    /// `expect_sent_at` is `None` until the link has connected.
    #[must_use]
    pub fn new(peer: NodeId, expect_sent_at: Option<Nanos>) -> Self {
        Self {
            peer,
            // The refusal may come from another cluster.
            assembler: Assembler::new(TagPolicy::Learn),
            accept_by: expect_sent_at.map(|at| at.after(ACCEPT_TIMEOUT)),
            is_accepted: false,
            receipt: None,
            is_given_up: false,
        }
    }

    /// Whether the peer should have accepted the link or sent a receipt by now, and has not.
    #[must_use]
    pub fn is_overdue(&self, now: Nanos) -> bool {
        self.is_given_up || self.accept_by.is_some_and(|deadline| deadline <= now)
    }

    /// The caller has [decided](super::detour::Verdict::Replace) to wait no longer for a receipt.
    pub fn give_up(&mut self) {
        self.is_given_up = true;
    }

    /// Whether the peer has accepted the link.
    #[must_use]
    pub fn is_accepted(&self) -> bool {
        self.is_accepted
    }

    /// The latest receipt. It includes all earlier ones.
    #[must_use]
    pub fn receipt(&self) -> Option<Receipt> {
        self.receipt
    }

    /// Takes received bytes. Returns once why the link is unusable, with the peer's code if any.
    pub fn push(&mut self, bytes: &[u8]) -> Option<(Option<RefusedReason>, String)> {
        if self.assembler.is_dead() {
            return None;
        }
        self.assembler.push_copy(bytes);
        let invalid = |what: &dyn std::fmt::Display| {
            (None, format!("invalid reply to the handshake: {what}"))
        };
        let failure = loop {
            match self.assembler.next() {
                Ok(None) => return None,
                Ok(Some(Received::Extension(extension::Message::Accept(accept))))
                    if accept.node == self.peer.0 || bugs::is_on(Bug::UncheckedAddressee) =>
                {
                    self.accept_by = None;
                    self.is_accepted = true;
                }
                Ok(Some(Received::Extension(extension::Message::Receipt(receipt))))
                    if self.is_accepted =>
                {
                    self.receipt = Some(receipt);
                }
                Ok(Some(Received::Extension(_))) => {
                    break invalid(&"the peer did not confirm its node id");
                }
                Ok(Some(Received::Frame(frame))) => {
                    let Ok(Message::Refused(refused)) = frame.message() else {
                        break invalid(&frame.kind());
                    };
                    let reason = RefusedReason::from_code(refused.reason.to_native());
                    let detail = String::from_utf8_lossy(&refused.detail);
                    break (
                        reason,
                        reason.map_or_else(
                            || detail.to_string(),
                            |reason| format!("{reason}: {detail}"),
                        ),
                    );
                }
                Err(refusal) => break invalid(&refusal),
            }
        };
        self.assembler.abandon();
        Some(failure)
    }
}

#[cfg(test)]
mod tests {
    use super::super::header::ClusterTag;
    use super::*;
    use crate::id::ClusterId;

    fn accept(node: u64) -> bytes::Bytes {
        extension::Message::Accept(extension::Accept { node }).frame(ClusterTag::of(ClusterId(1)))
    }

    fn receipt(size: u64) -> bytes::Bytes {
        extension::Message::Receipt(Receipt { size, step: 1 }).frame(ClusterTag::of(ClusterId(1)))
    }

    #[test]
    fn receipts_count_only_after_the_accept() {
        let mut early = LinkReplies::new(NodeId(2), Some(Nanos(0)));
        assert!(early.push(&receipt(1)).is_some());

        let mut replies = LinkReplies::new(NodeId(2), Some(Nanos(0)));
        assert_eq!(replies.push(&accept(2)), None);
        assert!(replies.is_accepted() && replies.receipt().is_none());
        assert_eq!(replies.push(&[receipt(1), receipt(2)].concat()), None);
        assert_eq!(replies.receipt().map(|it| it.size), Some(2));
        assert!(!replies.is_overdue(Nanos(u64::MAX)));
        replies.give_up();
        assert!(replies.is_overdue(Nanos(0)));
    }

    #[test]
    fn only_the_expected_node_ends_the_wait() {
        for (reply, is_right) in [(accept(2), true), (accept(3), false), ("SSH-2.0".into(), false)]
        {
            let mut replies = LinkReplies::new(NodeId(2), Some(Nanos(0)));
            assert!(!replies.is_overdue(Nanos(1)) && replies.is_overdue(ACCEPT_TIMEOUT));
            assert_eq!(replies.push(&reply).is_none(), is_right);
            assert_eq!(replies.is_overdue(ACCEPT_TIMEOUT), !is_right);
        }
        assert!(!LinkReplies::new(NodeId(2), None).is_overdue(ACCEPT_TIMEOUT));
    }
}
