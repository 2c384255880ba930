//! A connection to one node, whether or not it leads. It makes one request at a time; a `Channel` makes
//! many on top of it.

use std::io::{self, ErrorKind};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use ringwood_core::frame::assembler::{Assembler, TagPolicy};
use ringwood_core::frame::code::RefusedReason;
use ringwood_core::frame::extension::{self, Members, MembersRequest, Received};
use ringwood_core::frame::greeting::{Hello, Refused, Welcome};
use ringwood_core::frame::header::ClusterTag;
use ringwood_core::frame::message::{Body, Message};
use ringwood_core::frame::refusal::Refusal;
use ringwood_core::frame::writer::FrameWriter;
use ringwood_core::frame::{Frame, Lane, version};
use ringwood_core::id::ClusterId;
use tokio::io::AsyncWriteExt;

use super::dial;
use super::progress::Progress;
use super::stream::Stream;
use crate::security::{Session, Tls};

pub(super) const READ_SIZE: usize = 64 << 10;

/// A connection on which the hello was sent.
#[derive(Debug)]
pub struct Connection {
    pub(super) stream: Stream,
    pub(super) tls: Option<Session>,
    pub(super) assembler: Assembler<Bytes>,
    pub(super) buffer: BytesMut,
    pub(super) tag: ClusterTag,
    /// The cluster identity that the node has named, or 0.
    pub(super) identity: u64,
    timeout: Duration,
    pub(super) progress: Progress,
}

