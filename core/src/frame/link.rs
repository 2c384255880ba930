//! The caller's side of a connection between nodes: reads the callee's replies, and times out.
//!
//! TCP acknowledges only that the next hop has the bytes, and that hop may be a proxy. The callee therefore repeats
//! its `Accept` as a *receipt*: once after the handshake, and then within about a second of any bytes that arrive.

use super::assembler::{Assembler, TagPolicy};
use super::code::RefusedReason;
use super::detour::Accepted;
use super::message::Message;
use super::v2::{self, Received};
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
    /// A callee before 0.1.7 sends one, and so no receipts.
    accept_count: u64,
    /// The wait since the first send after the last receipt.
    waited: Option<Nanos>,
    is_given_up: bool,
}

impl LinkReplies {
    /// `expect_sent_at` is `None` on a version 1 connection, where only a refusal is answered.
    #[must_use]
    pub fn new(peer: NodeId, expect_sent_at: Option<Nanos>) -> Self {
        Self {
            peer,
            // The refusal may come from another cluster.
            assembler: Assembler::new(TagPolicy::Learn),
            accept_by: expect_sent_at.map(|at| at.after(ACCEPT_TIMEOUT)),
            accept_count: 0,
            waited: None,
            is_given_up: false,
        }
    }

    /// Whether the peer should have accepted the link or sent a receipt by now, and has not.
    #[must_use]
    pub fn is_overdue(&self, now: Nanos) -> bool {
        self.is_given_up || self.accept_by.is_some_and(|deadline| deadline <= now)
    }

    /// The caller has [decided](super::detour::Verdict::Replace) to wait no longer for a receipt.
    #[doc(hidden)]
    pub fn give_up(&mut self) {
        self.is_given_up = true;
    }

    /// Call it before bytes leave, so that their receipt cannot come first.
    #[doc(hidden)]
    #[inline]
    pub fn on_send(&mut self) {
        if self.gets_receipts() {
            self.waited.get_or_insert(Nanos(0));
        }
    }

    /// The caller has listened for this long. Its own stalls must not count, because a receipt may be unread.
    #[doc(hidden)]
    pub fn on_listened(&mut self, span: Nanos) {
        self.waited = self.waited.map(|waited| waited.after(span));
    }

    /// Whether the peer has accepted the link with wire version 2.
    #[must_use]
    pub fn is_accepted(&self) -> bool {
        self.accept_count > 0
    }

    /// The state of the connection, once its handshake is complete.
    #[doc(hidden)]
    #[must_use]
    pub fn as_accepted(&self) -> Accepted {
        Accepted { waited: self.waited.unwrap_or_default(), takes_detours: self.gets_receipts() }
    }

    fn gets_receipts(&self) -> bool {
        self.accept_count > 1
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
            match self.assembler.next_any() {
                Ok(None) => return None,
                Ok(Some(Received::V2(v2::Message::Accept(accept))))
                    if accept.node == self.peer.0 || bugs::is_on(Bug::UncheckedAddressee) =>
                {
                    (self.accept_by, self.waited) = (None, None);
                    self.accept_count += 1;
                }
                Ok(Some(Received::V2(_))) => {
                    break invalid(&"the peer did not confirm its node id");
                }
                Ok(Some(Received::V1(frame))) => {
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
        v2::Message::Accept(v2::Accept { node }).frame(ClusterTag::of(ClusterId(1)))
    }

    fn accepted(accept_count: usize) -> LinkReplies {
        let mut replies = LinkReplies::new(NodeId(2), Some(Nanos(0)));
        assert_eq!(replies.push(&accept(2).repeat(accept_count)), None);
        replies
    }

    const SECOND: Nanos = Nanos::from_millis(1_000);

    /// Sends, and listens for a second, twice.
    fn after_sends(replies: &mut LinkReplies) -> Accepted {
        for _ in 0..2 {
            replies.on_send();
            replies.on_listened(SECOND);
        }
        replies.as_accepted()
    }

    #[test]
    fn the_wait_for_a_receipt_counts_from_the_first_send() {
        let mut replies = accepted(2);
        for _ in 0..3 {
            let waited = SECOND.after(SECOND);
            assert_eq!(after_sends(&mut replies), Accepted { waited, takes_detours: true });
            assert_eq!(replies.push(&accept(2)), None);
        }
        assert!(!replies.is_overdue(Nanos(u64::MAX)));
        replies.give_up();
        assert!(replies.is_overdue(Nanos(0)));
    }

    #[test]
    fn an_idle_link_and_a_link_to_an_older_peer_wait_for_nothing() {
        let mut idle = accepted(2);
        idle.on_listened(SECOND);
        assert_eq!(idle.as_accepted().waited, Nanos(0));
        let older = after_sends(&mut accepted(1));
        assert_eq!(older, Accepted { waited: Nanos(0), takes_detours: false });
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
