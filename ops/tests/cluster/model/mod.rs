//! The model test: real nodes, with all features at once and under faults, against a reference model.
//!
//! A seed draws a mix of features, data and faults. Clients run on their own threads, and the test's
//! thread acts as the operator. A seed fixes the choices, but not their timing.

mod access;
mod audit;
mod bugs;
mod cluster;
mod consumers;
mod coverage;
pub(crate) mod data;
mod kafka;
mod native;
mod operator;
mod producers;
mod reference;
mod settings;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError, RwLock};
use std::thread::ScopedJoinHandle;
use std::time::{Duration, Instant};

use fastrand::Rng;
use ringwood_core::bugs::Bug;
use ringwood_testing::unused_address;

use self::cluster::Cluster;
use self::coverage::{Count, Counts, Reader};
use self::operator::Operator;
use self::reference::Reference;
use crate::compat::NEWEST;

/// How long the operator acts at random in one seed.
const DURATION: Duration = Duration::from_secs(20);
/// How long a client waits for one reply.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The cleaner has a low priority, so on a busy machine it needs longer than other waits.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(180);
/// The topics and their partitions. Groups use the first, so it is never deleted.
const TOPICS: [(&str, &[&str]); 5] =
    [("a", &["a-0"]), ("b", &["b-0", "b-1"]), ("c", &["c-0"]), WHOLE, COMPACTED];
/// The topics that are trimmed and get random settings. They may have few records left for a reader.
const CHANGING: &[(&str, &[&str])] = TOPICS.split_at(3).0;
/// It keeps all records, so no rule excuses a gap. With tiering, they leave the disks at once.
const WHOLE: (&str, &[&str]) = ("whole", &["whole-0"]);
/// Only compaction removes its records.
const COMPACTED: (&str, &[&str]) = ("compacted", &["compacted-0"]);
const LOGS: [&str; 6] = ["a-0", "b-0", "b-1", "c-0", WHOLE_LOG, COMPACTED.1[0]];
const WHOLE_LOG: &str = WHOLE.1[0];
/// The operator's actions that a failure shows.
const HISTORY_COUNT: usize = 30;

/// The features and faults of one seed. Retention, compaction and changed settings are in all.
#[derive(Clone, Copy, Debug)]
struct Mix {
    shards: u8,
    transactions: bool,
    /// Transactions also send offsets.
    offsets: bool,
    groups: bool,
    leases: bool,
    backups: bool,
    /// The cluster is lost, and restored at its addresses.
    disaster: bool,
    recreations: bool,
    member_changes: bool,
    /// A copy of a member is recovered and started, as is a machine that was replaced while it was down.
    outsiders: bool,
    /// The nodes start with this release.
    upgrade: Option<&'static str>,
    /// Some records span several blocks.
    large: bool,
    /// Some topics are tiered, and their archive has outages, moves and is abandoned.
    tiering: bool,
    /// Some blocks stay in shared files.
    sharing: bool,
    kills: bool,
    pauses: bool,
    /// One node's wall clock is wrong for a while.
    wrong_clocks: bool,
    full_disks: bool,
    /// It is never drawn. The nodes and the restores run with it.
    bug: Option<Bug>,
}

/// Counts the events after which a client may get an error, and must start again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Era {
    restores: u32,
    recreations: u32,
}

/// What the threads share.
struct World {
    mix: Mix,
    began: Instant,
    reference: Mutex<Reference>,
    /// Without those that the reference keeps.
    counts: Mutex<Counts>,
    /// A client holds it during each request and its check. The operator locks it to change the era.
    era: RwLock<Era>,
    endpoints: Mutex<Vec<String>>,
    /// The address of the Kafka listener of each node that there can be.
    brokers: Vec<String>,
    /// The group has read all records below this offset.
    group_end: Mutex<u64>,
    stops_writers: AtomicBool,
    stops_readers: AtomicBool,
    failure: Mutex<Option<String>>,
    history: Mutex<Vec<String>>,
}

