//! Compares the connections to one peer. It decides which to replace, and which carries a lane's frames.
//!
//! A proxy may discard one connection's bytes, and a firewall may keep open connections and refuse new ones. A peer
//! that gets heartbeats counts as reachable, so the frames of a failed lane take a *detour* over another connection.

use super::Lane;
use crate::id::Nanos;

/// A connection is silent after this wait for a [receipt](super::receipt), which takes about a second.
const SILENT_AFTER: Nanos = Nanos::from_millis(2_000);

/// The longest wait on a data or bulk connection. It allows for a callee that stalls for the longest election timeout.
const RECEIPT_TIMEOUT: Nanos = Nanos::from_millis(5_000);

/// How long a lane may fail while the peer answers on another. Several attempts to connect fit in this time.
const FAILURE_TIME_MAX: Nanos = Nanos::from_millis(4_000);

/// A lane must work for this long before its failures are forgotten. A new connection may pass a handshake, and no records.
const RECOVERY_TIME: Nanos = Nanos::from_millis(30_000);

/// A connection that the peer has accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Accepted {
    /// How long its oldest unconfirmed bytes have waited for a receipt.
    pub waited: Nanos,
}

/// The connections of the control, data and bulk lane.
pub type Connections = [Option<Accepted>; 3];

/// What the caller must do or report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Close the lane's connection, and dial again.
    Replace(Lane),
    /// The lane's frames take a detour from now on, if there is one.
    Failed(Lane),
    /// The lane carries its own frames again.
    Recovered(Lane),
}

/// The recent history of the data or bulk lane.
#[derive(Debug, Default)]
struct History {
    /// The sum of its failures since it last worked for [`RECOVERY_TIME`].
    failed_for: Nanos,
    worked_for: Nanos,
}

impl History {
    fn has_failed(&self) -> bool {
        self.failed_for > FAILURE_TIME_MAX
    }

    fn record(&mut self, span: Nanos, has_worked: bool) {
        if has_worked {
            self.worked_for = self.worked_for.after(span);
        } else {
            (self.failed_for, self.worked_for) = (self.failed_for.after(span), Nanos(0));
        }
        if self.worked_for >= RECOVERY_TIME {
            self.failed_for = Nanos(0);
        }
    }
}

/// How the lanes to one peer have worked.
#[derive(Debug, Default)]
pub struct Detours {
    /// How long the control connection has been silent while the peer answered on another.
    control_failed_for: Nanos,
    data: History,
    bulk: History,
}

fn is_answered(connection: Option<Accepted>) -> bool {
    connection.is_some_and(|it| it.waited < SILENT_AFTER)
}

impl Detours {
    /// Whether a lane's frames take a detour, if there is one.
    #[inline]
    #[must_use]
    pub fn has_failed(&self, lane: Lane) -> bool {
        match lane {
            Lane::Data => self.data.has_failed(),
            Lane::Bulk => self.bulk.has_failed(),
            Lane::Control | Lane::Client => false,
        }
    }

    /// Counts a time in which the node has run. A lane fails or recovers only while the control lane works.
    pub fn on_listened(&mut self, span: Nanos, [control, data, bulk]: Connections) -> Vec<Verdict> {
        let mut verdicts = Vec::new();
        for (lane, connection, history) in
            [(Lane::Data, data, &mut self.data), (Lane::Bulk, bulk, &mut self.bulk)]
        {
            if connection.is_some_and(|it| it.waited >= RECEIPT_TIMEOUT) {
                verdicts.push(Verdict::Replace(lane));
            }
            let had_failed = history.has_failed();
            if is_answered(control) {
                history.record(span, is_answered(connection));
            }
            match (had_failed, history.has_failed()) {
                (false, true) => verdicts.push(Verdict::Failed(lane)),
                (true, false) => verdicts.push(Verdict::Recovered(lane)),
                _ => {}
            }
        }
        // A frozen peer keeps its control connection, because a firewall may allow no new one.
        let is_silent = control.is_some() && !is_answered(control);
        self.control_failed_for = match is_silent && (is_answered(data) || is_answered(bulk)) {
            true => self.control_failed_for.after(span),
            false => Nanos(0),
        };
        if self.control_failed_for > FAILURE_TIME_MAX {
            verdicts.push(Verdict::Replace(Lane::Control));
        }
        verdicts
    }

