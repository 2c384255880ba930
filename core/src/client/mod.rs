//! The client's protocol state machine. It performs no I/O and reads no clock.
//!
//! The caller starts requests with methods such as `submit` and `fetch`, reports connections, frames and
//! time through `step` and `step_extension`, and performs the effects. The client finds each log's leader,
//! batches appends and assigns their sequences, retries them under the same sequence, and gives every append
//! exactly one outcome. `produce` explains why no record is duplicated, skipped or reordered.
//!
//! ```text
//!             records       fetch, trim, ...      status
//!                |                   |               |
//!   log:      produce            requests         survey
//!                 \      retry      /               |
//!                  who leads the log?               |
//!                          |                        |
//!                         rpc   ---- encodes requests, matches replies
//!                          |
//!                       session ---- addresses, connections, welcomes
//! ```

mod aborts;
mod append_error;
mod claim;
mod direct;
mod effects;
mod fetched;
mod input;
mod isolation;
mod large;
mod log;
mod outcome;
mod pending;
mod produce;
mod read_ahead;
mod receipt;
mod records;
pub mod relay;
mod replies;
mod requests;
mod retry;
mod rpc;
mod sealed;
mod session;
mod submit;
mod subscriptions;
mod survey;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};

use bytes::Bytes;

pub use crate::frame::extension::fetch::Isolation;
pub use crate::frame::status_request::Wish;
pub use crate::log::block::message::Message;
pub use aborts::{AbortCache, AbortSearch};
pub use append_error::{AppendError, check_batch};
pub use direct::{Options, Sequencing};
pub use effects::{Effect, Effects};
pub use fetched::StoredMessage;
pub use fetched::{BadBlocks, Record};
pub use fetched::{BlockMark, FetchedBlocks, Part};
pub use input::{Config, Input};
pub use isolation::{Hidden, Outline};
pub use large::Fragments;
pub use outcome::Outcome;
pub use produce::{AGE_SPREAD_MAX, Identity, SEALED_SIZE_SOFT_MAX};
pub use read_ahead::{Extent, ReadAhead};
pub use receipt::{InvalidReceipt, Receipt, Resolution};
pub use records::{RecordTooLarge, Records, RecordsBuilder};
pub use requests::{AskError, FetchRequest};
pub use session::{ADDRESS_COUNT_MAX, Cluster, LinkFault, LogInfo, NodeInfo};
pub use survey::NodeReport;

use crate::IdMap;
use crate::frame::Frame;
use crate::frame::assembler::TagPolicy;
use crate::frame::extension::{self, Settings};
use crate::id::{ConnectionId, GroupId, Nanos, NodeId};
use log::{Context, Log};
use relay::PauseWatch;
use requests::RequestKind;
use retry::Jitter;
use rpc::Rpc;
use session::Session;
use subscriptions::Subscriptions;
use survey::Survey;

/// The minimum delay of a log's timer, so that a timer with nothing to do cannot spin.
const TIMER_STEP: Nanos = Nanos::from_micros(50);

/// With this many unanswered appends, the nodes have work enough, and their cost per append limits the rate.
/// It takes the full windows of eight logs to reach it.
const BUSY_APPEND_COUNT: usize = 64;

/// A client of one cluster.
#[derive(Debug)]
pub struct Client {
    config: Config,
    now: Nanos,
    session: Session,
    rpc: Rpc,
    jitter: Jitter,
    logs: IdMap<GroupId, Box<Log>>,
    /// Each log's `armed`. Replaced ones stay until they would be first.
    timers: BinaryHeap<Reverse<(Nanos, GroupId)>>,
    /// Logs that lacked room, and have changed since.
    changed: VecDeque<GroupId>,
    /// Logs that lacked room while the client was busy.
    gathering: VecDeque<GroupId>,
    surveys: Vec<Survey>,
    subscriptions: Subscriptions,
    pauses: Option<PauseWatch>,
    stopped: bool,
    stops_on_failure: bool,
}

impl Client {
    /// Creates a client. It dials the configured addresses at the first step.
    ///
    /// # Panics
    ///
    /// If there is no address, more than [`ADDRESS_COUNT_MAX`], or `epoch` above `epoch_max`.
    #[must_use]
    pub fn new(config: Config) -> Self {
        assert!(config.identity.epoch <= config.identity.epoch_max);
        let mut jitter = Jitter::new(config.seed);
        let session = Session::new(
            config.addresses.clone(),
            config.request_timeout,
            Jitter::new(jitter.next()),
        );
        Self {
            config,
            now: Nanos(0),
            session,
            rpc: Rpc::new(),
            jitter,
            logs: IdMap::default(),
            timers: BinaryHeap::new(),
            changed: VecDeque::new(),
            gathering: VecDeque::new(),
            surveys: Vec::new(),
            subscriptions: Subscriptions::default(),
            pauses: None,
            stopped: false,
            stops_on_failure: false,
        }
    }

