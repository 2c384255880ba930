//! One connection for catalog requests. They are multiplexed, and answered in any order.

use std::collections::BTreeMap;
use std::io;

use bytes::BytesMut;
use ringwood_core::catalog::call::{CallError, Request};
use ringwood_core::catalog::{Check, Refusal};
use ringwood_core::frame::Lane;
use ringwood_core::frame::assembler::{Assembler, TagPolicy};
use ringwood_core::frame::greeting::Hello;
use ringwood_core::frame::header::{ClusterTag, VERSION};
use ringwood_core::frame::message::Message;
use ringwood_core::frame::v2::{self, Received};
use ringwood_core::frame::writer::FrameWriter;
use ringwood_core::id::{ClusterId, NodeId};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};

use super::dial;
use crate::security::{Session, Tls};

const READ_SIZE: usize = 64 << 10;
/// Requests without a reply. A node refuses a connection with too many.
const OUTSTANDING_COUNT_MAX: usize = 1000;
/// Several times the largest snapshot.
const REPLY_SIZE_MAX: usize = 256 << 20;

type Outgoing = (Vec<u8>, oneshot::Sender<Vec<u8>>);

/// A handle to the connection, which closes with its last clone.
#[derive(Clone, Debug)]
pub(crate) struct Channel {
    /// The node that answered.
    pub(crate) node: NodeId,
    requests: mpsc::UnboundedSender<Outgoing>,
}

struct Connection {
    stream: TcpStream,
    assembler: Assembler<bytes::Bytes>,
    buffer: BytesMut,
    tls: Option<Session>,
}

impl Channel {
    /// Connects, without a timeout. A node of release 0.1.0 gives [`io::ErrorKind::Unsupported`].
    pub(crate) async fn open(
        address: &str,
        cluster: ClusterId,
        tls: Option<Tls>,
    ) -> io::Result<Self> {
        let tag = ClusterTag::of(cluster);
        let hello = Hello {
            cluster: cluster.0.to_le_bytes(),
            lane: Lane::Client.code(),
            version_min: VERSION,
            version_max: v2::VERSION,
            ..Hello::default()
        };
        let mut frame = BytesMut::new();
        FrameWriter::new(tag).write(&hello, &mut frame);
        let greeted = dial::connect(
            address.to_owned(),
            frame.freeze(),
            TagPolicy::Exact(tag),
            tls,
        )
        .await?;
        let mut assembler = Assembler::new(TagPolicy::Exact(tag));
        assembler.push(greeted.received.into());
        let mut connection = Connection {
            stream: greeted.stream,
            tls: greeted.tls,
            assembler,
            buffer: BytesMut::new(),
        };
        let node = connection.welcome().await?;
        let (requests, received) = mpsc::unbounded_channel();
        tokio::spawn(connection.run(tag, received));
        Ok(Self { node, requests })
    }

    pub(super) fn is_open(&self) -> bool {
        !self.requests.is_closed()
    }

    /// Sends a request. The outer error means that the connection broke.
    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        request: &Request,
    ) -> io::Result<Result<T, CallError>> {
        let body = serde_json::to_vec(request)?;
        if body.len() > v2::CALL_SIZE_MAX {
            return Ok(Err(too_large().into()));
        }
        let (reply, replied) = oneshot::channel();
        let _ = self.requests.send((body, reply));
        let body = replied
            .await
            .map_err(|_| io::Error::other("the connection was closed"))?;
        Ok(serde_json::from_slice(&body)?)
    }
}

pub(crate) fn too_large() -> Refusal {
    Refusal::new(
        Check::Limit,
        "the request is larger than 1 MiB",
        "split it into several",
    )
}

impl Connection {
    async fn welcome(&mut self) -> io::Result<NodeId> {
        let mut has_settings = false;
        loop {
            match self.assembler.next_any().map_err(io::Error::other)? {
                None => {}
                Some(Received::V2(_)) => {
                    has_settings = true;
                    continue;
                }
                Some(Received::V1(frame)) => {
                    return match frame.message().map_err(io::Error::other)? {
                        Message::Welcome(welcome) if has_settings => {
                            Ok(NodeId(welcome.node.to_native()))
                        }
                        Message::Welcome(_) => Err(io::ErrorKind::Unsupported.into()),
                        Message::Refused(refused) => {
                            let kind = match refused.reason == u16::from(v2::DENIED) {
                                true => io::ErrorKind::PermissionDenied,
                                false => io::ErrorKind::Other,
                            };
                            Err(io::Error::new(
                                kind,
                                String::from_utf8_lossy(&refused.detail),
                            ))
                        }
                        _ => Err(io::ErrorKind::InvalidData.into()),
                    };
                }
            }
            self.buffer.reserve(READ_SIZE);
            self.stream.read_buf(&mut self.buffer).await?;
            self.take_buffer()?;
        }
    }

    fn take_buffer(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.assembler.take_released().for_each(drop);
        self.assembler
            .push(dial::decrypt(&mut self.tls, &mut self.buffer)?);
        Ok(())
    }

    /// Ending drops the reply senders, which tells the callers.
    async fn run(
        mut self,
        tag: ClusterTag,
        mut requests: mpsc::UnboundedReceiver<Outgoing>,
    ) -> io::Result<()> {
        let mut waiting: BTreeMap<u64, Outgoing> = BTreeMap::new();
        let (mut unsent, mut request) = (BytesMut::new(), 0);
        loop {
            while let Some(received) = self.assembler.next_any().map_err(io::Error::other)? {
                let Received::V2(v2::Message::CallReply(reply)) = received else {
                    continue;
                };
                let entry = waiting
                    .get_mut(&reply.request)
                    .filter(|(body, _)| body.len() < REPLY_SIZE_MAX);
                entry
                    .ok_or(io::ErrorKind::InvalidData)?
                    .0
                    .extend(reply.body);
                if reply.is_last != 0
                    && let Some((body, sender)) = waiting.remove(&reply.request)
                {
                    let _ = sender.send(body);
                }
            }
            if self.buffer.capacity() == 0 {
                self.buffer.reserve(READ_SIZE);
            }
            let (mut reader, mut writer) = self.stream.split();
            tokio::select! {
                biased;
                next = requests.recv(), if waiting.len() < OUTSTANDING_COUNT_MAX => {
                    let Some((body, reply)) = next else { return Ok(()) };
                    request += 1;
                    waiting.insert(request, (Vec::new(), reply));
                    let frame = v2::Message::Call(v2::Call { request, body }).frame(tag);
                    unsent.extend_from_slice(&dial::encrypt(&mut self.tls, frame));
                }
                written = writer.write_buf(&mut unsent), if !unsent.is_empty() => { written?; }
                read = reader.read_buf(&mut self.buffer) => {
                    read?;
                    self.take_buffer()?;
                }
            }
        }
    }
}
