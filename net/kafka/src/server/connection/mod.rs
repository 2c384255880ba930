//! One client connection. Replies leave in the order of the requests. A Produce request starts as
//! soon as it arrives; any other is decoded only in its turn.

mod enlist;
mod incoming;
mod sender;

use std::cell::Cell;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::{ApiKey, BrokerId};
use kafka_protocol::protocol::StrBytes;
use ringwood_core::frame::code::RefusedReason;
use ringwood_core::frame::greeting::Refused;
use ringwood_core::frame::header::{ClusterTag, MAGIC};
use ringwood_core::frame::writer::FrameWriter;
use ringwood_core::id::Nanos;
use ringwood_net::clock;
use ringwood_net::security::handshake_failure;
use ringwood_net::security::self_check::PortName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::{RwLock, RwLockReadGuard, Semaphore, SemaphorePermit, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep};
use tokio_rustls::TlsAcceptor;

use self::enlist::Enlisted;
use self::incoming::Incoming;
use self::sender::{Prober, Sender};
use crate::api::fetch::{self, Consumer};
use crate::api::produce::{Producer, Submitted};
use crate::budget::throttle::{HEAD_SIZE, Metered, classify};
use crate::budget::{Charge, ELEMENT_SIZE, Owner};
use crate::cluster::survey::broker_id;
use crate::port::{Method, Port};
use crate::security::access::User;
use crate::security::login::{Login, Reply};
use crate::server::Broker;
use crate::server::dispatch::{api_versions, is_change};
use crate::server::relay::{awaits_rebalance, is_for_coordinator};
use crate::server::stalls::Announced;
use crate::server::stop::{OwedReplies, OwedReply, linger, unless_stalled};
use crate::wire::reader::Reader;
use crate::wire::request::{self, Fetch, Header, Query, Request};
use crate::wire::{self, Frame, encode};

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
    let refused = Refused { detail: detail.into(), reason: RefusedReason::UnexpectedKind.code() };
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

    async fn receive<'a>(
        &'a self,
        incoming: &Incoming<'_>,
        reader: impl AsyncRead + Unpin,
        mut login: Login<'_>,
        queue: mpsc::Sender<Job<'a>>,
    ) -> Option<()> {
        let broker = self.broker;
        let prober = Prober { sender: &self.sender, queue: &queue };
        let mut producer = Producer::new(&broker.budget, prober);
        let (mut enlisted, mut produced) = (Enlisted::default(), None);
        let mut reader = BufReader::with_capacity(ALLOWANCE, reader);
        loop {
            let size = reader.read_u32().await.ok()? as usize;
            self.sender.on_request();
            if size == u32::from_be_bytes(MAGIC) as usize {
                self.is_native.set(true);
                return self.refuse(NATIVE_CLIENT);
            }
            if broker.counters.is_cut_off.load(Ordering::Relaxed) {
                return self.refuse("this node reaches no majority of the cluster");
            }
            // Its users and rights are outdated. A denial would be fatal to clients, but a disconnect is not.
            if broker.cluster.is_removed() && broker.gate.security().server_config().is_some() {
                return self.refuse("this node was removed from the cluster");
            }
            // A connection has one such request at a time, and holds it outside the budget.
            let is_token = login.awaits_token();
            if is_token && size > TOKEN_REQUEST_SIZE_MAX {
                login.report("its token exceeds 32 KiB");
                return None;
            }
            if size > ALLOWANCE && !is_token {
                login.user()?;
            }
            if size > REQUEST_SIZE_MAX {
                return self
                    .refuse("the request exceeds 32 MiB, or is not a plaintext Kafka request");
            }
            let owner = login.owner().unwrap_or(Owner::Anonymous);
            let head = &mut [0; HEAD_SIZE][..size.min(HEAD_SIZE)];
            self.transfer(&owner, 0, reader.read_exact(head)).await?;
            login.on_request(head, size);
            let (mut metered, mut was_held) = (None, false);
            if let Some((direction, client)) = classify(head).filter(|_| !is_token) {
                let (user, start) = (login.user()?, Instant::now());
                self.is_admitting.set(true);
                metered = broker
                    .throttle
                    .meter(
                        direction,
                        (&user.owner, &client),
                        || user.quota(direction, &client),
                        size,
                        &mut produced,
                    )
                    .await;
                // A wait takes at least a tick of the timer. Lookups alone must not add up.
                let held = start.elapsed();
                if held.as_millis() > 0 {
                    producer.on_held(held);
                    login.held += held;
                    was_held = true;
                }
            }
            let reserved = if is_token { size.min(ALLOWANCE) } else { size };
            let mut memory = self.reserve(reserved, login.owner().as_ref()).await?;
            let bytes =
                self.transfer(&owner, size, read_exact(head.chain(&mut reader), size)).await?;
            if broker.stopping.has_begun() {
                // An end of this loop would abandon the requests that are already accepted.
                std::future::pending::<()>().await;
            }
            let received_at = Instant::now();
            let (header, mut body) = request::decode_header(bytes.clone())
                .map_or_else(|cause| self.refuse(&cause), Some)?;
            // The records of a Produce request must not outlast their append.
            let bytes = Some(bytes).filter(|_| header.key != ApiKey::Produce);
            if is_token && header.key != ApiKey::SaslAuthenticate {
                login.report("it sent another request during its login");
                return None;
            }
            let waits = header.key == ApiKey::Fetch || awaits_rebalance(header.key);
            let owed = if waits { None } else { Some(self.owed.add()) };
            let work = match header.key {
                ApiKey::ApiVersions => {
                    login.has_exact_epochs = wire::software::has_exact_epochs(header.version, body);
                    Work::ApiVersions
                }
                ApiKey::Produce | ApiKey::SaslHandshake | ApiKey::SaslAuthenticate => {
                    match self.decode(&header, &mut body)? {
                        // Its client has given up on it, and may have sent it again.
                        Request::Produce(it)
                            if was_held && it.acks != 0 && incoming.is_closed() =>
                        {
                            return None;
                        }
                        Request::Produce(mut request) => {
                            request.follows_leaders &=
                                broker.cluster.survey().is_everywhere(&self.port.name);
                            let user = login.user()?;
                            let elements = body.element_count() * ELEMENT_SIZE;
                            memory.1.set(size + elements);
                            let added = match request.transactional_id {
                                Some(_) => Box::pin(enlisted.add(broker, user, &request)).await,
                                None => Ok(()),
                            };
                            let (cluster, is_covered) = (&broker.cluster, memory.0.is_some());
                            self.sender.on_produce_started();
                            let submitted =
                                producer.submit(cluster, user, request, added, is_covered).await;
                            memory.1.set(elements);
                            Work::Produce(submitted)
                        }
                        Request::Sasl(request) => {
                            let reply = login.on_sasl(header.version, request);
                            Work::Sasl(Box::pin(reply).await?)
                        }
                        Request::Query(_) => return None,
                    }
                }
                _ => {
                    let mut user = login.user()?.clone();
                    user.has_exact_epochs = login.has_exact_epochs;
                    Work::Query(body, user, bytes?)
                }
            };
            let queued = Queued {
                wait: waits.then(|| self.waits.try_read().ok()).flatten(),
                metered,
                received_at,
                header,
                work,
                owner,
                memory,
                owed,
            };
            queue.send(Job::Reply(Box::new(queued))).await.ok()?;
            self.is_admitting.set(false);
        }
    }

    /// Waits for the memory of a request. Without an owner, it can use only the allowance.
    async fn reserve(
        &self,
        size: usize,
        owner: Option<&Owner>,
    ) -> Option<(Option<SemaphorePermit<'_>>, Charge)> {
        let pool = &self.broker.budget.requests;
        match owner {
            Some(owner) if size > self.allowance.available_permits() => {
                drop(self.waits.write().await);
                pool.admit(owner).await;
                Some((None, pool.charge(owner, size)))
            }
            _ => {
                let permit = self.allowance.acquire_many(size as u32).await.ok()?;
                Some((Some(permit), pool.charge(owner.unwrap_or(&Owner::Anonymous), 0)))
            }
        }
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

    async fn reply(
        &self,
        incoming: &Incoming<'_>,
        mut writer: impl AsyncWrite + Unpin,
        mut queued: mpsc::Receiver<Job<'_>>,
        mut disconnected: watch::Receiver<()>,
    ) -> Option<()> {
        let (broker, mut announced) = (self.broker, None);
        let mut consumer = None;
        let mut has_left = disconnected.clone();
        // Moving a deadline further is much cheaper than a new timer.
        let mut idle = pin!(sleep(IDLE_TIMEOUT));
        let mut sender_check = pin!(sleep(SENDER_CHECK_INTERVAL));
        loop {
            idle.as_mut().reset(Instant::now() + IDLE_TIMEOUT);
            let next = tokio::select! {
                biased;
                next = queued.recv() => next?,
                () = &mut idle => match self.is_admitting.get() {
                    true => continue,
                    false => return None,
                },
                true = Announced::has_stalled(&mut announced) => {
                    broker.counters.stalled_offsets.fetch_add(1, Ordering::Relaxed);
                    return None;
                }
            };
            let next = match next {
                Job::Reply(next) => *next,
                Job::Probe(mut done) => {
                    let probe = self.transfer(&Owner::Anonymous, 0, self.sender.probe(&mut writer));
                    tokio::select! {
                        probed = Box::pin(probe) => { probed?; }
                        () = done.closed() => {}
                    }
                    let _ = done.send(());
                    continue;
                }
            };
            let Queued { metered, received_at, header, work, owner, memory, wait, owed: _owed } =
                next;
            let requests = &self.broker.counters.requests;
            let count =
                || requests.record(header.key as i16, header.error.get(), received_at.elapsed());
            let budget = &self.broker.budget;
            let mut charge = budget.replies.charge(&owner, 0);
            let (mut is_last, mut _window) = (false, Vec::new());
            let answer = match work {
                Work::ApiVersions => {
                    Answer::Frame(api_versions(&header, self.broker.cluster.topology().level)?)
                }
                Work::Sasl(reply) => {
                    is_last = reply.is_failure();
                    Answer::Frame(match reply {
                        Reply::Handshake(response) => encode(&header, response)?,
                        Reply::Authenticate(response) => encode(&header, response)?,
                    })
                }
                Work::Produce(mut submitted) => {
                    _window = std::mem::take(&mut submitted.window);
                    let wants_reply = submitted.wants_reply;
                    let relay = submitted.first_relay();
                    let check_sender = async {
                        loop {
                            sender_check.as_mut().await;
                            sender_check.as_mut().reset(Instant::now() + SENDER_CHECK_INTERVAL);
                            Box::pin(self.sender.check(&mut writer, relay)).await;
                        }
                    };
                    let mut response = tokio::select! {
                        biased;
                        response = submitted.finish(&broker.cluster, &broker.gaps) => response,
                        never = check_sender => never,
                    };
                    self.sender.on_produce_finished();
                    response
                        .node_endpoints
                        .retain_mut(|it| self.readdress(it.node_id, &mut it.host, &mut it.port));
                    response.throttle_time_ms = metered.map_or(0, |it| {
                        self.broker.throttle.throttle_time(&it, &owner, &header.client)
                    });
                    if !wants_reply {
                        header.error.note(&response);
                        count();
                        match header.error.get() {
                            0 => {
                                self.sender.on_unanswered();
                                continue;
                            }
                            // Closing is the only way to tell a producer that wants no reply.
                            _ => return None,
                        }
                    }
                    Answer::Frame(wire::encode_small(&header, response)?)
                }
                Work::Query(mut body, user, bytes) => {
                    if memory.0.is_none() || !has_small_reply(header.key) {
                        budget.replies.admit(&owner).await;
                    }
                    let size = body.bytes.len();
                    let Request::Query(query) = self.decode(&header, &mut body)? else {
                        return None;
                    };
                    // These wait for other members, and the groups' share covers their contents.
                    if !awaits_rebalance(header.key) {
                        charge.set(size + body.element_count() * ELEMENT_SIZE);
                    }
                    drop((body, memory));
                    if let Query::Fetch(request) = query {
                        drop(bytes);
                        let consumer =
                            consumer.get_or_insert_with(|| Consumer::new(&broker.cluster, budget));
                        let fetch = self.fetch(&header, request, &user, metered, consumer, &charge);
                        let (reply, records) = Box::pin(fetch).await?;
                        if user.must_log_in_again() {
                            return None;
                        }
                        Answer::Records(reply, records, user)
                    } else {
                        let announcer = broker.stalls.on_query(&query);
                        let answer = self.answer(&header, query, &user, bytes);
                        let frame = tokio::select! {
                            biased;
                            _ = disconnected.changed(), if is_change(header.key) => return None,
                            frame = Box::pin(answer) => frame.filter(|_| !user.must_log_in_again())?,
                            // A consumer that closes during a rebalance has queued its LeaveGroup behind this.
                            _ = has_left.changed(), if header.key == ApiKey::JoinGroup => {
                                self.sender.on_unanswered();
                                continue;
                            }
                        };
                        if let Some(producer) = announcer.filter(|_| header.error.get() == 0) {
                            announced = Some(broker.stalls.announce(producer));
                        }
                        Answer::Frame(frame)
                    }
                }
            };
            drop(wait);
            count();
            let has_probed = self.sender.on_reply();
            let began_at = clock::now();
            let was_last = self.sender.is_idle();
            let size = match answer {
                Answer::Frame(frame) => {
                    let unsent = if has_probed { frame.strip_prefix(&[0])? } else { &frame };
                    charge.set(frame.capacity());
                    let write = async {
                        writer.write_all(unsent).await?;
                        writer.flush().await
                    };
                    self.transfer(&owner, frame.len(), write).await?;
                    frame.len()
                }
                Answer::Records(reply, records, user) => {
                    assert!(!has_probed, "a probe belongs to the reply to a Produce request");
                    let consumer = consumer.as_ref().expect("it has made the reply");
                    let size = reply.unsent_size();
                    charge.set(reply.fixed_size());
                    let send = async {
                        let sent =
                            consumer.send(&user, reply, records, &mut writer, incoming).await;
                        if let Err(error) = &sent
                            && error.kind() == ErrorKind::Other
                        {
                            self.refuse::<()>(&error.to_string());
                        }
                        sent
                    };
                    self.transfer(&owner, charge.size(), send).await?;
                    size
                }
            };
            self.sender.on_written(began_at, size, was_last, header.key == ApiKey::Fetch);
            if is_last {
                return None;
            }
        }
    }

    /// Answers any query other than a Fetch. `bytes` has the whole request.
    async fn answer(
        &self,
        header: &Header,
        query: Query,
        user: &User,
        bytes: Bytes,
    ) -> Option<Frame> {
        if is_for_coordinator(&query)
            && let Some(frame) = Box::pin(self.broker.relay(header, &bytes, self.peer, user)).await
        {
            return frame;
        }
        drop(bytes);
        Box::pin(self.broker.route(header, self.peer, query, user)).await
    }

    /// `charge` is that of the request. Returns the reply, and the charge for its records.
    async fn fetch(
        &self,
        header: &Header,
        mut request: Fetch,
        user: &User,
        metered: Option<Metered>,
        consumer: &mut Consumer<'_>,
        charge: &Charge,
    ) -> Option<(fetch::Reply, Charge)> {
        // A consumer that is sent to a broker that it cannot reach would never get a record.
        if !self.broker.cluster.survey().is_everywhere(&self.port.name) {
            request.follows_leaders = false;
            request.rack.clear();
        }
        if let Some(metered) = &metered {
            request.size_max = request.size_max.min(metered.fetch_size_max());
            request.size_min = request.size_min.min(request.size_max);
        }
        let is_over_quota = metered.as_ref().is_some_and(|metered| metered.is_overdue);
        let mut fetched = consumer.fetch(user, request, is_over_quota, charge).await;
        if let Some(mut metered) = metered {
            metered.charge(fetched.records_size());
            fetched.response.throttle_time_ms =
                self.broker.throttle.throttle_time(&metered, &user.owner, &header.client);
        }
        let endpoints = &mut fetched.response.endpoints;
        endpoints.retain_mut(|it| self.readdress(it.node_id, &mut it.host, &mut it.port));
        fetched.encode(header)
    }

    /// Replaces a broker's default address in a hint with that of this port. False if it has none.
    fn readdress(&self, broker: BrokerId, host: &mut StrBytes, number: &mut i32) -> bool {
        let survey = self.broker.cluster.survey();
        let found = survey.find_address(&self.port.name, |node| broker_id(node) == broker);
        found.is_some_and(|it| {
            (*host, *number) = (it.0.into(), it.1.into());
            true
        })
    }
}

/// Whether the reply is about as large as the request.
fn has_small_reply(key: ApiKey) -> bool {
    matches!(
        key,
        ApiKey::Heartbeat
            | ApiKey::ConsumerGroupHeartbeat
            | ApiKey::OffsetCommit
            | ApiKey::LeaveGroup
            | ApiKey::FindCoordinator
            | ApiKey::InitProducerId
            | ApiKey::AddPartitionsToTxn
            | ApiKey::AddOffsetsToTxn
            | ApiKey::TxnOffsetCommit
            | ApiKey::EndTxn
    )
}

async fn read_exact(reader: impl AsyncRead + Unpin, size: usize) -> std::io::Result<Bytes> {
    let (mut reader, mut bytes) = (reader.take(size as u64), Vec::with_capacity(size));
    while bytes.len() < size {
        if reader.read_buf(&mut bytes).await? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(bytes.into())
}
