//! The reference model: what was sent, and the documented rules by which a record may disappear.
//!
//! A record's timestamp identifies it. Its offset becomes known with its acknowledgement, or when a
//! reader sees it first. A check that fails panics.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::coverage::{Count, Reader};
use super::data::Record;
use super::settings::{Period, Settings};

/// A node acts on a change of settings within this time after its command has returned.
const SETTINGS_DELAY: Duration = Duration::from_secs(3);
/// The headers of a batch's block, and the blocks that open and end its transaction.
const BATCH_OVERHEAD: usize = 500;
/// The blocks of elections and trims, which count toward a size limit.
const LOG_OVERHEAD: u64 = 16 << 10;
/// A record's timestamp is the number of its batch times this, plus its position in the batch.
const TIME_SCALE: usize = 10_000;

/// Records that were sent together, to a log of this name.
#[derive(Debug)]
pub(super) struct Batch {
    pub(super) number: usize,
    pub(super) log: String,
    pub(super) records: Vec<Record>,
    transaction: Option<usize>,
    sent_at: Instant,
}

/// A record as a reader got it.
pub(super) struct Read {
    pub(super) offset: u64,
    pub(super) timestamp: i64,
    pub(super) key: Option<Bytes>,
    pub(super) value: Option<Bytes>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Transaction {
    pub(super) may_commit: bool,
    pub(super) may_abort: bool,
    /// When its commit was acknowledged.
    pub(super) committed_at: Option<Instant>,
    /// A reader got one of its records, or missed one for no other reason.
    is_seen: bool,
    is_missed: bool,
}

/// A record at its offset.
#[derive(Clone, Debug)]
pub(super) struct Placed {
    batch: Arc<Batch>,
    pub(super) record: Record,
    /// It takes at most this many bytes on disk.
    pub(super) size_max: u64,
    acknowledged_at: Option<Instant>,
    /// When the latest read that returned it began.
    seen_at: Instant,
    /// When a reader first found that compaction had removed it.
    cleaned_at: Option<Instant>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Log {
    pub(super) records: BTreeMap<u64, Placed>,
    by_key: BTreeMap<u32, BTreeSet<u64>>,
    /// The first offset of each batch, by its number.
    bases: BTreeMap<usize, u64>,
    pub(super) periods: Vec<Period>,
    /// A trim to this offset was asked for.
    pub(super) trimmed_to: u64,
    /// Its end at the last restore.
    pub(super) restored_end: u64,
    /// The highest start that was found to be allowed.
    start: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Reference {
    pub(super) logs: BTreeMap<String, Log>,
    pub(super) transactions: Vec<Transaction>,
    /// With the bytes that each takes as it is sent.
    batches: Vec<(Arc<Batch>, usize)>,
    /// The batches without an acknowledgement. They may be stored at any time.
    pending: BTreeSet<usize>,
    /// The batches that were pending when the operator interrupted appends.
    interrupted: BTreeSet<usize>,
    /// The operator is changing members, which can interrupt an append at any moment.
    changes_members: bool,
    /// What readers have checked, with the numbers of the batches and transactions and the timestamps of the records.
    pub(super) checked: BTreeSet<(Count, usize)>,
}

impl Batch {
    pub(super) fn timestamp(&self, position: usize) -> i64 {
        (self.number * TIME_SCALE + position) as i64
    }

    pub(super) fn size(&self) -> usize {
        self.records.iter().map(Record::size).sum()
    }
}

impl Log {
    pub(super) fn new(settings: Settings) -> Self {
        Self { periods: vec![Period::new(settings, Instant::now())], ..Self::default() }
    }

    pub(super) fn settings(&self) -> Settings {
        self.periods.last().unwrap().settings
    }

    /// Call it before the command.
    pub(super) fn begin_change(&mut self, settings: Settings) {
        let ages_from = self.periods.last().unwrap().ages_from;
        self.periods.push(Period::new(settings, ages_from));
    }

    /// Call it once the command has succeeded.
    pub(super) fn finish_change(&mut self) {
        for period in self.periods.iter_mut().rev().skip(1) {
            period.until.get_or_insert(Instant::now() + SETTINGS_DELAY);
        }
    }

    /// The offset after the last record whose offset is known.
    pub(super) fn end(&self) -> u64 {
        self.records.last_key_value().map_or(0, |it| it.0 + 1)
    }
}

impl Reference {
    pub(super) fn log(&mut self, name: &str) -> &mut Log {
        self.logs.get_mut(name).unwrap()
    }

    /// Call it before the batch is sent.
    pub(super) fn send(
        &mut self,
        log: &str,
        records: Vec<Record>,
        transaction: Option<usize>,
    ) -> Arc<Batch> {
        let batch = Arc::new(Batch {
            number: self.batches.len(),
            log: log.into(),
            records,
            transaction,
            sent_at: Instant::now(),
        });
        self.pending.insert(batch.number);
        if self.changes_members {
            self.interrupt();
        }
        self.batches.push((Arc::clone(&batch), batch.size()));
        batch
    }

    /// Call it before a trim, or before a node stops answering.
    pub(super) fn interrupt(&mut self) {
        self.interrupted.extend(&self.pending);
    }

    pub(super) fn set_changes_members(&mut self, changes_members: bool) {
        self.changes_members = changes_members;
        self.interrupt();
    }

    /// How often a batch may count toward a size limit. An interrupted large append leaves abandoned fragments.
    fn copy_count(&self, batch: &Batch) -> u64 {
        let is_large = || batch.records.iter().any(Record::is_large);
        if self.interrupted.contains(&batch.number) && is_large() { 2 } else { 1 }
    }

    /// The batch is sent compressed. Compaction may keep it a little larger.
    pub(super) fn set_compressed_size(&mut self, batch: &Batch, size: usize) {
        self.batches[batch.number].1 = size + size / 4 + 16 * batch.records.len();
    }

    pub(super) fn acknowledge(&mut self, batch: &Batch, base: u64) {
        self.place(batch.number, base);
        self.pending.remove(&batch.number);
        let offsets = base..base + batch.records.len() as u64;
        for (_, it) in self.log(&batch.log).records.range_mut(offsets) {
            it.acknowledged_at = Some(Instant::now());
        }
    }

    fn place(&mut self, number: usize, base: u64) {
        let (batch, size) = self.batches[number].clone();
        let (name, plain_size) = (&batch.log, batch.size());
        let log = self.log(name);
        if let Some(known) = log.bases.insert(number, base) {
            return assert_eq!(known, base, "{name}: batch {number} is at two offsets");
        }
        for (offset, record) in (base..).zip(&batch.records) {
            let share = ((size + BATCH_OVERHEAD) * record.size()).div_ceil(plain_size);
            let placed = Placed {
                batch: Arc::clone(&batch),
                record: *record,
                size_max: share.max(record.noise + 16) as u64,
                acknowledged_at: None,
                seen_at: batch.sent_at,
                cleaned_at: None,
            };
            let other = log.records.insert(offset, placed);
            assert!(other.is_none(), "{name}: two records have offset {offset}");
            log.by_key.entry(record.key).or_default().insert(offset);
        }
    }

    /// Checks the records that a committed-only reader got for these offsets, in a read that began at `began`.
    pub(super) fn check_read(
        &mut self,
        reader: Reader,
        name: &str,
        offsets: Range<u64>,
        read: &[Read],
        began: Instant,
    ) {
        assert!(read.is_sorted_by(|a, b| a.offset < b.offset), "{name}: records are out of order");
        for it in read {
            let (offset, time) = (it.offset, it.timestamp as usize);
            let (batch, position) = (&self.batches[time / TIME_SCALE].0, time % TIME_SCALE);
            let (record, transaction) = (batch.records[position], batch.transaction);
            assert!(
                offsets.contains(&offset)
                    && batch.log == name
                    && it.key == Some(record.key())
                    && it.value == record.value(),
                "{name}: offset {offset} is not the record that was sent"
            );
            self.checked.insert((Count::Batches(reader), batch.number));
            if record.is_large() {
                self.checked.insert((Count::LargeRecords(reader), time));
            }
            self.place(batch.number, offset - position as u64);
            let placed = self.log(name).records.get_mut(&offset).unwrap();
            placed.seen_at = placed.seen_at.max(began);
            if let Some(transaction) = transaction.map(|it| &mut self.transactions[it]) {
                transaction.is_seen = true;
                assert!(
                    transaction.may_commit,
                    "{name}: offset {offset} was read, but not committed"
                );
                assert!(
                    !transaction.is_missed,
                    "{name}: offset {offset} is part of a torn transaction"
                );
            }
        }
        let known = self.logs[name].records.range(offsets);
        let is_missing = |it: &u64| read.binary_search_by_key(it, |it| it.offset).is_err();
        let missing = known.filter(|it| it.1.cleaned_at.is_none()).map(|it| *it.0);
        for offset in Vec::from_iter(missing.filter(is_missing)) {
            let placed = &self.logs[name].records[&offset];
            if let Some(number) = placed.batch.transaction.filter(|_| self.is_aborted(placed)) {
                self.checked.insert((Count::AbortedTransactions(reader), number));
            } else if self.may_be_cleaned(name, offset) {
                let position = offset - self.logs[name].bases[&placed.batch.number];
                let time = placed.batch.timestamp(position as usize);
                self.checked.insert((Count::CleanedRecords, time as usize));
                self.log(name).records.get_mut(&offset).unwrap().cleaned_at = Some(Instant::now());
            } else {
                self.check_absent(name, offset, "is missing");
            }
        }
    }

    /// Only an abort can explain that a record is not there.
    fn check_absent(&mut self, name: &str, offset: u64, what: &str) {
        let (log, placed) = (&self.logs[name], &self.logs[name].records[&offset]);
        match placed.batch.transaction.map(|it| &mut self.transactions[it]) {
            Some(it) if it.is_seen && it.may_abort => {
                panic!("{name}: offset {offset} {what}, which tears its transaction")
            }
            Some(it) if it.may_abort => it.is_missed = true,
            _ => panic!(
                "{name}: offset {offset} {what}, and no rule allows that: {:?}, sent {:.1?} ago, with {:?}",
                placed.record,
                placed.batch.sent_at.elapsed(),
                log.settings(),
            ),
        }
    }

    pub(super) fn is_aborted(&self, placed: &Placed) -> bool {
        let transaction = placed.batch.transaction.map(|it| self.transactions[it]);
        transaction.is_some_and(|it| it.is_missed || it.may_abort && !it.may_commit)
    }

    fn pending<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a (Arc<Batch>, usize)> {
        let all = self.pending.iter().map(|it| &self.batches[*it]);
        all.filter(move |it| it.0.log == name && !self.logs[name].bases.contains_key(&it.0.number))
    }

    /// A later record of the key, or the age of a tombstone, lets compaction remove a record.
    fn may_be_cleaned(&self, name: &str, offset: u64) -> bool {
        let (log, placed) = (&self.logs[name], &self.logs[name].records[&offset]);
        let (key, sent_at) = (placed.record.key, placed.batch.sent_at);
        let has_aged = |sent_at, age: fn(&Settings) -> u64| {
            let mut periods = log.periods.iter().filter(|it| it.settings.compacts);
            periods.any(|it| it.has_aged(sent_at, age(&it.settings)))
        };
        let later = log.by_key[&key].range(offset + 1..);
        let pending = self.pending(name).map(|it| &it.0);
        let mut replacing = later
            .map(|it| &log.records[it].batch)
            .chain(pending.filter(|it| it.records.iter().any(|it| it.key == key)));
        let may_count =
            |it: usize| self.transactions[it].may_commit && !self.transactions[it].is_missed;
        placed.record.is_tombstone() && has_aged(sent_at, |it| it.tombstone_age)
            || replacing.any(|it| {
                it.transaction.is_none_or(may_count) && has_aged(it.sent_at, |it| it.lag_min)
            })
    }

    /// Checks that a trim, or a limit of age or size, allows a log to start here.
    pub(super) fn check_start(&mut self, name: &str, start: u64) {
        let log = &self.logs[name];
        let from = log.start.max(log.trimmed_to).min(start);
        let newest = log.records.range(from..start).rev().find(|(offset, it)| {
            it.cleaned_at.is_none() && !self.is_aborted(it) && !self.may_be_cleaned(name, **offset)
        });
        if let Some((offset, placed)) = newest {
            // Records that were gone while this one was still there cannot have pushed it out.
            let later = log.records.range(offset + 1..).map(|it| it.1);
            let later = later.filter(|it| it.cleaned_at.is_none_or(|at| at >= placed.seen_at));
            let pending = self
                .pending(name)
                .map(|it| self.copy_count(&it.0) * (it.1 + BATCH_OVERHEAD) as u64);
            let later =
                later.map(|it| (it.batch.sent_at, self.copy_count(&it.batch) * it.size_max));
            let later = Vec::from_iter(later);
            let other_size = LOG_OVERHEAD + pending.sum::<u64>();
            let size_at = |time| {
                other_size + later.iter().filter(|it| it.0 <= time).map(|it| it.1).sum::<u64>()
            };
            let allows = |it: &Period| {
                it.settings.age_limit().is_some_and(|age| it.has_aged(placed.batch.sent_at, age))
                    || it.settings.size_limit().is_some_and(|size| size_at(it.end()) >= size)
            };
            assert!(
                log.periods.iter().any(allows),
                "{name} starts at {start}, and no rule allows that: offset {offset} was sent {:.1?} ago, \
                 at most {} bytes follow it, and the log has {:?}",
                placed.batch.sent_at.elapsed(),
                size_at(Instant::now()),
                log.settings(),
            );
        }
        self.log(name).start = self.logs[name].start.max(start);
    }

    /// Turns into the model of a cluster that was just restored, with these ends, from a backup that ran at `time`.
    pub(super) fn restore(
        &mut self,
        time: Range<Instant>,
        restored_at: Instant,
        ends: &BTreeMap<String, u64>,
    ) {
        for it in &mut self.transactions {
            let is_whole = it.committed_at.is_some_and(|at| at < time.start);
            (it.may_abort, it.is_seen, it.is_missed) = (!is_whole, false, false);
        }
        for (name, end) in ends {
            for offset in Vec::from_iter(self.logs[name].records.range(end..).map(|it| *it.0)) {
                let placed = &self.logs[name].records[&offset];
                if placed.batch.transaction.is_some()
                    || placed.acknowledged_at.is_some_and(|at| at < time.start)
                {
                    self.check_absent(name, offset, "is beyond the restored end");
                }
            }
            let log = self.log(name);
            for (offset, placed) in log.records.split_off(end) {
                log.by_key.get_mut(&placed.record.key).unwrap().remove(&offset);
                let base = log.bases.remove(&placed.batch.number);
                assert!(base.is_none_or(|it| it >= *end), "{name}: the restore has split a batch");
            }
            log.records.values_mut().for_each(|it| it.cleaned_at = None);
            let restored = log.periods.iter().filter(|it| it.end() >= time.start);
            let restored = Vec::from_iter(restored.map(|it| Period::new(it.settings, restored_at)));
            for period in &mut log.periods {
                period.until = Some(period.end().min(time.end));
            }
            log.periods.extend(restored);
            (log.start, log.trimmed_to, log.restored_end) = (0, log.trimmed_to.min(*end), *end);
        }
    }
}
