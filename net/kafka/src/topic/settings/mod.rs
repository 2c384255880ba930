//! Kafka's topic settings: their defaults, their valid values, and what Ringwood does for them.
//!
//! The catalog stores them as text with the topic's first partition. Retention and compaction are
//! also properties of each log, which a recovery can lift, so they are read back from there.

pub(crate) mod defaults;
pub(crate) mod tiering;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ringwood_core::limits::{LARGE_PLAIN_SIZE_MAX, LARGE_RECORD_SIZE_MAX, RECORD_SIZE_MAX};
use ringwood_core::log::block::batch::SIZE_MAX;
use ringwood_core::topology::{Compaction, Log, Retention, Tiering, replication_factor};
use ringwood_net::client::Message;
use ringwood_net::client::admin::LogOptions;

use self::Kind::{Boolean, Choice, Int, Long, Policy, Ratio, Replicas, Text};
use crate::wire::request::Edit;
use crate::wire::{Code, Error};

/// The settings that differ from their defaults, or that were set to them, and the copied [`defaults`].
pub(crate) type Settings = BTreeMap<String, String>;

pub(crate) const CLEANUP_POLICY: &str = "cleanup.policy";
const DELETE_RETENTION_MS: &str = "delete.retention.ms";
const DIRTY_RATIO: &str = "min.cleanable.dirty.ratio";
const LAG_MAX_MS: &str = "max.compaction.lag.ms";
const LAG_MIN_MS: &str = "min.compaction.lag.ms";
const RETENTION_MS: &str = "retention.ms";
const RETENTION_BYTES: &str = "retention.bytes";
pub(crate) const MIN_INSYNC_REPLICAS: &str = "min.insync.replicas";
pub(crate) const MESSAGE_BYTES: &str = "max.message.bytes";
/// Kafka's default limit for a batch.
pub(crate) const BATCH_SIZE_MAX: usize = 1_048_588;
const NEVER: &str = "9223372036854775807";
const VALUE_SIZE_MAX: usize = 1024;

#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Boolean,
    /// The lowest and highest value.
    Int(i32, i32),
    /// The lowest value.
    Long(i64),
    Ratio,
    Choice(&'static [&'static str]),
    Text,
    /// The list `cleanup.policy`.
    Policy,
    /// A list of `PARTITION:BROKER`, or `*`.
    Replicas,
}

/// The name, the default and the values of each setting. Those without a default were removed in
/// Kafka 4, and are described only if they are set.
const ALL: &[(&str, Option<&str>, Kind)] = &[
    (CLEANUP_POLICY, Some("delete"), Policy),
    ("compression.gzip.level", Some("-1"), Int(-1, 9)),
    ("compression.lz4.level", Some("9"), Int(1, 17)),
    (
        "compression.type",
        Some("producer"),
        Choice(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]),
    ),
    ("compression.zstd.level", Some("3"), Int(-131_072, 22)),
    (DELETE_RETENTION_MS, Some("86400000"), Long(0)),
    ("errors.deadletterqueue.group.enable", Some("false"), Boolean),
    ("file.delete.delay.ms", Some("60000"), Long(0)),
    ("flush.messages", Some(NEVER), Long(1)),
    ("flush.ms", Some(NEVER), Long(0)),
    ("follower.replication.throttled.replicas", Some(""), Replicas),
    ("index.interval.bytes", Some("4096"), Int(0, i32::MAX)),
    ("leader.replication.throttled.replicas", Some(""), Replicas),
    (tiering::LOCAL_BYTES, Some("-2"), Long(-2)),
    (tiering::LOCAL_MS, Some("-2"), Long(-2)),
    (LAG_MAX_MS, Some(NEVER), Long(1)),
    ("max.decompressed.message.bytes", Some("2147483639"), Int(1, 2_147_483_639)),
    (MESSAGE_BYTES, Some("1048588"), Int(0, LARGE_RECORD_SIZE_MAX as i32)),
    ("message.downconversion.enable", None, Boolean),
    ("message.format.version", None, Text),
    ("message.timestamp.after.max.ms", Some(NEVER), Long(0)),
    ("message.timestamp.before.max.ms", Some(NEVER), Long(0)),
    ("message.timestamp.difference.max.ms", None, Long(0)),
    ("message.timestamp.type", Some("CreateTime"), Choice(&["CreateTime", "LogAppendTime"])),
    (DIRTY_RATIO, Some("0.5"), Ratio),
    (LAG_MIN_MS, Some("0"), Long(0)),
    (MIN_INSYNC_REPLICAS, Some("1"), Int(1, i32::MAX)),
    ("preallocate", Some("false"), Boolean),
    ("remote.copy.lag.bytes", Some("-1"), Long(-1)),
    ("remote.copy.lag.ms", Some("0"), Long(-1)),
    (tiering::COPY_DISABLE, Some("false"), Boolean),
    ("remote.log.delete.on.disable", Some("false"), Boolean),
    (tiering::ENABLE, Some("false"), Boolean),
    (RETENTION_BYTES, Some("-1"), Long(i64::MIN)),
    (RETENTION_MS, Some("-1"), Long(-1)),
    // The lowest value is that of Kafka 3.
    ("segment.bytes", Some("1073741824"), Int(14, i32::MAX)),
    ("segment.index.bytes", Some("10485760"), Int(4, i32::MAX)),
    ("segment.jitter.ms", Some("0"), Long(0)),
    ("segment.ms", Some("604800000"), Long(1)),
    ("unclean.leader.election.enable", Some("false"), Boolean),
];

