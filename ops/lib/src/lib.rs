//! The parts of the `ringwood` binary below its commands. This crate has no stable API.

#![doc(hidden)]

pub mod backup;
pub mod cli;
pub mod local;
pub mod offline;
pub mod records;
pub mod remote;
pub mod transfer;
pub mod web;