    /// Makes each log store a prefix of the records submitted to it: after an append ends other
    /// than `Committed`, no new append is sent to that log. Call it before the first append.
    pub fn stop_on_failure(&mut self) {
        self.stops_on_failure = true;
    }

    /// Lets a leader that holds a lease answer linearizable fetches without asking a quorum.
    pub fn use_lease_reads(&mut self) {
        self.rpc.uses_leases = true;
    }

    /// Sends the fetches that any replica may serve to this node, while it is connected.
    pub fn prefer_node(&mut self, node: NodeId) {
        self.session.preferred = Some(node);
    }

    /// Accepts only a cluster of this name. Call it before the first step.
    pub fn require_cluster(&mut self, name: String) {
        self.session.require_name(name);
    }

    /// Takes the cluster's identity only from the node at the first address. Call it before the first step.
    pub fn trust_first_address(&mut self) {
        self.session.identity.is_from_first = true;
    }

    /// The random identity of the cluster; 0 if none is known.
    #[must_use]
    pub fn cluster_identity(&self) -> u64 {
        self.session.identity.value
    }

    /// Whether a node was rejected because its cluster has another name than the required one.
    #[must_use]
    pub fn has_met_other_name(&self) -> bool {
        self.session.has_met_other_name()
    }

    /// The clusters that the addresses lead to, if there are several and none has a majority.
    #[must_use]
    pub fn conflict(&self) -> Option<&str> {
        self.session.conflict()
    }

    /// Handles a version 2 message.
    pub fn step_extension(&mut self, connection: ConnectionId, message: extension::Message) {
        let Some(message) = self.session.hold_message(connection, message) else {
            return;
        };
        match message {
            extension::Message::Settings(settings) => {
                self.session.on_settings(connection, settings);
            }
            extension::Message::Changed(changed) => {
                self.session.want_revision(changed.revision, Some(connection))
            }
            extension::Message::ClusterState(state) => {
                self.session.on_identity(connection, state.identity)
            }
            extension::Message::Addresses(addresses) => {
                self.session.on_addresses(connection, addresses)
            }
            _ => {}
        }
    }

