//! Reads and writes `seeds.txt`: for each injected bug, a simulator and seed that catch it, and the invariant.

use std::sync::Mutex;

use ringwood_core::bugs::Bug;

use crate::instrument::Instrument;

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/bugs/seeds.txt");

const HEAD: &str = "\
# Seeds that catch each bug: switch, simulator, seed, invariant. A stale seed costs a search;
# BUGS_UPDATE=1 refreshes it. See core/tests/bugs/main.rs.
";

/// One line of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) switch: Bug,
    pub(crate) instrument: Instrument,
    pub(crate) seed: u64,
    pub(crate) broken: String,
}

pub(crate) fn switch(name: &str) -> Bug {
    Bug::named(name).unwrap_or_else(|| panic!("no switch is named {name}"))
}

pub(crate) fn read() -> Vec<Record> {
    let text = std::fs::read_to_string(PATH).expect("seeds.txt is readable");
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    lines.map(parse).collect()
}

fn parse(line: &str) -> Record {
    let words: Vec<&str> = line.splitn(4, ' ').collect();
    let [name, instrument, seed, broken] = words[..] else {
        panic!("expected four columns: {line}");
    };
    Record {
        switch: switch(name),
        instrument: Instrument::named(instrument),
        seed: seed.parse().expect("a seed"),
        broken: broken.to_owned(),
    }
}

/// Writes a record, and keeps those of other switches.
pub(crate) fn write(found: Option<&Record>) {
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _guard = ONE_AT_A_TIME.lock().expect("the lock is not poisoned");
    let is_new = |old: &Record| found.is_none_or(|new| new.switch != old.switch);
    let mut records: Vec<Record> = match std::fs::exists(PATH) {
        Ok(true) => read().into_iter().filter(is_new).collect(),
        _ => Vec::new(),
    };
    records.extend(found.cloned());
    records.sort_by_key(|record| record.switch);
    let mut text = HEAD.to_owned();
    for Record { switch, instrument, seed, broken } in records {
        let instrument = format!("{instrument:?}").to_lowercase();
        text += &format!("{switch:?} {instrument} {seed} {broken}\n");
    }
    std::fs::write(PATH, text).expect("seeds.txt can be written");
}
