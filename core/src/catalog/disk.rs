//! The free space that a node reports, and what counts as enough.

use serde::{Deserialize, Serialize};

/// A copy must leave this much free, because the sizes of logs are approximate.
pub(super) const SPARE_SIZE: u64 = 16 << 20;
/// Two segments. With less, a disk of any size is nearly full.
const AVAILABLE_SIZE_LOW: u64 = 128 << 20;

/// The file system of a node's data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Disk {
    /// The bytes that the node can still use.
    pub available: u64,
    /// Its size in bytes.
    pub size: u64,
    /// The bytes that deleting the node's set-aside data would free.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "crate::topology::is_default")]
    pub set_aside: u64,
}

impl Disk {
    #[doc(hidden)]
    #[must_use]
    pub fn new(available: u64, size: u64) -> Self {
        Self { available, size, set_aside: 0 }
    }

    /// Whether less than a tenth of it, or less than 128 MiB, is free.
    #[must_use]
    pub fn is_nearly_full(self) -> bool {
        self.available < self.reserve()
    }

    /// Whether it is close to being nearly full. Optional moves keep this distance, so that a disk that
    /// was filled or relieved does not need relief a moment later.
    pub(super) fn is_short(self) -> bool {
        self.available < self.reserve() / 2 * 3
    }

    /// Whether half of the reserve that healing leaves is gone. Sizes are approximate, so a copy may use a part.
    pub(super) fn is_critical(self) -> bool {
        self.available < self.reserve() / 2
    }

    fn reserve(self) -> u64 {
        (self.size / 10).max(AVAILABLE_SIZE_LOW)
    }

    pub(super) fn has_room_for(self, bytes: u64) -> bool {
        bytes.saturating_add(SPARE_SIZE) <= self.available
    }

    /// The disk after `bytes` more are written to it.
    pub(super) fn after(self, bytes: u64) -> Self {
        Self::new(self.available.saturating_sub(bytes), self.size)
    }
}

/// A size for messages.
pub(super) fn shown(bytes: u64) -> String {
    match bytes.saturating_add(1 << 19) >> 20 {
        mebibytes @ ..10_240 => format!("{mebibytes}MiB"),
        mebibytes => format!("{}GiB", (mebibytes + 512) >> 10),
    }
}
