//! A blocking client connection, for requests to a specific node rather than the leader.

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use ringwood_core::frame::assembler::{Assembler, TagPolicy};
use ringwood_core::frame::greeting::{Hello, Welcome};
use ringwood_core::frame::header::ClusterTag;
use ringwood_core::frame::message::{Body, Message};
use ringwood_core::frame::refusal::Refusal;
use ringwood_core::frame::v2::{self, Members, MembersRequest, Received};
use ringwood_core::frame::writer::FrameWriter;
use ringwood_core::frame::{Frame, Lane};
use ringwood_core::id::ClusterId;
use ringwood_core::shard::WIRE_VERSION;
use ringwood_net::security::{Session, Tls};

/// Bytes read from a socket at a time.
const READ_SIZE: usize = 64 << 10;

/// A connection that has completed the handshake.
pub(crate) struct Wire {
    socket: TcpStream,
    tls: Option<Session>,
    assembler: Assembler<Vec<u8>>,
    writer: FrameWriter,
    tag: ClusterTag,
    /// The node has sent a wire version 2 message.
    is_v2: bool,
}

impl Wire {
    /// Connects and handshakes. `timeout` applies to each socket operation, including later ones.
    pub(crate) fn connect(
        cluster: ClusterId,
        address: &str,
        timeout: Duration,
    ) -> Result<(Self, Welcome), String> {
        Self::connect_with(cluster, address, timeout, None)
    }

    /// As `connect`, optionally with TLS.
    pub(crate) fn connect_with(
        cluster: ClusterId,
        address: &str,
        timeout: Duration,
        tls: Option<&Tls>,
    ) -> Result<(Self, Welcome), String> {
        let failed = |error: std::io::Error| format!("{address}: {error}");
        let mut socket = Err(std::io::Error::other("the name has no address"));
        for candidate in address.to_socket_addrs().map_err(failed)? {
            socket = socket.or_else(|_| TcpStream::connect_timeout(&candidate, timeout));
        }
        let socket = socket.map_err(failed)?;
        socket.set_read_timeout(Some(timeout)).map_err(failed)?;
        socket.set_write_timeout(Some(timeout)).map_err(failed)?;
        socket.set_nodelay(true).map_err(failed)?;
        let tag = ClusterTag::of(cluster);
        let mut wire = Self {
            socket,
            tls: tls
                .map(|tls| tls.connect(address))
                .transpose()
                .map_err(failed)?,
            assembler: Assembler::new(TagPolicy::Exact(tag)),
            writer: FrameWriter::new(tag),
            tag,
            is_v2: false,
        };
        let hello = Hello {
            cluster: cluster.0.to_le_bytes(),
            lane: Lane::Client.code(),
            version_min: WIRE_VERSION,
            version_max: v2::VERSION,
            ..Hello::default()
        };
        let welcome = wire.send(&hello).and_then(|()| {
            wire.receive(|frame| match frame.message() {
                Ok(Message::Welcome(body)) => Welcome::owned(body).map_err(|why| why.to_string()),
                other => Err(describe_reply(other)),
            })
        });
        let welcome = welcome.map_err(|error| format!("{address} {error}"))?;
        Ok((wire, welcome))
    }

    /// Sends a frame without payload.
    pub(crate) fn send<B: Body>(&mut self, body: &B) -> Result<(), String> {
        let mut bytes = BytesMut::new();
        self.writer.write(body, &mut bytes);
        self.write(bytes.freeze())
    }

    fn write(&mut self, mut bytes: Bytes) -> Result<(), String> {
        if let Some(tls) = &mut self.tls {
            bytes = tls.encrypt(&[bytes]);
        }
        let sent = self.socket.write_all(&bytes);
        sent.map_err(|error| format!("did not accept the request: {error}"))
    }

    /// Requests the node's gossip view. `None` if it speaks only wire version 1.
    pub(crate) fn members(&mut self) -> Result<Option<Members>, String> {
        if !self.is_v2 {
            return Ok(None);
        }
        self.write(v2::Message::MembersRequest(MembersRequest::default()).frame(self.tag))?;
        self.receive_any(|received| match received {
            Received::V2(v2::Message::Members(members)) => Some(Ok(Some(members))),
            Received::V2(_) => None,
            Received::V1(frame) => Some(Err(describe_reply(frame.message()))),
        })
    }

    /// Waits for the next version 1 frame and passes it to `take`.
    pub(crate) fn receive<T>(
        &mut self,
        mut take: impl FnMut(&Frame<'_>) -> Result<T, String>,
    ) -> Result<T, String> {
        self.receive_any(|received| match received {
            Received::V1(frame) => Some(take(&frame)),
            Received::V2(_) => None,
        })
    }

    /// Reads frames until `take` returns a result.
    fn receive_any<T>(
        &mut self,
        mut take: impl FnMut(Received<'_>) -> Option<Result<T, String>>,
    ) -> Result<T, String> {
        loop {
            match self.assembler.next_any() {
                Ok(Some(received)) => {
                    self.is_v2 |= matches!(received, Received::V2(_));
                    match take(received) {
                        Some(result) => return result,
                        None => continue,
                    }
                }
                Ok(None) => {}
                Err(refusal) => return Err(format!("sent an invalid frame: {refusal}")),
            }
            self.assembler.take_released().for_each(drop);
            let mut chunk = vec![0; READ_SIZE];
            match self.socket.read(&mut chunk) {
                Ok(0) => return Err("closed the connection".into()),
                Ok(size) => {
                    chunk.truncate(size);
                    let Some(tls) = &mut self.tls else {
                        self.assembler.push(chunk);
                        continue;
                    };
                    tls.decrypt(&chunk, |plaintext| self.assembler.push_copy(plaintext))?;
                    // Continues the TLS handshake.
                    self.write(Bytes::new())?;
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    return Err("did not reply in time".into());
                }
                Err(error) => return Err(error.to_string()),
            }
        }
    }
}

/// Describes an unexpected reply.
pub(crate) fn describe_reply(message: Result<Message<'_>, Refusal>) -> String {
    match message {
        Ok(Message::Refused(body)) => {
            let detail = String::from_utf8_lossy(&body.detail);
            format!("refused the request: {detail}")
        }
        Ok(_) => "sent an unexpected reply".into(),
        Err(refusal) => refusal.to_string(),
    }
}
