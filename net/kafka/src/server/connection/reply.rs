//! Answers a connection's queued requests in order, and writes the replies.

use super::{Answer, Connection, IDLE_TIMEOUT, Job, Queued, SENDER_CHECK_INTERVAL, Work};
use std::io::ErrorKind;
use std::pin::pin;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use kafka_protocol::messages::{ApiKey, BrokerId};
use kafka_protocol::protocol::StrBytes;
use ringwood_net::clock;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};

use super::incoming::Incoming;
use crate::api::fetch::{self, Consumer};
use crate::budget::throttle::Metered;
use crate::budget::{Charge, ELEMENT_SIZE, Owner};
use crate::cluster::survey::broker_id;
use crate::security::access::User;
use crate::security::login::Reply;
use crate::server::dispatch::{api_versions, is_change};
use crate::server::relay::{awaits_rebalance, is_for_coordinator};
use crate::server::stalls::Announced;
use crate::wire::request::{Fetch, Header, Query, Request};
use crate::wire::{self, Frame, encode};

impl Connection<'_> {
    pub(super) async fn reply(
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
