//! Operations: the resources each owns, its submission queue entry, and the handling of its
//! completions. A short send, write or read is resubmitted, so that the caller sees one completion.

use std::os::fd::AsRawFd;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use io_uring::squeue::Entry;
use io_uring::types::{CancelBuilder, Fd, FsyncFlags};
use io_uring::{opcode, squeue};
use ringwood_core::limits::SECTOR_SIZE;
use socket2::SockAddr;

use super::bell::Bell;
use super::buffer::{Lease, Pool, ReadMemory};
use super::errno::{Family, IoError};
use super::handle::{File, Socket};
use super::polled::{FileUpdate, ZeroCopy};
use super::uring::BUFFER_GROUP;
use super::vectored::Vectored;
use super::waker::WakeState;

/// What the completion of a write guarantees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteMode {
    /// The write has finished, but a power loss may undo it.
    Plain,
    /// The data is durable, by one write with `RWF_DSYNC`.
    Durable,
    /// The data is durable, by a plain write followed by `fdatasync`. This is faster than `Durable`
    /// on some drives; `disk::Calibration` measures which.
    DurableBySync,
    /// Like `DurableBySync`, but written one piece at a time, for large background writes. A single
    /// write of several megabytes would delay the latency-sensitive writes queued behind it.
    DurableInPieces,
}

/// Size of one piece of a `WriteMode::DurableInPieces` write, in bytes.
pub(crate) const PIECE_SIZE: usize = 512 << 10;

impl WriteMode {
    /// Maximum number of bytes per submission.
    pub(super) fn size_max(self) -> usize {
        match self {
            Self::Plain | Self::Durable | Self::DurableBySync => usize::MAX,
            Self::DurableInPieces => PIECE_SIZE,
        }
    }

    /// The flags of `pwritev2`.
    pub(super) fn flags(self) -> i32 {
        match self {
            Self::Durable => libc::RWF_DSYNC,
            Self::Plain | Self::DurableBySync | Self::DurableInPieces => 0,
        }
    }

    /// Whether a sync follows.
    fn is_synced(self) -> bool {
        matches!(self, Self::DurableBySync | Self::DurableInPieces)
    }
}

/// The result of a successful operation.
#[derive(Debug)]
pub enum Outcome {
    /// A connection was accepted; more may follow.
    Accepted(Socket),
    /// The connection is established.
    Connected,
    /// Bytes from the peer; there may be more.
    Received(Lease),
    /// The peer closed its side of the stream. This is the receive's last completion.
    Ended,
    /// The whole send, of this many bytes, was handed to the kernel. The peer may not have received
    /// it.
    Sent(u64),
    /// The whole write, of this many bytes, has finished with the guarantee of its `WriteMode`.
    Written(u64),
    /// All writes that completed before the sync was asked for are durable.
    Synced,
    /// The bytes read; fewer than requested if the file ended.
    Read(Bytes),
    /// A `Waker` of this ring was used since the last turn.
    Woken,
}

/// What the ring does with an operation after a completion.
pub(super) enum Step {
    /// Deliver this result; more follow.
    More(Result<Outcome, IoError>),
    /// Deliver this final result.
    Done(Result<Outcome, IoError>),
    /// Deliver nothing, and resubmit the operation.
    Again,
    /// Deliver nothing; the multishot entry stays armed.
    Wait,
    /// Deliver nothing, and remove the operation.
    Quiet,
}

/// An operation and all it owns until its last completion.
pub(super) enum Operation {
    Accept {
        listener: Socket,
    },
    Connect {
        socket: Socket,
        address: Box<SockAddr>,
    },
    Receive {
        socket: Socket,
        mode: ReceiveMode,
    },
    Send {
        socket: Socket,
        data: Box<Vectored>,
        zero_copy: Option<ZeroCopy>,
    },
    Write(Write),
    Sync {
        file: File,
    },
    Read(Read),
    Cancel {
        what: Cancelled,
    },
    WakeState {
        wake_state: Arc<WakeState>,
    },
    /// Wakes a worker thread or a task.
    Wake {
        bell: Arc<Bell>,
    },
    FileUpdate(FileUpdate),
}

