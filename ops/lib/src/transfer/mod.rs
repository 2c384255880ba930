//! The loops that move records between the standard streams and a cluster.

pub mod append;
pub mod cursor;
pub mod failure;
pub mod produce;