/// Why a [`Connection`] failed. The text follows the node's address: see [`at`](Self::at).
#[derive(Debug, thiserror::Error)]
pub enum ConnectionError {
    /// No socket could be opened.
    #[error(transparent)]
    Connect(io::Error),
    /// A write failed.
    #[error("did not accept the request: {0}")]
    Write(io::Error),
    /// A read failed, or TLS did.
    #[error(transparent)]
    Read(#[from] io::Error),
    /// The stream ended.
    #[error("closed the connection")]
    Closed,
    /// The bytes are not a frame.
    #[error("sent an invalid frame: {0}")]
    Garbled(Refusal),
    /// The frame's body is invalid.
    #[error(transparent)]
    Malformed(#[from] Refusal),
    /// The node's reason code and message.
    #[error("refused the request: {1}")]
    Refused(u16, String),
    /// The frame does not answer the request.
    #[error("sent an unexpected reply")]
    Unexpected,
}

impl Connection {
    /// Connects and waits for the welcome. `timeout` applies to connecting, and to each read.
    pub async fn open(
        address: &str,
        cluster: ClusterId,
        tls: Option<Tls>,
        timeout: Duration,
    ) -> Result<(Self, Welcome), ConnectionError> {
        let progress = Progress::default();
        let mut connection = Self::dial(address, cluster, tls, timeout, progress).await?;
        let welcome = connection.receive(|message, _| match message {
            Message::Welcome(body) => Some(Welcome::owned(body)),
            _ => None,
        });
        let welcome = welcome.await??;
        Ok((connection, welcome))
    }

    /// As `open`, but leaves the welcome to the caller.
    pub(super) async fn dial(
        address: &str,
        cluster: ClusterId,
        tls: Option<Tls>,
        timeout: Duration,
        progress: Progress,
    ) -> Result<Self, ConnectionError> {
        let tag = ClusterTag::of(cluster);
        let hello = Hello {
            cluster: cluster.0.to_le_bytes(),
            lane: Lane::Client.code(),
            version_min: version::CURRENT,
            version_max: version::CURRENT,
            ..Hello::default()
        };
        let policy = TagPolicy::Exact(tag);
        let (address, hello) = (address.to_owned(), frame(tag, &hello));
        let greeted = dial::connect(address, hello, policy, tls, timeout, progress.clone());
        let greeted = greeted.await.map_err(|error| match error.kind() {
            ErrorKind::WouldBlock | ErrorKind::ConnectionReset => ConnectionError::Read(error),
            _ if is_tls_failure(&error) => ConnectionError::Read(error),
            _ => ConnectionError::Connect(error),
        })?;
        let mut assembler = Assembler::new(policy);
        assembler.push(greeted.received.into());
        Ok(Self {
            stream: greeted.stream,
            tls: greeted.tls,
            assembler,
            buffer: BytesMut::new(),
            tag,
            identity: 0,
            timeout,
            progress,
        })
    }

    /// Sends a request. `take` reads the reply, or returns `None` for another message.
    pub async fn call<T>(
        &mut self,
        request: &impl Body,
        take: impl Fn(Message<'_>, &Frame<'_>) -> Option<T>,
    ) -> Result<T, ConnectionError> {
        self.write(frame(self.tag, request)).await?;
        self.receive(take).await
    }

    /// The node's gossip view.
    pub async fn members(&mut self) -> Result<Members, ConnectionError> {
        let request = extension::Message::MembersRequest(MembersRequest::default());
        self.write(request.frame(self.tag)).await?;
        loop {
            match self.assembler.next().map_err(ConnectionError::Garbled)? {
                Some(Received::Extension(extension::Message::Members(members))) => {
                    return Ok(members);
                }
                Some(Received::Extension(_)) => continue,
                Some(Received::Frame(frame)) => return Err(unexpected(frame.message()?)),
                None => {}
            }
            self.read().await?;
        }
    }

    /// Passes the next reply to `take`.
    pub(super) async fn receive<T>(
        &mut self,
        take: impl Fn(Message<'_>, &Frame<'_>) -> Option<T>,
    ) -> Result<T, ConnectionError> {
        loop {
            match self.assembler.next().map_err(ConnectionError::Garbled)? {
                Some(Received::Frame(frame)) => {
                    let message = frame.message()?;
                    return take(message, &frame).ok_or_else(|| unexpected(message));
                }
                Some(Received::Extension(message)) => {
                    if let extension::Message::ClusterState(state) = message {
                        self.identity = state.identity;
                    }
                    continue;
                }
                None => {}
            }
            self.read().await?;
        }
    }

    async fn write(&mut self, frame: Bytes) -> Result<(), ConnectionError> {
        let bytes = dial::encrypt(&mut self.tls, frame);
        let written = self.stream.write_all(&bytes).await;
        written.map_err(ConnectionError::Write)
    }

    async fn read(&mut self) -> Result<(), ConnectionError> {
        self.buffer.reserve(READ_SIZE);
        dial::read(&mut self.stream, &mut self.buffer, self.timeout).await?;
        self.take_buffer()
    }

    /// Passes the bytes of one read to the assembler.
    pub(super) fn take_buffer(&mut self) -> Result<(), ConnectionError> {
        if self.buffer.is_empty() {
            return Err(ConnectionError::Closed);
        }
        self.progress.note();
        self.assembler.take_released().for_each(drop);
        self.assembler.push(dial::decrypt(&mut self.tls, &mut self.buffer)?);
        Ok(())
    }
}

fn frame(tag: ClusterTag, body: &impl Body) -> Bytes {
    let mut frame = BytesMut::new();
    FrameWriter::new(tag).write(body, &mut frame);
    frame.freeze()
}

/// The denial that a node gets from a cluster which has removed it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct RemovedCaller(String);

fn unexpected(message: Message<'_>) -> ConnectionError {
    match message {
        Message::Refused(it) if it.cause == Refused::REMOVED_CALLER => {
            let denial = RemovedCaller(String::from_utf8_lossy(&it.detail).into_owned());
            ConnectionError::Read(io::Error::new(ErrorKind::PermissionDenied, denial))
        }
        Message::Refused(it) => ConnectionError::Refused(
            it.reason.to_native(),
            String::from_utf8_lossy(&it.detail).into_owned(),
        ),
        _ => ConnectionError::Unexpected,
    }
}

fn is_tls_failure(error: &io::Error) -> bool {
    error.kind() == ErrorKind::PermissionDenied && error.raw_os_error().is_none()
}

impl ConnectionError {
    /// Whether TLS or access control refused the connection.
    #[must_use]
    pub fn is_denied(&self) -> bool {
        match self {
            Self::Read(error) => is_tls_failure(error),
            Self::Refused(reason, _) => *reason == u16::from(extension::DENIED),
            _ => false,
        }
    }

    /// The whole message, for the node at `address`.
    #[must_use]
    pub fn at(&self, address: &str) -> String {
        match self {
            Self::Connect(_) => format!("{address}: {self}"),
            _ => format!("{address} {self}"),
        }
    }
}

impl From<ConnectionError> for io::Error {
    fn from(error: ConnectionError) -> Self {
        use ConnectionError::*;
        let is_denied = error.is_denied();
        match error {
            Connect(error) | Write(error) | Read(error) => error,
            Closed => ErrorKind::UnexpectedEof.into(),
            Garbled(refusal) | Malformed(refusal) => Self::other(refusal),
            Refused(_, detail) if is_denied => Self::new(ErrorKind::PermissionDenied, detail),
            Refused(reason, detail) if reason == RefusedReason::UnsupportedVersion.code() => {
                Self::new(ErrorKind::Unsupported, detail)
            }
            Refused(_, detail) => Self::other(detail),
            Unexpected => ErrorKind::InvalidData.into(),
        }
    }
}
