//! Reference-counted `Socket` and `File` handles, which stay open while any operation uses them.
//!
//! The kernel resolves a descriptor number some time after the operation was queued. If the
//! descriptor were closed in between, the number could be reused and the operation would write to
//! another file. So each operation holds a clone of the handle, and the last clone closes the
//! descriptor.

use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use ringwood_core::log::segment::link::ExtentMap;
use rustix::fs::OFlags;
use rustix::io::Errno;
use rustix::net::{AddressFamily, Shutdown, SocketFlags, SocketType, sockopt};

use super::errno::{Family, IoError};

/// A stream socket or a listener. Cheap to clone; may be moved to another thread and used with
/// that thread's ring, as long as no operation of the first ring uses it any more.
#[derive(Clone, Debug)]
pub struct Socket {
    shared: Arc<SocketShared>,
}

#[derive(Debug)]
struct SocketShared {
    fd: OwnedFd,
    /// Set by `Ring::close`, so that in-flight operations are not resubmitted.
    closing: AtomicBool,
    /// The kernel has copied or refused a zero-copy send, so further ones would only add cost.
    copies: AtomicBool,
    /// Zero-copy sends whose buffers the kernel may still read.
    zero_copy_count: AtomicU8,
}

/// `TCP_USER_TIMEOUT` of outgoing connections. It equals the longest election timeout, after which
/// every node already treats a silent peer as failed.
const SILENCE_MS: u32 = 3_000;

/// Keepalive period of outgoing connections. Without it, an idle lane would not detect a dead peer.
const PEER_PROBE: Duration = Duration::from_secs(1);

/// Idle time before the first keepalive probe of an accepted connection. It is longer, because
/// there can be thousands of them.
const CALLER_PROBE: Duration = Duration::from_secs(10);

/// User timeout of accepted connections. The kernel counts it from the last packet received, so it must
/// exceed `CALLER_PROBE`: otherwise the first unanswered keepalive probe resets the connection.
const CALLER_SILENCE_MS: u32 = 20_000;

const LISTEN_BACKLOG: i32 = 1024;

impl Socket {
    /// Creates an unconnected TCP socket of `address`'s family, for `Ring::connect`.
    ///
    /// # Errors
    /// `NoDescriptors`, `NoMemory`, or `Other` if the address family is unsupported.
    pub fn stream(address: SocketAddr) -> Result<Self, IoError> {
        let fd = rustix::net::socket_with(
            family_of(address),
            SocketType::STREAM,
            SocketFlags::CLOEXEC,
            None,
        )
        .map_err(|errno| meaning(Family::Connect, errno))?;
        let socket = Self::adopt(fd);
        socket.tune()?;
        Ok(socket)
    }

    /// A TCP listener on `address`; port 0 lets the kernel choose.
    ///
    /// # Errors
    /// `AddressInUse`, `AddressUnknown`, `Denied` (a privileged port), `NoDescriptors`.
    pub fn listen(address: SocketAddr) -> Result<Self, IoError> {
        let listen = || {
            let fd = rustix::net::socket_with(
                family_of(address),
                SocketType::STREAM,
                SocketFlags::CLOEXEC,
                None,
            )?;
            // A restarted node must not have to wait for its old connections to leave TIME_WAIT.
            sockopt::set_socket_reuseaddr(&fd, true)?;
            rustix::net::bind(&fd, &address)?;
            rustix::net::listen(&fd, LISTEN_BACKLOG)?;
            Ok(Self::adopt(fd))
        };
        let listener = listen().map_err(|errno| meaning(Family::Accept, errno))?;
        listener.tune_listener()?;
        Ok(listener)
    }

    /// Sets the TCP options of an outgoing connection.
    ///
    /// Nagle's algorithm is disabled: each turn already batches its frames, so it would only add
    /// delay. The connection is dropped if the peer acknowledges nothing for `SILENCE_MS`. By
    /// default, TCP would retransmit for minutes with exponential backoff, and notice a healed
    /// network late.
    ///
    /// # Errors
    /// `Reset` if the connection is closed.
    pub fn tune(&self) -> Result<(), IoError> {
        self.tune_with(PEER_PROBE, SILENCE_MS)
    }

    /// Like `tune`, for a listener and with a longer timeout. Accepted connections inherit the
    /// options, which saves five system calls for each.
    ///
    /// # Errors
    /// `Other` if this is not a TCP socket.
    pub fn tune_listener(&self) -> Result<(), IoError> {
        self.tune_with(CALLER_PROBE, CALLER_SILENCE_MS)
    }

    /// Makes sends wait while this many bytes have yet to leave the socket (`TCP_NOTSENT_LOWAT`). Bytes in flight do
    /// not count. `None` restores the system's default.
    pub(crate) fn limit_unsent(&self, size: Option<u64>) {
        let size = size.map_or(0, |size| size.try_into().unwrap_or(u32::MAX));
        // A connection works without the limit too.
        let _ = socket2::SockRef::from(&self.shared.fd).set_tcp_notsent_lowat(size);
    }

