//! What a seed has done and checked, and what its mix requires of it.

use std::collections::BTreeMap;

use super::{LOGS, Mix};

/// Each kind of reader checks at least this many batches, so that a fault in one of 100 shows.
pub(super) const BATCH_COUNT_MIN: usize = 400;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reader {
    Native,
    /// A Kafka consumer that assigns itself partitions.
    Consumer,
    /// A Kafka consumer that follows all logs without a fetch session.
    Wide,
    /// The member of a Kafka group.
    Member,
    /// The operator, in a cluster that is restored beside the running one.
    Drill,
    /// The operator, while the logs settle.
    Audit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Count {
    // What the clients have checked. A batch, a transaction or a record counts once, however often it is read.
    WholeLogs(Reader),
    Batches(Reader),
    AbortedTransactions(Reader),
    LargeRecords(Reader),
    CleanedRecords,
    /// Offset commits that were read back.
    Commits,
    TransactionalCommits,
    /// Archived objects that each reader has read, because their records had left the disks.
    Objects,
    Tokens,
    // What the operator has done.
    SettingsChanges,
    Trims,
    Backups,
    Drills,
    Disasters,
    Recreations,
    Reassignments,
    Replacements,
    Rehearsals,
    /// Starts of a machine that was recovered and replaced.
    LateBoots,
    Upgrades,
    ArchiveReplacements,
    /// Parts of the model's logs that a flood has put in shared files.
    Spans,
    Kills,
    KillsOfAll,
    Pauses,
    WrongClocks,
    FullDisks,
    HungDisks,
    ArchiveOutages,
    StaleStores,
    StalledConsumers,
    Clones,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Counts(BTreeMap<Count, usize>);

impl Counts {
    pub(super) fn add(&mut self, count: Count, number: usize) {
        *self.0.entry(count).or_default() += number;
    }

    fn get(&self, count: Count) -> usize {
        self.0.get(&count).copied().unwrap_or(0)
    }

    /// The actions that the operator has yet to take.
    pub(super) fn missing_actions(&self, mix: &Mix) -> Vec<Count> {
        self.missing_of([
            (Count::SettingsChanges, true),
            (Count::Trims, true),
            (Count::StalledConsumers, true),
            (Count::Backups, mix.backups),
            (Count::Drills, mix.backups && !mix.disaster),
            (Count::Disasters, mix.disaster),
            (Count::Recreations, mix.recreations),
            (Count::Replacements, mix.member_changes),
            (Count::Rehearsals, mix.outsiders),
            (Count::Upgrades, mix.upgrade.is_some()),
            // The disks that can be filled are too small for a flood.
            (Count::Spans, mix.sharing && !mix.full_disks),
            (Count::Kills, mix.kills),
            (Count::Pauses, mix.pauses),
            (Count::WrongClocks, mix.wrong_clocks),
            (Count::FullDisks, mix.full_disks),
            (Count::ArchiveOutages, mix.tiering),
            (Count::StaleStores, mix.tiering),
        ])
    }

    /// All that the mix has drawn, and that was not exercised.
    pub(super) fn missing(&self, mix: &Mix) -> Vec<Count> {
        let mut missing = self.missing_of([
            (Count::CleanedRecords, true),
            (Count::Commits, mix.groups),
            (Count::TransactionalCommits, mix.offsets),
            (Count::Objects, mix.tiering),
            (Count::Tokens, mix.leases),
        ]);
        let member = mix.groups.then_some(Reader::Member);
        for reader in [Reader::Native, Reader::Consumer].into_iter().chain(member) {
            for (count, min) in
                [(Count::WholeLogs(reader), LOGS.len()), (Count::Batches(reader), BATCH_COUNT_MIN)]
            {
                missing.extend((self.get(count) < min).then_some(count));
            }
            missing.extend(self.missing_of([
                (Count::AbortedTransactions(reader), mix.transactions),
                (Count::LargeRecords(reader), mix.large),
            ]));
        }
        missing.extend(self.missing_actions(mix));
        missing
    }

    fn missing_of<const N: usize>(&self, drawn: [(Count, bool); N]) -> Vec<Count> {
        let missing = drawn.into_iter().filter(|it| it.1 && self.get(it.0) == 0);
        missing.map(|it| it.0).collect()
    }
}

impl std::fmt::Display for Counts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let all = self.0.iter().map(|(count, it)| format!("{count:?} {it}"));
        f.write_str(&Vec::from_iter(all).join(", "))
    }
}
