//! Writes a reply. When its socket has room again, it reads the records that the reply has released.

use std::io::{self, ErrorKind};
use std::rc::Rc;
use std::sync::atomic::Ordering;

use ringwood_core::fair_queue::Demand;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, sleep_until};

use super::pieces::{Origin, Pages, Piece};
use super::planner::RESPONSE_SIZE_MAX;
use super::reply::{Hold, Reply, Shed};
use super::{Consumer, Target};
use crate::budget::{Charge, Owner};
use crate::security::access::{Operation, User};
use crate::wire::Code;
use crate::wire::slices::Slices;

/// The TCP socket below a connection's writer.
pub(crate) trait Socket {
    /// The bytes that the consumer's side has acknowledged.
    fn acknowledged_size(&self) -> u64;

    /// Waits until the socket takes further bytes.
    async fn has_room(&self) -> io::Result<()>;
}

impl Consumer<'_> {
    /// `memory` is the charge for the reply's records. After an error, the connection must close, and its consumer
    /// then asks again.
    pub(crate) async fn send(
        &self,
        user: &User,
        mut reply: Reply,
        mut memory: Charge,
        writer: &mut (impl AsyncWrite + Unpin),
        socket: &impl Socket,
    ) -> io::Result<()> {
        // The bytes to read next. They double while all of them get sent, so no byte is read much more than twice.
        let mut window_size = 0;
        loop {
            let is_whole = self.write(&user.owner, &mut reply, &mut memory, writer, socket).await?;
            if reply.unsent_size() == 0 {
                drop(memory);
                return writer.flush().await;
            }
            // Later pieces may still be held, and nothing waits for a share while it holds a part of that share.
            reply.shed(Shed::All);
            memory.set(0);
            writer.flush().await?;
            socket.has_room().await?;
            window_size = if is_whole { RESPONSE_SIZE_MAX.min(2 * window_size) } else { 0 };
            window_size =
                Box::pin(self.restore(user, &mut reply, &mut memory, window_size)).await?;
        }
    }

    /// Writes up to the first released piece. Returns false if the reply has released records meanwhile.
    async fn write(
        &self,
        owner: &Owner,
        reply: &mut Reply,
        memory: &mut Charge,
        writer: &mut (impl AsyncWrite + Unpin),
        socket: &impl Socket,
    ) -> io::Result<bool> {
        let pool = &self.budget.records;
        let mut hold = Hold::new(Instant::now());
        let mut is_whole = true;
        loop {
            let slices = reply.io_slices();
            if slices.is_empty() {
                return Ok(is_whole);
            }
            let check = async {
                sleep_until(hold.earliest_check()).await;
                tokio::select! {
                    biased;
                    () = pool.wanted(owner) => true,
                    () = sleep_until(hold.latest_check()) => false,
                }
            };
            let is_wanted = tokio::select! {
                biased;
                size = writer.write_vectored(&slices) => {
                    match size? {
                        0 => return Err(ErrorKind::WriteZero.into()),
                        size => reply.advance(size),
                    }
                    continue;
                }
                is_wanted = check, if memory.size() > 0 => is_wanted,
            };
            if let Some(step) = hold.check(Instant::now(), socket.acknowledged_size(), is_wanted) {
                let released_size = reply.shed(step);
                memory.set(reply.records_size());
                is_whole &= released_size == 0;
                let counter = &self.cluster.counters().released_bytes;
                counter.fetch_add(released_size as u64, Ordering::Relaxed);
            }
        }
    }

    /// Reads the next released pieces again, and returns their size.
    async fn restore(
        &self,
        user: &User,
        reply: &mut Reply,
        memory: &mut Charge,
        size_max: usize,
    ) -> io::Result<usize> {
        let first_size = reply.released(0).first().map(|piece| piece.len());
        let size = first_size.expect("only a released piece stops a reply");
        let demand = Demand { reader: self.number, size, is_at_end: false };
        let admission = self.budget.records.await_admission(demand, &user.owner).await;
        memory.merge(admission.charge);
        let mut pieces = reply.released(size_max.min(admission.allowance));
        let size = pieces.iter().map(|piece| piece.len()).sum();
        memory.set(size);
        self.budget.records.correct_demand(demand, size);

        let mut pages = Pages::default();
        for at in 0..pieces.len() {
            let target = Rc::clone(&pieces[at].target);
            let of_log = pieces[at..].iter().take_while(|piece| piece.target == target);
            let read_size = of_log.map(|piece| piece.len()).sum();
            let slices = self.read_piece(user, pieces[at], read_size, &mut pages).await;
            if !slices.is_ok_and(|slices| pieces[at].restore(slices)) {
                self.cluster.on_changed_records(target.source.log);
                self.cluster.counters().stalled_consumers.fetch_add(1, Ordering::Relaxed);
                return Err(io::Error::other("its unread records were cleaned, trimmed or lost"));
            }
        }
        // The grant may have been revoked since the response began.
        let is_current = user.await_revocations().await.is_ok();
        let may_read =
            |target: &Target| target.is_view || user.on_topic(Operation::Read, &target.topic);
        if !is_current || !pieces.iter().all(|piece| may_read(&piece.target)) {
            return Err(io::Error::other("it has lost the right to its unread records"));
        }
        memory.set(reply.records_size());
        self.cluster.counters().reread_bytes.fetch_add(size as u64, Ordering::Relaxed);
        Ok(size)
    }

    /// `read_size` also covers the pieces that follow in the same log.
    async fn read_piece(
        &self,
        user: &User,
        piece: &Piece,
        read_size: usize,
        pages: &mut Pages,
    ) -> Result<Slices, Code> {
        let target = &piece.target;
        let offsets = match &piece.origin {
            Origin::Records(offsets) => offsets.clone(),
            Origin::Fragment(fragments, index, range) => {
                let bytes = self.read_fragment(target, fragments, *index).await?;
                return Ok(bytes.get(range.clone()).unwrap_or_default().to_vec().into());
            }
            Origin::Framing => unreachable!("framing is never released"),
        };
        pages.begin(target, offsets.start);
        while let Some(missing) = pages.missing(&offsets) {
            let page = self.read_again(user, target, missing, read_size).await?;
            if !page.has_records() {
                return Err(Code::OffsetOutOfRange);
            }
            pages.add(page);
        }
        Ok(pages.encode(offsets, target.format))
    }
}
