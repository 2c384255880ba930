//! The operator's bounds for the election timeout, and read leases.

use std::time::Duration;

use ringwood_core::id::Nanos;
use ringwood_core::shard::{Setup, Shard};

use crate::disk::{Directory, DiskError};

/// Holds the read lease that the last process granted, in nanoseconds.
const LEASE_FILE: &str = "read-lease";
const LEASE_MIN: Duration = Duration::from_millis(10);
const LEASE_MAX: Duration = Duration::from_secs(10);
const ELECTION_MIN: Duration = Duration::from_nanos(Shard::ELECTION_TIMEOUTS.0.0);
const ELECTION_MAX: Duration = Duration::from_nanos(Shard::ELECTION_TIMEOUTS.1.0);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    pub(crate) election_min: Duration,
    pub(crate) election_max: Duration,
    pub(crate) read_lease: Duration,
}

impl Timing {
    pub(crate) const DEFAULT: Self =
        Self { election_min: ELECTION_MIN, election_max: ELECTION_MAX, read_lease: Duration::ZERO };

    pub(crate) fn check(&self) -> Result<(), String> {
        let Self { election_min: min, election_max: max, read_lease: lease } = *self;
        if let Some(bound) =
            [min, max].iter().find(|it| !(ELECTION_MIN..=ELECTION_MAX).contains(*it))
        {
            return Err(format!(
                "an election timeout of {bound:?} is out of range; use {ELECTION_MIN:?} to {ELECTION_MAX:?}"
            ));
        }
        if min > max {
            return Err(format!(
                "the minimum election timeout, {min:?}, exceeds the maximum, {max:?}"
            ));
        }
        if !lease.is_zero() && !(LEASE_MIN..=LEASE_MAX).contains(&lease) {
            return Err(format!(
                "a read lease of {lease:?} is out of range; use {LEASE_MIN:?} to {LEASE_MAX:?}"
            ));
        }
        Ok(())
    }

    /// Records this process's lease. If the previous one granted longer leases, first waits until the
    /// shards' own hold-off covers the rest.
    pub(super) fn record_lease(&self, root: &Directory) -> Result<(), DiskError> {
        let previous = match root.read_small(LEASE_FILE, 32) {
            Ok(bytes) => String::from_utf8_lossy(&bytes)
                .trim()
                .parse()
                .map_or(LEASE_MAX, Duration::from_nanos),
            Err(DiskError::Missing { .. }) => Duration::ZERO,
            Err(error) => return Err(error),
        };
        if previous == self.read_lease {
            return Ok(());
        }
        std::thread::sleep(previous.min(LEASE_MAX).saturating_sub(self.read_lease));
        root.replace_small(LEASE_FILE, format!("{}\n", self.read_lease.as_nanos()).as_bytes())
    }

    pub(crate) fn setup(&self, balances_leaders: bool, awaits_founders: bool) -> Setup {
        let nanos = |span: Duration| Nanos(span.as_nanos() as u64);
        Setup {
            balances_leaders,
            awaits_founders,
            election_timeouts: (nanos(self.election_min), nanos(self.election_max)),
            read_lease: nanos(self.read_lease),
            ..Setup::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::Access;

    #[test]
    fn settings_out_of_range_are_named() {
        let check = |millis: [u64; 3]| {
            let [election_min, election_max, read_lease] = millis.map(Duration::from_millis);
            Timing { election_min, election_max, read_lease }.check()
        };
        assert_eq!(check([30, 3_000, 10]), Ok(()));
        for (millis, cause) in [
            ([29, 50, 0], "29ms is out"),
            ([30, 4_000, 0], "4s is out"),
            ([60, 50, 0], "exceeds the maximum"),
            ([30, 30, 1], "lease of 1ms"),
        ] {
            assert!(check(millis).unwrap_err().contains(cause));
        }
    }

    #[test]
    fn a_restart_without_leases_waits_for_the_old_ones() {
        let dir = tempfile::tempdir().unwrap();
        let root = Directory::open(dir.path(), Access::BufferedForDevelopmentOnly).unwrap();
        let read_lease = Duration::from_millis(200);
        Timing { read_lease, ..Timing::DEFAULT }.record_lease(&root).unwrap();
        let started = std::time::Instant::now();
        Timing::DEFAULT.record_lease(&root).unwrap();
        assert!(started.elapsed() >= read_lease);
        assert_eq!(root.read_small(LEASE_FILE, 32).unwrap(), b"0\n");
    }
}