    /// The lane whose connection carries the frames of `lane`. Control comes last, because records delay heartbeats.
    #[must_use]
    pub fn carrier(&self, lane: Lane, [control, data, bulk]: Connections) -> Lane {
        assert_ne!(lane, Lane::Client, "a peer has no client lane");
        if !self.has_failed(lane) {
            return lane;
        }
        let can_carry = |(carrier, connection): &(Lane, Option<Accepted>)| {
            connection.is_some() && !self.has_failed(*carrier)
        };
        let carriers = [(Lane::Data, data), (Lane::Bulk, bulk), (Lane::Control, control)];
        carriers.into_iter().find(can_carry).map_or(lane, |(carrier, _)| carrier)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Gate, Kind, extension};
    use super::Lane::{Bulk, Control, Data};
    use super::Verdict::{Failed, Recovered, Replace};
    use super::*;

    const fn waited(waited: Nanos) -> Option<Accepted> {
        Some(Accepted { waited })
    }

    const UP: Option<Accepted> = waited(Nanos(SILENT_AFTER.0 - 1));
    const SILENT: Option<Accepted> = waited(SILENT_AFTER);
    const OVERDUE: Option<Accepted> = waited(RECEIPT_TIMEOUT);
    const LANES: [Lane; 3] = [Control, Data, Bulk];
    const HOUR: Nanos = Nanos::from_millis(3_600_000);

    #[test]
    fn a_lane_fails_by_the_sum_of_its_outages_until_it_has_worked_for_long() {
        let almost = Nanos(RECOVERY_TIME.0 - 1);
        for (lane, down) in [(Data, [UP, None, UP]), (Bulk, [UP, UP, SILENT])] {
            let mut detours = Detours::default();
            for (span, connections, verdicts) in [
                (FAILURE_TIME_MAX, down, &[][..]),
                (RECOVERY_TIME, [UP; 3], &[]),
                (FAILURE_TIME_MAX, down, &[]),
                (almost, [UP; 3], &[]),
                (Nanos(1), down, &[Failed(lane)]),
                (almost, [UP; 3], &[]),
                (HOUR, [None, UP, UP], &[]),
            ] {
                assert_eq!(detours.on_listened(span, connections), verdicts);
            }
            assert_eq!(LANES.map(|it| detours.has_failed(it)), LANES.map(|it| it == lane));
            assert_eq!(detours.on_listened(Nanos(1), [UP; 3]), [Recovered(lane)]);
            assert_eq!(LANES.map(|it| detours.carrier(it, [UP; 3])), LANES);
        }
    }

    #[test]
    fn a_frozen_peer_keeps_its_control_connection_and_gets_no_detour() {
        let mut detours = Detours::default();
        assert_eq!(detours.on_listened(HOUR, [SILENT; 3]), []);
        assert_eq!(detours.on_listened(HOUR, [OVERDUE; 3]), [Replace(Data), Replace(Bulk)]);
        assert_eq!(detours.on_listened(HOUR, [OVERDUE, None, None]), []);
        assert_eq!(detours.on_listened(HOUR, [None; 3]), []);
    }

    #[test]
    fn a_silent_control_connection_is_replaced_if_the_peer_answers_on_another() {
        for alone in [[SILENT, UP, None], [SILENT, None, UP]] {
            let mut detours = Detours::default();
            for connections in [alone, [SILENT; 3], alone, [UP; 3], alone] {
                assert_eq!(detours.on_listened(FAILURE_TIME_MAX, connections), []);
            }
            assert_eq!(detours.on_listened(Nanos(1), alone), [Replace(Control)]);
        }
    }

    #[test]
    fn a_failed_lane_takes_the_first_connection_that_works() {
        for (during, now, carriers) in [
            ([UP, None, UP], [UP; 3], [Control, Bulk, Bulk]),
            ([UP, None, UP], [UP, None, None], [Control, Control, Bulk]),
            ([UP, UP, None], [UP; 3], [Control, Data, Data]),
            ([UP, None, None], [UP; 3], [Control; 3]),
            ([UP, None, None], [None, UP, UP], LANES),
        ] {
            let mut detours = Detours::default();
            detours.on_listened(HOUR, during);
            assert_eq!(LANES.map(|it| detours.carrier(it, now)), carriers, "{during:?}, {now:?}");
        }
    }

    #[test]
    fn a_carrier_takes_every_kind_of_the_lane() {
        for (lane, carrier) in [(Data, Bulk), (Data, Control), (Bulk, Data), (Bulk, Control)] {
            for kind in Kind::ALL.iter().filter(|it| it.enters_on(lane)) {
                assert!(kind.enters_on(carrier), "{kind} on {carrier}");
            }
            let passes =
                |code, lane| extension::Message::body_size_max(code, Gate::Lane(lane)).is_some();
            assert!((0..=u8::MAX).all(|code| !passes(code, lane) || passes(code, carrier)));
        }
    }
}