/// A failed check poisons the lock, but the history is still needed.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Mix {
    fn draw(rng: &mut Rng, seed: u64, bug: Option<Bug>) -> Self {
        let mut odds = |percent| rng.u8(..100) < percent;
        let (backups, shards, transactions) = (odds(70), 1 + u8::from(odds(30)), odds(60));
        Self {
            shards,
            transactions,
            offsets: odds(40) && transactions,
            groups: odds(70),
            leases: odds(50),
            backups,
            disaster: odds(50) && backups,
            recreations: odds(50),
            member_changes: odds(30),
            outsiders: seed.is_multiple_of(2)
                && bug.is_none()
                && cluster::binary() == ringwood_testing::current(),
            upgrade: odds(25).then_some(NEWEST),
            kills: odds(70),
            pauses: odds(50),
            wrong_clocks: seed % 3 != 1 && bug.is_none(),
            full_disks: odds(30),
            large: odds(70),
            tiering: seed % 3 != 2,
            sharing: seed % 4 != 3
                && bug.is_none()
                && cluster::binary() == ringwood_testing::current(),
            bug,
        }
    }
}

impl World {
    fn reference(&self) -> MutexGuard<'_, Reference> {
        lock(&self.reference)
    }

    fn count(&self, count: Count) {
        lock(&self.counts).add(count, 1);
    }

    fn all_counts(&self) -> Counts {
        let mut counts = lock(&self.counts).clone();
        for (count, _) in &self.reference().checked {
            counts.add(*count, 1);
        }
        counts
    }

    /// Repeats a read, which returns the next offset, until it has passed all known records of the log.
    fn read_to_end(&self, log: &str, mut read: impl FnMut() -> u64) {
        let (end, began) = (self.reference().log(log).end(), Instant::now());
        while read() < end {
            assert!(began.elapsed() < PROGRESS_TIMEOUT, "it does not reach the end of {log}");
        }
    }

    /// Reads every log from its start to its end. `read` takes an offset, and returns the next.
    fn read_whole_logs(&self, reader: Reader, mut read: impl FnMut(&'static str, u64) -> u64) {
        for log in LOGS {
            let mut next = 0;
            self.read_to_end(log, || {
                next = read(log, next);
                next
            });
            self.count(Count::WholeLogs(reader));
        }
    }

    fn note(&self, event: impl std::fmt::Display) {
        let time = self.began.elapsed().as_secs_f64();
        lock(&self.history).push(format!("{time:6.1} s  {event}"));
    }

    /// Makes one attempt, during which the era cannot change. Ends the thread if another has failed.
    fn attempt<T>(&self, attempt: impl FnOnce(Era) -> T) -> T {
        if lock(&self.failure).is_some() {
            resume_unwind(Box::new(()));
        }
        attempt(*self.era.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Repeats an attempt until it succeeds. An error says why it has not.
    fn persist<T>(&self, what: &str, mut attempt: impl FnMut(Era) -> Result<T, String>) -> T {
        let began = Instant::now();
        loop {
            match self.attempt(&mut attempt) {
                Ok(result) => return result,
                Err(cause) => {
                    assert!(began.elapsed() < PROGRESS_TIMEOUT, "{what} makes no progress: {cause}")
                }
            }
            std::thread::sleep(Duration::from_millis(30));
        }
    }

    fn writes(&self) -> bool {
        !self.stops_writers.load(Ordering::Relaxed)
    }

    fn reads(&self) -> bool {
        !self.stops_readers.load(Ordering::Relaxed)
    }

    /// Records the first failure.
    fn guard(&self, name: &str, work: impl FnOnce()) {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(work)) {
            let text = panic
                .downcast_ref::<String>()
                .map(String::as_str)
                .or(panic.downcast_ref::<&str>().copied());
            let time = self.began.elapsed().as_secs_f64();
            let text = format!("{time:6.1} s  {name}: {:.1500}", text.unwrap_or("stopped"));
            lock(&self.failure).get_or_insert(text);
        }
    }
}

type Actor = fn(&World, Rng);

struct Failure {
    /// The first check that has failed.
    cause: String,
    /// The same with the seed, the operator's last actions and the nodes' last warnings.
    report: String,
}

fn run(seed: u64, bug: Option<Bug>) -> Result<(), Failure> {
    let mut rng = Rng::with_seed(seed);
    let mut mix = Mix::draw(&mut rng, seed, bug);
    let brokers = Vec::from_iter((0..4).map(|_| unused_address()));
    let mut cluster = Cluster::start(&mut mix, &brokers);
    let world = &World {
        mix,
        began: Instant::now(),
        reference: Mutex::default(),
        counts: Mutex::default(),
        era: RwLock::default(),
        endpoints: Mutex::new(cluster.fleet().endpoints()),
        brokers,
        group_end: Mutex::default(),
        stops_writers: false.into(),
        stops_readers: false.into(),
        failure: Mutex::default(),
        history: Mutex::default(),
    };
    let writers: [(_, Actor, _); 5] = [
        ("native writer", native::write, true),
        ("Kafka producer", producers::produce, true),
        ("transactional producers", producers::transact, mix.transactions),
        ("more transactional producers", producers::transact_briefly, mix.transactions),
        ("lease holders", native::hold_leases, mix.leases),
    ];
    let readers: [(_, Actor, _); 5] = [
        ("native reader", native::read, true),
        ("other native reader", |world, rng| drop(native::follow(world, rng)), true),
        ("Kafka consumer", consumers::consume, true),
        ("group member", consumers::consume_in_group, mix.groups),
        ("wide Kafka consumer", consumers::consume_widely, true),
    ];
    let mut operator = Operator::new(world, &mut cluster, rng.fork());
    std::thread::scope(|scope| {
        let mut spawn = |actors: &[(&'static str, Actor, bool)]| {
            let threads = actors.iter().filter(|it| it.2).map(|&(name, actor, _)| {
                let rng = rng.fork();
                scope.spawn(move || world.guard(name, || actor(world, rng)))
            });
            Vec::from_iter(threads)
        };
        world.guard("operator", || {
            operator.create_topics();
            let (writers, readers) = (spawn(&writers), spawn(&readers));
            operator.act();
            let finish = |stop: &AtomicBool, threads: Vec<ScopedJoinHandle<'_, ()>>| {
                stop.store(true, Ordering::Relaxed);
                threads.into_iter().for_each(|it| it.join().unwrap());
            };
            finish(&world.stops_writers, writers);
            operator.await_archive();
            world.note("the readers read all logs again");
            finish(&world.stops_readers, readers);
            operator.settle();
            let missing = world.all_counts().missing(&mix);
            assert!(missing.is_empty(), "the seed has not exercised {missing:?}");
        });
    });
    drop(operator);
    let (history, time) = (lock(&world.history), world.began.elapsed());
    let recent = history[history.len().saturating_sub(HISTORY_COUNT)..].join("\n");
    let counts = world.all_counts();
    let Some(cause) = lock(&world.failure).take() else {
        let logs = &world.reference().logs;
        let count: usize = logs.values().map(|it| it.records.len()).sum();
        println!("seed {seed} holds, with {count} records after {time:.0?}: {mix:?}\n{counts}");
        if time > 4 * DURATION || std::env::var_os("MODEL_HISTORY").is_some() {
            println!("{recent}");
        }
        return Ok(());
    };
    let warnings = cluster.last_warnings();
    let report = format!(
        "MODEL_SEED={seed} fails with {mix:?}
{counts}
{recent}
{cause}

{warnings}"
    );
    Err(Failure { cause, report })
}

/// `MODEL_SEED` is the first seed, or `fresh`. Further seeds start until `MODEL_SECONDS` have passed.
#[test]
fn records_disappear_only_by_documented_rules() {
    let variable = |name| std::env::var(name).ok();
    let first = match variable("MODEL_SEED").as_deref() {
        Some("fresh") => fastrand::u64(..1 << 40),
        seed => seed.map_or(0, |it| it.parse().unwrap()),
    };
    let seconds = variable("MODEL_SECONDS").map_or(0, |it| it.parse().unwrap());
    let (began, mut failures) = (Instant::now(), Vec::new());
    for seed in first.. {
        if let Err(failure) = run(seed, None) {
            println!("{}", failure.report);
            failures.push(seed);
        }
        if began.elapsed().as_secs() >= seconds {
            break;
        }
    }
    assert!(failures.is_empty(), "these seeds fail: {failures:?}");
}
