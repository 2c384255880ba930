//! The receiving half of a socket, which can be asked about while TLS reads from it.

use std::cell::RefCell;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use ringwood_net::ring::{TcpProgress, tcp_progress};
use tokio::io::{AsyncRead, Interest, ReadBuf};
use tokio::net::tcp::ReadHalf;

use crate::api::fetch::Socket;

pub(super) struct Incoming<'a>(pub(super) RefCell<ReadHalf<'a>>);

impl Incoming<'_> {
    /// Whether the end of the stream has arrived, even behind unread requests.
    pub(super) fn is_closed(&self) -> bool {
        let ready = self.0.borrow().ready(Interest::READABLE).now_or_never();
        matches!(ready, Some(Ok(it)) if it.is_read_closed())
    }

    /// It falls as a slow client reads, long before the socket is writable again.
    pub(super) fn unsent_size(&self) -> Option<usize> {
        ringwood_net::ring::unsent_size(self.0.borrow().as_ref())
    }

    pub(super) fn progress(&self) -> Option<TcpProgress> {
        tcp_progress(self.0.borrow().as_ref())
    }
}

impl Socket for Incoming<'_> {
    fn acknowledged_size(&self) -> u64 {
        self.progress().map_or(0, |progress| progress.acknowledged_size)
    }

    async fn has_room(&self) -> std::io::Result<()> {
        std::future::poll_fn(|context| self.0.borrow().as_ref().poll_write_ready(context)).await
    }
}

impl AsyncRead for &Incoming<'_> {
    #[inline]
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        Pin::new(&mut *self.0.borrow_mut()).poll_read(context, buffer)
    }
}
