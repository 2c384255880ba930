//! The system clocks and the kernel's random generator. `ringwood_core` gets both as arguments.

use std::num::NonZeroU64;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use ringwood_core::clocks::Agreement;
use ringwood_core::id::{Nanos, UnixSeconds};
use rustix::io::Errno;
use rustix::rand::{GetRandomFlags, getrandom};
use rustix::time::{ClockId, clock_gettime};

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

/// The fields of the latest agreement on the time. All nodes of a process share its clocks.
static AGREED: AtomicU64 = AtomicU64::new(0);
static DISPUTED: AtomicU64 = AtomicU64::new(0);

pub(crate) fn set_agreement(agreement: Agreement) {
    AGREED.store(agreement.agreed.map_or(0, NonZeroU64::get), Ordering::Relaxed);
    DISPUTED.store(agreement.disputed.map_or(0, NonZeroU64::get), Ordering::Release);
}

/// A reader that sees the end of a dispute also sees the agreed time.
pub(crate) fn agreement() -> Agreement {
    let disputed = NonZeroU64::new(DISPUTED.load(Ordering::Acquire));
    Agreement { agreed: NonZeroU64::new(AGREED.load(Ordering::Relaxed)), disputed }
}

/// Milliseconds since 1970 for certificates and stored dates: the time of a node's peers, if they show
/// its own to be wrong.
#[doc(hidden)]
#[must_use]
pub fn agreed_millis() -> u64 {
    agreement().time(now(), date_millis())
}

/// The same in seconds.
#[doc(hidden)]
#[must_use]
pub fn agreed_date() -> UnixSeconds {
    UnixSeconds(agreed_millis() / 1000)
}

/// Milliseconds since 1970 for tokens; see [`Agreement::latest_time`].
#[doc(hidden)]
#[must_use]
pub fn latest_millis() -> u64 {
    agreement().latest_time(now(), date_millis())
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
