//! The engine for machines without io_uring. Socket calls run on the ring's thread when epoll reports
//! readiness, and file calls on worker threads.

mod files;
mod sockets;

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::rc::Rc;
use std::time::Duration;

use rustix::buffer::spare_capacity;
use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::io::Errno;

use self::files::{FileCall, Workers};
use self::sockets::SocketCall;
use super::backend::RawCompletion;
use super::buffer::Pool;
use super::op::{Cancelled, Operation};
use super::probe::{Probe, RingError};

/// Sockets served per wait. Level-triggered epoll reports the others first next time.
const EVENT_COUNT_MAX: usize = 256;

pub(super) struct Engine {
    epoll: OwnedFd,
    probe: Probe,
    pool: Rc<Pool>,
    /// The calls that wait for each descriptor. A descriptor leaves epoll before the completion of
    /// its last call is delivered, because it may then be closed or move to another thread.
    watched: BTreeMap<RawFd, Watched>,
    /// The descriptor of each waiting call, for cancellation.
    descriptors: BTreeMap<u64, RawFd>,
    workers: Workers,
    events: Vec<Event>,
    completions: Vec<RawCompletion>,
}

struct Watched {
    calls: Vec<(u64, SocketCall)>,
    interest: EventFlags,
}

impl Engine {
    /// `cause` is why io_uring is not used, unless epoll was requested.
    pub(super) fn new(pool: &Rc<Pool>, cause: Option<RingError>) -> Result<Self, RingError> {
        let epoll = epoll::create(CreateFlags::CLOEXEC).map_err(failure)?;
        let workers = Workers::new().map_err(|error| RingError::of("starting threads", &error))?;
        let data = EventData::new_u64(u64::MAX);
        let edge = EventFlags::IN | EventFlags::ET;
        epoll::add(&epoll, workers.eventfd(), data, edge).map_err(failure)?;
        Ok(Self {
            epoll,
            probe: Probe::of_epoll(cause),
            pool: Rc::clone(pool),
            watched: BTreeMap::new(),
            descriptors: BTreeMap::new(),
            workers,
            events: Vec::with_capacity(EVENT_COUNT_MAX),
            completions: Vec::new(),
        })
    }

    pub(super) fn probe(&self) -> &Probe {
        &self.probe
    }

    /// # Safety
    /// The operation must not be changed or dropped until this step's last completion is drained.
    pub(super) unsafe fn push(&mut self, operation: &mut Operation, user_data: u64) {
        let (fd, call) = match operation {
            Operation::Accept { listener } => (listener.raw(), SocketCall::accept(listener)),
            Operation::Connect { socket, address } => {
                (socket.raw(), SocketCall::connect(socket, address))
            }
            Operation::Receive { socket, mode } => (socket.raw(), Ok(SocketCall::receive(mode))),
            // SAFETY: the caller keeps the operation unchanged and alive.
            Operation::Send { socket, data, .. } => {
                (socket.raw(), unsafe { SocketCall::send(socket.raw(), data) })
            }
            Operation::WakeState { wake_state } => {
                (wake_state.eventfd().as_raw_fd(), Ok(SocketCall::WakeState))
            }
            Operation::Wake { .. } | Operation::FileUpdate(_) => {
                unreachable!("polled mode needs io_uring")
            }
            Operation::Cancel { what } => {
                self.cancel(what);
                return self.completions.push(last(user_data, 0));
            }
            // SAFETY: for all three file calls, the caller keeps the operation unchanged and alive.
            Operation::Write(write) => {
                return unsafe { self.workers.start(user_data, FileCall::write(write)) };
            }
            Operation::Sync { file } => {
                return unsafe { self.workers.start(user_data, FileCall::sync(file)) };
            }
            Operation::Read(read) => {
                return unsafe { self.workers.start(user_data, FileCall::read(read)) };
            }
        };
        match call {
            Ok(call) => {
                self.descriptors.insert(user_data, fd);
                let watched = self
                    .watched
                    .entry(fd)
                    .or_insert(Watched { calls: Vec::new(), interest: EventFlags::empty() });
                watched.calls.push((user_data, call));
                self.update_interest(fd);
            }
            Err(result) => self.completions.push(last(user_data, result)),
        }
    }

