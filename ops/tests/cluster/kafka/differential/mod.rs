//! Sends the same random produces and fetches to Ringwood and to Apache Kafka, and compares the responses.
//!
//! `RINGWOOD_SEED` is the first seed, and `RINGWOOD_SEEDS` their number. `RINGWOOD_HISTORY=1` prints every request.

mod accepted;
mod compare;
mod consumers;
mod limits;
mod producers;
mod response;
mod systems;

use std::collections::BTreeMap;

use fastrand::Rng;
use ringwood_testing::{setting, tempdir};

use self::accepted::Accepted;
use self::consumers::Consumers;
use self::producers::Producers;
use self::systems::{Both, Systems};
use super::Brokers;
use super::clients::built;
use super::oracle::start_apache_kafka_with;

const STEP_COUNT: usize = 300;
/// How many faults of one kind are printed.
const EXAMPLE_COUNT: usize = 3;
/// Kafka keeps the sessions of closed connections, and opens no new one while its cache is full. It also reads only one
/// segment per fetch, and would start one at each marker, because the records' timestamps are decades older.
const KAFKA_SETTINGS: &str =
    "max.incremental.fetch.session.cache.slots=1000000\nlog.roll.hours=2000000\n";

#[derive(Default)]
struct Tally {
    fetch_count: usize,
    /// The number of responses that have shown each difference.
    accepted: BTreeMap<Accepted, usize>,
    faults: BTreeMap<&'static str, usize>,
}

fn run_seed(seed: usize, addresses: &Both<String>, tally: &mut Tally) {
    let mut rng = Rng::with_seed(seed as u64);
    let mut systems = Systems::create(addresses, seed, &mut rng);
    let mut producers = Producers::start(&mut systems, seed);
    let mut consumers = Consumers::connect(addresses);
    let prints_history = setting("RINGWOOD_HISTORY", 0) > 0;
    if seed % 8 == 7 {
        producers.exceed_a_response(&mut systems, &mut rng);
    }
    for step in 0..STEP_COUNT {
        if rng.u8(..10) < 3 {
            let change = producers.step(&mut systems, &mut rng);
            if prints_history {
                println!("seed {seed}, step {step}: {change}");
            }
            continue;
        }
        let exchange = consumers.step(&systems, &mut rng);
        if prints_history {
            println!("seed {seed}, step {step}: {exchange}");
        }
        let verdict = compare::judge(&exchange, &systems);
        tally.fetch_count += 1;
        for difference in verdict.accepted {
            *tally.accepted.entry(difference).or_default() += 1;
        }
        for (fault, place) in verdict.faults {
            let count = tally.faults.entry(fault).or_default();
            *count += 1;
            // The run continues, so that a frequent fault does not hide a rare one.
            if *count <= EXAMPLE_COUNT {
                println!("seed {seed}, step {step}: FAULT in {place}: {fault}\n{exchange}");
            }
        }
    }
    systems.delete_topics();
}

#[test]
#[ignore = "`.ci/soak kafka_fetches` runs it"]
fn fetches_get_the_responses_of_kafka_but_for_the_accepted_differences() {
    let Some(jars) = built("jars") else { return };
    let dir = tempdir();
    let (_kafka, kafka_address) = start_apache_kafka_with(&jars, dir.path(), KAFKA_SETTINGS);
    let brokers = Brokers::start(1, "");
    let addresses = Both { ringwood: brokers.list(), kafka: kafka_address };

    let first = setting("RINGWOOD_SEED", 0);
    let mut tally = Tally::default();
    for seed in first..first + setting("RINGWOOD_SEEDS", 8) {
        println!("seed {seed}");
        run_seed(seed, &addresses, &mut tally);
    }
    println!("{} fetches, with these accepted differences:", tally.fetch_count);
    for (difference, count) in &tally.accepted {
        println!("{count:8} {difference:?}");
    }
    assert!(tally.faults.is_empty(), "differences that are not accepted: {:#?}", tally.faults);
}
