//! The harness of all tests that run real nodes.
//!
//! | to | use |
//! | --- | --- |
//! | run nodes in this process | [`embed`] |
//! | run `init` and `serve`, from any release | [`Nodes`] |
//! | also change members, and use TLS | [`Fleet`] |
//! | run `ringwood dev` | [`Dev`] |
//! | send requests field by field | [`wire`], [`kafka`], [`http`] |
//! | fill or freeze a disk, or cut its power | [`file_system`] |

#![allow(missing_docs, reason = "only this workspace's tests use the crate")]

mod address;
mod dev;
mod embedded;
mod environment;
pub mod file_system;
mod fleet;
pub mod http;
mod journal;
pub mod kafka;
mod nodes;
mod poll;
mod process;
mod proxy;
mod skip;
mod wait;
mod watchdog;
pub mod wire;

pub use address::{free_addresses, reserve_ports, unused_address};
pub use dev::Dev;
pub use embedded::{cluster_options, embed, embed_sharded, layout};
pub use environment::{current, setting, tempdir};
pub use fleet::{Fleet, Load};
pub use journal::skip_journal_fill;
pub use nodes::Nodes;
pub use poll::runtime;
pub use process::{
    Served, await_death, clear_environment, command, exits, feed, json, next_line, pid_of,
    ringwood, spawn_piped, start, stderr, succeed,
};
pub use proxy::{proxy, proxy_at, proxy_replies};
pub use skip::skip;
pub use wait::{HANG_TIMEOUT, eventually, wait_for, wait_for_ok};
