//! Chooses the connection for a lane's frames: its own, or another one while its own cannot be established.
//!
//! A proxy or a firewall may keep a peer's open connections and refuse new ones. Heartbeats then still arrive, so the
//! peer counts as reachable. Records must therefore reach it too.

use super::Lane;
use crate::id::Nanos;

/// How long a lane may fail while the control lane works. Several attempts to connect fit in this time.
const FAILURE_TIME_MAX: Nanos = Nanos::from_millis(4_000);

/// The connections to a peer that it has accepted.
#[derive(Clone, Copy, Debug, Default)]
pub struct Working {
    /// The control lane's.
    pub control: bool,
    /// The data lane's.
    pub data: bool,
    /// The bulk lane's.
    pub bulk: bool,
    /// The peer takes every lane's frames on the control connection, as from 0.1.7 on.
    pub control_takes_all: bool,
}

impl Working {
    fn has(self, lane: Lane) -> bool {
        match lane {
            Lane::Control => self.control,
            Lane::Data => self.data,
            Lane::Bulk => self.bulk,
            Lane::Client => unreachable!("a peer has no client lane"),
        }
    }
}

/// How long each lane to one peer has failed while the control lane worked.
#[derive(Debug, Default)]
pub struct Detours {
    data: Nanos,
    bulk: Nanos,
}

impl Detours {
    /// Whether a lane's frames may take another connection.
    #[inline]
    #[must_use]
    pub fn has_failed(&self, lane: Lane) -> bool {
        match lane {
            Lane::Data => self.data > FAILURE_TIME_MAX,
            Lane::Bulk => self.bulk > FAILURE_TIME_MAX,
            Lane::Control | Lane::Client => false,
        }
    }

    /// Counts a time in which the node has run. Returns the lanes for which [`Self::has_failed`] has changed.
    pub fn on_listened(&mut self, span: Nanos, working: Working) -> Vec<Lane> {
        // A peer that is down or frozen says nothing about a single lane.
        if !working.control {
            return Vec::new();
        }
        let before = [Lane::Data, Lane::Bulk].map(|lane| (lane, self.has_failed(lane)));
        self.data = if working.data { Nanos(0) } else { self.data.after(span) };
        self.bulk = if working.bulk { Nanos(0) } else { self.bulk.after(span) };
        let changed = before.into_iter().filter(|(lane, was)| self.has_failed(*lane) != *was);
        changed.map(|(lane, _)| lane).collect()
    }

    /// The lane whose connection carries the frames of `lane`. Control comes last, because records delay heartbeats.
    #[must_use]
    pub fn carrier(&self, lane: Lane, working: Working) -> Lane {
        assert!(working.control || !working.control_takes_all);
        if !self.has_failed(lane) {
            return lane;
        }
        let control = working.control_takes_all.then_some(Lane::Control);
        [lane, Lane::Bulk].into_iter().find(|it| working.has(*it)).or(control).unwrap_or(lane)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Gate, Kind, v2};
    use super::*;

    const ALL: Working = Working { control: true, data: true, bulk: true, control_takes_all: true };
    const ONLY_CONTROL: Working = Working { data: false, bulk: false, ..ALL };
    const LANES: [Lane; 3] = [Lane::Control, Lane::Data, Lane::Bulk];

    fn failed(working: Working) -> Detours {
        let mut detours = Detours::default();
        detours.on_listened(FAILURE_TIME_MAX.after(Nanos(1)), working);
        detours
    }

    #[test]
    fn a_lane_fails_once_the_control_lane_has_worked_without_it() {
        for (lane, working) in [
            (Lane::Data, Working { data: false, ..ALL }),
            (Lane::Bulk, Working { bulk: false, ..ALL }),
        ] {
            let mut detours = Detours::default();
            for working in [working, ALL, Working::default(), Working::default(), working] {
                assert_eq!(detours.on_listened(FAILURE_TIME_MAX, working), []);
                assert_eq!(detours.carrier(lane, working), lane);
            }
            assert_eq!(detours.on_listened(Nanos(1), working), [lane]);
            // The lane stays failed while the control lane reconnects.
            for working in [working, Working::default(), working] {
                assert_eq!(detours.on_listened(Nanos(1), working), []);
                assert_eq!(LANES.map(|it| detours.has_failed(it)), LANES.map(|it| it == lane));
            }
            assert_eq!(detours.on_listened(Nanos(1), ALL), [lane]);
            assert!(!detours.has_failed(lane));
        }
    }

    #[test]
    fn a_failed_lane_takes_the_first_connection_that_works() {
        use Lane::{Bulk, Control, Data};
        let older = |working| Working { control_takes_all: false, ..working };
        for (working, carriers) in [
            (ALL, [Control, Data, Bulk]),
            (Working { data: false, ..ALL }, [Control, Bulk, Bulk]),
            (Working { bulk: false, ..ALL }, [Control, Data, Control]),
            (ONLY_CONTROL, [Control, Control, Control]),
            (older(Working { data: false, ..ALL }), [Control, Bulk, Bulk]),
            (older(ONLY_CONTROL), [Control, Data, Bulk]),
            (Working::default(), [Control, Data, Bulk]),
        ] {
            let detours = failed(ONLY_CONTROL);
            assert_eq!(LANES.map(|it| detours.carrier(it, working)), carriers, "{working:?}");
        }
    }

    #[test]
    fn a_carrier_takes_every_kind_of_the_lane() {
        for (lane, carrier) in
            [(Lane::Data, Lane::Bulk), (Lane::Data, Lane::Control), (Lane::Bulk, Lane::Control)]
        {
            for kind in Kind::ALL.iter().filter(|it| it.enters_on(lane)) {
                assert!(kind.enters_on(carrier), "{kind} on {carrier}");
            }
            let passes = |code, lane| v2::Message::body_size_max(code, Gate::Lane(lane)).is_some();
            assert!((0..=u8::MAX).all(|code| !passes(code, lane) || passes(code, carrier)));
        }
    }
}
