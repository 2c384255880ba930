//! A client's byte stream to a node: a socket, or a pipe to a node in this process.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::pipe::ClientEnd;

/// Reading and writing copy the bytes. A `Link`, which carries records, uses the pipe's slices instead.
#[derive(Debug)]
pub(super) enum Stream {
    Tcp(TcpStream),
    Pipe(ClientEnd),
}

impl Stream {
    /// After an ordinary close, the kernel would deliver the unsent bytes whenever a broken link returns.
    pub(super) fn discard(self) {
        if let Self::Tcp(socket) = self
            && crate::ring::unsent_size(&socket) > Some(0)
        {
            let _ = socket.set_zero_linger();
        }
    }
}

/// Fewer bytes do not show that a node reads. The kernel of a frozen one acknowledges probes too.
const DELIVERED_SIZE_MIN: usize = 4 << 10;

/// Follows the bytes that were written to a socket. No event reports that its buffer drains.
#[derive(Debug, Default)]
pub(super) struct Upload {
    /// The bytes written, less those that were delivered at the last check.
    pub(super) size: usize,
}

impl Upload {
    /// The least time between two checks.
    pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(500);

    pub(super) fn is_large(&self) -> bool {
        self.size >= DELIVERED_SIZE_MIN
    }

    /// Whether the socket is busy with those bytes, and has delivered some of them since the last check.
    pub(super) fn advances(&mut self, stream: &Stream) -> bool {
        let unsent_size = match stream {
            Stream::Tcp(stream) => crate::ring::unsent_size(stream).unwrap_or(0),
            Stream::Pipe(_) => 0,
        };
        let size = std::mem::replace(&mut self.size, unsent_size);
        unsent_size > 0 && size >= unsent_size + DELIVERED_SIZE_MIN
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let pipe = match self.get_mut() {
            Self::Tcp(stream) => return Pin::new(stream).poll_read(cx, buffer),
            Self::Pipe(pipe) => pipe,
        };
        ready!(pipe.poll_readable(cx));
        if let Some(mut slice) = pipe.receive() {
            buffer.put_slice(&slice.split_to(slice.len().min(buffer.remaining())));
            pipe.put_back(slice);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let pipe = match self.get_mut() {
            Self::Tcp(stream) => return Pin::new(stream).poll_write(cx, bytes),
            Self::Pipe(pipe) => pipe,
        };
        if pipe.is_closed() {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        let mut unsent = VecDeque::from([Bytes::copy_from_slice(bytes)]);
        pipe.send(&mut unsent, cx);
        match unsent.is_empty() {
            true => Poll::Ready(Ok(bytes.len())),
            false => Poll::Pending,
        }
    }

    /// Neither kind buffers.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// A stream is closed by dropping it.
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
#[tokio::test]
async fn a_discarded_stream_is_reset_only_if_it_has_unsent_bytes() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    for is_stuck in [false, true] {
        let near = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut far, _) = listener.accept().unwrap();
        near.writable().await.unwrap();
        while is_stuck && near.try_write(&[0; 1 << 16]).is_ok() {}
        Stream::Tcp(near).discard();
        let end = io::copy(&mut far, &mut io::sink()).err().map(|it| it.kind());
        assert_eq!(end, is_stuck.then_some(io::ErrorKind::ConnectionReset));
    }
}
