//! Decides whether a frame may reach the shard.
//!
//! The shard that owns a connection checks each request before the router sees it, so a forwarded
//! request has been checked too. The control thread checks the contents of a `Call`. A read can wait,
//! so its reply is checked again.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use crate::catalog::access::{DENIED_PREFIX, Need, Policy, Principal, REMOVED, Resource, Right};
use crate::frame::client::{AppendReply, FetchReply, TransferReply, TrimReply};
use crate::frame::code::{
    FetchOutcome, NotCommittedReason, Outcome, RefusedReason, TransferOutcome, TrimOutcome,
};
use crate::frame::extension::append::Conditions;
use crate::frame::extension::{self, DENIED, Received};
use crate::frame::greeting::Refused;
use crate::frame::header::ClusterTag;
use crate::frame::message::{Body, DETAIL_SIZE_MAX, Message};
use crate::frame::writer::FrameWriter;
use crate::id::{GroupId, NodeId};
use crate::placement::Placement;
use crate::topology::{CATALOG, Topology, main_name};

/// What the transport knows about the other end of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Credential {
    /// The node accepts it as this principal.
    Accepted(Principal),
    /// Plaintext, to a node that requires TLS.
    Plaintext,
    /// TLS without a client certificate, or with one that names nobody.
    NoCertificate,
}

/// The state of one connection.
#[derive(Debug)]
pub struct Remote {
    /// Who it is.
    pub credential: Credential,
    /// The node in its `Hello`; 0 for a client.
    claimed: NodeId,
    /// The user's [`Policy::serial`] at the first frame.
    serial: Option<u64>,
    /// The rights under which it has asked for records.
    reads: BTreeSet<(Right, GroupId)>,
    /// The guard's `update_count` when they were last checked.
    checked_at: u64,
    /// Why the last frame was denied, until it is taken for the audit trail.
    pub denial: Option<String>,
}

impl Remote {
    /// A connection that has sent nothing yet.
    #[must_use]
    pub fn new(credential: Credential) -> Self {
        Self {
            credential,
            claimed: NodeId(0),
            serial: None,
            reads: BTreeSet::new(),
            checked_at: 0,
            denial: None,
        }
    }
}

/// What to do with a frame.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Pass it on.
    Allow,
    /// Drop it, and send this reply.
    Reply(Bytes),
    /// Drop it, send this `Refused` frame, and close the connection.
    Close(Bytes),
}

#[derive(Clone, Copy)]
enum Rule {
    Always(Need<'static>),
    OnLog(Right, GroupId),
}

/// Why a request about a log is answered here.
#[derive(Clone, Copy)]
enum Failure {
    Denied,
    /// This shard has yet to learn the log's name. Another shard may know it, so the request must
    /// not be forwarded.
    NotKnownYet,
    UnknownLog,
}

/// One shard's copy of the grants, and of the names that they refer to.
#[derive(Debug)]
pub struct Guard {
    tag: ClusterTag,
    topology: Arc<Topology>,
    policy: Arc<Policy>,
    /// The other nodes deny this one, so its logs and grants are no longer updated.
    is_revoked: bool,
    update_count: u64,
}

impl Guard {
    /// A guard that knows no node and no log.
    #[must_use]
    pub fn new(tag: ClusterTag) -> Self {
        Self {
            tag,
            topology: Arc::new(Topology::founding(&[], &[], &Placement::SINGLE)),
            policy: Arc::default(),
            is_revoked: false,
            update_count: 0,
        }
    }

    /// `topology` must be the shard's: a node that is unknown here is left for the shard to refuse.
    pub fn update(&mut self, topology: Arc<Topology>, policy: Arc<Policy>) {
        (self.topology, self.policy) = (topology, policy);
        self.update_count += 1;
    }

    /// Takes the certificate with which this node calls the others. Call it after each update.
    pub fn check_own(&mut self, own: Option<&Principal>) {
        self.is_revoked = own.is_some_and(|it| !self.policy.allows(it, Need::Status));
    }

