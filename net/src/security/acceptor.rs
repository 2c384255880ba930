//! The thread that accepts the connections of a node with TLS, and reloads and verifies its certificate.
//!
//! Anyone can make a server sign a handshake, so that work stays off the shard threads. A connection
//! goes to shard 0 once its handshake is complete, or its first byte shows that it is plaintext.

use std::collections::VecDeque;
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use ringwood_core::catalog::access::Certificate;
use ringwood_core::limits::STRANGER_COUNT_MAX;
use ringwood_core::router::guard::Credential;
use rustix::process::{Resource, getrlimit};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::{AbortHandle, spawn_blocking, yield_now};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

use super::audit::{Actor, Kind};
use super::self_check::{PortName, Source};
use super::tls::RELOAD_INTERVAL;
use super::{Principal, Security, Session, Tls, explain};
use crate::pipe::Carrier;
use crate::ring::Socket;
use crate::threading::AbortOnPanic;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The most that one handshake holds: rustls buffers a message of up to 64 KiB.
const HANDSHAKE_SIZE_MAX: usize = 96 << 10;
/// The content type of a TLS handshake record. No frame starts with it.
const HANDSHAKE_RECORD: u8 = 0x16;
const ACCEPT_PAUSE: Duration = Duration::from_millis(10);
/// How often the thread checks whether the node has failed.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const EXPIRY_WARNING_INTERVAL: Duration = Duration::from_secs(86_400);

/// A connection on its way from the TLS thread or a client in this process, or to the shard that its hello names.
#[derive(Debug)]
pub(crate) struct Handover {
    pub(crate) carrier: Carrier,
    /// All plaintext read so far, starting with the hello.
    pub(crate) received: Vec<u8>,
    pub(crate) tls: Option<Session>,
    pub(crate) credential: Credential,
    pub(crate) certificate: Option<Certificate>,
}

/// What the thread starts from.
pub(crate) struct Plan {
    pub(crate) listener: Socket,
    pub(crate) security: Security,
    /// Passes a connection to shard 0.
    pub(crate) hand_over: Arc<dyn Fn(Handover) + Send + Sync>,
    pub(crate) shards_stopping: Arc<AtomicBool>,
    pub(crate) client_memory: usize,
}

/// The running thread. Dropping it closes the port.
#[derive(Debug)]
pub(crate) struct Acceptor(Option<(oneshot::Sender<()>, JoinHandle<()>)>);

impl Acceptor {
    pub(crate) fn start(plan: Plan) -> io::Result<Self> {
        let listener = std::net::TcpListener::from(plan.listener.as_fd().try_clone_to_owned()?);
        listener.set_nonblocking(true)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let listener = {
            let _context = runtime.enter();
            TcpListener::from_std(listener)
        };
        let listener = match listener {
            Ok(listener) => listener,
            Err(error) => {
                // The caller may be in a runtime, where dropping another one panics.
                runtime.shutdown_background();
                return Err(error);
            }
        };
        let (stop, stopped) = oneshot::channel();
        let thread = std::thread::Builder::new().name("tls".into()).spawn(move || {
            let _abort = AbortOnPanic;
            let failed = async {
                while !plan.shards_stopping.load(Ordering::Acquire) {
                    sleep(CHECK_INTERVAL).await;
                }
            };
            runtime.block_on(async {
                tokio::select! {
                    _ = stopped => {}
                    () = failed => {}
                    () = accept(listener, &plan) => {}
                    () = reload(&plan.security) => {}
                    () = verify(&plan.security) => {}
                }
            });
            drop(plan);
            runtime.shutdown_background();
        })?;
        Ok(Self(Some((stop, thread))))
    }
}

impl Drop for Acceptor {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}

/// Handshakes may use half of the client memory and a quarter of the file descriptors. Beyond that the
/// oldest is dropped, so stalled ones cannot lock out a peer.
async fn accept(listener: TcpListener, plan: &Plan) {
    let descriptors = getrlimit(Resource::Nofile).current.map_or(usize::MAX, |it| it as usize);
    let count_max =
        STRANGER_COUNT_MAX.min(plan.client_memory / 2 / HANDSHAKE_SIZE_MAX).min(descriptors / 4);
    let mut pending: VecDeque<AbortHandle> = VecDeque::new();
    loop {
        let accepted = listener.accept().await;
        pending.retain(|task| !task.is_finished());
        if pending.len() >= count_max || accepted.is_err() {
            pending.pop_front().inspect(AbortHandle::abort);
        }
        let Ok((stream, from)) = accepted else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let (security, hand_over) = (plan.security.clone(), Arc::clone(&plan.hand_over));
        let task = tokio::spawn(async move {
            if let Ok(Ok(handover)) =
                timeout(HANDSHAKE_TIMEOUT, handshake(stream, from.ip(), &security)).await
            {
                // The user may be new. A known one is greeted at once, since clients wait only briefly for that.
                if let Credential::Accepted(user @ Principal::User(_)) = &handover.credential
                    && !security.allows_status(user)
                {
                    security.await_policy().await;
                }
                hand_over(handover);
            }
        });
        pending.push_back(task.abort_handle());
        yield_now().await;
    }
}

