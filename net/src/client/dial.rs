//! Connects to whichever address of a name leads to a node.
//!
//! An accepted connection proves little: a port forwarder or a frozen process accepts too. So the
//! addresses race, with staggered starts, until one of them answers the hello.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use ringwood_core::frame::Kind;
use ringwood_core::frame::assembler::{Assembler, TagPolicy};
use ringwood_core::frame::extension::Received;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, lookup_host};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::local;
use super::progress::Progress;
use super::stream::Stream;
use crate::security::{Session, Tls};

/// All attempts start within this time, which is half of what a client allows for a step of the handshake.
const STAGGER: Duration = Duration::from_millis(500);

const READ_SIZE: usize = 16 << 10;

/// A connection on which the hello was sent.
#[derive(Debug)]
pub(super) struct Greeted {
    pub(super) stream: Stream,
    pub(super) tls: Option<Session>,
    /// All plaintext read from the stream so far.
    pub(super) received: Vec<u8>,
    is_accepted: bool,
}

/// Checks that `text` has the form `host:port`. Does not resolve the host.
pub fn check_address(text: &str) -> Result<(), String> {
    let wrong = || format!("'{text}' is not HOST:PORT, such as 127.0.0.1:7401");
    let (host, port) = text.rsplit_once(':').ok_or_else(wrong)?;
    // An IPv6 address without brackets would lose its last group to the port.
    let bare = match host.strip_prefix('[') {
        Some(host) => host.strip_suffix(']').ok_or_else(wrong)?,
        None if host.contains(':') => "",
        None => host,
    };
    if bare.is_empty() || bare.contains(['[', ']']) {
        return Err(wrong());
    }
    match port.parse::<u16>() {
        Ok(1..) => Ok(()),
        _ => Err(format!("'{port}' is not a port, a number from 1 to 65535")),
    }
}

/// Resolves `address` again and tries all results. `limit` applies to connecting, and to each read.
pub(super) async fn connect(
    address: String,
    hello: Bytes,
    policy: TagPolicy,
    tls: Option<Tls>,
    limit: Duration,
    progress: Progress,
) -> io::Result<Greeted> {
    let addresses: Vec<_> = lookup_host(&address).await?.collect();
    progress.note();
    let start_tls = || tls.as_ref().map(|tls| tls.connect(&address)).transpose();
    for address in &addresses {
        if let Some(pipe) = local::connect(*address, &hello, start_tls)? {
            return await_answer(Stream::Pipe(pipe), policy, limit, &progress, None).await;
        }
    }
    connect_any(addresses, hello, policy, limit, progress, start_tls).await
}

/// Returns the first connection whose hello is accepted. Failing that, prefers one that was opened
/// to an error, so that the caller can report what the other side said.
pub(super) async fn connect_any(
    addresses: Vec<SocketAddr>,
    hello: Bytes,
    policy: TagPolicy,
    limit: Duration,
    progress: Progress,
    start_tls: impl Fn() -> io::Result<Option<Session>>,
) -> io::Result<Greeted> {
    let pause = STAGGER / addresses.len().max(1) as u32;
    let mut addresses = addresses.into_iter();
    let mut attempts = JoinSet::new();
    let mut failed =
        Err(io::Error::new(io::ErrorKind::NotFound, "the host name resolves to no address"));
    loop {
        if let Some(address) = addresses.next() {
            let (hello, progress) = (hello.clone(), progress.clone());
            attempts.spawn(greet(address, hello, policy, limit, progress, start_tls()?));
        }
        let Ok(finished) = timeout(pause, attempts.join_next()).await else {
            continue;
        };
        match finished.transpose()? {
            None => return failed,
            Some(Ok(greeted)) if greeted.is_accepted => return Ok(greeted),
            // A TLS failure says more than a refused connection to the name's other address.
            Some(Err(_))
                if failed
                    .as_ref()
                    .is_err_and(|it| it.kind() == io::ErrorKind::PermissionDenied) => {}
            Some(result) => failed = failed.or(result),
        }
    }
}

/// Connects, sends the hello and waits for the answer.
async fn greet(
    address: SocketAddr,
    hello: Bytes,
    policy: TagPolicy,
    limit: Duration,
    progress: Progress,
    mut tls: Option<Session>,
) -> io::Result<Greeted> {
    let connected = timeout(limit, TcpStream::connect(address)).await;
    let mut stream = connected
        .map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "connection timed out"))??;
    progress.note();
    stream.set_nodelay(true)?;
    stream.write_all(&encrypt(&mut tls, hello)).await?;
    await_answer(Stream::Tcp(stream), policy, limit, &progress, tls).await
}

/// Reads until the first frame is complete or the stream ends.
async fn await_answer(
    mut stream: Stream,
    policy: TagPolicy,
    limit: Duration,
    progress: &Progress,
    mut tls: Option<Session>,
) -> io::Result<Greeted> {
    let mut assembler = Assembler::new(policy);
    let mut received = Vec::new();
    let mut buffer = BytesMut::new();
    let is_accepted = loop {
        if buffer.capacity() == 0 {
            buffer.reserve(READ_SIZE);
        }
        if read(&mut stream, &mut buffer, limit).await? == 0 {
            break false;
        }
        progress.note();
        let decrypted = decrypt(&mut tls, &mut buffer);
        // After a failure this sends the alert, from which a node learns that clients refuse its certificate.
        let written = match &mut tls {
            Some(tls) => stream.write_all(&tls.encrypt(&[])).await,
            None => Ok(()),
        };
        let chunk = decrypted?;
        written?;
        received.extend_from_slice(&chunk);
        assembler.take_released().for_each(drop);
        assembler.push(chunk);
        match assembler.next() {
            Ok(None) => {}
            Ok(Some(Received::Extension(_))) => break true,
            Ok(Some(Received::Frame(frame))) => break frame.kind() != Kind::Refused,
            Err(_) => break false,
        }
    };
    Ok(Greeted { stream, tls, received, is_accepted })
}

/// Like a blocking read with a timeout, this fails with `WouldBlock`.
pub(super) async fn read(
    stream: &mut Stream,
    buffer: &mut BytesMut,
    limit: Duration,
) -> io::Result<usize> {
    let read = timeout(limit, stream.read_buf(buffer)).await;
    read.map_err(|_| io::Error::new(io::ErrorKind::WouldBlock, "did not reply in time"))?
}

/// The bytes to send for a frame.
pub(super) fn encrypt(tls: &mut Option<Session>, frame: Bytes) -> Bytes {
    match tls {
        Some(tls) => tls.encrypt(&[frame]),
        None => frame,
    }
}

/// Empties the buffer, and returns its plaintext.
pub(super) fn decrypt(tls: &mut Option<Session>, buffer: &mut BytesMut) -> io::Result<Bytes> {
    let Some(tls) = tls else {
        return Ok(buffer.split().freeze());
    };
    let mut plaintext = Vec::with_capacity(buffer.len());
    tls.decrypt(buffer, |bytes| plaintext.extend_from_slice(bytes))
        .map_err(|cause| io::Error::new(io::ErrorKind::PermissionDenied, cause))?;
    buffer.clear();
    Ok(plaintext.into())
}