    /// The topology of the last update.
    #[must_use]
    pub fn topology(&self) -> &Arc<Topology> {
        &self.topology
    }

    /// Checks a frame. `is_handshake` holds until the shard has accepted the connection.
    #[inline]
    pub fn check(
        &self,
        remote: &mut Remote,
        is_handshake: bool,
        received: &Received<'_>,
    ) -> Verdict {
        if let Credential::Accepted(Principal::User(name)) = &remote.credential
            && let Some(serial) = self.policy.serial(name)
            && *remote.serial.get_or_insert(serial) != serial
        {
            // Not a denial: a new connection shows whether the certificate is still valid.
            return self.refused(RefusedReason::Stopping.code(), "the user was created again");
        }
        let checked = match &remote.credential {
            Credential::Accepted(Principal::Anonymous) => return Verdict::Allow,
            _ if self.is_revoked => return self.send_elsewhere(),
            _ if is_handshake => self.check_handshake(remote, received),
            Credential::Accepted(node @ Principal::Node(_)) => self.admit(node),
            Credential::Accepted(user) => {
                return self.check_request(user, received, &mut remote.reads, &mut remote.denial);
            }
            Credential::Plaintext | Credential::NoCertificate => {
                self.check_handshake(remote, received)
            }
        };
        let Err(denial) = checked else {
            return Verdict::Allow;
        };
        let cause = match &remote.credential {
            Credential::Accepted(node @ Principal::Node(_)) if self.admit(node).is_err() => {
                Refused::REMOVED_CALLER
            }
            _ => 0,
        };
        self.refused_with(DENIED.into(), cause, remote.denial.insert(denial))
    }

    /// Checks a reply with records. If a right has been revoked since the request, this returns the frame
    /// with which to close the connection. The client then repeats its requests, and each is checked again.
    #[inline]
    pub fn check_reply(&self, remote: &mut Remote) -> Result<(), Bytes> {
        let Credential::Accepted(principal) = &remote.credential else {
            return Ok(());
        };
        if remote.checked_at == self.update_count {
            return Ok(());
        }
        remote.reads.retain(|(_, group)| !self.topology.is_deleted(*group));
        let needs = remote.reads.iter().map(|(right, group)| match self.topology.logs.get(group) {
            Some(log) => Need::On(*right, Resource::Log, main_name(&log.name).unwrap_or(&log.name)),
            None => Need::Admin,
        });
        let is_replaced =
            matches!(principal, Principal::User(it) if self.policy.serial(it) != remote.serial);
        if is_replaced || !needs.chain([Need::Status]).all(|it| self.policy.allows(principal, it)) {
            let (reason, detail) = (RefusedReason::Stopping.code(), "a right was revoked".into());
            return Err(self.frame(&Refused { detail, reason, cause: 0 }));
        }
        remote.checked_at = self.update_count;
        Ok(())
    }

    /// Not a denial, so that the client tries its other endpoints.
    fn send_elsewhere(&self) -> Verdict {
        let member = self.topology.nodes.values().next();
        let address = member.map_or("another node", |it| &it.address);
        let detail = format!("this node {REMOVED}; use {address}");
        self.refused(RefusedReason::Stopping.code(), &detail)
    }

    /// Denies a principal without any right.
    #[inline]
    fn admit(&self, principal: &Principal) -> Result<(), String> {
        let checked = self.policy.check(principal, Need::Status);
        checked.map_err(|it| it.to_string())
    }