    fn tune_with(&self, probe: Duration, silence_ms: u32) -> Result<(), IoError> {
        let fd = &self.shared.fd;
        sockopt::set_tcp_nodelay(fd, true)
            .and_then(|()| sockopt::set_tcp_user_timeout(fd, silence_ms))
            .and_then(|()| sockopt::set_tcp_keepidle(fd, probe))
            .and_then(|()| sockopt::set_tcp_keepintvl(fd, PEER_PROBE))
            .and_then(|()| sockopt::set_socket_keepalive(fd, true))
            .map_err(|errno| meaning(Family::Connect, errno))
    }

    /// The address this side is bound to.
    ///
    /// # Errors
    /// `Other` if this is not an IP socket.
    pub fn local_address(&self) -> Result<SocketAddr, IoError> {
        rustix::net::getsockname(&self.shared.fd)
            .and_then(SocketAddr::try_from)
            .map_err(|errno| meaning(Family::Accept, errno))
    }

    /// The peer's address.
    ///
    /// # Errors
    /// `Reset` if the socket is not connected.
    pub fn peer_address(&self) -> Result<SocketAddr, IoError> {
        let address = rustix::net::getpeername(&self.shared.fd)
            .map_err(|errno| meaning(Family::Connect, errno))?
            .ok_or(IoError::Reset)?;
        SocketAddr::try_from(address).map_err(|errno| meaning(Family::Connect, errno))
    }

    /// Whether the kernel's receive queue holds unread bytes.
    #[must_use]
    pub fn has_unread(&self) -> bool {
        rustix::io::ioctl_fionread(&self.shared.fd).is_ok_and(|size| size > 0)
    }

    /// Half-closes the connection: sends FIN after the queued data. Receiving continues.
    ///
    /// This is a direct system call, because io_uring always runs a shutdown on a worker thread, at
    /// ten times the cost.
    ///
    /// # Errors
    /// `Reset` if the connection is already closed.
    pub fn finish(&self) -> Result<(), IoError> {
        rustix::net::shutdown(&self.shared.fd, Shutdown::Write)
            .map_err(|errno| meaning(Family::Send, errno))
    }

    /// Marks the socket as closing and wakes whatever waits on it.
    pub(super) fn close(&self) {
        self.shared.closing.store(true, Ordering::Relaxed);
        // This fails only if the socket is not connected, and then no operation waits on it.
        let _ = rustix::net::shutdown(&self.shared.fd, Shutdown::Both);
    }

    /// Counts a zero-copy send. Returns false if the socket copies, or has `count_max` already.
    pub(super) fn begin_zero_copy(&self, count_max: u8) -> bool {
        let count = &self.shared.zero_copy_count;
        let may = !self.shared.copies.load(Ordering::Relaxed)
            && count.load(Ordering::Relaxed) < count_max;
        count.fetch_add(may.into(), Ordering::Relaxed);
        may
    }

    pub(super) fn end_zero_copy(&self) {
        self.shared.zero_copy_count.fetch_sub(1, Ordering::Relaxed);
    }

    pub(super) fn stop_zero_copy(&self) {
        self.shared.copies.store(true, Ordering::Relaxed);
    }

    /// If zero-copy sends are pending, discards the send queue, which makes the kernel release them.
    pub(super) fn reset_if_zero_copy(&self) {
        if self.shared.zero_copy_count.load(Ordering::Relaxed) > 0 {
            // After a failure, the buffers are released when TCP gives up.
            let _ = rustix::net::connect_unspec(&self.shared.fd);
        }
    }

    pub(super) fn is_closing(&self) -> bool {
        self.shared.closing.load(Ordering::Relaxed)
    }

    pub(super) fn raw(&self) -> RawFd {
        self.shared.fd.as_raw_fd()
    }

    pub(super) fn adopt(fd: OwnedFd) -> Self {
        Self {
            shared: Arc::new(SocketShared {
                fd,
                closing: AtomicBool::new(false),
                copies: AtomicBool::new(false),
                zero_copy_count: AtomicU8::new(0),
            }),
        }
    }
}

impl From<OwnedFd> for Socket {
    /// Takes ownership of a stream socket and makes it blocking. io_uring polls for readiness
    /// itself, but would return EAGAIN for a non-blocking socket.
    fn from(fd: OwnedFd) -> Self {
        rustix::io::ioctl_fionbio(&fd, false).expect("a socket can be made blocking");
        Self::adopt(fd)
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.shared.fd.as_fd()
    }
}

/// An open file. Cheap to clone; usable with any ring, and by plain system calls.
#[derive(Clone, Debug)]
pub struct File {
    shared: Arc<FileShared>,
}

#[derive(Debug)]
struct FileShared {
    fd: OwnedFd,
    direct: bool,
    link: Option<Link>,
}

/// Identifies a `File` without keeping it open.
#[derive(Clone, Debug)]
pub(super) struct WeakFile(Weak<FileShared>);

impl WeakFile {
    pub(super) fn is(&self, file: &File) -> bool {
        self.0.as_ptr() == Arc::as_ptr(&file.shared)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.0.strong_count() == 0
    }
}

