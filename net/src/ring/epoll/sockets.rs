//! Non-blocking socket calls.

use std::os::fd::{BorrowedFd, RawFd};
use std::ptr::null_mut;

use rustix::event::epoll::EventFlags;
use rustix::net::sockopt::socket_error;
use socket2::SockAddr;

use super::{last, result_of};
use crate::ring::Socket;
use crate::ring::backend::RawCompletion;
use crate::ring::buffer::Pool;
use crate::ring::op::ReceiveMode;
use crate::ring::vectored::Vectored;

/// Connections accepted, or buffers received, for one socket in one wait. Others then get their turn.
const BURST_MAX: usize = 32;

const WOULD_BLOCK: i32 = -libc::EAGAIN;

/// A call that waits for its descriptor. Constructors return `Err` with the result of a call that
/// has ended at once, successfully or not.
pub(super) enum SocketCall {
    Accept,
    Connect,
    Receive {
        is_multishot: bool,
    },
    Send(*const libc::msghdr),
    /// The waker's eventfd, which is never read and so needs edge triggering.
    WakeState,
}

impl SocketCall {
    pub(super) fn accept(listener: &Socket) -> Result<Self, i32> {
        set_nonblocking(listener).map(|()| Self::Accept)
    }

    pub(super) fn connect(socket: &Socket, address: &SockAddr) -> Result<Self, i32> {
        set_nonblocking(socket)?;
        // SAFETY: the address has the given length.
        let returned =
            unsafe { libc::connect(socket.raw(), address.as_ptr().cast(), address.len()) };
        match result_of(returned as isize) {
            result if result == -libc::EINPROGRESS => Ok(Self::Connect),
            result => Err(result),
        }
    }

    pub(super) fn receive(mode: &ReceiveMode) -> Self {
        let is_multishot = match mode {
            ReceiveMode::Multishot => true,
            ReceiveMode::Once => false,
            ReceiveMode::OnceIntoOwn(_) => unreachable!("epoll always shares receive buffers"),
        };
        Self::Receive { is_multishot }
    }

    /// # Safety
    /// `fd` must be open, and `data` must stay unchanged while the returned call exists.
    pub(super) unsafe fn send(fd: RawFd, data: &mut Vectored) -> Result<Self, i32> {
        data.fill_window(usize::MAX);
        let header = data.header();
        // SAFETY: the header describes buffers that `data` owns.
        match unsafe { send(fd, header) } {
            WOULD_BLOCK => Ok(Self::Send(header)),
            result => Err(result),
        }
    }

    pub(super) fn interest(&self) -> EventFlags {
        match self {
            Self::Accept | Self::Receive { .. } => EventFlags::IN,
            Self::Connect | Self::Send(_) => EventFlags::OUT,
            Self::WakeState => EventFlags::IN | EventFlags::ET,
        }
    }

    /// Performs the call after epoll reported its descriptor. Returns whether it has ended.
    ///
    /// # Safety
    /// `fd` must be open, and the call's operation in flight.
    pub(super) unsafe fn resume(
        &self,
        fd: RawFd,
        user_data: u64,
        pool: &Pool,
        completions: &mut Vec<RawCompletion>,
    ) -> bool {
        let mut deliver = |result, more, buffer| {
            completions.push(RawCompletion { more, buffer, ..last(user_data, result) });
        };
        // SAFETY: the caller guarantees that `fd` is open and the operation's memory is valid.
        let result = unsafe {
            match *self {
                Self::Accept => accept(fd, &mut deliver),
                Self::Connect => match socket_error(BorrowedFd::borrow_raw(fd)).flatten() {
                    Ok(()) => 0,
                    Err(errno) => -errno.raw_os_error(),
                },
                Self::Receive { is_multishot } => {
                    return receive(fd, is_multishot, pool, &mut deliver);
                }
                Self::Send(header) => send(fd, header),
                Self::WakeState => {
                    deliver(0, true, None);
                    WOULD_BLOCK
                }
            }
        };
        if result != WOULD_BLOCK {
            deliver(result, false, None);
        }
        result != WOULD_BLOCK
    }
}

fn set_nonblocking(socket: &Socket) -> Result<(), i32> {
    rustix::io::ioctl_fionbio(socket, true).map_err(|errno| -errno.raw_os_error())
}

unsafe fn send(fd: RawFd, header: *const libc::msghdr) -> i32 {
    // SAFETY: the caller provides a valid header.
    result_of(unsafe { libc::sendmsg(fd, header, libc::MSG_NOSIGNAL | libc::MSG_DONTWAIT) })
}

/// Delivers new connections, and returns the error that ended the burst.
fn accept(fd: RawFd, deliver: &mut impl FnMut(i32, bool, Option<u16>)) -> i32 {
    for _ in 0..BURST_MAX {
        // SAFETY: no memory is passed.
        let returned = unsafe { libc::accept4(fd, null_mut(), null_mut(), libc::SOCK_CLOEXEC) };
        match result_of(returned as isize) {
            accepted @ 0.. => deliver(accepted, true, None),
            error => return error,
        }
    }
    WOULD_BLOCK
}

/// Delivers received buffers, and returns whether the receive has ended.
fn receive(
    fd: RawFd,
    is_multishot: bool,
    pool: &Pool,
    deliver: &mut impl FnMut(i32, bool, Option<u16>),
) -> bool {
    for _ in 0..BURST_MAX {
        let (result, buffer) = pool.fill_next(|start, size| {
            // SAFETY: the pool lends `size` bytes at `start` that nothing else uses.
            result_of(unsafe { libc::recv(fd, start.cast(), size, libc::MSG_DONTWAIT) })
        });
        if result == WOULD_BLOCK {
            break;
        }
        let more = is_multishot && result > 0;
        deliver(result, more, buffer);
        // A short read has emptied the socket, so another call would be wasted.
        if !more || result.unsigned_abs() < pool.size() {
            return !more;
        }
    }
    false
}
