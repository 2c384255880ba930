//! Each node's minimal client, which sends single frames and keeps the replies. It never retries.

use std::collections::BTreeMap;

use bytes::Bytes;
use ringwood_core::frame::client::{
    Append, AppendReply, Fetch, FetchReply, Status, TrimReply, TrimRequest,
};
use ringwood_core::frame::code::ReadMode;
use ringwood_core::frame::extension::Received;
use ringwood_core::frame::greeting::Hello;
use ringwood_core::frame::message::{Body, Message};
use ringwood_core::frame::{Lane, version};
use ringwood_core::id::ConnectionId;

use super::wire::assemble;
use super::{CLUSTER, Node};

pub(super) const CLIENT: ConnectionId = ConnectionId(0);

#[derive(Default)]
pub(crate) struct Client {
    pub(super) is_connected: bool,
    pub(crate) last_request: u64,
    /// Replies to appends, by request id.
    pub(crate) appends: BTreeMap<u64, AppendReply>,
    /// Replies to trims, by request id.
    pub(crate) trims: BTreeMap<u64, TrimReply>,
    /// The replies since the last fetch was sent, with their blocks, by request id.
    pub(crate) fetches: BTreeMap<u64, (FetchReply, Vec<u8>)>,
    pub(crate) last_fetch: FetchReply,
    /// The last reply to a status or scrub request.
    pub(crate) status: Status,
}

impl Client {
    pub(super) fn receive(&mut self, bytes: Bytes) {
        let mut assembler = assemble(bytes);
        let received = assembler.next().expect("a valid frame");
        let Received::Frame(frame) = received.expect("a whole frame") else {
            return;
        };
        match frame.message().expect("a valid body") {
            Message::AppendReply(body) => {
                let reply = AppendReply::owned(body).expect("a valid body");
                self.appends.insert(reply.request, reply);
            }
            Message::TrimReply(body) => {
                let reply = TrimReply::owned(body).expect("a valid body");
                self.trims.insert(reply.request, reply);
            }
            Message::FetchReply(body) => {
                let reply = FetchReply::owned(body).expect("a valid body");
                let blocks = frame.payload().contiguous().into_owned();
                self.fetches.insert(reply.request, (reply, blocks));
                self.last_fetch = reply;
            }
            Message::Status(body) => self.status = Status::owned(body).expect("a valid body"),
            _ => {}
        }
    }

    /// The alarms in the last status.
    pub(crate) fn alarms(&self) -> Vec<String> {
        let text = |alarm: &Vec<u8>| String::from_utf8_lossy(alarm).into_owned();
        self.status.alarms.iter().map(text).collect()
    }
}

impl Node {
    /// Queues the request that `body` builds from a new request id, and returns that id.
    pub(crate) fn request<B: Body>(&mut self, body: impl FnOnce(u64) -> B, payload: &[u8]) -> u64 {
        if !std::mem::replace(&mut self.client.is_connected, true) {
            let hello = Hello {
                cluster: CLUSTER.0.to_le_bytes(),
                lane: Lane::Client.code(),
                version_min: version::CURRENT,
                version_max: version::CURRENT,
                ..Hello::default()
            };
            self.send(CLIENT, &hello, &[]);
        }
        self.client.last_request += 1;
        self.send(CLIENT, &body(self.client.last_request), payload);
        self.client.last_request
    }

    pub(crate) fn send_append(
        &mut self,
        group: u32,
        (producer, epoch): (u64, u32),
        sequence: u64,
        payload: &[u8],
    ) -> u64 {
        let append = |request| Append {
            request,
            producer,
            sequence,
            offset_min: 0,
            group,
            record_count: 1,
            epoch,
        };
        self.request(append, payload)
    }

    pub(crate) fn send_trim(&mut self, group: u32, before: u64) -> u64 {
        self.request(|request| TrimRequest { request, before, group }, &[])
    }

    pub(crate) fn send_fetch(
        &mut self,
        group: u32,
        from: u64,
        mode: ReadMode,
        wait_us: u32,
    ) -> u64 {
        self.client.fetches.clear();
        let fetch =
            |request| Fetch { request, from, group, size_max: 1 << 20, wait_us, mode: mode.code() };
        self.request(fetch, &[])
    }
}
