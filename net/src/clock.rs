//! The system clocks and the kernel's random generator. `ringwood_core` gets both as arguments.

mod node_clocks;

use std::time::SystemTime;

use ringwood_core::id::{Nanos, UnixSeconds};
use rustix::io::Errno;
use rustix::rand::{GetRandomFlags, getrandom};
use rustix::time::{ClockId, clock_gettime};

pub use self::node_clocks::NodeClocks;

/// Nanoseconds since boot, including time spent suspended.
///
/// `CLOCK_BOOTTIME`, not `CLOCK_MONOTONIC`: a lease must expire while its holder's machine is
/// suspended. It is never set back and shares no epoch with any other machine.
#[must_use]
pub fn now() -> Nanos {
    let time = clock_gettime(ClockId::Boottime);
    assert!(time.tv_sec >= 0, "time before the machine started");
    Nanos(time.tv_sec.unsigned_abs() * 1_000_000_000 + time.tv_nsec.unsigned_abs())
}

/// Wall-clock seconds since 1970. The clock can be wrong, so nothing is ordered or deleted by it alone.
#[must_use]
pub fn date() -> UnixSeconds {
    UnixSeconds(date_millis() / 1000)
}

pub(crate) fn date_millis() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |it| it.as_millis() as u64)
}

/// Fills `bytes` from the kernel's generator, waiting for it to be seeded (once, early in boot).
///
/// # Panics
/// If the kernel has no `getrandom`: all supported kernels have it.
pub fn fill_random(bytes: &mut [u8]) {
    let mut filled = 0;
    while filled < bytes.len() {
        match getrandom(&mut bytes[filled..], GetRandomFlags::empty()) {
            Ok(count) => filled += count,
            Err(Errno::INTR) => {}
            Err(error) => panic!("getrandom: {error}"),
        }
    }
}

/// A random 64-bit number, for seeds, incarnations and producer ids.
#[must_use]
pub fn random_u64() -> u64 {
    let mut bytes = [0; 8];
    fill_random(&mut bytes);
    u64::from_ne_bytes(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_never_goes_back() {
        let mut last = now();
        assert!(last > Nanos(0));
        for _ in 0..10_000 {
            let next = now();
            assert!(next >= last);
            last = next;
        }
    }

    #[test]
    fn random_numbers_differ() {
        let drawn: std::collections::BTreeSet<u64> = (0..64).map(|_| random_u64()).collect();
        assert_eq!(drawn.len(), 64);
    }
}
