//! Compares crash detection by Ringwood's gossip and by foca, in the harness of `bench gossip`.

mod members;

use std::io;
use std::time::Duration;

use clap::Parser;
use ringwood_bench::gossip::{Detection, Loopback, Plan, detect, joined};
use ringwood_core::gossip::PERIOD;
use ringwood_core::gossip::sim::{Network, VirtualNetwork};

use self::members::FocaMembers;

/// IPv4 and UDP headers.
const HEADER_SIZE: f64 = 28.0;
const OWN_PERIOD: Duration = Duration::from_nanos(PERIOD.0);

/// Compare crash detection by Ringwood's gossip and by foca
///
/// foca runs at Ringwood's period, and at the period that costs as many bytes; both with Ringwood's
/// metadata and with addresses only. Only Ringwood's packets are encrypted.
#[derive(Parser)]
struct Args {
    /// Cluster size, 10 to 2000
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u16).range(10..=2000))]
    members: u16,
    /// Simulate network and clock instead of using UDP sockets on loopback
    #[arg(long)]
    virtual_time: bool,
    /// Random seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

fn bytes_per_s(result: &Detection) -> f64 {
    result.idle_bytes_per_s
        + HEADER_SIZE * result.idle_packets_per_period / OWN_PERIOD.as_secs_f64()
}

fn compare<N: Network>(
    plan: Plan,
    network: impl Fn() -> io::Result<N>,
    mut report: impl FnMut(&str, Duration, &Detection),
) -> io::Result<()> {
    let own = detect(joined(network()?, plan), plan);
    report("Ringwood", OWN_PERIOD, &own);
    for (name, has_metadata) in [
        ("foca with metadata", true),
        ("foca, addresses only", false),
    ] {
        let mut period = OWN_PERIOD;
        for _ in 0..2 {
            let result = detect(
                FocaMembers::joined(network()?, plan, period, has_metadata),
                plan,
            );
            report(name, period, &result);
            period = period.mul_f64(bytes_per_s(&result) / bytes_per_s(&own));
        }
    }
    Ok(())
}

fn print_row(name: &str, period: Duration, result: &Detection) {
    let times = result
        .crash_known_ms
        .iter()
        .map(|time| time.map_or("over 60".into(), |ms| format!("{:.2}", ms as f64 / 1e3)));
    println!(
        "| {name} | {} | {:.0} | {} | {} |",
        period.as_millis(),
        bytes_per_s(result),
        times.collect::<Vec<_>>().join(", "),
        result.false_deaths
    );
}

fn main() -> io::Result<()> {
    let Args {
        members,
        virtual_time,
        seed,
    } = Args::parse();
    let plan = Plan {
        members: members.into(),
        virtual_time,
        crashes: 5,
        seed,
    };
    println!(
        "| protocol | period, ms | idle B/s per member | crashes known to 99 %, s | false deaths |"
    );
    println!("| --- | ---: | ---: | --- | ---: |");
    match virtual_time {
        true => compare(plan, || Ok(VirtualNetwork::new(seed)), print_row),
        false => compare(plan, || Loopback::bind(plan.members), print_row),
    }
}

#[test]
fn all_detect_crashes_and_the_scaled_runs_cost_the_same() {
    let plan = Plan {
        members: 20,
        virtual_time: true,
        crashes: 2,
        seed: 1,
    };
    let mut costs = Vec::new();
    compare(
        plan,
        || Ok(VirtualNetwork::new(1)),
        |name, _, result| {
            assert!(
                result.crash_known_ms.iter().all(Option::is_some) && result.false_deaths == 0,
                "{name}"
            );
            costs.push(bytes_per_s(result));
        },
    )
    .unwrap();
    assert!(
        [2, 4]
            .iter()
            .all(|row| (costs[*row] / costs[0] - 1.0).abs() < 0.05),
        "{costs:?}"
    );
}
