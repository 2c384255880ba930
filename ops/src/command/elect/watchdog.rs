//! The process between `elect` and its command. It ends the command when the last deadline that it
//! was given passes, or when `elect` exits, so safety does not depend on `elect` running.
//!
//! Its stdin is a socket to `elect`. That carries the command's stdin, then [`Order`]s, and one
//! [`Report`] in return, as lines of JSON. It prints nothing while the command runs, since that
//! could block.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use ringwood_net::clock;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use rustix::process::{Pid, Signal, WaitOptions, kill_process_group, wait};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::signal::unix::{SignalKind, signal};

use super::descendants::Descendants;

/// Tokio's timers stop during a suspend, so the boot-time clock is read at least this often.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The exit code of a command after SIGKILL.
pub(super) const KILLED: u8 = 128 + 9;

#[derive(Serialize, Deserialize)]
pub(super) enum Order {
    /// When the command gets SIGTERM and SIGKILL, on the clock of [`now`].
    Deadlines {
        term: Duration,
        kill: Duration,
    },
    Interrupt,
    Terminate,
}

/// Sent once the command and its descendants are gone.
#[derive(Serialize, Deserialize)]
pub(super) struct Report {
    /// The command's exit code, or 128 + N after signal N.
    pub(super) code: u8,
    /// The command was still running at the SIGTERM deadline.
    pub(super) is_late: bool,
}

pub(super) struct Sender(OwnedWriteHalf);
pub(super) struct Receiver(Lines<BufReader<OwnedReadHalf>>);

impl Sender {
    /// Ignores errors: the [`Receiver`] shows that the other process is gone.
    pub(super) async fn send(&mut self, message: &impl Serialize) {
        let line = serde_json::to_string(message).expect("plain data") + "\n";
        let _ = self.0.write_all(line.as_bytes()).await;
    }
}

impl Receiver {
    /// `None` once the other process is gone. Cancel safe.
    pub(super) async fn receive<T: DeserializeOwned>(&mut self) -> Option<T> {
        serde_json::from_str(&self.0.next_line().await.ok()??).ok()
    }
}

fn split(socket: std::os::unix::net::UnixStream) -> io::Result<(Sender, Receiver)> {
    socket.set_nonblocking(true)?;
    let (reader, writer) = UnixStream::from_std(socket)?.into_split();
    Ok((Sender(writer), Receiver(BufReader::new(reader).lines())))
}

/// The boot-time clock, which all processes of a host share.
pub(super) fn now() -> Duration {
    Duration::from_nanos(clock::now().0)
}

/// Starts a program that calls [`run`]. `stdin` is for the command.
pub(super) fn start(
    mut watchdog: Command,
    stdin: BorrowedFd<'_>,
) -> io::Result<(Sender, Receiver)> {
    let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
    let (files, mut space) = ([stdin], [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))]);
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&files));
    let byte = [IoSlice::new(&[0])];
    sendmsg(&ours, &byte, &mut control, SendFlags::empty())?;
    // In a group of its own, it gets none of the signals for the job, such as Ctrl-Z.
    watchdog.stdin(OwnedFd::from(theirs)).process_group(0);
    watchdog.spawn()?;
    split(ours)
}

fn receive_stdin(socket: impl AsFd) -> io::Result<OwnedFd> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let (mut control, mut byte) = (RecvAncillaryBuffer::new(&mut space), [0]);
    let mut byte = [IoSliceMut::new(&mut byte)];
    recvmsg(socket, &mut byte, &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let file = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut files) => files.next(),
        _ => None,
    });
    file.ok_or_else(|| io::Error::other("its stdin was not received"))
}

/// The watchdog's main function.
pub(super) async fn run(mut command: Command) -> io::Result<()> {
    let socket = io::stdin().as_fd().try_clone_to_owned()?;
    command.stdin(receive_stdin(&socket)?).process_group(0);
    let (mut sender, mut orders) = split(socket.into())?;
    let descendants = Descendants::adopt()?;
    let report = watch(command, &mut orders).await;
    descendants.kill().await;
    sender.send(&report?).await;
    Ok(())
}

/// Runs the command until it exits or must be killed, and then kills its process group.
async fn watch(mut command: Command, orders: &mut Receiver) -> io::Result<Report> {
    let mut exits = signal(SignalKind::child())?;
    let mut report = Report { code: KILLED, is_late: true };
    let (mut term_at, mut kill_at) = match orders.receive().await {
        Some(Order::Deadlines { term, kill }) if now() < term => (term, kill),
        _ => return Ok(report),
    };
    let group = Pid::from_child(&command.spawn()?);
    // Closes this process's copy of the command's stdin.
    drop(command);
    // This fails only if the whole group has exited.
    let send = |signal| kill_process_group(group, signal).unwrap_or_default();
    report.is_late = false;
    loop {
        let left = if report.is_late { kill_at } else { term_at }.saturating_sub(now());
        tokio::select! {
            biased;
            order = orders.receive() => match order {
                Some(Order::Deadlines { .. }) if report.is_late => {}
                Some(Order::Deadlines { term, kill }) => (term_at, kill_at) = (term, kill),
                Some(Order::Interrupt) => send(Signal::INT),
                Some(Order::Terminate) => send(Signal::TERM),
                None => break,
            },
            _ = exits.recv() => if let Some(code) = reap(group) {
                report.code = code;
                report.is_late |= now() >= term_at;
                break;
            },
            () = tokio::time::sleep(left.min(CLOCK_CHECK_INTERVAL)) => {}
        }
        if !report.is_late && now() >= term_at {
            report.is_late = true;
            send(Signal::TERM);
        }
        if now() >= kill_at {
            break;
        }
    }
    send(Signal::KILL);
    Ok(report)
}

/// Collects the children that have exited, adopted ones too. Returns the exit code of `command`.
fn reap(command: Pid) -> Option<u8> {
    let mut exited = std::iter::from_fn(|| wait(WaitOptions::NOHANG).ok().flatten());
    let (_, status) = exited.find(|(pid, _)| *pid == command)?;
    let signalled = || status.terminating_signal().map(|signal| 128 + signal);
    Some(status.exit_status().or_else(signalled)? as u8)
}
