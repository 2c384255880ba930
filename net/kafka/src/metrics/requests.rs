//! Counts the answered requests of each kind, with their errors and durations.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use kafka_protocol::messages::ApiKey;
use ringwood_core::shard::observe::Histogram;

use crate::lock;
use crate::wire::Code;
use crate::wire::request::versions;

/// The pairs of a kind and an error that are counted by name. Later pairs count as the kind's `Other`.
const ERROR_COUNT_MAX: usize = 100;

#[derive(Debug)]
pub struct Requests(Mutex<Counts>);

#[derive(Debug)]
struct Counts {
    durations: BTreeMap<i16, Histogram>,
    /// By kind and code. The code 0 stands for `Other`.
    errors: BTreeMap<(i16, i16), u64>,
}

impl Default for Requests {
    /// Alerts and panels need some series before the first request.
    fn default() -> Self {
        let kinds = [ApiKey::Produce, ApiKey::Fetch].map(|it| it as i16);
        Self(Mutex::new(Counts {
            durations: kinds.map(|it| (it, Histogram::default())).into(),
            errors: kinds.map(|it| ((it, Code::KafkaStorageError.code()), 0)).into(),
        }))
    }
}

impl Requests {
    /// `error` is 0 for a success.
    pub fn record(&self, kind: i16, error: i16, time: Duration) {
        let nanos = time.as_nanos() as u64;
        let bucket = Histogram::BOUNDS_US.partition_point(|bound| bound * 1000 < nanos);
        let Counts { durations, errors } = &mut *lock(&self.0);
        let histogram = durations.entry(kind).or_default();
        histogram.counts[bucket] += 1;
        // Thousands of waiting fetches overflow it within weeks, which Prometheus takes for a reset.
        histogram.sum_ns += u128::from(nanos);
        if error != 0 {
            let is_named = errors.len() < ERROR_COUNT_MAX || errors.contains_key(&(kind, error));
            *errors.entry((kind, if is_named { error } else { 0 })).or_default() += 1;
        }
    }

    /// By the name of the kind.
    pub fn durations(&self) -> Vec<(String, Histogram)> {
        let all = lock(&self.0).durations.clone().into_iter();
        all.filter_map(|(kind, it)| Some((name(kind)?, it))).collect()
    }

    /// By the names of the kind and the error.
    pub fn errors(&self) -> Vec<([String; 2], u64)> {
        let all = lock(&self.0).errors.clone().into_iter();
        let error = |code| Code::try_from_code(code).map_or("Other".into(), |it| format!("{it:?}"));
        all.filter_map(|((kind, code), count)| Some(([name(kind)?, error(code)], count))).collect()
    }
}

fn name(kind: i16) -> Option<String> {
    let (key, ..) = versions().find(|it| it.0 as i16 == kind)?;
    Some(format!("{key:?}"))
}
