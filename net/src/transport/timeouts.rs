//! Timeouts for each phase of an accepted connection.

use ringwood_core::frame::code::RefusedReason;
use ringwood_core::id::Nanos;

/// How often timeouts are checked. All of them are much longer.
pub(crate) const SWEEP_INTERVAL: Nanos = Nanos::from_millis(250);

/// A sweep this late means that the event loop stalled: it never sleeps that long.
const STALL: Nanos = Nanos::from_millis(500);

/// Handshake timeout.
const HELLO: Nanos = Nanos::from_millis(2_000);

/// A frame must grow by [`FRAME_STEP`] bytes within this time, or end.
const FRAME: Nanos = Nanos::from_millis(10_000);
const FRAME_STEP: usize = 64 << 10;

/// Idle timeout for clients. One that is waiting for a reply, such as a tailing reader, is not
/// idle.
const IDLE: Nanos = Nanos::from_millis(600_000);

/// Time for a closing connection to drain its queue.
const CLOSING: Nanos = Nanos::from_millis(2_000);

/// A connection's phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The remote side has not identified itself.
    Handshake,
    Client,
    /// Has no idle timeout; TCP keepalive detects a dead peer.
    Peer,
    /// Refused, or replaced by a newer link from the same peer.
    Closing,
}

/// An upper bound on the event loop's stall, if a sweep is `late` enough to indicate one.
pub(crate) fn stall(late: Nanos) -> Option<Nanos> {
    (late >= STALL).then(|| late.after(SWEEP_INTERVAL))
}

/// How to handle a timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Overdue {
    /// Send this reason, then close.
    Refuse(&'static str),
    /// Close without a reason, which is unneeded or would not be read.
    End,
}

impl Overdue {
    /// The code sent with `Refuse`.
    pub(crate) const REASON: RefusedReason = RefusedReason::TimedOut;
}

/// One connection's timers.
#[derive(Debug)]
pub(crate) struct Timeouts {
    phase: Phase,
    /// When the phase began.
    since: Nanos,
    /// The last activity.
    active_at: Nanos,
    /// When the incomplete frame began or last grew by a step, and its steps by then.
    frame_since: Option<Nanos>,
    step_count: usize,
    frame_began_at: Nanos,
    /// Unanswered requests. Each client request gets one reply.
    unanswered: u32,
}

impl Timeouts {
    pub(crate) fn new(now: Nanos) -> Self {
        Self {
            phase: Phase::Handshake,
            since: now,
            active_at: now,
            frame_since: None,
            step_count: 0,
            frame_began_at: now,
            unanswered: 0,
        }
    }

    pub(crate) fn phase(&self) -> Phase {
        self.phase
    }

    pub(crate) fn enter(&mut self, now: Nanos, phase: Phase) {
        assert!(self.phase != Phase::Closing, "a closing connection stays closing");
        self.phase = phase;
        self.since = now;
    }

    /// Records bytes that completed `frame_count` frames.
    pub(crate) fn on_received(&mut self, now: Nanos, frame_count: u32, is_within_frame: bool) {
        self.active_at = now;
        self.unanswered = self.unanswered.saturating_add(frame_count);
        if !is_within_frame {
            self.frame_since = None;
        } else if frame_count > 0 || self.frame_since.is_none() {
            (self.frame_since, self.frame_began_at) = (Some(now), now);
        }
    }

    /// Records how much of the incomplete frame has arrived.
    pub(crate) fn on_frame_size(&mut self, now: Nanos, size: usize) {
        if std::mem::replace(&mut self.step_count, size / FRAME_STEP) < self.step_count {
            self.restart(now);
        }
    }

    /// Restarts the timeouts: the node itself has not been reading the connection.
    pub(crate) fn restart(&mut self, now: Nanos) {
        self.active_at = now;
        self.frame_since = self.frame_since.and(Some(now));
    }

    /// Whether the connection has been silent for `timeout` in the middle of a frame.
    pub(crate) fn is_stalled(&self, now: Nanos, timeout: Nanos) -> bool {
        self.frame_since.is_some() && now.since(self.active_at) >= timeout
    }

    /// Whether a peer's frame has been arriving since before the last sweep, and has grown since.
    pub(crate) fn has_slow_frame(&self, now: Nanos) -> bool {
        self.phase == Phase::Peer
            && self.frame_since.is_some()
            && now.since(self.frame_began_at) >= SWEEP_INTERVAL
            && now.since(self.active_at) < SWEEP_INTERVAL
    }

    /// Records a queued reply.
    pub(crate) fn on_answered(&mut self, now: Nanos, count: u32) {
        self.active_at = now;
        self.unanswered = self.unanswered.saturating_sub(count);
    }

    /// Extends all deadlines by the length of an event loop stall.
    pub(crate) fn extend_deadlines(&mut self, now: Nanos, stall: Nanos) {
        let later = |moment: Nanos| moment.after(stall).min(now);
        self.since = later(self.since);
        self.active_at = later(self.active_at);
        self.frame_since = self.frame_since.map(later);
    }