impl Kind {
    /// Its type in DescribeConfigs.
    pub(crate) fn code(self) -> i8 {
        match self {
            Boolean => 1,
            Choice(_) | Text => 2,
            Int(..) => 3,
            Long(_) => 5,
            Ratio => 6,
            Policy | Replicas => 7,
        }
    }

    /// The value in its usual form, or what it must be.
    fn normalise(self, value: &str) -> Result<String, String> {
        let value = value.trim();
        let number = |min: i64, max: i64| match value.parse::<i64>() {
            Ok(number) if (min..=max).contains(&number) => Ok(number.to_string()),
            _ => Err(format!("must be a whole number from {min} to {max}")),
        };
        let is_replica = |it: &str| {
            let ids = it.split_once(':');
            ids.is_some_and(|(partition, broker)| {
                partition.parse::<u32>().and(broker.parse::<u32>()).is_ok()
            })
        };
        match self {
            // Kafka's tool lists all replicas that it moves. The catalog limits their size.
            _ if value.len() > VALUE_SIZE_MAX && !matches!(self, Replicas) => {
                Err(format!("must be at most {VALUE_SIZE_MAX} bytes"))
            }
            Int(min, max) => number(min.into(), max.into()),
            Long(min) => number(min, i64::MAX),
            Boolean => Choice(&["true", "false"]).normalise(&value.to_lowercase()),
            Ratio => match value.parse::<f64>() {
                Ok(ratio @ 0.0..=1.0) => Ok(format!("{ratio:?}")),
                _ => Err("must be a number from 0 to 1".into()),
            },
            Choice(choices) if !choices.contains(&value) => {
                Err(format!("must be one of {}", choices.join(", ")))
            }
            Choice(_) | Text => Ok(value.into()),
            Policy if items(value).all(|it| it == "compact" || it == "delete") => {
                let mut seen = BTreeSet::new();
                Ok(Vec::from_iter(items(value).filter(|it| seen.insert(*it))).join(","))
            }
            Policy => Err("must be a list of compact and delete".into()),
            Replicas if value == "*" || items(value).all(is_replica) => {
                Ok(Vec::from_iter(items(value)).join(","))
            }
            Replicas => Err("must be *, or a list of PARTITION:BROKER".into()),
        }
    }
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|it| !it.is_empty())
}

/// The value of a numeric setting, unless it is unset or negative.
fn number(settings: &Settings, name: &str) -> Option<u64> {
    defaults::value(settings, name)?.parse().ok()
}

fn ratio(settings: &Settings) -> Option<f64> {
    settings.get(DIRTY_RATIO)?.parse().ok()
}

/// Whether `cleanup.policy` has `compact`, and whether it has `delete`.
fn policy(settings: &Settings) -> (bool, bool) {
    let list = settings.get(CLEANUP_POLICY).map_or("delete", String::as_str);
    let has = |word| items(list).any(|it| it == word);
    (has("compact"), has("delete"))
}

pub(crate) fn only_compacts(settings: &Settings) -> bool {
    policy(settings) == (true, false)
}

/// How many of the replicas that clients see must be in sync, if a spare is too.
pub(crate) fn in_sync_min(voter_count: usize, has_spare: bool) -> usize {
    let hidden_count = voter_count - replication_factor(voter_count, has_spare);
    voter_count / 2 + 1 - hidden_count
}