    /// A peer is checked at both frames of its handshake, since the topology may change in between.
    fn check_handshake(&self, remote: &mut Remote, received: &Received<'_>) -> Result<(), String> {
        if let Received::Frame(frame) = received
            && let Ok(Message::Hello(hello)) = frame.message()
        {
            remote.claimed = NodeId(hello.node.to_native());
        }
        let is_peer = remote.claimed != NodeId(0);
        let problem = match &remote.credential {
            Credential::Plaintext if is_peer => {
                "plaintext was sent to a port that requires TLS; start the calling node with --tls-cert, and --tls-mode prefer or require".into()
            }
            Credential::Plaintext => "plaintext was sent to a port that requires TLS; give the client a certificate".into(),
            Credential::NoCertificate => "the client presented no certificate with a valid common name".into(),
            Credential::Accepted(principal) if !is_peer => return self.admit(principal),
            Credential::Accepted(principal) => match (principal, self.topology.nodes.get(&remote.claimed)) {
                (Principal::Node(name), node) if node.is_none_or(|it| it.name == *name) => return Ok(()),
                _ => format!("the caller claims to be node {}, but its certificate is for {principal}", self.topology.name_of(remote.claimed)),
            },
        };
        Err(format!("{DENIED_PREFIX}{problem}"))
    }

    fn check_request(
        &self,
        user: &Principal,
        received: &Received<'_>,
        reads: &mut BTreeSet<(Right, GroupId)>,
        denial: &mut Option<String>,
    ) -> Verdict {
        let (rule, message) = match received {
            // The control thread explains its denials, and leaves the connection open.
            Received::Extension(extension::Message::Call(_)) => return Verdict::Allow,
            Received::Extension(message) => (Rule::Always(need_of_extension(message)), None),
            Received::Frame(frame) => match frame.message() {
                Ok(message @ Message::Append(_))
                    if Conditions::of(frame).is_some_and(|it| it.needs_node()) =>
                {
                    (Rule::Always(Need::Node), Some(message))
                }
                Ok(message) => (rule_of(&message), Some(message)),
                Err(refusal) => return self.refused(refusal.reason().code(), &refusal.to_string()),
            },
        };
        let mut failure = Failure::Denied;
        let need = match rule {
            Rule::Always(need) => need,
            Rule::OnLog(right, group) => match self.topology.logs.get(&group) {
                Some(log) => match main_name(&log.name) {
                    // A user appends to a kept log only to trim its main log.
                    Some(main) if right == Right::Append => {
                        Need::On(Right::Admin, Resource::Log, main)
                    }
                    main => Need::On(right, Resource::Log, main.unwrap_or(&log.name)),
                },
                None => {
                    let may_exist = group >= self.topology.next_group;
                    failure = if may_exist { Failure::NotKnownYet } else { Failure::UnknownLog };
                    Need::Admin
                }
            },
        };
        let Err(refusal) = self.policy.check(user, need) else {
            if let (Rule::OnLog(right, group), Some(Message::Fetch(_) | Message::BlockRequest(_))) =
                (rule, message)
            {
                reads.insert((right, group));
            }
            return Verdict::Allow;
        };
        *denial = matches!(failure, Failure::Denied).then(|| refusal.reason.clone());
        let reply = message.and_then(|it| self.reply(&it, failure));
        reply.map_or_else(|| self.close(&refusal.to_string()), Verdict::Reply)
    }

    /// `None` if the request's reply has no field for an error.
    fn reply(&self, message: &Message<'_>, failure: Failure) -> Option<Bytes> {
        let code = |denied: u8, not_leader: u8, unknown_log: u8| match failure {
            Failure::Denied => denied,
            Failure::NotKnownYet => not_leader,
            Failure::UnknownLog => unknown_log,
        };
        Some(match message {
            Message::Append(body) => self.frame(&AppendReply {
                request: body.request.to_native(),
                outcome: Outcome::NotCommitted.code(),
                reason: code(
                    DENIED,
                    NotCommittedReason::NotLeader.code(),
                    NotCommittedReason::UnknownLog.code(),
                ),
                ..AppendReply::default()
            }),
            Message::Fetch(body) => self.frame(&FetchReply {
                request: body.request.to_native(),
                outcome: code(
                    DENIED,
                    FetchOutcome::NotLeader.code(),
                    FetchOutcome::UnknownLog.code(),
                ),
                ..FetchReply::default()
            }),
            Message::TrimRequest(body) => self.frame(&TrimReply {
                request: body.request.to_native(),
                outcome: code(
                    DENIED,
                    TrimOutcome::NotLeader.code(),
                    TrimOutcome::UnknownLog.code(),
                ),
                ..TrimReply::default()
            }),
            Message::Transfer(body) => self.frame(&TransferReply {
                request: body.request.to_native(),
                outcome: code(
                    DENIED,
                    TransferOutcome::NotLeader.code(),
                    TransferOutcome::UnknownLog.code(),
                ),
                ..TransferReply::default()
            }),
            _ => return None,
        })
    }

