//! One client connection. Replies leave in the order of the requests. A Produce request starts as
//! soon as it arrives; any other is decoded only in its turn.

mod enlist;
mod incoming;
mod receive;
mod reply;
mod sender;

use std::cell::Cell;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use ringwood_core::frame::code::RefusedReason;
use ringwood_core::frame::greeting::Refused;
use ringwood_core::frame::header::{ClusterTag, MAGIC};
use ringwood_core::frame::writer::FrameWriter;
use ringwood_core::id::Nanos;
use ringwood_net::security::handshake_failure;
use ringwood_net::security::self_check::PortName;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{RwLock, RwLockReadGuard, Semaphore, SemaphorePermit, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep};
use tokio_rustls::TlsAcceptor;

use self::incoming::Incoming;
use self::sender::Sender;
use crate::api::fetch::{self};
use crate::api::produce::Submitted;
use crate::budget::throttle::Metered;
use crate::budget::{Charge, Owner};
use crate::port::{Method, Port};
use crate::security::access::User;
use crate::security::login::{Login, Reply};
use crate::server::Broker;
use crate::server::stop::{OwedReplies, OwedReply, linger, unless_stalled};
use crate::wire::Frame;
use crate::wire::reader::Reader;
use crate::wire::request::{self, Header, Request};

const NATIVE_CLIENT: &str = "a Ringwood client or node has connected to the Kafka port";
pub(super) const REQUEST_SIZE_MAX: usize = 32 << 20;
/// The bytes of requests that a connection may hold outside the budget, so that heartbeats always
/// get through. It also limits a request before the login.
const ALLOWANCE: usize = 4 << 10;
/// The limit for the request that carries a token, which may list many groups.
const TOKEN_REQUEST_SIZE_MAX: usize = 32 << 10;
/// Requests that are read ahead of the replies.
const PIPELINE_COUNT_MAX: usize = 16;
/// How long a client may hold scarce memory with a half-sent request or an unread reply. With its
/// default settings, it has given up on the request by then.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);
/// Kafka's default.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// For the TLS handshake and the login together.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// While a batch waits, its connection is checked this often. Its end can hide behind unread requests.
const SENDER_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The content type of a TLS handshake record. No request is large enough to start with it.
const HANDSHAKE_RECORD: u8 = 0x16;

struct Connection<'a> {
    broker: &'a Broker,
    peer: IpAddr,
    port: Arc<Port>,
    allowance: Semaphore,
    /// Held by each unanswered request whose wait the client chooses. Nothing takes shared memory behind those.
    waits: RwLock<()>,
    /// A request may be waiting for its quota, so the connection is not idle.
    is_admitting: Cell<bool>,
    /// The client has sent a frame of Ringwood's own protocol.
    is_native: Cell<bool>,
    sender: Sender<'a>,
    owed: OwedReplies,
}

/// What the reply loop does next.
enum Job<'a> {
    Reply(Box<Queued<'a>>),
    /// See [`sender`].
    Probe(oneshot::Sender<()>),
}

/// A request that waits for its turn.
struct Queued<'a> {
    received_at: Instant,
    metered: Option<Metered>,
    header: Header,
    work: Work,
    owner: Owner,
    memory: (Option<SemaphorePermit<'a>>, Charge),
    wait: Option<RwLockReadGuard<'a, ()>>,
    owed: Option<OwedReply<'a>>,
}

enum Work {
    Produce(Submitted),
    Sasl(Reply),
    ApiVersions,
    /// With the whole request.
    Query(Reader, User, Bytes),
}

/// What is sent for a request.
enum Answer {
    Frame(Frame),
    /// With the charge for its records, and the user whose right to them is checked again.
    Records(fetch::Reply, Charge, User),
}

/// Serves a connection, and closes it unless it authenticates in time.
pub(super) async fn serve(
    broker: &Broker,
    stream: TcpStream,
    peer: IpAddr,
    port: Arc<Port>,
    is_pending: Rc<Cell<bool>>,
) {
    let login = Login::new(&broker.gate, peer, port, Rc::clone(&is_pending));
    let overdue = async {
        tokio::select! {
            () = sleep(LOGIN_TIMEOUT) => {}
            () = broker.stopping.begun() => {}
        }
        is_pending.get()
    };
    tokio::select! {
        _ = accept(broker, stream, login) => {}
        true = overdue => {}
    }
}