/// The name, value and kind of all settings of a topic.
pub(crate) fn with_defaults(
    set: &Settings,
    in_sync_min: usize,
) -> impl Iterator<Item = (&'static str, String, Kind)> {
    ALL.iter().filter_map(move |&(name, default, kind)| {
        let value = match defaults::value(set, name) {
            Some(value) => value.clone(),
            None if name == MIN_INSYNC_REPLICAS => in_sync_min.to_string(),
            None => default?.into(),
        };
        Some((name, value, kind))
    })
}

/// The settings of the topic whose first partition this is.
pub(crate) fn of(log: &Log) -> Settings {
    reconcile(&log.settings, log.retention, log.compaction, log.record_size_max, log.tiering)
}

/// Corrects stored settings where a log's retention, compaction, size limit or tiering differs from them.
pub(crate) fn reconcile(
    settings: &Settings,
    retention: Option<Retention>,
    compaction: Compaction,
    record_size_max: Option<u64>,
    tiering: Tiering,
) -> Settings {
    let (mut settings, limits) = (settings.clone(), retention.unwrap_or_default());
    if record_size_max.is_some() {
        reconcile_number(&mut settings, MESSAGE_BYTES, record_size_max, 1);
    }
    let stored = policy(&settings);
    let compacts = compaction.is_on();
    let deletes =
        limits != Retention::default() || if compacts == stored.0 { stored.1 } else { !compacts };
    match (compacts, deletes) {
        policy if policy == stored => None,
        (true, true) => settings.insert(CLEANUP_POLICY.into(), "compact,delete".into()),
        (true, false) => settings.insert(CLEANUP_POLICY.into(), "compact".into()),
        (false, _) => settings.remove(CLEANUP_POLICY),
    };
    if ratio(&settings).map(|it| (it * 1e6).round() as u64) != compaction.dirty_ppm {
        settings.insert(DIRTY_RATIO.into(), format!("{:?}", compaction.dirty_ratio()));
    }
    let numbers = [
        (DELETE_RETENTION_MS, compaction.tombstone_ms, 1),
        (LAG_MIN_MS, compaction.lag_min_ms, 1),
        (LAG_MAX_MS, compaction.lag_max_ms, 1),
        (RETENTION_MS, limits.seconds, 1000),
        (RETENTION_BYTES, limits.bytes, 1),
    ];
    // Without `delete`, the retention settings are only stored.
    for (name, limit, unit) in numbers.into_iter().filter(|it| deletes || !is_retention(it.0)) {
        reconcile_number(&mut settings, name, limit, unit);
    }
    tiering::reconcile(&mut settings, tiering);
    settings
}

/// The log's `limit` counts in multiples of the setting's `unit`.
fn reconcile_number(settings: &mut Settings, name: &str, limit: Option<u64>, unit: u64) {
    if number(settings, name).map(|it| it.div_ceil(unit)) != limit {
        match limit.map(|it| it.saturating_mul(unit).min(i64::MAX as u64)) {
            Some(limit) => settings.insert(name.into(), limit.to_string()),
            None => settings.remove(name),
        };
        // A copied default must not take the place of the limit that the log has lost.
        if limit.is_none() && number(settings, name).is_some() {
            settings.insert(name.into(), "-1".into());
        }
    }
}

/// Refuses a value of the right kind that Kafka refuses, or that promises what Ringwood does not do.
fn check_value(name: &str, value: &str) -> Result<(), String> {
    match (name, value) {
        ("compression.gzip.level", "0") => Err("must be -1, or 1 to 9".into()),
        ("max.decompressed.message.bytes", _)
            if value.parse().is_ok_and(|size: usize| size < LARGE_PLAIN_SIZE_MAX) =>
        {
            Err(format!(
                "must be at least {LARGE_PLAIN_SIZE_MAX}, the fixed limit of a decompressed batch; leave it unset"
            ))
        }
        ("remote.log.delete.on.disable", "true") => Err(
            "must be false, because archived records stay when tiering is turned off; delete them by retention or a trim".into(),
        ),
        ("unclean.leader.election.enable", "true") => Err(
            "must be false, because only a majority elects a leader; without one, see 'ringwood recover --help'".into(),
        ),
        _ => Ok(()),
    }
}