/// Where received bytes go.
pub(super) enum ReceiveMode {
    /// To shared buffers, until the stream ends.
    Multishot,
    /// To a shared buffer, once.
    Once,
    /// To a private buffer, once.
    OnceIntoOwn(Rc<Pool>),
}

pub(super) struct Write {
    pub(super) file: File,
    /// Index of `file` among the registered files, if it is there.
    pub(super) slot: Option<u16>,
    pub(super) position: u64,
    pub(super) mode: WriteMode,
    pub(super) data: Box<Vectored>,
    /// Index of the registered buffer that contains all of `data`, if there is one.
    pub(super) region: Option<u16>,
    /// All data is written, and the `fdatasync` is in progress.
    pub(super) syncing: bool,
}

pub(super) struct Read {
    pub(super) file: File,
    pub(super) position: u64,
    /// `None` once handed over.
    pub(super) buffer: Option<ReadMemory>,
    pub(super) size: usize,
    pub(super) done: usize,
}

/// The target of a cancellation.
pub(super) enum Cancelled {
    /// One operation, by its user data.
    One(u64),
    /// All operations on a socket. The handle keeps the descriptor open until the cancellation
    /// completes.
    Socket(Socket),
}

impl Operation {
    /// The entry to push next. It points into what the operation owns on the heap, so the
    /// operation may move but must not be dropped or changed before the completion.
    pub(super) fn entry(&mut self) -> Entry {
        match self {
            Self::Accept { listener } => {
                opcode::AcceptMulti::new(Fd(listener.raw())).flags(libc::SOCK_CLOEXEC).build()
            }
            Self::Connect { socket, address } => {
                let (address, size) = (address.as_ptr().cast(), address.len());
                opcode::Connect::new(Fd(socket.raw()), address, size).build()
            }
            Self::Receive { socket, mode } => {
                let fd = Fd(socket.raw());
                match mode {
                    ReceiveMode::Multishot => opcode::RecvMulti::new(fd, BUFFER_GROUP).build(),
                    ReceiveMode::Once => {
                        // With length 0, the kernel uses the full size of the buffer that it
                        // selects.
                        let entry = opcode::Recv::new(fd, std::ptr::null_mut(), 0);
                        let entry = entry.buf_group(BUFFER_GROUP).build();
                        entry.flags(squeue::Flags::BUFFER_SELECT)
                    }
                    ReceiveMode::OnceIntoOwn(buffer) => {
                        let (start, size) = buffer.first();
                        opcode::Recv::new(fd, start, size).build()
                    }
                }
            }
            Self::Send { socket, data, zero_copy } => {
                let fd = Fd(socket.raw());
                let entry = zero_copy.as_ref().and_then(|state| state.entry(fd, data));
                entry.unwrap_or_else(|| send_entry(fd, data))
            }
            Self::Write(write) => write.entry(),
            Self::Sync { file } => sync_entry(Fd(file.raw())),
            Self::Read(read) => read.entry(),
            Self::Cancel { what } => opcode::AsyncCancel2::new(what.builder()).build(),
            Self::WakeState { wake_state } => {
                let events = u32::from(libc::POLLIN.unsigned_abs());
                opcode::PollAdd::new(Fd(wake_state.eventfd().as_raw_fd()), events)
                    .multi(true)
                    .build()
            }
            Self::Wake { bell } => bell.entry(),
            Self::FileUpdate(update) => update.entry(),
        }
    }

