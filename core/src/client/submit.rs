//! Starts and cancels the requests to a log.

use super::records::Waiting;
use super::relay::{PauseWatch, SenderEvent};
use super::requests::RequestKind;
use super::{Client, Effects, FetchRequest, Isolation, Options, Records};
use crate::frame::extension::append::Operation;
use crate::id::{GroupId, Nanos, Offset};

impl Client {
    /// Appends records, all in one append. `since` and `until` are the times of the first and the last; the append timeout starts at
    /// `since`. The result is an `Effect::Appended` with this token.
    pub fn submit(
        &mut self,
        now: Nanos,
        group: GroupId,
        (token, since, until): (u64, Nanos, Nanos),
        records: Records,
        options: Options,
        effects: &mut Effects,
    ) {
        let Options { mut conditions, sequencing, extra_time, relay } = options;
        conditions.is_large = records.is_large();
        let mut waiting = Waiting { token, since, until, records, conditions, extra_time, relay };
        let stops_on_failure = self.stops_on_failure;
        if let Some(relay) = &mut waiting.relay {
            self.notice_pause(now);
            relay.on_pause(self.resumed_at());
            self.log(group).on_relayed(relay);
        }
        let log = self.log(group);
        log.producer.stops_on_failure = stops_on_failure;
        match conditions.operation {
            Operation::Append => log.producer.push(waiting, effects),
            _ => log.direct.push(group, waiting, sequencing),
        }
        self.drive(now, group, effects);
    }

    /// Reads blocks, with an isolation and the number of its reader. Pass the result to [`take_stability`](super::FetchedBlocks::take_stability).
    pub fn fetch(
        &mut self,
        now: Nanos,
        group: GroupId,
        token: u64,
        request: FetchRequest,
        (isolation, reader): (Isolation, u16),
        effects: &mut Effects,
    ) {
        self.on_request_submitted(
            now,
            group,
            token,
            RequestKind::Fetch(request, isolation, reader),
            effects,
        );
    }

    /// Deletes the records below `before`. `fence` is the fencing token, or 0.
    pub fn trim(
        &mut self,
        now: Nanos,
        group: GroupId,
        token: u64,
        before: Offset,
        fence: u64,
        effects: &mut Effects,
    ) {
        let kind = RequestKind::Trim { before, fence };
        self.on_request_submitted(now, group, token, kind, effects);
    }

    /// Forgets a log's fetch, trim or transfer, or else a survey. It is not sent again, and gets no result.
    pub fn cancel(&mut self, group: Option<GroupId>, token: u64) {
        match group {
            Some(group) => self.log(group).requests.cancel(token),
            None => self.surveys.retain(|it| !it.is(token)),
        }
    }

    /// Makes a pause of the process narrow the reach of [relayed appends](super::relay). The client then has a
    /// [deadline](Self::deadline) even while it is idle.
    pub fn watch_pauses(&mut self, now: Nanos) {
        self.pauses = Some(PauseWatch::new(now));
    }

    /// When the latest pause of the process ended; 0 if there was none.
    #[must_use]
    pub fn resumed_at(&self) -> Nanos {
        self.pauses.as_ref().map_or(Nanos(0), PauseWatch::resumed_at)
    }

    /// Call it before anything is sent.
    pub(super) fn notice_pause(&mut self, now: Nanos) {
        if self.pauses.as_mut().is_some_and(|pauses| pauses.on_awake(now)) {
            for log in self.logs.values_mut().filter(|log| !log.is_idle()) {
                log.change_relays(|relay| relay.on_pause(now));
            }
        }
    }

    /// Changes the reach of one sender's [relayed appends](super::relay).
    ///
    /// If one whose reach narrows is in flight to another node, that connection is closed once it has been silent for
    /// `silence_max`, because the attempt could otherwise arrive much later.
    pub fn on_sender_event(
        &mut self,
        now: Nanos,
        event: SenderEvent,
        silence_max: Nanos,
        effects: &mut Effects,
    ) {
        let mut groups = match event {
            SenderEvent::Failed { group, .. } => vec![group],
            SenderEvent::Closed { .. } | SenderEvent::Confirmed { .. } => {
                self.logs.keys().copied().collect()
            }
        };
        groups.retain(|group| self.logs.get(group).is_some_and(|log| !log.is_idle()));
        groups.sort_unstable();
        for group in groups {
            for connection in self.log(group).change_relays(|relay| relay.apply(group, event)) {
                if self.session.node_of(connection) != self.session.preferred {
                    self.rpc.limit_silence(connection, silence_max);
                }
            }
            self.drive(now, group, effects);
        }
    }

    /// The shortest time in which a log's leader has answered a fetch; zero if that is not known.
    #[must_use]
    pub fn round_trip(&self, group: GroupId) -> Nanos {
        let leader = self.logs.get(&group).and_then(|it| it.requests.leader);
        leader.map_or(Nanos(0), |it| self.rpc.round_trip(it))
    }

    /// Makes a fetch end, and not wait, if its records have yet to come from the archive.
    pub fn fail_fast(&mut self, group: GroupId, token: u64) {
        self.log(group).requests.fail_fast(token);
    }

    pub(super) fn on_request_submitted(
        &mut self,
        now: Nanos,
        group: GroupId,
        token: u64,
        kind: RequestKind,
        effects: &mut Effects,
    ) {
        let timeout = self.config.request_timeout;
        self.log(group).requests.push(now, token, kind, timeout);
        self.drive(now, group, effects);
    }
}
