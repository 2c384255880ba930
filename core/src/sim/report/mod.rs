//! The output of a run: its failure, coverage counters and trace.

pub(crate) mod failure;
pub(crate) mod marks;
pub(crate) mod tap;
pub(crate) mod trace;
