//! A group with the classic protocol; no I/O and no clock.

pub(super) mod member;
pub(super) mod membership;
mod rebalance;