    /// The expired timeout, if any. `is_sending` means that output is still queued.
    pub(crate) fn overdue(&self, now: Nanos, is_sending: bool) -> Option<Overdue> {
        let is_late = |since: Nanos, span: Nanos| now.since(since) >= span;
        let is_frame_late = self.frame_since.is_some_and(|since| is_late(since, FRAME));
        match self.phase {
            Phase::Closing => is_late(self.since, CLOSING).then_some(Overdue::End),
            Phase::Handshake => is_late(self.since, HELLO)
                .then_some(Overdue::Refuse("handshake timed out after 2 s")),
            // The peer reconnects and resumes from what arrived.
            Phase::Peer if is_frame_late => Some(Overdue::End),
            Phase::Client if is_frame_late => {
                Some(Overdue::Refuse("frame still incomplete after 10 s at under 6 KiB/s"))
            }
            Phase::Client
                if self.unanswered == 0 && !is_sending && is_late(self.active_at, IDLE) =>
            {
                Some(Overdue::Refuse("connection idle for 10 minutes"))
            }
            Phase::Client | Phase::Peer => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEGIN: Nanos = Nanos::from_millis(5_000);

    fn at(phase: Phase) -> Timeouts {
        let mut timeouts = Timeouts::new(BEGIN);
        if phase != Phase::Handshake {
            timeouts.enter(BEGIN, phase);
        }
        timeouts
    }

    fn is_refused(timeouts: &Timeouts, now: Nanos) -> bool {
        matches!(timeouts.overdue(now, false), Some(Overdue::Refuse(_)))
    }

    #[test]
    fn the_handshake_times_out_despite_traffic() {
        let mut timeouts = at(Phase::Handshake);
        for second in 0..20 {
            timeouts.on_received(BEGIN.after(Nanos::from_millis(100 * second)), 0, true);
        }
        assert!(!is_refused(&timeouts, BEGIN.after(Nanos(HELLO.0 - 1))));
        assert!(is_refused(&timeouts, BEGIN.after(HELLO)));
    }

    #[test]
    fn a_trickling_frame_times_out() {
        for (phase, is_told) in [(Phase::Client, true), (Phase::Peer, false)] {
            let mut timeouts = at(phase);
            for second in 0..10 {
                let now = BEGIN.after(Nanos::from_millis(1_000 * second));
                timeouts.on_received(now, 0, true);
                assert_eq!(timeouts.overdue(now, false), None);
            }
            let overdue = timeouts.overdue(BEGIN.after(FRAME), false);
            let overdue = overdue.expect("a frame took too long");
            assert_eq!(overdue != Overdue::End, is_told, "{phase:?}");
            // Completing a frame restarts the timer.
            timeouts.on_received(BEGIN.after(FRAME), 1, true);
            assert_eq!(timeouts.overdue(BEGIN.after(FRAME), false), None);
        }
    }

    #[test]
    fn the_largest_frame_arrives_over_a_slow_link() {
        let mut timeouts = at(Phase::Peer);
        for second in 0..200 {
            let now = BEGIN.after(Nanos::from_millis(1_000 * second));
            timeouts.on_received(now, 0, true);
            timeouts.on_frame_size(now, 10_000 * second as usize);
            assert_eq!(timeouts.has_slow_frame(now), second > 0);
            assert_eq!(timeouts.overdue(now, false), None);
        }
    }

    #[test]
    fn only_a_client_that_waits_for_nothing_is_idle() {
        let late = BEGIN.after(IDLE);
        assert!(is_refused(&at(Phase::Client), late));
        assert_eq!(at(Phase::Peer).overdue(late, false), None);
        assert_eq!(at(Phase::Client).overdue(late, true), None);

        let mut reader = at(Phase::Client);
        reader.on_received(BEGIN, 2, false);
        reader.on_answered(BEGIN, 1);
        assert_eq!(reader.overdue(late, false), None, "one answer is due");
        reader.on_answered(late, 1);
        assert_eq!(reader.overdue(late, false), None);
        assert!(is_refused(&reader, late.after(IDLE)));
    }

    #[test]
    fn an_event_loop_stall_extends_deadlines() {
        let freeze = Nanos::from_millis(30_000);
        for phase in [Phase::Handshake, Phase::Client, Phase::Peer, Phase::Closing] {
            let mut timeouts = at(phase);
            timeouts.on_received(BEGIN, 0, true);
            let now = BEGIN.after(freeze);
            assert!(timeouts.overdue(now, true).is_some(), "{phase:?}");
            timeouts.extend_deadlines(now, stall(freeze).expect("this is a stall"));
            assert_eq!(timeouts.overdue(now, true), None, "{phase:?}");
            let late = now.after(FRAME);
            assert!(timeouts.overdue(late, true).is_some(), "{phase:?}");
        }
        assert_eq!(stall(SWEEP_INTERVAL), None, "a busy turn is not a stall");
        // A connection accepted after the stall gets no extra time.
        let mut late = at(Phase::Handshake);
        late.extend_deadlines(BEGIN, freeze);
        assert!(is_refused(&late, BEGIN.after(HELLO)));
    }

    #[test]
    fn a_closing_connection_times_out() {
        let timeouts = at(Phase::Closing);
        let before = BEGIN.after(Nanos(CLOSING.0 - 1));
        assert_eq!(timeouts.overdue(before, true), None);
        let after = timeouts.overdue(BEGIN.after(CLOSING), true);
        assert_eq!(after, Some(Overdue::End));
    }
}