/// The journal file that holds a linked segment's blocks.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) file: File,
    /// Read on first use.
    pub(crate) map: OnceLock<Option<ExtentMap>>,
}

impl File {
    /// Whether it was opened for direct I/O: then positions, sizes and memory must be multiples
    /// of `SECTOR_SIZE`.
    #[must_use]
    pub fn is_direct(&self) -> bool {
        self.shared.direct
    }

    /// Whether another clone of this handle exists, for example in an in-flight operation.
    #[must_use]
    pub fn is_shared(&self) -> bool {
        Arc::strong_count(&self.shared) > 1
    }

    pub(crate) fn link(&self) -> Option<&Link> {
        self.shared.link.as_ref()
    }

    /// Attaches a journal file to a segment that was just opened.
    pub(crate) fn with_link(mut self, file: Self) -> Self {
        let shared = Arc::get_mut(&mut self.shared).expect("it has no clone yet");
        let map = OnceLock::new();
        shared.link = Some(Link { file, map });
        self
    }

    pub(super) fn downgrade(&self) -> WeakFile {
        WeakFile(Arc::downgrade(&self.shared))
    }

    pub(super) fn raw(&self) -> RawFd {
        self.shared.fd.as_raw_fd()
    }
}

impl From<OwnedFd> for File {
    fn from(fd: OwnedFd) -> Self {
        let direct = rustix::fs::fcntl_getfl(&fd).is_ok_and(|flags| flags.contains(OFlags::DIRECT));
        let link = None;
        Self { shared: Arc::new(FileShared { fd, direct, link }) }
    }
}

impl AsFd for File {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.shared.fd.as_fd()
    }
}

fn meaning(family: Family, errno: Errno) -> IoError {
    IoError::of(family, errno.raw_os_error())
}

fn family_of(address: SocketAddr) -> AddressFamily {
    match address {
        SocketAddr::V4(_) => AddressFamily::INET,
        SocketAddr::V6(_) => AddressFamily::INET6,
    }
}

/// The bytes in a TCP socket's send queue that the receiver has not acknowledged.
pub fn unsent_size(socket: impl AsFd) -> Option<usize> {
    const SIOCOUTQ: rustix::ioctl::Opcode = 0x5411;
    // SAFETY: this request writes one `int`, and nothing else.
    let size =
        unsafe { rustix::ioctl::ioctl(socket, rustix::ioctl::Getter::<SIOCOUTQ, i32>::new()) };
    size.ok()?.try_into().ok()
}

/// What the kernel has measured on a TCP connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TcpProgress {
    /// The bytes that the receiver has acknowledged.
    pub acknowledged_size: u64,
    /// The shortest recent round trip, which leaves out the time in queues.
    pub round_trip_min: Duration,
}

/// `None` unless the socket is a TCP socket.
pub fn tcp_progress(socket: impl AsFd) -> Option<TcpProgress> {
    let mut size = size_of::<libc::tcp_info>() as libc::socklen_t;
    // SAFETY: `tcp_info` has only integers, and the kernel writes at most `size` bytes of it.
    let info = unsafe {
        let mut info: libc::tcp_info = std::mem::zeroed();
        let (fd, target) = (socket.as_fd().as_raw_fd(), (&raw mut info).cast());
        if libc::getsockopt(fd, libc::IPPROTO_TCP, libc::TCP_INFO, target, &raw mut size) != 0 {
            return None;
        }
        info
    };
    // The kernel reports the highest value until it has a sample.
    let micros = if info.tcpi_min_rtt == u32::MAX { 0 } else { info.tcpi_min_rtt };
    Some(TcpProgress {
        acknowledged_size: info.tcpi_bytes_acked,
        round_trip_min: Duration::from_micros(micros.into()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_connection_outlasts_a_lost_keepalive_probe() {
        let address = ([127, 0, 0, 1], 0).into();
        for (socket, probe_count) in [(Socket::listen(address), 10), (Socket::stream(address), 2)] {
            let socket = socket.expect("a socket");
            let timeout = sockopt::tcp_user_timeout(&socket).expect("TCP");
            let idle = sockopt::tcp_keepidle(&socket).expect("TCP");
            let interval = sockopt::tcp_keepintvl(&socket).expect("TCP");
            assert!(Duration::from_millis(timeout.into()) >= idle + interval * probe_count);
        }
    }

    #[test]
    fn an_accepted_socket_inherits_the_listeners_options() {
        let listener = Socket::listen(([127, 0, 0, 1], 0).into()).expect("a port");
        let address = listener.local_address().expect("bound");
        let caller = std::net::TcpStream::connect(address).expect("it listens");
        let accepted = rustix::net::accept(&listener).expect("a connection is pending");
        assert_eq!(sockopt::tcp_nodelay(&accepted), Ok(true));
        assert_eq!(sockopt::tcp_user_timeout(&accepted), Ok(CALLER_SILENCE_MS));
        assert_eq!(sockopt::socket_keepalive(&accepted), Ok(true));
        assert_eq!(sockopt::tcp_keepidle(&accepted), Ok(CALLER_PROBE));
        drop(caller);
    }
}
