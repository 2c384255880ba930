//! Converts Raft's messages to and from frames.

use super::held::Content;
use crate::frame::Lane;
use crate::frame::extension::{self, GroupMembers, MemberReport};
use crate::frame::message::Body;
use crate::frame::message::Message;
use crate::frame::peer::{AppendEntriesAck, StateReport, TimeoutNow, VoteReply, VoteRequest};
use crate::id::NodeId;
use crate::id::{GroupId, Index, Lsn, Term};
use crate::log::PossibleLoss;
use crate::raft;
use crate::raft::{BlockId, Configuration, ConfigurationEntry, ConfigurationReport, Raft};
use crate::shard::Outgoing;
use crate::shard::common::Encoder;

/// `durable` is the LSN that will be durable when the frame is sent.
pub(super) fn encode_message(
    encoder: &mut Encoder,
    group: GroupId,
    raft: &Raft,
    message: raft::Message,
    durable: Lsn,
) -> Content {
    let (group, durable_through) = (group.0, durable.0);
    let frame = match message {
        raft::Message::VoteRequest { pre, transfer, term, last_index, last_term } => {
            encoder.frame(&VoteRequest {
                group,
                pre: u8::from(pre),
                transfer: u8::from(transfer),
                term: term.0,
                last_index: last_index.0,
                last_term: last_term.0,
            })
        }
        raft::Message::VoteReply { pre, granted, term, voter_term } => encoder.frame(&VoteReply {
            group,
            pre: u8::from(pre),
            granted: u8::from(granted),
            term: term.0,
            voter_term: voter_term.0,
            durable_through,
        }),
        raft::Message::AppendAck { term, matched, index, conflict_term, prev_index } => {
            return Content::Ack(AppendEntriesAck {
                group,
                matched: u8::from(matched),
                term: term.0,
                index: index.0,
                conflict_term: conflict_term.0,
                prev_index: prev_index.0,
                durable_through,
            });
        }
        raft::Message::TimeoutNow { term } => encoder.frame(&TimeoutNow { group, term: term.0 }),
        raft::Message::StateReport(report) => encode_report(
            encoder,
            raft,
            StateReport {
                number: report.number,
                term: report.term.0,
                last_index: report.last_index.0,
                last_term: report.last_term.0,
                commit: report.commit.0,
                group,
                possible_loss: report.possible_loss.code(),
                is_leader: u8::from(report.is_leader),
                is_reply: u8::from(report.is_reply),
            },
        ),
    };
    Content::Frame(Lane::Control, Box::new(frame))
}

/// The Raft message in a frame, if it holds one.
pub(crate) fn decode_message(message: &Message<'_>) -> Option<(GroupId, raft::Message)> {
    let (group, message) = match message {
        Message::AppendEntriesAck(body) => (
            body.group,
            raft::Message::AppendAck {
                term: Term(body.term.to_native()),
                matched: body.matched == 1,
                index: Index(body.index.to_native()),
                conflict_term: Term(body.conflict_term.to_native()),
                prev_index: Index(body.prev_index.to_native()),
            },
        ),
        Message::VoteRequest(body) => (
            body.group,
            raft::Message::VoteRequest {
                pre: body.pre == 1,
                transfer: body.transfer == 1,
                term: Term(body.term.to_native()),
                last_index: Index(body.last_index.to_native()),
                last_term: Term(body.last_term.to_native()),
            },
        ),
        Message::VoteReply(body) => (
            body.group,
            raft::Message::VoteReply {
                pre: body.pre == 1,
                granted: body.granted == 1,
                term: Term(body.term.to_native()),
                voter_term: Term(body.voter_term.to_native()),
            },
        ),
        Message::TimeoutNow(body) => {
            (body.group, raft::Message::TimeoutNow { term: Term(body.term.to_native()) })
        }
        Message::StateReport(body) => {
            (body.group, raft::Message::StateReport(decode_report(&StateReport::owned(body).ok()?)))
        }
        _ => return None,
    };
    Some((GroupId(group.to_native()), message))
}

fn encode_report(encoder: &mut Encoder, raft: &Raft, report: StateReport) -> Outgoing {
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
    let members = |entry: ConfigurationEntry| GroupMembers {
        index: entry.block.index.0,
        term: entry.block.term.0,
        voters: ids(entry.configuration.voters()),
        outgoing: ids(entry.configuration.outgoing()),
        learners: entry.configuration.learners().map(|node| node.0).collect(),
    };
    let ConfigurationReport { committed, latest } = raft.configuration_report();
    encoder.extension_frame(&extension::Message::MemberReport(MemberReport {
        report,
        committed: members(committed),
        latest: members(latest),
    }))
}

fn decode_report(body: &StateReport) -> raft::Report {
    raft::Report {
        number: body.number,
        term: Term(body.term),
        last_index: Index(body.last_index),
        last_term: Term(body.last_term),
        commit: Index(body.commit),
        // Unknown flags are read as the worst case.
        possible_loss: PossibleLoss::from_code(body.possible_loss).unwrap_or(PossibleLoss::ALL),
        is_leader: body.is_leader == 1,
        is_reply: body.is_reply == 1,
    }
}

/// `None` if a configuration is invalid.
pub(super) fn decode_member_report(
    body: &MemberReport,
) -> Option<(raft::Report, ConfigurationReport)> {
    let nodes = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
    let entry = |it: &GroupMembers| {
        let configuration =
            Configuration::new(&nodes(&it.voters), &nodes(&it.outgoing), &nodes(&it.learners))
                .ok()?;
        Some(ConfigurationEntry {
            block: BlockId { index: Index(it.index), term: Term(it.term) },
            configuration,
        })
    };
    let (committed, latest) = (entry(&body.committed)?, entry(&body.latest)?);
    Some((decode_report(&body.report), ConfigurationReport { committed, latest }))
}
