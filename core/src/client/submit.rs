//! Starts and cancels the requests to a log, with the options that [`Input`](super::Input) lacks.

use super::records::Waiting;
use super::requests::RequestKind;
use super::session::STUCK_AFTER;
use super::{Client, Effects, FetchRequest, Isolation, LinkFault, Options, Records};
use crate::frame::v2::append::Operation;
use crate::id::{GroupId, Nanos, Offset};

impl Client {
    /// Like [`Input::Append`](super::Input::Append), with options and the time of the last record. [`Effects::take_with_error`] has the details of a failure.
    #[doc(hidden)]
    pub fn submit(
        &mut self,
        now: Nanos,
        group: GroupId,
        (token, since, until): (u64, Nanos, Nanos),
        records: Records,
        options: Options,
        effects: &mut Effects,
    ) {
        let Options { mut conditions, sequencing, extra_time } = options;
        conditions.is_large = records.is_large();
        let waiting = Waiting { token, since, until, records, conditions, extra_time };
        let stops_on_failure = self.stops_on_failure;
        let log = self.log(group);
        log.producer.stops_on_failure = stops_on_failure;
        match conditions.operation {
            Operation::Append => log.producer.push(waiting, effects),
            _ => log.direct.push(group, waiting, sequencing),
        }
        self.drive(now, group, effects);
    }

    /// Like [`Input::Fetch`](super::Input::Fetch), with an isolation and the number of its reader. Pass the result to [`take_stability`](super::FetchedBlocks::take_stability).
    #[doc(hidden)]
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

    /// Like [`Input::Trim`](super::Input::Trim). A fencing token other than 0 needs feature level 5.
    #[doc(hidden)]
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
    #[doc(hidden)]
    pub fn cancel(&mut self, group: Option<GroupId>, token: u64) {
        match group {
            Some(group) => self.log(group).requests.cancel(token),
            None => self.surveys.retain(|it| !it.is(token)),
        }
    }

    /// Ends the appends to a log that were submitted before `below`, as if they had timed out. A silent connection
    /// that carries one of them is closed, because that attempt could arrive much later.
    #[doc(hidden)]
    pub fn abandon_appends(
        &mut self,
        now: Nanos,
        group: GroupId,
        below: Nanos,
        effects: &mut Effects,
    ) {
        let log = self.log(group);
        log.abandoned_below = log.abandoned_below.max(below);
        self.drive(now, group, effects);
        while let Some(stuck) = self.rpc.silent_with_append(now, STUCK_AFTER, group) {
            self.close(now, stuck, LinkFault::Silent, effects);
        }
    }

    /// The shortest time in which a log's leader has answered a fetch; zero if that is not known.
    #[doc(hidden)]
    #[must_use]
    pub fn round_trip(&self, group: GroupId) -> Nanos {
        let leader = self.logs.get(&group).and_then(|it| it.requests.leader);
        leader.map_or(Nanos(0), |it| self.rpc.round_trip(it))
    }

    /// Makes a fetch end, and not wait, if its records have yet to come from the archive.
    #[doc(hidden)]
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
