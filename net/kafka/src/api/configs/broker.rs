//! The settings of one broker. Only the replication throttle can be changed here: it takes the place of the
//! cluster's rate limit for moves.

use kafka_protocol::messages::describe_configs_response::DescribeConfigsResourceResult as Entry;
use ringwood_core::topology::TopicDefault;
use ringwood_net::client::admin::Change;

use super::{built_in_synonym, entry};
use crate::cluster::Cluster;
use crate::cluster::survey::broker_id;
use crate::coordinator::{SESSION_TIMEOUTS, heartbeat_interval};
use crate::options::Options;
use crate::security::access::User;
use crate::topic::names::OFFSETS_TOPIC;
use crate::topic::settings::{self, Kind, Settings};
use crate::wire::request::Edit;
use crate::wire::{Code, Error};

const SOURCE_BROKER: i8 = 2;
const RATES: [&str; 2] =
    ["follower.replication.throttled.rate", "leader.replication.throttled.rate"];
/// Kafka's tool resets it together with the others.
const DIRECTORY_RATE: &str = "replica.alter.log.dirs.io.max.bytes.per.second";
const INT: Kind = Kind::Int(0, 0);
const LONG: Kind = Kind::Long(0);

/// Topic settings, each with the broker setting that is its default.
const TOPIC_DEFAULTS: &[(&str, &str)] = &[
    ("cleanup.policy", "log.cleanup.policy"),
    ("compression.type", "compression.type"),
    ("delete.retention.ms", "log.cleaner.delete.retention.ms"),
    ("max.compaction.lag.ms", "log.cleaner.max.compaction.lag.ms"),
    ("message.timestamp.after.max.ms", "log.message.timestamp.after.max.ms"),
    ("message.timestamp.before.max.ms", "log.message.timestamp.before.max.ms"),
    ("message.timestamp.type", "log.message.timestamp.type"),
    ("min.cleanable.dirty.ratio", "log.cleaner.min.cleanable.ratio"),
    ("min.compaction.lag.ms", "log.cleaner.min.compaction.lag.ms"),
    ("min.insync.replicas", "min.insync.replicas"),
    ("retention.bytes", "log.retention.bytes"),
    ("retention.ms", "log.retention.ms"),
    ("unclean.leader.election.enable", "unclean.leader.election.enable"),
];

/// The broker setting that is the default of a topic's setting, or else that setting itself.
pub(super) fn name_of_default(name: &str) -> &str {
    match TOPIC_DEFAULTS.iter().find(|(of_topic, _)| *of_topic == name) {
        Some((_, of_broker)) => of_broker,
        None if name == settings::MESSAGE_BYTES => TopicDefault::MessageBytes.name(),
        None => name,
    }
}

pub(super) fn unchangeable() -> Error {
    let cause = "only the settings of topics, the defaults for new topics (--entity-default) and the \
                 replication throttle of one broker can be changed; the others are flags of `ringwood serve`";
    Error::new(Code::InvalidRequest, cause)
}

/// The rate limit that these edits set or lift; `None` if they leave it alone.
fn rate_of(edits: &[Edit]) -> Result<Option<Option<u64>>, Error> {
    let invalid = |cause: &str| Error::new(Code::InvalidConfig, cause);
    let mut limit = None;
    for edit in edits {
        let rate = match (edit.name.as_str(), edit.operation, &edit.value) {
            (DIRECTORY_RATE, 1, _) => continue,
            (name, ..) if !RATES.contains(&name) => return Err(unchangeable()),
            (_, 1, _) => None,
            (_, operation, value) => {
                let value = value.as_ref().filter(|_| operation == 0);
                let rate = value.and_then(|it| it.trim().parse().ok());
                Some(rate.ok_or_else(|| invalid("a throttle is a number of bytes per second"))?)
            }
        };
        if *limit.get_or_insert(rate) != rate {
            return Err(invalid(
                "leaders and followers have one throttle, so the rates must be equal",
            ));
        }
    }
    Ok(limit)
}

/// Each listener has its own flags, and does not know those of the others.
fn check_own_id(cluster: &Cluster, name: &str) -> Result<String, Error> {
    let id = broker_id(cluster.node()).0.to_string();
    let cause = format!("this is broker {id}; send the request to broker {name:.100}");
    (name == id).then_some(id).ok_or(Error::new(Code::InvalidRequest, cause))
}

