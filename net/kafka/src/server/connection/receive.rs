//! Reads a connection's requests, reserves their memory, and queues them.

use super::{
    ALLOWANCE, Connection, Job, NATIVE_CLIENT, Queued, REQUEST_SIZE_MAX, TOKEN_REQUEST_SIZE_MAX,
    Work,
};
use std::io::ErrorKind;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use kafka_protocol::messages::ApiKey;
use ringwood_core::frame::header::MAGIC;
use tokio::io::{AsyncRead, AsyncReadExt, BufReader};
use tokio::sync::{SemaphorePermit, mpsc};
use tokio::time::Instant;

use super::enlist::Enlisted;
use super::incoming::Incoming;
use super::sender::Prober;
use crate::api::produce::Producer;
use crate::budget::throttle::{HEAD_SIZE, classify};
use crate::budget::{Charge, ELEMENT_SIZE, Owner};
use crate::security::login::Login;
use crate::server::relay::awaits_rebalance;
use crate::wire::request::{self, Request};
use crate::wire::{self};

impl Connection<'_> {
    pub(super) async fn receive<'a>(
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
            let bytes = (header.key != ApiKey::Produce).then_some(bytes);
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
