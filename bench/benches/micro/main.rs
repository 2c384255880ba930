//! Micro-benchmarks of the data path, without disk or network. They locate regressions; end-to-end
//! figures come from `ringwood bench`.
//!
//! `cargo bench -p ringwood-bench` measures. With `-- --test`, it only runs each benchmark once.

mod block;
mod formats;
mod frame;
mod generator;
mod journal;
mod quorum;
mod turn;

use criterion::{criterion_group, criterion_main};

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
criterion_main!(micro);