async fn handshake(stream: TcpStream, from: IpAddr, security: &Security) -> io::Result<Handover> {
    let mut first = [0];
    if stream.peek(&mut first).await? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let (stream, tls, credential, certificate) =
        match security.0.tls.as_ref().map(Tls::server_config) {
            Some(config) if first == [HANDSHAKE_RECORD] => match TlsAcceptor::from(config)
                .accept(stream)
                .into_fallible()
                .await
            {
                Ok(stream) => {
                    let (stream, connection) = stream.into_inner();
                    let chain = connection.peer_certificates().unwrap_or_default();
                    let (principal, certificate) = security.holder(chain).unzip();
                    if matches!(principal, Some(Principal::User(_))) {
                        security.note_handshake(&PortName::Node, None);
                    }
                    (
                        stream,
                        Some(Session::server(connection)),
                        principal.map_or(Credential::NoCertificate, Credential::Accepted),
                        certificate,
                    )
                }
                Err((error, mut stream)) => {
                    security.note_handshake(&PortName::Node, Some(&error));
                    if let Some(cause) = explain::handshake_failure(&error) {
                        security.audit(Kind::FailedLogin, &Actor::native(None, Some(from)), &cause);
                        security.report_refusal("connection", from, &cause);
                        // Closing with unread input would reset the connection, and could lose the alert.
                        stream.shutdown().await?;
                        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
                    }
                    return Err(error);
                }
            },
            _ => (stream, None, security.plaintext_credential(), None),
        };
    let socket = Socket::from(OwnedFd::from(stream.into_std()?));
    Ok(Handover {
        carrier: Carrier::Socket(socket),
        received: Vec::new(),
        tls,
        credential,
        certificate,
    })
}

/// It reads no file, so a hung disk does not hide an expiry.
async fn verify(security: &Security) {
    let Some(tls) = &security.0.tls else {
        return;
    };
    let mut logged = None;
    loop {
        security.verify_own(tls);
        let alarm = security.certificate_alarm();
        if alarm != logged {
            security.0.notices.report(match &alarm {
                Some(alarm) => format!("warning: {alarm}"),
                None => "info: this node's certificates no longer keep it from leading".to_owned(),
            });
            logged = alarm;
        }
        sleep(RELOAD_INTERVAL).await;
    }
}

async fn reload(security: &Security) {
    let (Some(tls), notices) = (&security.0.tls, &security.0.notices) else {
        return;
    };
    let (mut failure, mut failure_count, mut warned_at) = (None, 0_u32, [None::<Instant>; 2]);
    loop {
        let expiries = tls.expiries();
        let watched = [("certificate", Some(expiries.own)), ("CA", expiries.ca)];
        for ((what, expiry), warned_at) in watched.into_iter().zip(&mut warned_at) {
            if let Some(expiry) =
                expiry.filter(|it| it.is_near(security.clocks().date().0.cast_signed()))
                && warned_at.is_none_or(|at| at.elapsed() > EXPIRY_WARNING_INTERVAL)
            {
                *warned_at = Some(Instant::now());
                notices.report(format!(
                    "warning: this node's {what} expires on {}; replace its files",
                    explain::date(expiry.at)
                ));
            }
        }
        sleep(RELOAD_INTERVAL).await;
        let reloading = tls.clone();
        let advertised = Vec::from_iter(security.advertised().into_values());
        let Ok(result) = spawn_blocking(move || reloading.reload(&advertised)).await else {
            continue;
        };
        if result == Ok(true) {
            warned_at = [None; 2];
            security.verify_own(tls);
            notices.report(format!(
                "info: reloaded the TLS files; the certificate expires on {}",
                explain::date(tls.expiries().own.at)
            ));
        }
        let is_repeated = result.as_ref().err() == failure.as_ref();
        failure_count = if is_repeated { failure_count.saturating_add(1) } else { 0 };
        failure = result.err();
        if !tls.has_pipe() {
            security.set_start_problem(Source::Tls, failure.as_ref().map(ToString::to_string));
        }
        // A certificate and its key are replaced one after the other, so one failure means nothing.
        if let (Some(error), 1) = (&failure, failure_count) {
            notices.report(format!(
                "warning: keeping the previous TLS files: {error}; the previous CAs stay trusted"
            ));
        }
    }
}
