//! Requesting, sending and recording reports.

use super::Report;
use crate::bugs::{self, Bug};
use crate::id::{Nanos, NodeId};
use crate::log::{HardState, PossibleLoss};
use crate::raft::timer::Timer;
use crate::raft::{After, ConfigurationReport, Message, Outbox, Output, Raft};

impl Raft {
    /// The configurations to send with a [`Message::StateReport`]. Read them when the output is
    /// taken, even if the message is then held.
    #[must_use]
    pub fn configuration_report(&self) -> ConfigurationReport {
        ConfigurationReport {
            committed: self.history.committed(self.commit).clone(),
            latest: self.history.latest().clone(),
        }
    }

    /// Like [`Raft::step`], for a report with its sender's configurations. A reply without them is ignored.
    pub fn step_report(
        &mut self,
        now: Nanos,
        from: NodeId,
        report: Report,
        configurations: ConfigurationReport,
        out: &mut Outbox,
    ) {
        self.pass(now);
        self.receive_report(from, report, Some(configurations), out);
    }

    pub(in crate::raft) fn receive_report(
        &mut self,
        from: NodeId,
        report: Report,
        configurations: Option<ConfigurationReport>,
        out: &mut Outbox,
    ) {
        if !self.is_well_formed(Message::StateReport(report).is_plausible())
            || report.is_reply && configurations.is_none()
            || !self.admits_any(from, out)
        {
            return;
        }
        let is_in_scope =
            self.recovery.as_ref().is_some_and(|recovery| recovery.scope.contains(from));
        let term = report.term;
        if term > self.hard.term && (is_in_scope || self.admits_member(from)) {
            self.become_follower(HardState { term, vote: None }, None, out);
        }
        self.on_state_report(from, report, configurations, out);
    }

    /// A rejoining replica may lack blocks that its node acknowledged as an earlier member.
    pub(super) fn reported_possible_loss(&self) -> PossibleLoss {
        let mut possible_loss = self.possible_loss();
        possible_loss.log |= self.is_rejoining();
        possible_loss
    }

    /// Adds the local configurations to the scope. Returns whether the rounds restarted.
    pub(super) fn update_own_scope(&mut self) -> bool {
        let (me, own) = (self.config.me, self.configuration_report());
        self.recovery.as_mut().is_some_and(|recovery| recovery.update_scope(me, own))
    }

    pub(in crate::raft) fn request_outside_report(&mut self, node: NodeId, out: &mut Outbox) {
        if let Some(recovery) = &mut self.recovery
            && recovery.scope.note_outsider(node)
        {
            let number = recovery.number;
            self.send_report(node, number, false, out);
        }
    }

    pub(in crate::raft) fn on_report_timeout(&mut self, out: &mut Outbox) {
        if let Some(recovery) = &mut self.recovery {
            recovery.scope.outsiders.clear();
        }
        self.update_own_scope();
        // Ask first: a report of the learner's new term would make this replica refuse its vote request.
        self.request_reports(out);
        self.maybe_call_learner(out);
    }

    /// After an accepted loss, asks a learner to campaign if its log is newer than every voter's.
    fn maybe_call_learner(&self, out: &mut Outbox) {
        let Some(recovery) = &self.recovery else {
            return;
        };
        let logs = recovery.reports.iter().map(|(node, report)| {
            ((report.last_term, report.last_index), recovery.scope.is_voter(*node), *node)
        });
        if let Some((end, false, to)) = logs.max()
            && end > self.log_end()
            && self.leader.is_none()
            && self.goes_on_with_loss()
        {
            let message = Message::TimeoutNow { term: self.hard.term };
            out.list.push(Output::Send { to, message, after: After::Now });
        }
    }

    pub(super) fn request_reports(&mut self, out: &mut Outbox) {
        let Some(recovery) = &self.recovery else {
            self.timers.stop(Timer::Report);
            return;
        };
        let number = recovery.round(self.config.me);
        for to in recovery.scope.others(self.config.me) {
            self.send_report(to, number, false, out);
        }
        self.timers.set(Timer::Report, self.now.after(self.timeouts.election));
    }

    fn send_report(&self, to: NodeId, number: u64, is_reply: bool, out: &mut Outbox) {
        let report = Report {
            number,
            term: self.hard.term,
            last_index: self.tail.last_index(),
            last_term: self.tail.last_term(),
            commit: self.commit,
            possible_loss: self.reported_possible_loss(),
            is_leader: self.is_leader(),
            is_reply,
        };
        // The receiver relies on the term, so it must be durable.
        let after = self.hard_pending.map_or(After::Now, After::Stored);
        out.list.push(Output::Send { to, message: Message::StateReport(report), after });
    }

    pub(in crate::raft) fn on_state_report(
        &mut self,
        from: NodeId,
        report: Report,
        configurations: Option<ConfigurationReport>,
        out: &mut Outbox,
    ) {
        if !report.is_reply {
            if report.possible_loss.lacks_blocks() {
                self.forget_match(from, &report);
            }
            self.send_report(from, report.number, true, out);
            return;
        }
        let term = self.hard.term;
        let Some(recovery) = &mut self.recovery else {
            return;
        };
        let round = recovery.round(self.config.me);
        let is_second = report.number == recovery.number + 1;
        if !is_second && report.number != recovery.number {
            return;
        }
        if recovery.scope.contains(from) {
            if is_second {
                recovery.reports.insert(from, report);
            } else {
                recovery.answered.insert(from, report.possible_loss.is_any());
            }
        }
        // A late reply to the first round must not replace the configurations of the second.
        if let Some(configurations) = configurations
            && (is_second || !recovery.reports.contains_key(&from))
            && !bugs::is_on(Bug::UnsureTrustsOwnConfiguration)
        {
            recovery.update_scope(from, configurations);
        }
        let is_next_round = recovery.round(self.config.me) != round;
        if report.is_leader && report.term == term {
            let floor = recovery.floor.filter(|(known, _)| *known == term);
            let commit = floor.map_or(report.commit, |(_, index)| index.max(report.commit));
            recovery.floor = Some((term, commit));
        }
        if is_next_round {
            self.request_reports(out);
        }
        self.maybe_recover(out);
    }
}