/// Validates and applies edits.
pub(crate) fn edit(mut settings: Settings, edits: &[Edit]) -> Result<Settings, Error> {
    for Edit { name, operation, value } in edits {
        let invalid = |why: &str| Error::new(Code::InvalidConfig, format!("{name:.100} {why}"));
        let known = ALL.iter().find(|(known, ..)| known == name);
        let &(_, default, kind) = known.ok_or_else(|| invalid("is not a topic setting"))?;
        let value = match (operation, value, kind) {
            (0, None, _) | (1, ..) => {
                settings.remove(name);
                continue;
            }
            (0, Some(value), _) => value.clone(),
            (2 | 3, Some(value), Policy | Replicas) => {
                let old = settings.get(name).map(String::as_str).or(default).unwrap_or_default();
                let kept = items(old).filter(|old| !items(value).any(|it| it == *old));
                Vec::from_iter(kept.chain(items(value).filter(|_| *operation == 2))).join(",")
            }
            _ => return Err(invalid("can only be set or reset")),
        };
        let value = kind.normalise(&value).map_err(|why| invalid(&why))?;
        check_value(name, &value).map_err(|why| invalid(&why))?;
        settings.insert(name.clone(), value);
    }
    if number(&settings, LAG_MAX_MS).is_some_and(|max| number(&settings, LAG_MIN_MS) > Some(max)) {
        return Err(Error::new(
            Code::InvalidConfig,
            "min.compaction.lag.ms exceeds max.compaction.lag.ms",
        ));
    }
    Ok(settings)
}

/// What a change of settings does to each of the topic's logs. It sets what differs between `old` and `new`, and
/// what is `named`. The logs keep everything else, also where they differ from each other.
pub(crate) fn log_options(old: &Settings, new: &Settings, named: &[Edit]) -> LogOptions {
    let is_named = |name: &str| named.iter().any(|edit| edit.name == name);
    let ((compacted, deleted), (compacts, deletes)) = (policy(old), policy(new));
    let changed = |name: &str| {
        let applies = |deletes: bool| deletes || !is_retention(name);
        let value = defaults::value(new, name).filter(|_| applies(deletes));
        let differs = defaults::value(old, name).filter(|_| applies(deleted)) != value;
        let is_lifted = !applies(deletes) && (applies(deleted) || is_named(CLEANUP_POLICY));
        (differs || is_lifted || is_named(name)).then(|| value.and(number(new, name)))
    };
    let mut options = LogOptions::default();
    if compacts != compacted || is_named(CLEANUP_POLICY) {
        options = options.compact(compacts);
    }
    if let Some(millis) = changed(DELETE_RETENTION_MS) {
        options = options.retain_tombstones_for(millis.map(Duration::from_millis));
    }
    if let Some(millis) = changed(LAG_MIN_MS) {
        options = options.min_compaction_lag(millis.map(Duration::from_millis));
    }
    if let Some(millis) = changed(LAG_MAX_MS) {
        options = options.max_compaction_lag(millis.map(Duration::from_millis));
    }
    if changed(DIRTY_RATIO).is_some() {
        options = options.min_dirty_ratio(ratio(new));
    }
    if let Some(millis) = changed(RETENTION_MS) {
        options = options.retain_for(millis.map(Duration::from_millis));
    }
    if let Some(bytes) = changed(RETENTION_BYTES) {
        options = options.retain_size(bytes);
    }
    if let Some(bytes) = changed(MESSAGE_BYTES) {
        // Release 0.1.2 stored any value.
        let raised = bytes.filter(|it| *it > BATCH_SIZE_MAX as u64);
        options = options.max_record_size(raised.map(|it| it.min(LARGE_RECORD_SIZE_MAX as u64)));
    }
    if let Some(millis) = changed("segment.ms") {
        options = options.segment_time(millis.map(Duration::from_millis));
    }
    if let Some(bytes) = changed("segment.bytes") {
        options = options.segment_size(bytes);
    }
    tiering::log_options(options, old, new, is_named)
}

fn is_retention(name: &str) -> bool {
    name == RETENTION_MS || name == RETENTION_BYTES
}

/// The settings that apply to each batch.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rules {
    size_max: Option<u64>,
    /// The limit of the log, for native records.
    record_size_max: Option<u64>,
    pub(crate) has_append_times: bool,
    pub(crate) is_uncompressed: bool,
    needs_keys: bool,
    /// How far a timestamp may be before and after the present, in milliseconds.
    before_max: Option<u64>,
    after_max: Option<u64>,
}

impl Rules {
    /// The arguments are those of the topic's first partition.
    pub(crate) fn new(
        settings: &Settings,
        compaction: Compaction,
        record_size_max: Option<u64>,
    ) -> Self {
        let difference = number(settings, "message.timestamp.difference.max.ms");
        Self {
            size_max: record_size_max.or(number(settings, MESSAGE_BYTES)),
            record_size_max,
            has_append_times: settings
                .get("message.timestamp.type")
                .is_some_and(|it| it == "LogAppendTime"),
            is_uncompressed: settings
                .get("compression.type")
                .is_some_and(|it| it == "uncompressed"),
            needs_keys: compaction.is_on(),
            before_max: number(settings, "message.timestamp.before.max.ms").or(difference),
            after_max: number(settings, "message.timestamp.after.max.ms").or(difference),
        }
    }

