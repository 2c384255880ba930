//! Tries consecutive seeds for each injected bug, until one catches it or the time limit is reached.

use std::sync::Mutex;
use std::time::Duration;

use ringwood_core::bugs::Bug;

use crate::instrument::{self, Instrument, cpu_time};
use crate::record::{self, Record};

/// CPU time per bug. A bug that takes longer to catch shows a gap in the simulator's coverage.
const SECONDS_MAX: u64 = 120;

struct Search {
    switch: Bug,
    instrument: Instrument,
    seed_count: u64,
    spent: Duration,
    found: Option<Record>,
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

pub(crate) fn is_wanted() -> bool {
    variable("BUGS_SEARCH").is_some() || variable("BUGS_RECORD").is_some()
}

/// The switches selected by `BUGS_ONLY`, or all.
pub(crate) fn switches() -> Vec<Bug> {
    match variable("BUGS_ONLY") {
        Some(names) => names.split(',').map(record::switch).collect(),
        None => instrument::simulated().collect(),
    }
}

/// Searches for every bug and prints a table. With `BUGS_RECORD`, also updates `seeds.txt`.
pub(crate) fn search() {
    let first = variable("BUGS_RECORD").or(variable("BUGS_SEARCH"));
    let first: u64 = first.and_then(|first| first.parse().ok()).unwrap_or(1);
    let limit = variable("BUGS_SECONDS").map(|text| text.parse().expect("seconds"));
    let limit = Duration::from_secs(limit.unwrap_or(SECONDS_MAX));
    println!("| switch | instrument | seeds | CPU s | violated invariant |");
    println!("| --- | --- | ---: | ---: | --- |");
    let searches = in_parallel(&switches(), |switch| {
        let search = Search::run(*switch, first, limit);
        search.print();
        if variable("BUGS_RECORD").is_some() {
            record::write(search.found.as_ref());
        }
        search
    });
    let missed: Vec<Bug> = searches
        .iter()
        .filter(|search| search.found.is_none())
        .map(|search| search.switch)
        .collect();
    assert!(missed.is_empty(), "never caught: {missed:?}");
}

impl Search {
    fn run(switch: Bug, first: u64, limit: Duration) -> Self {
        let instrument = variable("BUGS_WITH").map(|name| Instrument::named(&name));
        let instrument = instrument.or(Instrument::of(switch));
        let instrument = instrument.expect("this bug has a test of its own");
        let began = cpu_time();
        let mut search =
            Self { switch, instrument, seed_count: 0, spent: Duration::ZERO, found: None };
        while search.found.is_none() && search.spent < limit {
            let seed = first + search.seed_count;
            search.seed_count += 1;
            if let Err(broken) = instrument.play(seed, Some(switch)) {
                let without_bug = instrument.play(seed, None);
                assert_eq!(without_bug, Ok(()), "seed {seed} fails without any bug");
                search.found = Some(Record { switch, instrument, seed, broken });
            }
            search.spent = cpu_time() - began;
        }
        search
    }

    fn print(&self) {
        let Self { switch, instrument, seed_count, spent, found } = self;
        let broken = found.as_ref().map_or("nothing", |found| &found.broken);
        let spent = spent.as_secs_f64();
        println!("| {switch:?} | {instrument:?} | {seed_count} | {spent:.1} | {broken} |");
    }
}

/// Maps `list` on one thread per processor, and keeps its order.
pub(crate) fn in_parallel<T: Sync, R: Send>(list: &[T], act: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let next = Mutex::new(0..list.len());
    let done = Mutex::new(Vec::with_capacity(list.len()));
    let thread_count = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..thread_count {
            scope.spawn(|| {
                loop {
                    let position = next.lock().expect("the lock is not poisoned").next();
                    let Some(position) = position else { return };
                    let result = act(&list[position]);
                    done.lock().expect("the lock is not poisoned").push((position, result));
                }
            });
        }
    });
    let mut done = done.into_inner().expect("the lock is not poisoned");
    done.sort_by_key(|(position, _)| *position);
    done.into_iter().map(|(_, result)| result).collect()
}
