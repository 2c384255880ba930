//! Micro-benchmarks of the data path, without disk or network. They locate regressions; end-to-end
//! figures come from `ringwood bench`.
//!
//! `cargo bench -p ringwood-bench` measures. With `-- --test`, it only runs each benchmark once.
//! `cargo bench -p ringwood-bench --bench micro -- instructions` counts instructions and allocations. With the
//! path of a binary after that, it counts those of the Kafka listener.

mod block;
mod client;
mod cluster;
mod formats;
mod frame;
mod generator;
mod instructions;
mod journal;
mod listener;
mod quorum;
mod turn;

use criterion::{Criterion, criterion_group};

use block::blocks;
use frame::frames;
use generator::generators;
use journal::journals;
use quorum::quorums;
use turn::turns;

/// The record size in all benchmarks.
const RECORD_SIZE: usize = 256;

/// One record as the payload of an append.
fn payload() -> Vec<u8> {
    let mut payload = (RECORD_SIZE as u32).to_le_bytes().to_vec();
    payload.extend((0..RECORD_SIZE).map(|at| (at % 251) as u8));
    payload
}

criterion_group!(micro, frames, blocks, quorums, journals, turns, generators);

fn main() {
    if !instructions::run_if_asked() {
        instructions::check_allocations();
        micro();
        Criterion::default().configure_from_args().final_summary();
    }
}
