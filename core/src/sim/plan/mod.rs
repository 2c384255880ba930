//! Derives a run's options and fault schedule from its seed, and minimises them after a failure.

mod display;
mod draw;
pub(crate) mod schedule;
pub(crate) mod shrink;
pub(crate) mod swarm;
