//! Benchmarks of the load generator behind `ringwood bench`.

use std::time::Duration;

use criterion::{BenchmarkId, Criterion, Throughput};
use ringwood_bench::fake::FakeTarget;
use ringwood_bench::payload::Payload;
use ringwood_bench::workload::{DRAIN, Mode, Plan, run};
use ringwood_net::ring::SpinMode;

use crate::RECORD_SIZE;

/// Measures the generator's own CPU time per append, against a fake target with negligible cost.
pub(crate) fn generators(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("generator");
    group.throughput(Throughput::Elements(1));
    group.sample_size(10);
    for concurrency in [1, 1_024] {
        let id = BenchmarkId::new("closed loop, appends in flight", concurrency);
        group.bench_function(id, |bencher| {
            bencher.iter_custom(|append_count| {
                let each = generate(Mode::closed(concurrency));
                each.mul_f64(append_count as f64)
            });
        });
    }
    group.finish();
}

/// CPU time for each append of a short run.
fn generate(mode: Mode) -> Duration {
    let plan = Plan {
        mode,
        payload: Payload::fixed(RECORD_SIZE).expect("a valid record size"),
        seed: 1,
        warmup: Duration::ZERO,
        duration: Duration::from_millis(50),
        drain: DRAIN,
        log_count: 1,
        producer_count: 1,
        spin: SpinMode::Never,
    };
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build().expect("a runtime");
    let tasks = tokio::task::LocalSet::new();
    let measured = tasks.block_on(&runtime, async {
        let fake = FakeTarget::default();
        tokio::task::spawn_local(fake.clone().serve(None));
        run(&fake, &plan).await.expect("a closed loop has no timer")
    });
    let acked_count = measured.tally.acked_count.max(1);
    measured.cpu.div_f64(acked_count as f64)
}
