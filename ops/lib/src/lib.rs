//! The parts of the `ringwood` binary below its commands. This crate has no stable API.
//!
//! A release build optimises this crate and not the binary's own, so work per record belongs here. An `async fn` or a
//! generic function is compiled in the crate that calls it. The entry points of such work therefore return boxed futures.

#![doc(hidden)]

pub mod backup;
pub mod cli;
pub mod local;
pub mod offline;
pub mod records;
pub mod remote;
pub mod transfer;
pub mod web;