    fn close(&self, detail: &str) -> Verdict {
        self.refused(DENIED.into(), detail)
    }

    fn refused(&self, reason: u16, detail: &str) -> Verdict {
        self.refused_with(reason, 0, detail)
    }

    fn refused_with(&self, reason: u16, cause: u16, detail: &str) -> Verdict {
        let detail = detail[..detail.floor_char_boundary(DETAIL_SIZE_MAX)].into();
        Verdict::Close(self.frame(&Refused { detail, reason, cause }))
    }

    fn frame(&self, body: &impl Body) -> Bytes {
        let mut frame = BytesMut::new();
        FrameWriter::new(self.tag).write(body, &mut frame);
        frame.freeze()
    }
}

/// Has no catch-all, so a new kind needs a rule.
fn rule_of(message: &Message<'_>) -> Rule {
    let records = |right, group: u32| match GroupId(group) {
        CATALOG => Rule::Always(Need::Node),
        group => Rule::OnLog(right, group),
    };
    let admin = |group: u32| Rule::OnLog(Right::Admin, GroupId(group));
    match message {
        Message::Append(body) => records(Right::Append, body.group.to_native()),
        // Returns no record. Writers use it to find the leader and the log's end.
        Message::Fetch(body) if body.from == u64::MAX => Rule::Always(Need::Status),
        Message::Fetch(body) => records(Right::Read, body.group.to_native()),
        Message::TrimRequest(body) => records(Right::Admin, body.group.to_native()),
        Message::Transfer(body) => admin(body.group.to_native()),
        Message::AcceptLoss(body) => admin(body.group.to_native()),
        Message::BlockRequest(body) => admin(body.group.to_native()),
        Message::StatusRequest(_) => Rule::Always(Need::Status),
        Message::ScrubRequest(_) => Rule::Always(Need::Admin),
        Message::Hello(_)
        | Message::Welcome(_)
        | Message::Refused(_)
        | Message::Heartbeat(_)
        | Message::HeartbeatAck(_)
        | Message::AppendEntries(_)
        | Message::AppendEntriesAck(_)
        | Message::VoteRequest(_)
        | Message::VoteReply(_)
        | Message::TimeoutNow(_)
        | Message::BlockReply(_)
        | Message::Restore(_)
        | Message::StateReport(_)
        | Message::BlockSums(_)
        | Message::Referral(_)
        | Message::ReferralEnd(_)
        | Message::AppendReply(_)
        | Message::FetchReply(_)
        | Message::Status(_)
        | Message::TransferReply(_)
        | Message::TrimReply(_) => Rule::Always(Need::Node),
    }
}

fn need_of_extension(message: &extension::Message) -> Need<'static> {
    use extension::Message;
    match message {
        Message::MembersRequest(_) | Message::MetadataRequest(_) | Message::Call(_) => Need::Status,
        Message::Expect(_)
        | Message::Settings(_)
        | Message::KeepLeader(_)
        | Message::ClockReport(_)
        | Message::IntakeLimit(_)
        | Message::CertificateExpired(_)
        | Message::FollowerTimes(_)
        | Message::Accept(_)
        | Message::Receipt(_)
        | Message::Members(_)
        | Message::Addresses(_)
        | Message::MemberReport(_)
        | Message::Changed(_)
        | Message::ClusterState(_)
        | Message::CallReply(_)
        | Message::Terms(_)
        | Message::Probe(_) => Need::Node,
    }
}
