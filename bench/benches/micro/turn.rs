//! Benchmarks of whole shard turns: what appends cost a leader, from request to reply, and a
//! follower. Only time inside a shard is measured, including its segment and checkpoint work.

use criterion::{BenchmarkId, Criterion, Throughput};
use ringwood_core::id::Nanos;

use crate::cluster::{Cluster, FOLLOWER, LEADER};

pub(crate) fn turns(criterion: &mut Criterion) {
    let mut cluster = Cluster::start(1);
    let mut group = criterion.benchmark_group("turn");
    for append_count in [1, 64, 1_024] {
        group.throughput(Throughput::Elements(append_count));
        for (role, node) in [("leader", LEADER), ("follower", FOLLOWER)] {
            let id = BenchmarkId::new(format!("{role}, appends of 256 B"), append_count);
            group.bench_function(id, |bencher| {
                bencher.iter_custom(|round_count| {
                    let before = cluster.nodes[node].spent;
                    (0..round_count)
                        .for_each(|_| cluster.append(append_count, Nanos::from_micros(500)));
                    cluster.nodes[node].spent - before
                });
            });
        }
    }
    group.finish();
}