    /// Handles a completion. If `cancelled`, the operation is not resubmitted.
    pub(super) fn step(&mut self, result: i32, more: bool, cancelled: bool) -> Step {
        let cancelled = cancelled || self.socket().is_some_and(Socket::is_closing);
        match self {
            Self::Accept { .. } | Self::Receive { .. } | Self::FileUpdate(_) => {
                unreachable!("the ring itself handles new sockets, buffers and registered files")
            }
            Self::Wake { bell } => {
                if result < 0 {
                    bell.ring_now();
                }
                Step::Quiet
            }
            Self::Cancel { .. } => Step::Quiet,
            Self::WakeState { .. } if more => Step::Wait,
            Self::WakeState { .. } if cancelled => Step::Quiet,
            Self::WakeState { .. } => Step::Again,
            Self::Connect { .. } => {
                Step::Done(count(Family::Connect, result).map(|_| Outcome::Connected))
            }
            Self::Send { data, .. } => match advance(Family::Send, data, result, cancelled) {
                Progress::All => Step::Done(Ok(Outcome::Sent(data.size()))),
                Progress::Part => Step::Again,
                Progress::Failed(error) => Step::Done(Err(error)),
            },
            Self::Write(write) => write.step(result, cancelled),
            Self::Sync { .. } => match result {
                result if result == -libc::EINTR && !cancelled => Step::Again,
                _ => Step::Done(count(Family::File, result).map(|_| Outcome::Synced)),
            },
            Self::Read(read) => read.step(result, cancelled),
        }
    }

    pub(super) fn socket(&self) -> Option<&Socket> {
        match self {
            Self::Accept { listener: socket }
            | Self::Connect { socket, .. }
            | Self::Receive { socket, .. }
            | Self::Send { socket, .. } => Some(socket),
            _ => None,
        }
    }

    /// Whether a caller started this operation, as opposed to the ring itself.
    pub(super) fn is_callers(&self) -> bool {
        !matches!(
            self,
            Self::Cancel { .. } | Self::WakeState { .. } | Self::Wake { .. } | Self::FileUpdate(_)
        )
    }

    /// Takes the buffer list of a finished send or write, for reuse.
    pub(super) fn into_spare(self) -> Option<Box<Vectored>> {
        match self {
            Self::Send { data, .. } | Self::Write(Write { data, .. }) => Some(data),
            _ => None,
        }
    }
}

/// The step after a completion of an accept or receive, which may be multishot.
pub(super) fn step_multishot(more: bool, result: Result<Outcome, IoError>) -> Step {
    match more {
        true => Step::More(result),
        false => Step::Done(result),
    }
}

/// The count in a completion, or the meaning of its errno.
pub(super) fn count(family: Family, result: i32) -> Result<usize, IoError> {
    usize::try_from(result).map_err(|_| IoError::of(family, result.saturating_neg()))
}

enum Progress {
    All,
    Part,
    Failed(IoError),
}

fn advance(family: Family, data: &mut Vectored, result: i32, cancelled: bool) -> Progress {
    match count(family, result) {
        // A signal interrupted the worker thread before it transferred anything. Retry.
        Err(_) if result == -libc::EINTR && !cancelled => Progress::Part,
        Err(error) => Progress::Failed(error),
        Ok(0) => Progress::Failed(if cancelled { IoError::Cancelled } else { IoError::Stuck }),
        Ok(moved) => {
            data.advance(moved);
            match (data.is_done(), cancelled) {
                (true, _) => Progress::All,
                (false, true) => Progress::Failed(IoError::Cancelled),
                (false, false) => Progress::Part,
            }
        }
    }
}

/// With `MSG_WAITALL`, the kernel itself retries short sends until all is sent or an error occurs.
pub(super) const SEND_FLAGS: i32 = libc::MSG_NOSIGNAL | libc::MSG_WAITALL;

fn send_entry(fd: Fd, data: &mut Vectored) -> Entry {
    match data.fill_window(usize::MAX) {
        [only] => {
            let size = u32::try_from(only.iov_len).expect("bounded by VECTORED_SIZE_MAX");
            opcode::Send::new(fd, only.iov_base.cast_const().cast(), size).flags(SEND_FLAGS).build()
        }
        _ => opcode::SendMsg::new(fd, data.header()).flags(SEND_FLAGS.unsigned_abs()).build(),
    }
}

fn sync_entry(fd: Fd) -> Entry {
    opcode::Fsync::new(fd).flags(FsyncFlags::DATASYNC).build()
}

impl Write {
    pub(super) fn next_position(&self) -> u64 {
        self.position + self.data.done()
    }

    fn entry(&mut self) -> Entry {
        match self.slot {
            Some(slot) => self.entry_for(Fd(slot.into())).flags(squeue::Flags::FIXED_FILE),
            None => self.entry_for(Fd(self.file.raw())),
        }
    }

