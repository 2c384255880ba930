//! Measures placement: how evenly a cluster grows, and how planning scales.
//!
//! `cargo run --release -p ringwood-core --example placement [growth|scale]`

use std::collections::BTreeMap;
use std::time::Instant;

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};
use ringwood_core::catalog::{Action, Catalog, Change, Disk, Health, LogOptions};
use ringwood_core::id::{NodeId, UnixSeconds};
use ringwood_core::placement::Placement;
use ringwood_core::topology::{Settled, Topology, Voter};

const DISK_SIZE: u64 = 64 << 40;

struct Cluster {
    catalog: Catalog,
    health: Health,
    entry_count: u64,
}

fn node_names(ids: impl Iterator<Item = u64>) -> Vec<String> {
    ids.map(|id| format!("n{id}")).collect()
}

fn topic(name: &str, partitions: u64) -> Change {
    let names = (0..partitions).map(|index| format!("{name}-{index}"));
    Change::CreateLogs(names.collect(), LogOptions::default())
}

impl Cluster {
    /// The nodes after the first `members` are joining.
    fn new(members: u64, total: u64, rack_count: u64) -> Self {
        let voter =
            |id| Voter { id: NodeId(id), name: format!("n{id}"), address: format!("h:{id}") };
        let founders = Topology::founding(&[1, 2, 3].map(voter), &[], &Placement::SINGLE);
        let (catalog, health) = (Catalog::founding(founders), Health::default());
        let mut it = Self { catalog, health, entry_count: 0 };
        it.catalog.enable();
        it.commit(it.catalog.found(it.catalog.topology()));
        for Voter { id: node, name, address } in (1..=total).map(voter) {
            let rack = node.0.checked_rem(rack_count);
            let rack = rack.map_or(String::new(), |it| format!("r{it}"));
            match node.0 {
                ..=3 => it.commit(Action::Announce { node, address, rack }),
                _ => drop(it.run(&Change::Register { node, name, address, rack })),
            }
        }
        it.run(&Change::AddMembers(node_names(4..=members)));
        it
    }

    fn commit(&mut self, action: Action) {
        self.entry_count += 1;
        let entry = self.catalog.entry(self.entry_count, UnixSeconds(1), action);
        self.catalog.apply(entry).expect("it is planned");
    }

    /// Carries out a change, and returns the bytes that it has copied.
    fn run(&mut self, change: &Change) -> u64 {
        let (plan, action) = self.catalog.plan(change, &self.health).expect("it is safe");
        self.commit(action.expect("it is an edit"));
        while !self.catalog.is_settled() {
            let topology = self.catalog.topology().clone();
            let settled = topology
                .logs
                .iter()
                .map(|(group, log)| (*group, Settled { epoch: log.epoch, ..Settled::default() }));
            let (mut settled, applied) = (Vec::from_iter(settled), topology.revision);
            for &node in topology.nodes.keys() {
                let settled = std::mem::take(&mut settled);
                self.commit(Action::Progress { node, applied, settled });
            }
        }
        plan.bytes
    }

    /// Sizes vary by a factor of 1,000 between topics, and of 10 within one.
    fn fill(&mut self, seed: u64, topic_count: u64, partitions: u64) {
        let mut random = SplitMix64::seed_from_u64(seed);
        let mut factor = |most: f64| most.powf((random.next_u64() % 1000) as f64 / 1000.0);
        for number in 0..topic_count {
            self.run(&topic(&format!("t{number}"), partitions));
            let scale = 1e7 * factor(1000.0);
            let logs = self.catalog.topology().logs.keys().rev();
            let logs = logs.take(partitions as usize);
            self.health.sizes.extend(logs.map(|it| (*it, (scale * factor(10.0)) as u64)));
        }
        let disk = |(node, used)| (node, Disk::new(DISK_SIZE - used, DISK_SIZE));
        self.health.disks = self.bytes().into_iter().map(disk).collect();
    }

    fn bytes(&self) -> BTreeMap<NodeId, u64> {
        let topology = self.catalog.topology();
        let mut bytes = BTreeMap::from_iter(topology.nodes.keys().map(|it| (*it, 0)));
        for (group, size) in &self.health.sizes {
            for node in &topology.logs[group].voters {
                bytes.entry(*node).and_modify(|it| *it += size);
            }
        }
        bytes
    }
}

fn growth() {
    println!(
        "the worst of 10 seeds\nnodes    topics x partitions  fullest / mean  moved / fair share"
    );
    for (from, to) in [(3, 7), (6, 10)] {
        for (topic_count, partitions) in [(1, 24), (4, 12), (20, 6), (100, 1), (30, 50)] {
            let (mut fullest, mut moved) = (0.0, 0.0);
            for seed in 0..10 {
                let mut cluster = Cluster::new(from, to, 0);
                cluster.fill(seed, topic_count, partitions);
                let copied = cluster.run(&Change::AddMembers(node_names(from + 1..=to)));
                let bytes = Vec::from_iter(cluster.bytes().into_values().map(|it| it as f64));
                let mean = bytes.iter().sum::<f64>() / to as f64;
                fullest = bytes.iter().fold(fullest, |most, it| f64::max(most, it / mean));
                moved = f64::max(moved, copied as f64 / (mean * (to - from) as f64));
            }
            println!(
                "{from} to {to:<2}  {topic_count:>6} x {partitions:<10}  {fullest:>14.3}  {moved:>18.3}"
            );
        }
    }
}

fn scale() {
    let [small, large] = [100, 1000].map(|count| {
        let (tenth, members) = (count / 10, count - count / 10);
        let mut cluster = Cluster::new(members, count, 3);
        cluster.fill(0, count / 2, 20);
        let changes = [
            topic("new", count / 5),
            Change::AddMembers(node_names(members + 1..=count)),
            Change::RemoveMembers(node_names(1..=tenth)),
            Change::BalanceReplicas,
            Change::Heal(Vec::new()),
        ];
        changes.map(|change| {
            let plan = || match cluster.catalog.plan(&change, &cluster.health) {
                Err(refusal) if !matches!(change, Change::Heal(_)) => panic!("{refusal}"),
                _ => {}
            };
            let time = |_| {
                let started = Instant::now();
                plan();
                started.elapsed()
            };
            let seconds = (0..3).map(time).min().unwrap_or_default().as_secs_f64();
            (seconds * 1e3, allocation_counter::measure(plan).bytes_max as f64 / 1024.0)
        })
    });
    println!("100 nodes and 1,000 logs, then 1,000 and 10,000, in three racks");
    let plans = ["create", "add", "remove", "balance", "heal"];
    for ((plan, small), large) in plans.iter().zip(small).zip(large) {
        let (time, memory) = (large.0 / small.0, large.1 / small.1);
        println!(
            "{plan:<8} {:>7.1} ms {:>7.1} ms  x{time:<5.1} {:>6.0} KiB {:>6.0} KiB  x{memory:.1}",
            small.0, large.0, small.1, large.1
        );
    }
}

fn main() {
    match std::env::args().nth(1).as_deref() {
        Some("growth") => growth(),
        Some("scale") => scale(),
        None => [growth, scale].iter().for_each(|run| run()),
        Some(other) => {
            eprintln!("error: expected 'growth' or 'scale', not {other:?}");
            std::process::exit(2);
        }
    }
}
