//! One connection for catalog requests. They are multiplexed, and answered in any order.

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use ringwood_core::catalog::call::{CallError, Request};
use ringwood_core::catalog::{Check, Refusal};
use ringwood_core::frame::extension::{self, Received};
use ringwood_core::frame::message::Message;
use ringwood_core::id::{ClusterId, NodeId};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::sleep;

use super::connection::{Connection, READ_SIZE};
use super::dial;
use super::progress::Progress;
use super::reply::{AnyReply, Decoder, Reply};
use super::stream::Upload;
use crate::clock;
use crate::security::Tls;

/// Requests without a reply. A node refuses a connection with too many.
const OUTSTANDING_COUNT_MAX: usize = 1000;
/// Several times the largest snapshot.
const REPLY_SIZE_MAX: usize = 256 << 20;

type Outgoing = (Vec<u8>, oneshot::Sender<Vec<u8>>, OwnedSemaphorePermit);

#[derive(Debug, thiserror::Error)]
#[error(
    "the node belongs to another cluster with the same names, or does not know its cluster yet"
)]
pub(crate) struct ForeignNode;

/// A handle to the connection, which closes with its last clone.
#[derive(Clone, Debug)]
pub(crate) struct Channel {
    /// The node that answered.
    pub(crate) node: NodeId,
    /// The identity of its cluster, or 0 if it has named none.
    pub(crate) identity: u64,
    requests: mpsc::UnboundedSender<Outgoing>,
    /// Bounds `requests`. A request keeps its permit until its reply, also if the caller has left.
    slots: Arc<Semaphore>,
    pub(super) progress: Progress,
}

impl Channel {
    /// Connects, without a timeout, and reports to `progress` while it is open. A node of an older wire version gives
    /// [`io::ErrorKind::Unsupported`].
    pub(crate) async fn open(
        address: &str,
        cluster: ClusterId,
        tls: Option<Tls>,
        progress: Progress,
    ) -> io::Result<Self> {
        let mut connection =
            Connection::dial(address, cluster, tls, Duration::MAX, progress).await?;
        let node = connection.receive(|message, _| match message {
            Message::Welcome(welcome) => Some(NodeId(welcome.node.to_native())),
            _ => None,
        });
        let node = node.await?;
        let (requests, received) = mpsc::unbounded_channel();
        let (identity, progress) = (connection.identity, connection.progress.clone());
        tokio::spawn(connection.run(received));
        Ok(Self {
            node,
            identity,
            requests,
            progress,
            slots: Arc::new(Semaphore::new(OUTSTANDING_COUNT_MAX)),
        })
    }

    pub(super) fn is_open(&self) -> bool {
        !self.requests.is_closed()
    }

    /// Whether a request would be sent at once. Each clone stands for a caller, who may not have sent yet.
    pub(super) fn has_room(&self) -> bool {
        self.slots.available_permits() > 0 && self.requests.strong_count() <= OUTSTANDING_COUNT_MAX
    }

    /// Sends a request. The outer error means that the connection broke.
    pub(crate) async fn call<T: Reply>(
        &self,
        request: &Request,
    ) -> io::Result<Result<T, CallError>> {
        Ok(self.call_any(request, T::decode).await?.map(AnyReply::take))
    }

    pub(crate) async fn call_any(
        &self,
        request: &Request,
        decode: Decoder,
    ) -> io::Result<Result<AnyReply, CallError>> {
        let body = serde_json::to_vec(request)?;
        if body.len() > extension::CALL_SIZE_MAX {
            return Ok(Err(too_large().into()));
        }
        self.send(body, decode).await
    }

    pub(super) async fn send(
        &self,
        body: Vec<u8>,
        decode: Decoder,
    ) -> io::Result<Result<AnyReply, CallError>> {
        let (reply, replied) = oneshot::channel();
        let slot = Arc::clone(&self.slots).acquire_owned().await;
        let _ = self.requests.send((body, reply, slot.expect("not closed")));
        let body = replied.await.map_err(|_| io::Error::other("the connection was closed"))?;
        Ok(decode(&body)?)
    }
}

pub(crate) fn too_large() -> Refusal {
    Refusal::new(Check::Limit, "the request is larger than 1 MiB", "split it into several")
}

impl Connection {
    /// Ending drops the reply senders, which tells the callers.
    async fn run(mut self, mut requests: mpsc::UnboundedReceiver<Outgoing>) -> io::Result<()> {
        let mut waiting: BTreeMap<u64, Outgoing> = BTreeMap::new();
        let (mut unsent, mut request) = (BytesMut::new(), 0);
        let (mut upload, mut has_read) = (Upload::default(), false);
        let mut check = pin!(sleep(Upload::CHECK_INTERVAL));
        loop {
            let waiting_count = waiting.len();
            while let Some(received) = self.assembler.next().map_err(io::Error::other)? {
                let Received::Extension(extension::Message::CallReply(reply)) = received else {
                    continue;
                };
                let entry = waiting
                    .get_mut(&reply.request)
                    .filter(|(body, ..)| body.len() < REPLY_SIZE_MAX);
                entry.ok_or(io::ErrorKind::InvalidData)?.0.extend(reply.body);
                if reply.is_last != 0
                    && let Some((body, sender, _)) = waiting.remove(&reply.request)
                {
                    let _ = sender.send(body);
                }
            }
            if std::mem::take(&mut has_read) {
                let is_within_reply = || {
                    self.assembler.is_within_frame() || waiting.values().any(|it| !it.0.is_empty())
                };
                let ends_reply = waiting.len() < waiting_count || !is_within_reply();
                self.progress.note_read(clock::now(), ends_reply);
            }
            if self.buffer.capacity() == 0 {
                self.buffer.reserve(READ_SIZE);
            }
            let (mut reader, mut writer) = tokio::io::split(&mut self.stream);
            tokio::select! {
                biased;
                next = requests.recv() => {
                    let Some((body, reply, slot)) = next else { return Ok(()) };
                    if reply.is_closed() {
                        continue;
                    }
                    request += 1;
                    waiting.insert(request, (Vec::new(), reply, slot));
                    let frame = extension::Message::Call(extension::Call { request, body }).frame(self.tag);
                    unsent.extend_from_slice(&dial::encrypt(&mut self.tls, frame));
                }
                written = writer.write_buf(&mut unsent), if !unsent.is_empty() => upload.size += written?,
                read = reader.read_buf(&mut self.buffer) => {
                    read?;
                    self.take_buffer()?;
                    has_read = true;
                }
                () = &mut check, if upload.is_large() => {
                    check.set(sleep(Upload::CHECK_INTERVAL));
                    if upload.advances(&self.stream) {
                        self.progress.note_upload(clock::now());
                    }
                }
            }
        }
    }
}
