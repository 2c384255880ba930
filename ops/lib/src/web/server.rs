//! Serves a router on a thread of its own, with a bounded number of connections.

use std::collections::VecDeque;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::thread::JoinHandle;
use std::time::Duration;

use axum::{Extension, Router};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use ringwood_net::security::audit::{Actor, Kind};
use ringwood_net::security::{Security, handshake_failure};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use super::access::Transport;

/// A panic on this thread ends one request, not the node.
pub const THREAD_NAME: &str = "http";

/// At the limit, a new connection closes the oldest, so that idle ones cannot block health checks.
const CONNECTION_COUNT_MAX: usize = 128;
/// For a request's headers, which include the cookies of every other service on the host.
const HEADER_SIZE_MAX: usize = 32 << 10;
/// How long a connection may wait for a request. It is longer than common scrape intervals.
const IDLE_TIMEOUT: Duration = Duration::from_secs(75);
/// Time allowed for the first byte, and for a TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The first byte of a TLS connection.
const TLS_HANDSHAKE: u8 = 0x16;
/// The pause after a failed accept, as when descriptors have run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A running server. Dropping it closes its port and connections.
#[derive(Debug)]
pub struct Server {
    url: String,
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl Server {
    /// `routes` runs in the server's runtime, and may spawn tasks there. If `security` has a certificate,
    /// the port takes TLS as well as plaintext.
    pub(super) fn start(
        socket: std::net::TcpListener,
        security: Option<Security>,
        routes: impl FnOnce() -> Router + Send + 'static,
    ) -> io::Result<Self> {
        let is_plain = security.as_ref().is_none_or(Security::accepts_plaintext);
        let scheme = if is_plain { "http" } else { "https" };
        let url = format!("{scheme}://{}/", reachable(socket.local_addr()?));
        socket.set_nonblocking(true)?;
        let ((stop, stopped), (report, started)) = (oneshot::channel(), std::sync::mpsc::channel());
        let prepare = move || -> io::Result<_> {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let listener = runtime.block_on(async { TcpListener::from_std(socket) })?;
            Ok((runtime, listener))
        };
        let run = move || match prepare() {
            Err(error) => drop(report.send(error)),
            Ok((runtime, listener)) => {
                drop(report);
                runtime.block_on(async {
                    tokio::select! {
                        _ = stopped => {}
                        () = accept(listener, security, routes()) => {}
                    }
                });
                runtime.shutdown_background();
            }
        };
        let thread = std::thread::Builder::new().name(THREAD_NAME.into()).spawn(run)?;
        if let Ok(error) = started.recv() {
            return Err(error);
        }
        Ok(Self { url, running: Some((stop, thread)) })
    }

    /// Where a browser on this machine finds the page.
    pub fn url(&self) -> &str {
        &self.url
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}

/// Replaces a wildcard address with loopback.
fn reachable(mut address: SocketAddr) -> SocketAddr {
    match address {
        _ if !address.ip().is_unspecified() => {}
        SocketAddr::V4(_) => address.set_ip(Ipv4Addr::LOCALHOST.into()),
        SocketAddr::V6(_) => address.set_ip(Ipv6Addr::LOCALHOST.into()),
    }
    address
}

async fn accept(listener: TcpListener, security: Option<Security>, routes: Router) {
    let mut connections: VecDeque<tokio::task::JoinHandle<()>> = VecDeque::new();
    loop {
        let Ok((stream, from)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        connections.retain(|it| !it.is_finished());
        if connections.len() == CONNECTION_COUNT_MAX
            && let Some(oldest) = connections.pop_front()
        {
            oldest.abort();
            // Wait for the task to end, so that its descriptor is closed.
            let _ = oldest.await;
        }
        connections.push_back(tokio::spawn(open(stream, from, security.clone(), routes.clone())));
    }
}

async fn open(stream: TcpStream, from: SocketAddr, security: Option<Security>, routes: Router) {
    let _ = stream.set_nodelay(true);
    let mut first = [0];
    let Ok(Ok(1)) = timeout(HANDSHAKE_TIMEOUT, stream.peek(&mut first)).await else {
        return;
    };
    let routes = routes.layer(Extension(from.ip()));
    let tls = security.filter(|_| first == [TLS_HANDSHAKE]);
    let Some((config, security)) = tls.and_then(|it| Some((it.server_config()?, it))) else {
        return serve(stream, Transport::Plaintext, routes).await;
    };
    match timeout(HANDSHAKE_TIMEOUT, TlsAcceptor::from(config).accept(stream)).await {
        Ok(Ok(stream)) => {
            let chain = stream.get_ref().1.peer_certificates();
            let holder = security.holder(chain.unwrap_or_default());
            if holder.is_some() {
                security.await_policy().await;
            }
            serve(stream, Transport::Tls(holder), routes).await;
        }
        Ok(Err(error)) => {
            if let Some(cause) = handshake_failure(&error) {
                security.audit(
                    Kind::FailedLogin,
                    &Actor::new("http", None, Some(from.ip())),
                    &cause,
                );
                security.report_refusal("connection for HTTP", from.ip(), &cause);
            }
        }
        Err(_) => {}
    }
}

async fn serve(stream: impl AsyncRead + AsyncWrite + Unpin, transport: Transport, routes: Router) {
    let routes = routes.layer(Extension(transport));
    // An error concerns only this client.
    let _ = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT)
        .max_buf_size(HEADER_SIZE_MAX)
        .serve_connection(TokioIo::new(stream), TowerToHyperService::new(routes))
        .await;
}