    fn entry_for(&mut self, fd: Fd) -> Entry {
        if self.syncing {
            return sync_entry(fd);
        }
        let (flags, position) = (self.mode.flags(), self.next_position());
        match (self.data.fill_window(self.mode.size_max()), self.region) {
            ([only], region) => {
                let start = only.iov_base.cast_const().cast();
                let size = u32::try_from(only.iov_len).expect("bounded by VECTORED_SIZE_MAX");
                match region {
                    Some(region) => opcode::WriteFixed::new(fd, start, size, region)
                        .offset(position)
                        .rw_flags(flags)
                        .build(),
                    None => {
                        opcode::Write::new(fd, start, size).offset(position).rw_flags(flags).build()
                    }
                }
            }
            (window, region) => {
                let count = u32::try_from(window.len()).expect("bounded by WINDOW_COUNT_MAX");
                match region {
                    Some(region) => opcode::WritevFixed::new(fd, window.as_ptr(), count, region)
                        .offset(position)
                        .rw_flags(flags)
                        .build(),
                    None => opcode::Writev::new(fd, window.as_ptr(), count)
                        .offset(position)
                        .rw_flags(flags)
                        .build(),
                }
            }
        }
    }

    fn step(&mut self, result: i32, cancelled: bool) -> Step {
        if self.syncing {
            if result == -libc::EINTR && !cancelled {
                return Step::Again;
            }
            let size = self.data.size();
            return Step::Done(count(Family::File, result).map(|_| Outcome::Written(size)));
        }
        match advance(Family::File, &mut self.data, result, cancelled) {
            Progress::Failed(error) => Step::Done(Err(error)),
            Progress::Part => Step::Again,
            Progress::All if !self.mode.is_synced() => {
                Step::Done(Ok(Outcome::Written(self.data.size())))
            }
            Progress::All if cancelled => Step::Done(Err(IoError::Cancelled)),
            Progress::All => {
                // Sync only after the write has completed, because a sync can overtake an in-flight
                // write.
                self.syncing = true;
                Step::Again
            }
        }
    }
}

impl Read {
    /// The address, size and file position of what is left to read.
    pub(super) fn remaining(&self) -> (*mut u8, u32, u64) {
        let buffer = self.buffer.as_ref().expect("the buffer stays until the read is done");
        assert!(self.done < self.size && self.size <= buffer.size());
        // The whole buffer, not `size`: a direct read takes whole sectors.
        let size = u32::try_from(buffer.size() - self.done).expect("bounded by READ_SIZE_MAX");
        let start = buffer.start().wrapping_add(self.done);
        (start, size, self.position + self.done as u64)
    }

    fn entry(&self) -> Entry {
        let (start, size, position) = self.remaining();
        opcode::Read::new(Fd(self.file.raw()), start, size).offset(position).build()
    }

    fn step(&mut self, result: i32, cancelled: bool) -> Step {
        let count = match count(Family::File, result) {
            Err(_) if result == -libc::EINTR && !cancelled => return Step::Again,
            Err(error) => return Step::Done(Err(error)),
            Ok(count) => count,
        };
        self.done += count;
        // A direct read that stops within a sector has reached the end of the file. Reading on from
        // there would fail as unaligned.
        let ended = count == 0 || (self.file.is_direct() && !self.done.is_multiple_of(SECTOR_SIZE));
        if self.done >= self.size || ended {
            let buffer = self.buffer.take().expect("the buffer stays until the read is done");
            let size = self.done.min(self.size);
            // SAFETY: the completions have reported `done` bytes written from the buffer's start.
            let bytes = unsafe { buffer.into_bytes(size) };
            return Step::Done(Ok(Outcome::Read(bytes)));
        }
        if cancelled { Step::Done(Err(IoError::Cancelled)) } else { Step::Again }
    }
}

impl Cancelled {
    fn builder(&self) -> CancelBuilder {
        match self {
            Self::One(user_data) => CancelBuilder::user_data(*user_data),
            Self::Socket(socket) => CancelBuilder::fd(Fd(socket.raw())).all(),
        }
    }
}
