//! Writes metrics whose values are already known, with the prefix `ringwood_`.

use std::fmt;

use prometheus_client::encoding::{
    DescriptorEncoder, EncodeCounterValue, EncodeGaugeValue, MetricEncoder, NoLabelSet,
};
use prometheus_client::metrics::MetricType;
use ringwood_core::id::Nanos;
use ringwood_core::shard::observe::Histogram;

pub(super) fn seconds(span: Nanos) -> f64 {
    span.0 as f64 / 1e9
}

fn encode_counter<T: EncodeCounterValue>(out: &mut MetricEncoder<'_>, value: &T) -> fmt::Result {
    out.encode_counter::<NoLabelSet, _, u64>(value, None)
}

fn encode_histogram(out: &mut MetricEncoder<'_>, value: &Histogram) -> fmt::Result {
    let bounds = Histogram::BOUNDS_US.iter().map(|bound| *bound as f64 / 1e6);
    let buckets = Vec::from_iter(bounds.chain([f64::INFINITY]).zip(value.counts));
    out.encode_histogram::<NoLabelSet>(value.sum_ns as f64 / 1e9, value.count(), &buckets, None)
}

/// `gauges`, `counters` and `histograms` write one series per value of a label.
pub(super) struct Writer<'a>(pub(super) DescriptorEncoder<'a>);

impl Writer<'_> {
    fn metric(
        &mut self,
        name: &str,
        help: &str,
        kind: MetricType,
        encode: impl FnOnce(&mut MetricEncoder<'_>) -> fmt::Result,
    ) -> fmt::Result {
        let name = format!("ringwood_{name}");
        encode(&mut self.0.encode_descriptor(&name, help, None, kind)?)
    }

    pub(super) fn info(&mut self, name: &str, help: &str, labels: &[(&str, &str)]) -> fmt::Result {
        self.metric(name, help, MetricType::Gauge, |out| {
            out.encode_family(&labels)?.encode_gauge(&1)
        })
    }

    pub(super) fn gauge(
        &mut self,
        name: &str,
        help: &str,
        value: impl EncodeGaugeValue,
    ) -> fmt::Result {
        self.metric(name, help, MetricType::Gauge, |out| out.encode_gauge(&value))
    }

    pub(super) fn counter(
        &mut self,
        name: &str,
        help: &str,
        value: impl EncodeCounterValue,
    ) -> fmt::Result {
        self.metric(name, help, MetricType::Counter, |out| encode_counter(out, &value))
    }

    pub(super) fn histogram(&mut self, name: &str, help: &str, value: &Histogram) -> fmt::Result {
        self.metric(name, help, MetricType::Histogram, |out| encode_histogram(out, value))
    }

    pub(super) fn gauges<'v, T: EncodeGaugeValue>(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        series: impl IntoIterator<Item = (&'v str, T)>,
    ) -> fmt::Result {
        self.metric(name, help, MetricType::Gauge, |out| {
            each(out, label, series, |out, it| out.encode_gauge(it))
        })
    }

    pub(super) fn counters<'v, T: EncodeCounterValue>(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        series: impl IntoIterator<Item = (&'v str, T)>,
    ) -> fmt::Result {
        self.metric(name, help, MetricType::Counter, |out| each(out, label, series, encode_counter))
    }

    /// One series for each combination of the labels' values. `kind` is a counter or a gauge.
    pub(super) fn table<const N: usize>(
        &mut self,
        kind: MetricType,
        name: &str,
        help: &str,
        labels: [&str; N],
        series: &[([String; N], u64)],
    ) -> fmt::Result {
        self.metric(name, help, kind, |out| {
            series.iter().try_for_each(|(texts, value)| {
                let labels: [_; N] = std::array::from_fn(|at| (labels[at], &*texts[at]));
                let mut out = out.encode_family(&labels)?;
                match kind {
                    MetricType::Counter => encode_counter(&mut out, value),
                    _ => out.encode_gauge(value),
                }
            })
        })
    }

    pub(super) fn histograms<'v>(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        series: impl IntoIterator<Item = (&'v str, Histogram)>,
    ) -> fmt::Result {
        self.metric(name, help, MetricType::Histogram, |out| {
            each(out, label, series, encode_histogram)
        })
    }
}

fn each<'v, T>(
    out: &mut MetricEncoder<'_>,
    label: &str,
    series: impl IntoIterator<Item = (&'v str, T)>,
    encode: impl Fn(&mut MetricEncoder<'_>, &T) -> fmt::Result,
) -> fmt::Result {
    series
        .into_iter()
        .try_for_each(|(text, value)| encode(&mut out.encode_family(&[(label, text)])?, &value))
}
