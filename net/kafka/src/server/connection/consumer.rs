//! Answers a connection's fetches, within its fetch session if it has one.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use crate::api::fetch::session::{self, Session, Told};
use crate::api::fetch::{Fetched, Fetcher, WAIT_MAX};
use crate::api::offsets_topic::fetch_with_view;
use crate::budget::{Charge, ELEMENT_SIZE};
use crate::cluster::tails::Alarm;
use crate::security::access::User;
use crate::server::Broker;
use crate::wire::Code;
use crate::wire::request::Fetch;

/// The epochs of requests that list all partitions. Both end the session that the request names.
const OPENING_EPOCH: i32 = 0;
const CLOSING_EPOCH: i32 = -1;
/// How often a request starts again for a parked partition, before it wakes them all.
const RESTART_COUNT_MAX: usize = 4;
/// The id of an implicit session, which is also what a response without a session has.
const IMPLICIT: i32 = 0;
/// With fewer partitions, an implicit session would cost more than it saves.
const IMPLICIT_PARTITION_COUNT_MIN: usize = 6;
/// The longest wait while others need the memory of the request. It is the default of Kafka's consumer.
const SHORT_WAIT: Duration = Duration::from_millis(500);

pub(super) struct Consumer<'a> {
    broker: &'a Broker,
    fetcher: Fetcher<'a>,
    session: Option<(Session, Charge)>,
}

impl<'a> Consumer<'a> {
    pub(super) fn new(broker: &'a Broker) -> Self {
        Self {
            broker,
            fetcher: Fetcher::new(&broker.cluster, &broker.budget, &broker.counters),
            session: None,
        }
    }

    /// `charge` holds the memory of the request, and afterwards that of the records. A request that is over its
    /// quota gets an empty response.
    pub(super) async fn fetch(
        &mut self,
        user: &User,
        mut request: Fetch,
        is_over_quota: bool,
        charge: &mut Charge,
    ) -> Fetched {
        let (broker, mut fetched) = (self.broker, Fetched::default());
        let has_session = match self.find_session(user, &request, is_over_quota) {
            Ok(has_session) => has_session,
            Err(code) => {
                fetched.response.error_code = code.code();
                return fetched;
            }
        };
        let told = (!has_session && !is_over_quota).then(|| self.find_implicit(user, &request));
        let (has_session, told) = (has_session || matches!(told, Some(Some(_))), told.flatten());
        let mut session = self.session.as_mut().map(|it| &mut it.0).filter(|_| has_session);
        if is_over_quota || session.is_none() && request.topics.is_empty() {
            fetched.response.session_id = session.map_or(0, |it| it.id());
            return fetched;
        }
        let mut deadline = Instant::now() + request.wait.min(WAIT_MAX);
        let mut records = broker.budget.records.charge(&user.owner, 0);
        let mut named = std::mem::take(&mut request.topics);
        let named_count = told.as_ref().map_or(0, Vec::len);
        session.iter().filter_map(|it| it.alarm()).for_each(|it| it.set_waiting(true));
        for restart_count in 0.. {
            let now = Instant::now();
            let topics = match &mut session {
                Some(session) => {
                    let topics = session.due(&request, now);
                    let count: usize = topics.iter().map(|it| it.1.len()).sum();
                    charge.set(count.max(named_count) * ELEMENT_SIZE);
                    topics
                }
                None => std::mem::take(&mut named),
            };
            if request.wait > SHORT_WAIT && !broker.budget.allows_waiting(charge) {
                deadline = deadline.min(now + SHORT_WAIT);
            }
            let due =
                Fetch { wait: deadline.saturating_duration_since(now), topics, ..request.clone() };
            let alarm = session.as_ref().and_then(|it| it.alarm());
            fetched = fetch_with_view(&mut self.fetcher, user, due, alarm, &mut records).await;
            let Some(session) = &mut session else { break };
            if fetched.is_interrupted {
                fetched = Fetched::default();
                records.set(0);
                if restart_count >= RESTART_COUNT_MAX {
                    session.wake_all();
                }
                continue;
            }
            session.filter(&mut fetched, |source, next, alarm, number| {
                broker.cluster.tails().park(source, next, alarm, number)
            });
            let is_woken = session.alarm().is_some_and(Alarm::has_rung);
            if !is_woken || !fetched.records.is_empty() || Instant::now() >= deadline {
                break;
            }
        }
        session.iter().filter_map(|it| it.alarm()).for_each(|it| it.set_waiting(false));
        if let Some(told) = told {
            request.topics = named;
            session::complete(&mut fetched, &request, told);
        }
        *charge = records;
        fetched
    }

    /// Updates or opens an implicit session, unless the connection has a real one. It leaves half of the sessions' memory
    /// to those.
    fn find_implicit(&mut self, user: &User, request: &Fetch) -> Option<Vec<Told>> {
        let count: usize = request.topics.iter().map(|it| it.1.len()).sum();
        let waits = request.size_min > 0 && !request.wait.is_zero();
        let has_real = self.session.as_ref().is_some_and(|it| it.0.id() != IMPLICIT);
        (count >= IMPLICIT_PARTITION_COUNT_MIN && waits && !has_real).then_some(())?;
        if let Some(told) = self.session.as_mut().and_then(|it| it.0.compare(request)) {
            return Some(told);
        }
        self.session = None;
        let (pool, mut session) = (&self.broker.budget.sessions, Session::open(IMPLICIT, request));
        let charge = pool.charge(&user.owner, session.memory_size());
        let told = session.compare(request).filter(|_| pool.is_half_free(&user.owner))?;
        self.session = Some((session, charge));
        self.broker.counters.implicit_sessions.fetch_add(1, Ordering::Relaxed);
        Some(told)
    }

    /// Opens, updates or closes the session. Returns whether the request is in it.
    fn find_session(
        &mut self,
        user: &User,
        request: &Fetch,
        is_over_quota: bool,
    ) -> Result<bool, Code> {
        let (pool, counters) = (&self.broker.budget.sessions, &self.broker.counters);
        let is_named =
            |it: &mut (Session, Charge)| it.0.id() == request.session_id && it.0.id() != IMPLICIT;
        match request.session_epoch {
            CLOSING_EPOCH => _ = self.session.take_if(is_named),
            OPENING_EPOCH => {
                self.session = None;
                // Clients take an empty response to mean that they have no session.
                if is_over_quota || request.topics.is_empty() {
                    return Ok(false);
                }
                let number = counters.wanted_sessions.fetch_add(1, Ordering::Relaxed);
                let session = Session::open((number % i32::MAX as u64) as i32 + 1, request);
                let charge = pool.charge(&user.owner, session.memory_size());
                if pool.free(&user.owner) == 0 {
                    counters.refused_sessions.fetch_add(1, Ordering::Relaxed);
                    return Ok(false);
                }
                self.session = Some((session, charge));
            }
            _ => {
                let found = self.session.take_if(is_named);
                let (mut session, mut charge) = found.ok_or(Code::FetchSessionIdNotFound)?;
                let size_before = session.memory_size();
                let updated = session.update(request);
                charge.set(session.memory_size());
                if session.memory_size() > size_before && pool.free(&user.owner) == 0 {
                    return Err(Code::FetchSessionIdNotFound);
                }
                self.session = Some((session, charge));
                updated?;
            }
        }
        Ok(request.session_epoch != CLOSING_EPOCH)
    }
}
