//! Ends the connections of certificates that are revoked, have expired or have lost their CA, together with
//! their waiting requests. Tells the shard when clients refuse the node's own certificate.
//!
//! They end without a refusal. The other end may have a new certificate by now, and its next handshake tells.

use bytes::{Bytes, BytesMut};
use ringwood_core::catalog::access::{Certificate, DENIED_PREFIX};
use ringwood_core::frame::extension::DENIED;
use ringwood_core::frame::greeting::Refused;
use ringwood_core::frame::header::ClusterTag;
use ringwood_core::frame::writer::FrameWriter;
use ringwood_core::id::Nanos;
use ringwood_core::shard::Input;

use super::EventLoop;

/// The answer to a hello from a revoked certificate.
pub(super) fn denial(tag: ClusterTag, cause: &str) -> Bytes {
    let (detail, reason) = (format!("{DENIED_PREFIX}{cause}").into(), DENIED.into());
    let mut frame = BytesMut::new();
    FrameWriter::new(tag).write(&Refused { detail, reason, cause: 0 }, &mut frame);
    frame.freeze()
}

impl EventLoop {
    /// Runs before frames are delivered, and before a turn sends anything.
    #[inline]
    pub(super) fn end_revoked(&mut self, now: Nanos) {
        let generation = self.security.revocation_generation();
        if std::mem::replace(&mut self.connections.checked_generation, generation) == generation {
            return;
        }
        let policy = self.security.policy();
        for id in self.connections.certified(|it| policy.is_revoked(it.id)) {
            self.end_connection(now, id);
        }
        for id in self.peers.ids() {
            let link = self.peers.link(id);
            let server = link.socket().and(link.tls.as_ref()).and_then(|it| it.server);
            if server.is_some_and(|it| policy.is_revoked(it)) {
                self.drop_link(now, id, None);
            }
        }
    }

    pub(super) fn end_expired(&mut self, now: Nanos) {
        let date = self.security.clocks().date_for_users();
        let has_ended = |it: Certificate| it.has_lapsed(date) || self.security.has_lost_ca(&it);
        for id in self.connections.certified(has_ended) {
            self.end_connection(now, id);
        }
        let alarm = self.security.certificate_alarm();
        if alarm != self.connections.certificate_alarm {
            self.connections.certificate_alarm.clone_from(&alarm);
            self.tell(now, Input::CertificateAlarm(alarm.clone()));
        }
        if alarm.is_some() {
            self.tell(now, Input::CertificateExpired);
        }
        // A link does not know its peer's CA, so every link makes a new handshake.
        let count = self.security.ca_removal_count();
        if std::mem::replace(&mut self.connections.ca_removal_count, count) != count {
            for id in self.peers.ids() {
                let link = self.peers.link(id);
                if link.socket().and(link.tls.as_ref()).is_some() {
                    self.drop_link(now, id, None);
                }
            }
        }
    }
}
