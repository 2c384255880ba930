//! Tracks the nodes whose certificate has expired or is invalid otherwise. Their open links still replicate,
//! but new clients refuse them, so they hand over their logs.

use super::{Peers, PeersState};
use crate::frame::Lane;
use crate::frame::extension::{self, CertificateExpired};
use crate::id::{Nanos, NodeId};

/// A report counts for this long, unless it is repeated.
const REPORT_TTL: Nanos = Nanos::from_millis(5_000);

impl PeersState {
    pub(crate) fn note_expired_certificate(&mut self, now: Nanos, node: NodeId) {
        self.expired_certificates.retain(|_, until| now < *until);
        self.expired_certificates.insert(node, now.after(REPORT_TTL));
    }

    pub(crate) fn has_expired_certificate(&self, now: Nanos, node: NodeId) -> bool {
        self.expired_certificates.get(&node).is_some_and(|until| now < *until)
    }
}

impl Peers<'_> {
    pub(crate) fn report_expired_certificate(&mut self) {
        let (now, me) = (self.cx.now, self.cx.config.me);
        if !self.peers.has_expired_certificate(now, me) {
            let text =
                "clients refuse this node's certificate; leadership goes to nodes that they accept";
            self.cx.notice(text.into());
        }
        self.peers.note_expired_certificate(now, me);
        self.decline_leadership();
    }

    /// Tells the peers that new clients cannot connect to this node, so that they hand it no log.
    pub(crate) fn decline_leadership(&mut self) {
        let message = extension::Message::CertificateExpired(CertificateExpired::default());
        let frame = self.cx.encoder.extension_frame(&message);
        for peer in &self.peers.nodes {
            self.cx.send(*peer, Lane::Control, frame.clone());
        }
    }
}
