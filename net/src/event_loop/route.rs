//! Routes each frame of an accepted connection to the shard, the control thread or gossip.

use std::net::IpAddr;

use ringwood_core::catalog::access::Need;
use ringwood_core::frame::code::RefusedReason;
use ringwood_core::frame::extension::{self, Received};
use ringwood_core::frame::header::ClusterTag;
use ringwood_core::frame::message::Message;
use ringwood_core::frame::refusal::Refusal;
use ringwood_core::frame::{self, Gate, Lane};
use ringwood_core::id::{ConnectionId, GroupId, Nanos, ShardId};
use ringwood_core::router::Router;
use ringwood_core::router::guard::{Credential, Guard, Verdict};
use ringwood_core::shard::{Effect, Effects, Input, Shard};

use super::{ControlLink, ShardEvent, certificates};
use crate::gossip::board::Board;
use crate::security::audit::{Actor, Kind};
use crate::security::{Principal, Security};
use crate::transport::conn::{Connection, reply};

/// The destinations of received frames.
pub(super) struct Routes<'a> {
    pub(super) tag: ClusterTag,
    pub(super) router: &'a mut Router,
    pub(super) shard: &'a mut Shard,
    pub(super) board: &'a Board,
    pub(super) security: &'a Security,
    pub(super) control: &'a mut ControlLink,
}

/// The outcome of a handshake.
pub(super) enum Greeted {
    Client,
    Peer,
    /// The connection belongs to that shard.
    Elsewhere(ShardId),
}

impl Routes<'_> {
    /// Delivers every complete frame that `guard` allows. Returns the handshake's outcome when it
    /// completes.
    ///
    /// # Errors
    /// If the bytes are invalid. The stream cannot be read further.
    pub(super) fn deliver(
        self,
        now: Nanos,
        id: ConnectionId,
        connection: &mut Connection,
        guard: &Guard,
        effects: &mut Effects,
    ) -> Result<Option<Greeted>, Refusal> {
        let Self { tag, board, security, control, router, shard } = self;
        let (mut frame_count, mut greeted) = (0, None);
        let mut is_greeting = connection.is_handshaking();
        let is_early =
            matches!(connection.remote.credential, Credential::Accepted(Principal::User(_)))
                && !security.is_policy_ready();
        while let Some(received) = connection.assembler.next()? {
            let verdict = match &connection.certificate {
                Some(it) if is_greeting && security.policy().is_revoked(it.id) => {
                    let cause = connection.remote.denial.insert(it.id.refusal());
                    Verdict::Close(certificates::denial(tag, cause))
                }
                _ => guard.check(&mut connection.remote, is_greeting, &received),
            };
            if let Some(cause) = connection.remote.denial.take() {
                let kind = if is_greeting { Kind::FailedLogin } else { Kind::Denial };
                security.audit(
                    kind,
                    &actor(&connection.remote.credential, connection.address),
                    cause,
                );
                if let Credential::Accepted(node @ Principal::Node(name)) =
                    &connection.remote.credential
                    && !security.policy().allows(node, Need::Status)
                {
                    control.send(ShardEvent::RemovedCaller(name.clone(), connection.address));
                }
            }
            match verdict {
                Verdict::Allow => {}
                Verdict::Reply(frame) => {
                    effects.list.push(reply(id, frame));
                    frame_count += 1;
                    continue;
                }
                Verdict::Close(frame) => {
                    effects.list.extend([reply(id, frame), Effect::Close(id)]);
                    connection.assembler.abandon();
                    break;
                }
            }
            match received {
                // The user may have been deleted while this node was down. Its client tries again.
                Received::Frame(ref frame)
                    if is_early
                        && !matches!(
                            frame.message(),
                            Ok(Message::Hello(_) | Message::StatusRequest(_))
                        ) =>
                {
                    let input = Input::ConnectionRefused {
                        connection: id,
                        reason: RefusedReason::Overloaded,
                        detail: "the node is catching up with the catalog",
                    };
                    shard.step(now, input, effects);
                    connection.assembler.abandon();
                    break;
                }
                Received::Frame(ref frame) => {
                    if is_greeting && let Some(owner) = router.owner(frame) {
                        connection.assembler.hold_back();
                        return Ok(Some(Greeted::Elsewhere(owner)));
                    }
                    if is_greeting && let Ok(Message::Hello(hello)) = frame.message() {
                        connection.version = hello.version_max;
                    }
                    if frame.kind() == frame::Kind::TrimRequest
                        && let Ok(Message::TrimRequest(trim)) = frame.message()
                        && let user @ Credential::Accepted(Principal::User(_)) =
                            &connection.remote.credential
                        && let Some(log) = guard.topology().logs.get(&GroupId(trim.group.into()))
                    {
                        let what =
                            format_args!("request to trim {} before {}", log.name, trim.before);
                        security.audit(Kind::Change, &actor(user, connection.address), what);
                    }
                    connection.account.on_frame(frame.payload().size());
                    router.step(now, Input::Frame { connection: id, frame }, shard, effects);
                }
                Received::Extension(extension::Message::MembersRequest(_)) => {
                    effects.list.push(reply(id, board.members_frame()))
                }
                Received::Extension(extension::Message::Call(call)) => {
                    let Credential::Accepted(principal) = &connection.remote.credential else {
                        unreachable!("the guard refuses all other connections")
                    };
                    if let Err(detail) = control.forward(
                        id,
                        connection.version,
                        connection.address,
                        connection.certificate.map(|it| it.id),
                        principal.clone(),
                        call,
                    ) {
                        let input = Input::ConnectionRefused {
                            connection: id,
                            reason: RefusedReason::Overloaded,
                            detail,
                        };
                        shard.step(now, input, effects);
                    }
                }
                Received::Extension(it) => shard.step(now, Input::Message(id, &it), effects),
            }
            frame_count += 1;
            if is_greeting {
                match shard.gate(id) {
                    Some(Gate::Lane(lane)) => {
                        connection.admit(now, lane);
                        if let user @ Credential::Accepted(Principal::User(_)) =
                            &connection.remote.credential
                        {
                            security.audit(
                                Kind::Login,
                                &actor(user, connection.address),
                                "certificate",
                            );
                        }
                        is_greeting = false;
                        greeted = Some(match lane {
                            Lane::Client => Greeted::Client,
                            Lane::Control | Lane::Data | Lane::Bulk => Greeted::Peer,
                        });
                    }
                    // A peer's handshake has a second frame.
                    Some(_) => {}
                    // It is refused, so whatever followed its hello is ignored.
                    None => connection.assembler.abandon(),
                }
            }
        }
        if matches!(greeted, Some(Greeted::Client)) {
            effects.list.extend(board.addresses_frame().map(|frame| reply(id, frame)));
        }
        connection.on_frames_taken(now, frame_count);
        Ok(greeted)
    }
}

fn actor(credential: &Credential, address: Option<IpAddr>) -> Actor {
    match credential {
        Credential::Accepted(principal) => Actor::native(Some(principal), address),
        Credential::Plaintext | Credential::NoCertificate => Actor::native(None, address),
    }
}