/// Starts TLS if the client does, and then serves the connection.
async fn accept(broker: &Broker, mut stream: TcpStream, mut login: Login<'_>) -> Option<()> {
    let _ = stream.set_nodelay(true);
    let (security, mut first) = (broker.gate.security(), [0]);
    let config = login.port.server_config(security);
    if config.is_some() {
        stream.peek(&mut first).await.ok().filter(|count| *count > 0)?;
    }
    let (reader, writer) = stream.split();
    let incoming = &Incoming(reader.into());
    let answered_at = match config {
        Some(config) if first == [HANDSHAKE_RECORD] => {
            let stream = tokio::io::join(incoming, writer);
            let accepted = Box::pin(TlsAcceptor::from(config).accept(stream)).await;
            let port = PortName::Kafka(login.port.name.clone());
            security.note_handshake(&port, accepted.as_ref().err());
            let stream = accepted
                .map_err(|error| handshake_failure(&error).map(|cause| login.report(&cause)))
                .ok()?;
            login.is_encrypted = true;
            if login.port.accepts(Method::Certificate, security) {
                security.await_policy().await;
                login.accept_certificates(
                    stream.get_ref().1.peer_certificates().unwrap_or_default(),
                );
            }
            let (reader, writer) = tokio::io::split(stream);
            serve_requests(broker, incoming, reader, writer, login).await
        }
        _ if login.port.accepts(Method::Plaintext, security) => {
            login.accept_plaintext();
            serve_requests(broker, incoming, incoming, writer, login).await
        }
        _ if first[0] == MAGIC[0] => {
            login.report(NATIVE_CLIENT);
            let _ = stream.try_read(&mut [0; 1024]);
            let _ = stream.try_write(&wrong_port(broker));
            None
        }
        _ => {
            login.report("plaintext was sent to a port that requires TLS; set security.protocol to SSL or SASL_SSL");
            // A fatal `unexpected_message` alert. Clients recognise it, and suggest TLS.
            let _ = stream.try_read(&mut [0; 1024]);
            let _ = stream.try_write(&[0x15, 3, 3, 0, 2, 2, 10]);
            None
        }
    };
    if broker.stopping.has_begun()
        && let Some(answered_at) = answered_at
    {
        linger(&broker.cluster, &mut stream, answered_at).await;
    }
    // Such a node sends its clients away, and only a reset makes all of them retry. If a new connection just ends,
    // franz-go assumes wrong TLS or SASL settings, and fails its records.
    if broker.cluster.survey().was_minority() || broker.cluster.is_removed() {
        let _ = stream.set_zero_linger();
    }
    Some(())
}

/// Tells a client of Ringwood's own protocol why it gets no further.
fn wrong_port(broker: &Broker) -> Bytes {
    let detail = "this is the port for Kafka clients, not the node's own, which is 7401 by default";
    let refused =
        Refused { detail: detail.into(), reason: RefusedReason::UnexpectedKind.code(), cause: 0 };
    let mut frame = BytesMut::new();
    let tag = ClusterTag::of(broker.cluster.client().cluster().id);
    FrameWriter::new(tag).write(&refused, &mut frame);
    frame.freeze()
}

/// Any protocol error closes the connection, as it does in Kafka. Returns [`Sender::answered_at`].
async fn serve_requests<'a>(
    broker: &'a Broker,
    incoming: &'a Incoming<'a>,
    reader: impl AsyncRead + Unpin,
    mut writer: impl AsyncWrite + Unpin,
    login: Login<'_>,
) -> Option<Nanos> {
    let connection = Connection {
        broker,
        peer: login.peer,
        port: Arc::clone(&login.port),
        allowance: Semaphore::new(ALLOWANCE),
        waits: RwLock::new(()),
        is_admitting: Cell::new(false),
        is_native: Cell::new(false),
        sender: Sender::new(broker, incoming),
        owed: OwedReplies::default(),
    };
    let (queue, queued) = mpsc::channel(PIPELINE_COUNT_MAX);
    let (connected, disconnected) = watch::channel(());
    let receive = async {
        connection.receive(incoming, reader, login, queue).await;
        connection.sender.on_closed();
        drop(connected);
        // The client may have closed only its own direction.
        sleep(TRANSFER_TIMEOUT).await;
    };
    let stop = async {
        broker.stopping.begun().await;
        unless_stalled(&broker.cluster, || incoming.progress(), connection.owed.until_none()).await;
    };
    tokio::select! {
        biased;
        () = receive => {}
        _ = connection.reply(incoming, &mut writer, queued, disconnected) => {}
        () = stop => {}
    }
    connection.sender.on_closed();
    if connection.is_native.get() {
        let frame = wrong_port(broker);
        let send = async {
            writer.write_all(&frame).await?;
            writer.flush().await
        };
        let _ = Box::pin(tokio::time::timeout(TRANSFER_TIMEOUT, send)).await;
    }
    connection.sender.answered_at()
}

impl Connection<'_> {
    /// Logs why the connection is closed.
    fn refuse<T>(&self, cause: &str) -> Option<T> {
        self.broker.log.report(self.peer, &format!("closed the connection: {cause}"));
        None
    }

    fn decode(&self, header: &Header, body: &mut Reader) -> Option<Request> {
        request::decode(header.key, body).or_else(|| {
            let Header { key, version, .. } = header;
            self.refuse(&format!(
                "{key:?} version {version} is malformed, or has too many elements"
            ))
        })
    }

    /// Reads or writes `size` bytes. A slow client is cut off only if others need its memory.
    async fn transfer<T>(
        &self,
        owner: &Owner,
        size: usize,
        transfer: impl Future<Output = std::io::Result<T>>,
    ) -> Option<T> {
        let stalled = async {
            let start = Instant::now();
            sleep(TRANSFER_TIMEOUT).await;
            while start.elapsed() < IDLE_TIMEOUT
                && !(size > ALLOWANCE && self.broker.budget.is_scarce(owner))
            {
                sleep(Duration::from_secs(1)).await;
            }
        };
        tokio::select! {
            biased;
            result = transfer => result.ok(),
            () = stalled => self.refuse("it stalled in a request or reply for over 30 s"),
        }
    }
}