    /// Checks a native record as a batch of its own, and gives it the timestamp that is due.
    pub fn admit(&self, message: &mut Message, now: i64) -> Result<(), Error> {
        let log_max = self.record_size_max.unwrap_or(RECORD_SIZE_MAX as u64);
        check_size(message.size(), log_max.min(self.size_max.unwrap_or(log_max)))?;
        self.check_record(message.key.is_some(), message.timestamp, now)?;
        let own = message.timestamp.filter(|_| !self.has_append_times);
        message.timestamp = own.or(Some(now));
        Ok(())
    }

    pub(crate) fn batch_size_max(&self) -> usize {
        self.size_max.map_or(SIZE_MAX, |size| size as usize)
    }

    /// Checks the size of a batch as it was sent.
    pub(crate) fn check_size(&self, size: usize) -> Result<(), Error> {
        check_size(size, self.batch_size_max() as u64)
    }

    /// Checks a record as its producer sent it.
    #[inline]
    pub(crate) fn check_record(
        &self,
        has_key: bool,
        timestamp: Option<i64>,
        now: i64,
    ) -> Result<(), Error> {
        if self.needs_keys && !has_key {
            let cause = "a compacted topic takes only records with a key";
            return Err(Error::new(Code::InvalidRecord, cause));
        }
        let time = timestamp.filter(|_| !self.has_append_times);
        let time = time.unwrap_or(now);
        let limit = if time < now { self.before_max } else { self.after_max };
        if limit.is_some_and(|limit| time.abs_diff(now) > limit) {
            return Err(Error::new(
                Code::InvalidTimestamp,
                format!("the timestamp {time} is too far from the broker's time, {now}"),
            ));
        }
        Ok(())
    }
}

fn check_size(size: usize, max: u64) -> Result<(), Error> {
    if size as u64 <= max {
        return Ok(());
    }
    let cause =
        format!("the batch has {size} bytes, and the topic's max.message.bytes allows {max}");
    Err(Error::new(Code::MessageTooLarge, cause))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_that_promises_what_is_not_done_is_refused_unless_it_is_only_stored() {
        for (name, refused, accepted) in [
            ("max.decompressed.message.bytes", "33554431", "33554432"),
            ("remote.log.delete.on.disable", "TRUE", "false"),
            ("unclean.leader.election.enable", "true", "false"),
        ] {
            let set = |value| edit(Settings::new(), &[Edit::new(name, Some(value))]);
            assert_eq!(set(refused).unwrap_err().0, Code::InvalidConfig);
            set(accepted).unwrap();
            let stored = Settings::from([(name.into(), refused.into())]);
            edit(stored, &[Edit::new("flush.ms", Some("1"))]).unwrap();
        }
    }

    #[test]
    fn a_named_setting_reaches_all_logs_although_the_first_has_it() {
        let set = Settings::from([(RETENTION_MS.into(), "1000".into())]);
        let options = |name| log_options(&set, &set, &[Edit::new(name, None)]);
        let unset = LogOptions::default();
        assert_eq!(options("flush.ms"), unset);
        assert_eq!(options(RETENTION_MS), unset.retain_for(Some(Duration::from_secs(1))));
        assert_eq!(options(RETENTION_BYTES), unset.retain_size(None));
        assert_eq!(options(CLEANUP_POLICY), unset.compact(false));
        assert_eq!(options(tiering::ENABLE), unset.tier(false));
    }

    #[test]
    fn defaults_are_valid_and_accepted_values_are_stable() {
        let mut random = fastrand::Rng::with_seed(1);
        let pieces =
            ["", " ", "-", "0", "1", "14", ".", ",", ":", "*", "e9", "TRUE", "delete", NEVER, "é"];
        for &(name, default, kind) in ALL {
            assert!(default.is_none_or(|it| kind.normalise(it).as_deref() == Ok(it)), "{name}");
            for _ in 0..500 {
                let value: String =
                    (0..random.u8(..5)).map(|_| random.choice(pieces).unwrap()).collect();
                if let Ok(normal) = kind.normalise(&value) {
                    assert_eq!(kind.normalise(&normal), Ok(normal), "{name}={value}");
                }
            }
        }
    }
}