pub(super) fn broker_entries(
    cluster: &Cluster,
    options: &Options,
    user: &User,
    name: &str,
) -> Result<Vec<Entry>, Error> {
    let (id, it, topology) = (check_own_id(cluster, name)?, options, cluster.topology());
    let port = &user.port;
    let protocol = port.server_config(user.security()).map_or("PLAINTEXT", |_| "SSL");
    let millis = |time: std::time::Duration| time.as_millis().to_string();
    let retention = it.offset_retention;
    let retention = retention.map_or(i32::MAX as u64, |it| it.as_secs().div_ceil(60));
    let replicas = cluster.planner().default_replicas();
    let groups = cluster.viewed_log(OFFSETS_TOPIC).and_then(|it| topology.logs.get(&it));
    let group_replicas = groups.map_or(replicas, |it| it.voters.len()).to_string();
    #[rustfmt::skip]
        let own = [
            ("advertised.listeners", format!("{protocol}://{}", port.advertised()), Kind::Text),
            ("auto.create.topics.enable", it.auto_create.to_string(), Kind::Boolean),
            ("broker.id", id.clone(), INT),
            ("default.replication.factor", replicas.to_string(), INT),
            ("delete.topic.enable", "true".into(), Kind::Boolean),
            ("group.consumer.heartbeat.interval.ms", millis(heartbeat_interval(it.session_timeout, 0)), INT),
            ("group.consumer.session.timeout.ms", millis(it.session_timeout), INT),
            ("group.initial.rebalance.delay.ms", millis(it.initial_rebalance_delay), INT),
            ("group.max.session.timeout.ms", millis(*SESSION_TIMEOUTS.end()), INT),
            ("group.min.session.timeout.ms", millis(*SESSION_TIMEOUTS.start()), INT),
            ("listeners", format!("{protocol}://{}", port.address), Kind::Text),
            ("log.dir", cluster.directory().into(), Kind::Text),
            ("log.dirs", cluster.directory().into(), Kind::Text),
            ("log.retention.hours", "-1".into(), INT),
            ("log.retention.minutes", "-1".into(), INT),
            ("message.max.bytes", settings::BATCH_SIZE_MAX.to_string(), INT),
            ("node.id", id, INT),
            ("num.partitions", it.partitions.to_string(), INT),
            ("offsets.retention.minutes", retention.to_string(), INT),
            ("offsets.topic.num.partitions", "1".into(), INT),
            ("offsets.topic.replication.factor", group_replicas.clone(), INT),
            ("transaction.max.timeout.ms", millis(it.transaction_timeout_max), INT),
            ("transaction.state.log.replication.factor", group_replicas, INT),
        ];
    let (unset, in_sync_min) = (Settings::new(), settings::in_sync_min(replicas, false));
    let defaults =
        settings::with_defaults(&unset, in_sync_min).filter_map(|(name, value, kind)| {
            Some((TOPIC_DEFAULTS.iter().find(|it| it.0 == name)?.1, value, kind))
        });
    let is_overridden = |name: &str| {
        TopicDefault::named(name).is_some_and(|it| topology.topic_defaults.get(it).is_some())
    };
    let (hidden, fixed): (Vec<_>, Vec<_>) =
        own.into_iter().chain(defaults).partition(|(name, ..)| is_overridden(name));
    let fixed = fixed.into_iter().map(|(name, value, kind)| {
        entry(name, &value, kind).with_read_only(TopicDefault::named(name).is_none())
    });
    let shared = super::defaults::entries(topology.topic_defaults).map(|entry| {
        let built_in = hidden.iter().filter(|(name, ..)| *name == entry.name.as_str());
        let synonyms = built_in.map(|(name, value, _)| built_in_synonym(name, value));
        let synonyms = synonyms.collect();
        entry.with_synonyms(synonyms)
    });
    let rates = topology.move_rate_limit.into_iter().flat_map(|rate| {
        RATES.map(|name| entry(name, &rate.to_string(), LONG).with_config_source(SOURCE_BROKER))
    });
    Ok(fixed.chain(shared).chain(rates).collect())
}

pub(super) async fn throttle(
    cluster: &Cluster,
    user: &User,
    name: &str,
    edits: &[Edit],
    is_dry_run: bool,
) -> Result<(), Error> {
    check_own_id(cluster, name)?;
    match rate_of(edits)?.filter(|it| *it != cluster.topology().move_rate_limit) {
        Some(rate) => cluster.change(user, &Change::ThrottleMoves(rate), is_dry_run).await,
        None => Ok(()),
    }
}
