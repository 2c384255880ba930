//! Retries failed reads at startup. A device fault may be brief, but data that recovery skips stays
//! lost.

use std::time::{Duration, Instant};

use bytes::Bytes;
use ringwood_core::log::recovery::DiskFault;

/// Retry budget for one read.
const READ_BUDGET: Duration = Duration::from_millis(1_000);

/// Retry budget for the whole startup, since a failing disk has many bad sectors.
const STARTUP_BUDGET: Duration = Duration::from_millis(5_000);

/// Delay between attempts.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// The remaining retry budget.
#[derive(Debug)]
pub(crate) struct ReadRetry {
    read_budget: Duration,
    left: Duration,
}

impl ReadRetry {
    pub(crate) fn new() -> Self {
        Self { read_budget: READ_BUDGET, left: STARTUP_BUDGET }
    }

    /// Retries `read` within the budget, unless the file is missing.
    pub(crate) fn read(
        &mut self,
        mut read: impl FnMut() -> Result<Bytes, DiskFault>,
    ) -> Result<Bytes, DiskFault> {
        let begun = Instant::now();
        let span = self.read_budget.min(self.left);
        let mut result = read();
        let is_fault = |result: &Result<Bytes, DiskFault>| matches!(result, Err(fault) if fault.errno != libc::ENOENT);
        if !is_fault(&result) {
            return result;
        }
        while is_fault(&result) && begun.elapsed() < span {
            std::thread::sleep(RETRY_DELAY.min(span));
            result = read();
        }
        self.left = self.left.saturating_sub(begun.elapsed());
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fault(errno: i32) -> Result<Bytes, DiskFault> {
        Err(DiskFault { errno })
    }

    #[test]
    fn a_transient_read_error_is_retried() {
        let mut retry = ReadRetry::new();
        let mut count = 0;
        let read = retry.read(|| {
            count += 1;
            if count < 3 {
                return fault(libc::EIO);
            }
            Ok(Bytes::from_static(b"there"))
        });
        assert_eq!((read, count), (Ok(Bytes::from_static(b"there")), 3));
    }

    #[test]
    fn a_missing_file_is_not_retried() {
        let mut count = 0;
        let read = ReadRetry::new().read(|| {
            count += 1;
            fault(libc::ENOENT)
        });
        assert_eq!((read, count), (fault(libc::ENOENT), 1));
    }

    #[test]
    fn all_reads_share_one_retry_budget() {
        let mut retry =
            ReadRetry { read_budget: Duration::from_millis(40), left: Duration::from_millis(60) };
        let mut count = 0;
        for sector in 0..100 {
            let before = count;
            let read = retry.read(|| {
                count += 1;
                fault(libc::EIO)
            });
            assert_eq!(read, fault(libc::EIO));
            assert!(sector != 0 || count > before + 1, "the first read is retried");
        }
        assert!(retry.left.is_zero() && count < 110, "{count} reads");
    }
}
