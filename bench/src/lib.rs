//! Load generation and latency measurement for Ringwood, and the latency floor of the machine.
//!
//! **It is internal, and has no stable API.** Use `ringwood bench`.
//!
//! | Modules | Purpose |
//! | --- | --- |
//! | `schedule`, `payload` | when appends are due, and their sizes |
//! | `workload`, `in_flight`, `wait`, `control` | the load generator, its in-flight appends, and ending it early |
//! | `offer`, `target`, `kafka`, `fake` | the system under load |
//! | `readers`, `reading` | concurrent readers and subscribers |
//! | `stamp`, `ledger`, `delivery` | how long records take to reach them, and which never do |
//! | `histogram`, `tally`, `intervals` | recording results |
//! | `hiccups`, `annotated` | host stalls, reported with a run |
//! | `floor`, `witness`, `writer` | the latency floor, and a disk probe |
//! | `causes`, `breakdown` | append latency by cause and node, and by stage |
//! | `report`, `text`, `floor_report`, `environment` | text and JSON reports |
//! | `repeats`, `sweep`, `objective`, `runs` | repeated runs, rate sweeps and SLO searches |
//! | `difference`, `load` | whether two saved results differ |
//! | `levers` | the gain from each optional optimisation |
//! | `failover`, `relay` | leader loss, injected delay and partitions |
//! | `gossip` | load and accuracy of failure detection |
//! | `findings`, `html`, `comparison` | the HTML report |

#![allow(missing_docs, reason = "the crate is internal")]

pub mod annotated;
pub mod breakdown;
pub mod causes;
pub mod comparison;
pub mod control;
pub mod delivery;
pub mod difference;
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
mod in_flight;
pub mod intervals;
pub mod kafka;
pub mod ledger;
pub mod levers;
mod load;
pub mod objective;
mod offer;
pub mod payload;
pub mod readers;
mod reading;
pub mod relay;
pub mod repeats;
pub mod report;
mod rounding;
mod runs;
pub mod schedule;
pub mod stamp;
pub mod sweep;
pub mod tally;
pub mod target;
mod text;
mod wait;
pub mod witness;
pub mod workload;
mod writer;