    /// File calls are not interrupted. They complete with their real result.
    fn cancel(&mut self, what: &Cancelled) {
        match what {
            Cancelled::Socket(socket) => self.fail(socket.raw(), libc::ECANCELED, |_| true),
            Cancelled::One(target) => {
                if let Some(&fd) = self.descriptors.get(target) {
                    self.fail(fd, libc::ECANCELED, |user_data| user_data == *target);
                }
            }
        }
    }

    /// Ends the selected calls on `fd` with an error.
    fn fail(&mut self, fd: RawFd, errno: i32, is_selected: impl Fn(u64) -> bool) {
        let Some(watched) = self.watched.get_mut(&fd) else {
            return;
        };
        for (user_data, _) in watched.calls.extract_if(.., |(id, _)| is_selected(*id)) {
            self.descriptors.remove(&user_data);
            self.completions.push(last(user_data, -errno));
        }
        self.update_interest(fd);
    }

    /// Registers `fd` for what its calls need, or removes it if it has none.
    fn update_interest(&mut self, fd: RawFd) {
        let watched = self.watched.get_mut(&fd).expect("it is watched");
        let wanted = watched.calls.iter().map(|(_, call)| call.interest());
        let wanted: EventFlags = wanted.collect();
        // SAFETY: an operation whose completion has not been drained keeps the descriptor open.
        let source = unsafe { BorrowedFd::borrow_raw(fd) };
        let data = EventData::new_u64(fd.unsigned_abs().into());
        if wanted.is_empty() {
            // It fails only if the descriptor could not be added.
            let _ = epoll::delete(&self.epoll, source);
            self.watched.remove(&fd);
            return;
        }
        let changed = match std::mem::replace(&mut watched.interest, wanted) {
            before if before == wanted => Ok(()),
            before if before.is_empty() => epoll::add(&self.epoll, source, data, wanted),
            _ => epoll::modify(&self.epoll, source, data, wanted),
        };
        if changed.is_err() {
            // The kernel lacks memory, or `fs.epoll.max_user_watches` is reached.
            self.fail(fd, libc::ENOMEM, |_| true);
        }
    }

    pub(super) fn ready(&self) -> usize {
        self.completions.len()
    }

    pub(super) fn drain(&mut self, into: &mut Vec<RawCompletion>) {
        into.append(&mut self.completions);
    }

    /// Waits up to `timeout`, rounded up to milliseconds, and performs the calls that became possible.
    pub(super) fn wait(&mut self, timeout: Option<Duration>) -> Result<(), RingError> {
        // Longer timeouts need a newer system call. The ring waits again for the rest.
        let timeout = timeout.map(|timeout| timeout.min(Duration::from_secs(3600)));
        let timeout = timeout.map(|timeout| Timespec::try_from(timeout).expect("at most an hour"));
        let mut events = std::mem::take(&mut self.events);
        match epoll::wait(&self.epoll, spare_capacity(&mut events), timeout.as_ref()) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(errno) => return Err(failure(errno)),
        }
        for event in events.drain(..) {
            if let Ok(fd) = RawFd::try_from(event.data.u64()) {
                self.on_ready(fd, event.flags);
            }
        }
        self.events = events;
        self.completions.extend(self.workers.completed());
        Ok(())
    }

    fn on_ready(&mut self, fd: RawFd, ready: EventFlags) {
        let watched = self.watched.get_mut(&fd).expect("it is watched");
        watched.calls.retain(|(user_data, call)| {
            let wakes = call.interest() | EventFlags::ERR | EventFlags::HUP;
            // SAFETY: the call's operation is in flight, so its memory and descriptor are valid.
            let is_done = ready.intersects(wakes)
                && unsafe { call.resume(fd, *user_data, &self.pool, &mut self.completions) };
            if is_done {
                self.descriptors.remove(user_data);
            }
            !is_done
        });
        self.update_interest(fd);
    }
}

/// An operation's last completion.
fn last(user_data: u64, result: i32) -> RawCompletion {
    RawCompletion { user_data, result, more: false, is_notification: false, buffer: None }
}

/// A system call's return value, with a failure as the negated errno.
fn result_of(returned: isize) -> i32 {
    match returned {
        0.. => i32::try_from(returned).expect("operations move at most 1 GiB"),
        _ => -io::Error::last_os_error().raw_os_error().unwrap_or(libc::EIO),
    }
}

fn failure(errno: Errno) -> RingError {
    RingError::Other { call: "epoll", errno: errno.raw_os_error() }
}
