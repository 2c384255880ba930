//! Per-log state derived from blocks: the in-memory tail, trims, producers and transactions.

mod original;
pub(super) mod producer_table;
pub mod producers;
pub mod tail;
pub mod trims;

pub(crate) mod archived;
pub(crate) mod configuration;
mod extended;
pub(crate) mod log_state;
mod marker;
pub mod transactions;
