//! The three requests that a node answers with its status.

use super::message::Message;
use crate::id::GroupId;

/// An action that nodes perform in addition to reporting their status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wish {
    /// Nothing.
    Status,
    /// Start a scrub, which verifies all stored data.
    Scrub,
    /// Resume a log without the records that only unsure replicas may hold.
    AcceptLoss(GroupId),
}

impl Wish {
    /// The request id and action of a message that is answered with a status.
    pub(crate) fn of(message: &Message<'_>) -> Option<(u64, Self)> {
        match message {
            Message::StatusRequest(body) => Some((body.request.to_native(), Self::Status)),
            Message::ScrubRequest(body) => Some((body.request.to_native(), Self::Scrub)),
            Message::AcceptLoss(body) => {
                let group = GroupId(body.group.to_native());
                Some((body.request.to_native(), Self::AcceptLoss(group)))
            }
            _ => None,
        }
    }
}
