//! Batches that are built and compressed before a run, so that the generator does no work per record.
//!
//! The load generator treats a whole batch as one append. Its plan and its results are converted here.

use std::fmt;
use std::io::Write;
use std::sync::Arc;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::batch::{Builder, Compression};
use crate::payload::Payload;
use crate::schedule::Arrivals;
use crate::workload::{Measured, Mode, Plan};

/// A run cycles through this many different batches.
const BATCH_COUNT: usize = 16;
/// The values of one batch, before compression.
const VALUES_SIZE_MAX: usize = 8 << 20;

/// What prepared batches hold.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// Records in each batch; at least 1.
    pub record_count: usize,
    /// JSON-like text, which compresses, instead of random bytes.
    pub is_json: bool,
    /// The codec.
    pub compression: Compression,
}

/// The batches of a run. `Display` describes them.
#[derive(Debug)]
pub struct Prepared {
    shape: Shape,
    pub(super) batches: Vec<Arc<Builder>>,
    /// The size of the values of all batches.
    values_size: usize,
}

impl Prepared {
    /// The same seed gives the same batches.
    ///
    /// # Errors
    /// If a batch would be too large.
    pub fn new(shape: Shape, payload: &Payload, seed: u64) -> Result<Self, String> {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut sizes = payload.sizes(seed).into_iter().cycle();
        let (mut batches, mut values_size, mut value) = (Vec::new(), 0, Vec::new());
        for _ in 0..BATCH_COUNT {
            let sizes = Vec::from_iter(sizes.by_ref().take(shape.record_count));
            let total: usize = sizes.iter().sum();
            if total > VALUES_SIZE_MAX {
                return Err(format!(
                    "{} records of {payload} exceed the 8 MiB of a prepared batch",
                    shape.record_count
                ));
            }
            values_size += total;
            let mut batch = Builder::default();
            for size in sizes {
                value.clear();
                while shape.is_json && value.len() < size {
                    put_event(&mut value, &mut random);
                }
                value.resize(size, 0);
                if !shape.is_json {
                    random.fill_bytes(&mut value);
                }
                batch.push(&value);
            }
            batches.push(Arc::new(batch.compress(shape.compression)));
        }
        Ok(Self { shape, batches, values_size })
    }

    pub(super) fn record_count(&self) -> u64 {
        self.shape.record_count as u64
    }

    /// The plan with batches in place of records.
    pub(super) fn plan(&self, plan: &Plan) -> Plan {
        let mode = match plan.mode {
            Mode::Open { rate_per_s, arrivals } => Mode::Open {
                rate_per_s: rate_per_s.div_ceil(self.record_count()),
                arrivals: match arrivals {
                    Arrivals::Bursts { size } => {
                        Arrivals::Bursts { size: size.div_ceil(self.record_count()) }
                    }
                    other => other,
                },
            },
            Mode::Closed { concurrency, burst_size } => Mode::Closed {
                concurrency: concurrency.div_ceil(self.shape.record_count),
                burst_size: burst_size.div_ceil(self.shape.record_count),
            },
        };
        Plan { mode, ..plan.clone() }
    }

    /// Turns counts of batches into counts of records. The histograms keep one sample per batch.
    pub(super) fn count_records(&self, measured: &mut Measured) {
        let tally = &mut measured.tally;
        tally.acked_bytes = tally.acked_count * self.values_size as u64 / BATCH_COUNT as u64;
        let counts = [
            &mut measured.planned_count,
            &mut measured.sent_count,
            &mut tally.acked_count,
            &mut tally.unknown_count,
        ];
        for count in counts.into_iter().chain(tally.not_committed.values_mut()) {
            *count *= self.record_count();
        }
    }
}

impl fmt::Display for Prepared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let content = if self.shape.is_json { "JSON" } else { "random" };
        write!(f, "{content}, in batches of {}", self.shape.record_count)?;
        if self.shape.compression != Compression::None {
            let sent_size: usize = self.batches.iter().map(|it| it.size()).sum();
            let ratio = self.values_size as f64 / sent_size as f64;
            write!(f, ", {} {ratio:.1}:1", self.shape.compression.name())?;
        }
        Ok(())
    }
}

/// Appends an event of a web shop: fixed field names, a few repeated words, and random numbers.
fn put_event(out: &mut Vec<u8>, random: &mut ChaCha8Rng) {
    let mut below = |bound: usize| random.next_u32() as usize % bound;
    let event = ["page_view", "search", "add_to_cart", "checkout"][below(4)];
    let country = ["BR", "DE", "IN", "JP", "US"][below(5)];
    let (time, user, product, price) = (below(1_000), below(100_000), below(1_000), below(100));
    let written = write!(
        out,
        "{{\"timestamp\":1767225600{time:03},\"event\":\"{event}\",\"user_id\":{user},\
         \"country\":\"{country}\",\"url\":\"https://shop.example/products/{product}\",\
         \"price\":{price}.99,\"currency\":\"EUR\",\"status\":\"completed\",\
         \"user_agent\":\"Mozilla/5.0 (X11; Linux x86_64) Gecko/20100101 Firefox/128.0\"}}"
    );
    written.expect("a vector takes all bytes");
}
