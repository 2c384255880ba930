//! Fetches blocks from running nodes for an offline repair.
//!
//! Blocks are requested by index and checksum, so any replica can serve them. The caller must
//! verify what it receives.

use std::fmt::Display;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use ringwood_core::frame::code::BlockOutcome;
use ringwood_core::frame::message::{Body, Message};
use ringwood_core::frame::peer::{BlockReply, BlockRequest};
use ringwood_core::id::{GroupId, Index};
use ringwood_core::log::block::blocks;
use ringwood_core::log::offline::Missing;
use ringwood_net::client::Connection;
use ringwood_net::config::Identity;
use ringwood_net::security::Tls;

use crate::cli::exit::{Exit, Failure};
use crate::cli::refusal;

/// Retry interval for a busy node.
const BUSY_PAUSE: Duration = Duration::from_millis(50);
const BUSY_COUNT_MAX: u32 = 100;

/// One running node.
struct Donor {
    address: String,
    connection: Connection,
    last_number: u64,
}

/// All reachable nodes.
#[derive(Default)]
pub struct Donors {
    list: Vec<Donor>,
}

impl Donors {
    /// Connects to `endpoints` and the nodes that they list, except the one under repair.
    pub async fn reach(
        identity: &Identity,
        endpoints: &[String],
        timeout: Duration,
        tls: Option<&Tls>,
    ) -> Result<Self, Failure> {
        let mut pending: Vec<String> = endpoints.iter().rev().cloned().collect();
        let mut tried: Vec<String> = Vec::new();
        let mut list = Vec::new();
        let (mut last_error, mut is_denied) = ("no endpoint was given".to_string(), false);
        while let Some(address) = pending.pop() {
            if tried.contains(&address) {
                continue;
            }
            tried.push(address.clone());
            match Connection::open(&address, identity.cluster, tls.cloned(), timeout).await {
                Ok((connection, welcome)) => {
                    let others = welcome.nodes.iter();
                    let others = others.filter(|node| node.id != identity.node.0);
                    pending.extend(others.filter_map(|node| {
                        let address = String::from_utf8(node.address.clone());
                        address.ok()
                    }));
                    let is_known = list.iter().any(|(node, _)| *node == welcome.node);
                    if !is_known {
                        let donor = Donor { address, connection, last_number: 0 };
                        list.push((welcome.node, donor));
                    }
                }
                Err(error) => (last_error, is_denied) = (error.at(&address), error.is_denied()),
            }
        }
        let list: Vec<Donor> = list.into_iter().map(|(_, donor)| donor).collect();
        if list.is_empty() && is_denied {
            return Err(refusal::with_exit(Exit::Auth, last_error));
        }
        if list.is_empty() {
            return Err(Failure::new(Exit::Unreachable, last_error)
                .fix("set --repair-from to running nodes of the same cluster"));
        }
        Ok(Self { list })
    }

    /// Tries each node until `accept` accepts its blocks. On failure, returns every node's error.
    pub async fn fetch<E: Display>(
        &mut self,
        group: GroupId,
        missing: Missing,
        mut accept: impl FnMut(&Bytes) -> Result<(), E>,
    ) -> Result<(), String> {
        let mut errors = Vec::new();
        for donor in &mut self.list {
            let error = match donor.fetch(group, missing).await {
                Ok(bytes) => match accept(&bytes) {
                    Ok(()) => return Ok(()),
                    Err(error) => format!("sent unusable blocks: {error}"),
                },
                Err(error) => error,
            };
            errors.push(format!("{} {error}", donor.address));
        }
        Err(errors.join("; "))
    }

    /// Returns the header and state snapshot of the log's first segment, from each node that has
    /// block `last` with checksum `sum`.
    pub(crate) async fn heads(&mut self, group: GroupId, last: Index, sum: u32) -> Vec<Vec<u8>> {
        let missing = Missing { first: Index(0), last, sum };
        let mut heads = Vec::new();
        for donor in &mut self.list {
            if let Ok((Some(BlockOutcome::Trimmed), head)) =
                donor.request_blocks(group, missing).await
                && !head.is_empty()
            {
                heads.push(head);
            }
        }
        heads
    }
}

impl Donor {
    /// Sends one block request, and returns its outcome and payload.
    async fn request_blocks(
        &mut self,
        group: GroupId,
        missing: Missing,
    ) -> Result<(Option<BlockOutcome>, Vec<u8>), String> {
        let mut busy_count = 0;
        loop {
            self.last_number += 1;
            let request = BlockRequest {
                number: self.last_number,
                first: missing.first.0,
                last: missing.last.0,
                group: group.0,
                sum: missing.sum,
                fragment_size: 0,
                fragment_sum: 0,
            };
            let replied = self.connection.call(&request, |message, frame| match message {
                Message::BlockReply(body) => {
                    Some((BlockReply::owned(body).ok()?, frame.payload().contiguous().into_owned()))
                }
                _ => None,
            });
            let (reply, payload) = replied.await.map_err(|error| error.to_string())?;
            let requested = (request.number, request.first, request.group);
            if (reply.number, reply.first, reply.group) != requested {
                return Err("replied to a different request".into());
            }
            let outcome = BlockOutcome::from_code(reply.outcome);
            if outcome != Some(BlockOutcome::Busy) || busy_count == BUSY_COUNT_MAX {
                return Ok((outcome, payload));
            }
            busy_count += 1;
            tokio::time::sleep(BUSY_PAUSE).await;
        }
    }

    /// Fetches all blocks of a range.
    async fn fetch(&mut self, group: GroupId, missing: Missing) -> Result<Bytes, String> {
        let mut found = BytesMut::new();
        let mut next = missing.first;
        while next <= missing.last {
            let rest = Missing { first: next, ..missing };
            let (outcome, payload) = self.request_blocks(group, rest).await?;
            match outcome {
                Some(BlockOutcome::Found) => {
                    next = index_after(&payload, next).ok_or("sent the wrong blocks")?;
                    found.extend_from_slice(&payload);
                }
                Some(BlockOutcome::Busy) => return Err("is busy".into()),
                Some(BlockOutcome::Lost) => return Err("has also lost them".into()),
                Some(BlockOutcome::Trimmed) => return Err("has trimmed them".into()),
                Some(BlockOutcome::Absent) | None => return Err("does not have them".into()),
            }
        }
        Ok(found.freeze())
    }
}

/// The index after a reply's blocks; `None` unless they are complete and start at `next`.
fn index_after(payload: &[u8], mut next: Index) -> Option<Index> {
    let first = next;
    for block in blocks(payload) {
        if block.ok()?.header().index != next {
            return None;
        }
        next = next.next();
    }
    (next > first).then_some(next)
}
