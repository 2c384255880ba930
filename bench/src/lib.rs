//! Load and measurements: how fast Ringwood is, and how fast this machine would let it be.
//!
//! ```text
//!   schedule  payload                 what is offered, and when
//!   workload  line  wait              who offers it, and what is in flight
//!   target  fake                      who takes it
//!   readers  stamp                    who reads meanwhile, and how soon
//!   hiccups  annotated                the machine's own stalls, reported beside a run
//!   histogram  tally  intervals       what it came to
//!   floor  witness  writer            what the machine allows, and what its disk does meanwhile
//!   breakdown                         where the time of an append went
//!   report  page  floor_report  environment   what is told of it
//!   repeats  sweep  objective  runs   of many runs: how far to trust them, the knee, a bound held
//!   levers                            what nodes do better with than without
//!   failover                          of leaders that were lost meanwhile
//!   relay                             what makes distance between nodes, and cuts them off
//!   gossip                            load and accuracy of failure detection
//!   findings  html  comparison        all that was measured, on one page
//! ```
//! Knows no command line. Nothing here is on the path of a record that is not a measurement.

pub mod annotated;
pub mod breakdown;
pub mod comparison;
pub mod environment;
pub mod failover;
pub mod fake;
pub mod findings;
pub mod floor;
pub mod floor_report;
pub mod gossip;
pub mod hiccups;
pub mod histogram;
pub mod html;
pub mod intervals;
pub mod levers;
mod line;
pub mod objective;
mod page;
pub mod payload;
pub mod readers;
pub mod relay;
pub mod repeats;
pub mod report;
mod rounding;
mod runs;
pub mod schedule;
#[doc(hidden)]
pub mod stamp;
pub mod sweep;
pub mod tally;
pub mod target;
mod wait;
pub mod witness;
pub mod workload;
mod writer;