    /// The catalog revision of [`cluster`](Self::cluster).
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.session.revision()
    }

    /// Asks nodes for their metadata until one has reached this revision.
    pub fn want_revision(&mut self, revision: u64) {
        self.session.want_revision(revision, None);
    }

    /// All known addresses; connected ones first.
    #[must_use]
    pub fn addresses(&self) -> Vec<String> {
        self.session.addresses()
    }

    /// The latest settings of each node that has sent any.
    #[must_use]
    pub fn settings(&self) -> &BTreeMap<NodeId, Settings> {
        self.session.settings()
    }

    /// The cluster; `None` until the client has chosen it from the nodes' welcomes.
    #[must_use]
    pub fn cluster(&self) -> Option<&Cluster> {
        self.session.cluster()
    }

    /// The last connection error of each address that was tried and is not connected.
    #[must_use]
    pub fn faults(&self) -> Vec<(String, LinkFault)> {
        self.session.faults()
    }

    /// Whether every address was tried and none has a connection.
    #[must_use]
    pub fn is_unreachable(&self) -> bool {
        self.session.faults().len() == self.session.endpoint_count()
    }

    /// The cluster tag policy for a newly opened connection.
    #[must_use]
    pub fn tag_policy(&self) -> TagPolicy {
        self.session.tag_policy()
    }

    /// Whether to submit records now. If not, the caller should keep batching them until a reply arrives: the
    /// log's send window is full, or the client has so many appends in flight that another small one would
    /// cost more time than it saves.
    #[must_use]
    pub fn has_room(&self, group: GroupId) -> bool {
        let log = self.logs.get(&group);
        !self.stopped && log.is_none_or(|log| log.producer.has_room(self.is_busy()))
    }

    fn is_busy(&self) -> bool {
        self.rpc.append_count() >= BUSY_APPEND_COUNT
    }

    /// Like [`has_room`](Self::has_room). If not, [`next_with_room`](Self::next_with_room) names the log later.
    pub fn poll_room(&mut self, group: GroupId) -> bool {
        if self.has_room(group) {
            return true;
        }
        let (is_busy, log) = (self.is_busy(), self.log(group));
        log.wants_room = true;
        if is_busy && !std::mem::replace(&mut log.is_gathering, true) {
            self.gathering.push_back(group);
        }
        false
    }

    /// A log that had no room, and may have some now.
    #[inline]
    pub fn next_with_room(&mut self) -> Option<GroupId> {
        if self.is_busy() || !self.changed.is_empty() {
            return self.changed.pop_front();
        }
        let group = self.gathering.pop_front()?;
        self.log(group).is_gathering = false;
        Some(group)
    }

    /// When `step` must next be called if no input arrives.
    #[must_use]
    pub fn deadline(&self) -> Option<Nanos> {
        let next = earlier(self.rpc.next_silent_at(), self.timers.peek().map(|it| it.0.0));
        let next = earlier(next, self.session.next_timer());
        let next = earlier(next, self.pauses.as_ref().map(PauseWatch::deadline));
        earlier(next, self.surveys.iter().map(Survey::deadline).min())
    }

    /// Handles one input, then runs all timers that are due.
    ///
    /// # Panics
    ///
    /// If time goes backwards.
    pub fn step(&mut self, now: Nanos, input: Input<'_>, effects: &mut Effects) {
        assert!(now >= self.now, "time goes backwards");
        self.now = now;
        self.notice_pause(now);
        if std::mem::take(&mut self.session.identity.needs_check) {
            while let Some((foreign, fault)) = self.session.foreign_connection() {
                self.close(now, foreign, fault, effects);
            }
            effects.push(Effect::Welcomed);
        }
        self.on_input(now, input, effects);
        if self.stopped {
            return;
        }
        if self.session.cluster().is_none() {
            self.session.dial_all(now, effects);
        }
        self.session.refresh(now, effects);
        while let Some(late) = self.session.overdue_handshake(now) {
            self.close(now, late, LinkFault::Silent, effects);
        }
        if self.session.cluster().is_none() {
            self.release_welcomes(now, effects);
        }
        while let Some(silent) = self.rpc.silent(now) {
            self.close(now, silent, LinkFault::Silent, effects);
        }
        while let Some(Reverse((at, group))) = self.timers.peek().copied()
            && at <= now
        {
            self.drive(now, group, effects);
            self.drop_idle_timers();
        }
        if !self.surveys.is_empty() {
            self.drive_surveys(now, effects);
        }
        #[cfg(test)]
        self.rpc.assert_counts();
    }

    /// A connection has finished a step of its opening at this time, or has carried a part of a frame. The waits for it
    /// start again, so that no link is too far or too slow.
    pub fn on_progress(&mut self, at: Nanos, connection: ConnectionId) {
        self.rpc.on_progress(at, connection);
        if let Some(endpoint) = self.session.on_progress(at, connection) {
            self.surveys.iter_mut().for_each(|it| it.on_progress(at, endpoint));
        }
    }

    /// Like [`Input::Received`], for a frame that a shard has passed through memory, with the slices of its
    /// payload. Fetched blocks are then not copied.
    pub fn step_local(
        &mut self,
        now: Nanos,
        connection: ConnectionId,
        frame: &Frame<'_>,
        payload: &[Bytes],
        effects: &mut Effects,
    ) {
        self.on_received(now, connection, frame, Some(payload), effects);
        self.step(now, Input::Tick, effects);
    }

    fn on_received(
        &mut self,
        now: Nanos,
        connection: ConnectionId,
        frame: &Frame<'_>,
        shared: Option<&[Bytes]>,
        effects: &mut Effects,
    ) {
        if let Err(fault) = self.on_frame(now, connection, frame, shared, effects) {
            self.close(now, connection, fault, effects);
        }
    }

    fn on_input(&mut self, now: Nanos, input: Input<'_>, effects: &mut Effects) {
        match input {
            Input::Tick => {}
            Input::Connected { connection } => {
                self.session.on_connected(connection, &mut self.rpc, effects);
            }
            Input::Received { connection, frame } => {
                self.on_received(now, connection, &frame, None, effects);
            }
            Input::Closed { connection, fault } => self.forget(now, connection, &fault, effects),
            Input::Transfer { group, token, to } => {
                self.on_request_submitted(now, group, token, RequestKind::Transfer { to }, effects);
            }
            Input::Survey { token, wish, timeout } => {
                let session = &mut self.session;
                let survey = Survey::new(now, token, wish, timeout, session, effects);
                self.surveys.push(survey);
            }
            Input::Stop => self.stopped = true,
        }
        if self.stopped {
            self.stop(effects);
        }
    }

    fn log(&mut self, group: GroupId) -> &mut Log {
        let identity = self.config.identity;
        let new = || Box::new(Log::new(group, self.session.shard_of(group), identity));
        self.logs.entry(group).or_insert_with(new)
    }

    // ---- logs and their timers

    fn drive(&mut self, now: Nanos, group: GroupId, effects: &mut Effects) {
        self.notice_pause(now);
        let Some(log) = self.logs.get_mut(&group) else {
            return;
        };
        if std::mem::take(&mut log.wants_room) {
            self.changed.push_back(group);
        }
        let next = log.drive(
            now,
            &mut Context {
                session: &mut self.session,
                rpc: &mut self.rpc,
                jitter: &mut self.jitter,
                append_timeout: self.config.append_timeout,
                effects,
            },
        );
        let next = next.map(|at| at.max(now.after(TIMER_STEP)));
        // A pending timer is only ever moved earlier. Firing early is harmless, and most steps then need not
        // update the heap.
        let keep = match (log.armed, next) {
            (Some(armed), Some(next)) => armed > now && armed <= next,
            (Some(armed), None) => armed > now,
            (None, next) => next.is_none(),
        };
        if !keep {
            let was_armed = std::mem::replace(&mut log.armed, next).is_some();
            if let Some(next) = next {
                self.timers.push(Reverse((next, group)));
            }
            while was_armed
                && let Some(Reverse((at, group))) = self.timers.peek()
                && self.logs[group].armed != Some(*at)
            {
                self.timers.pop();
            }
        }
    }

    /// A log keeps its timer after its last reply, so that a further request need not set one. Once a timer has fired,
    /// the next ones of idle logs go too. Each would otherwise wake the client for nothing.
    fn drop_idle_timers(&mut self) {
        while let Some(&Reverse((at, group))) = self.timers.peek() {
            let log = self.logs.get_mut(&group).expect("a log with a timer is known");
            if log.armed == Some(at) {
                if !log.is_idle() {
                    return;
                }
                log.armed = None;
            }
            self.timers.pop();
        }
    }

    fn drive_busy(&mut self, now: Nanos, effects: &mut Effects) {
        let busy = self.logs.iter().filter(|(_, log)| !log.is_idle());
        let busy: BTreeSet<GroupId> = busy.map(|(group, _)| *group).collect();
        for group in busy {
            self.drive(now, group, effects);
        }
    }

    fn drive_surveys(&mut self, now: Nanos, effects: &mut Effects) {
        let (session, rpc) = (&mut self.session, &mut self.rpc);
        self.surveys.retain_mut(|survey| !survey.drive(now, session, rpc, effects));
    }

    // ---- connections

    fn close(
        &mut self,
        now: Nanos,
        connection: ConnectionId,
        fault: LinkFault,
        effects: &mut Effects,
    ) {
        effects.push(Effect::Close { connection });
        self.forget(now, connection, &fault, effects);
    }

    fn forget(
        &mut self,
        now: Nanos,
        connection: ConnectionId,
        fault: &LinkFault,
        effects: &mut Effects,
    ) {
        if !self.session.on_closed(now, connection, fault.clone()) {
            return;
        }
        self.rpc.on_closed(connection);
        self.subscriptions.on_closed(connection, effects);
        for log in self.logs.values_mut() {
            log.on_closed(now, connection);
        }
        for survey in &mut self.surveys {
            survey.on_closed(connection, fault);
        }
        self.drive_busy(now, effects);
    }

    fn stop(&mut self, effects: &mut Effects) {
        for log in BTreeMap::from_iter(&mut self.logs).into_values() {
            log.stop(effects);
            log.armed = None;
        }
        self.timers.clear();
        self.pauses = None;
        for mut survey in self.surveys.drain(..) {
            survey.end(&self.session, effects);
        }
        for connection in self.session.connections() {
            effects.push(Effect::Close { connection });
            self.rpc.on_closed(connection);
            self.subscriptions.on_closed(connection, effects);
            let now = self.now;
            self.session.on_closed(now, connection, LinkFault::Stopped);
        }
    }
}

/// The earlier of two timers, either of which may be off.
#[inline]
fn earlier(a: Option<Nanos>, b: Option<Nanos>) -> Option<Nanos> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        _ => a.or(b),
    }
}
