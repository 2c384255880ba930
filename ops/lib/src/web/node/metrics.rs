//! A node's Prometheus metrics. The logs, peers and consumer groups in labels are limited, so
//! the number of series stays below 2,500.

mod writer;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, prometheus_text};
use prometheus_client::metrics::MetricType::{Counter, Gauge};
use prometheus_client::registry::Registry;
use ringwood_core::catalog::Expiries;
use ringwood_core::fitness;
use ringwood_core::fitness::Duty;
use ringwood_core::frame::code::{ReplicaState, Stage, TimeoutReason};
use ringwood_core::gossip::State;
use ringwood_core::id::Nanos;
use ringwood_core::id::NodeId;
use ringwood_core::id::UnixSeconds;
use ringwood_core::shard::observe::Cause;
use ringwood_core::shard::observe::{ElectionCause, Histogram, Observation, PeerObservation};
use ringwood_core::shard::readiness;
use ringwood_core::topology::CATALOG;
use ringwood_kafka::Counters;
use ringwood_kafka::port::Method;
use ringwood_net::node::observe::{Compaction, NodeObservation};
use ringwood_net::security::self_check::Findings;

use super::consumers::Lags;
use writer::{Writer, seconds};

/// Peers with series of their own: the disconnected ones first, then those that lag most.
const PEER_COUNT_MAX: usize = 32;
/// Consumer groups with a series of their own: those that lag most.
const GROUP_COUNT_MAX: usize = 100;
/// Logs with a series of their own: the largest on the node, and those with most to compact.
const LOG_COUNT_MAX: usize = 50;
/// Logs that are named as depending on one rack. Each raises an alert.
const RISK_COUNT_MAX: usize = 10;

/// The data of one scrape.
#[derive(Debug)]
pub(super) struct Scrape {
    pub(super) id: NodeId,
    pub(super) name: String,
    pub(super) started_at: SystemTime,
    pub(super) node: NodeObservation,
    pub(super) consumers: Option<Lags>,
    pub(super) compaction: Compaction,
    pub(super) last_backup: u64,
    pub(super) rack_risks: Arc<Vec<(String, String)>>,
    pub(super) repair_count: u64,
    pub(super) outsider_count: usize,
    pub(super) healing_wait_count: usize,
    pub(super) lacks_revocations: bool,
    pub(super) revoked_count: usize,
    pub(super) kafka: Option<Arc<Counters>>,
    pub(super) certificates: Option<Expiries>,
    pub(super) findings: Findings,
    pub(super) is_certificate_refused: bool,
    pub(super) date: UnixSeconds,
}

impl Collector for Scrape {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let out = &mut Writer(encoder);
        self.process(out)?;
        self.traffic(out)?;
        self.elections(out)?;
        self.replicas(out)?;
        self.peers(out)?;
        self.storage(out)?;
        self.upkeep(out)?;
        self.archive(out)?;
        self.gossip(out)?;
        self.certificates(out)?;
        self.kafka(out)?;
        self.consumers(out)
    }
}

#[rustfmt::skip]
impl Scrape {
    pub(super) fn text(self) -> String {
        let (mut registry, mut text) = (Registry::default(), String::new());
        registry.register_collector(Box::new(self));
        prometheus_text::encode(&mut text, &registry).expect("writing to a string succeeds");
        text
    }

    fn shards(&self) -> impl Iterator<Item = &Observation> {
        self.node.shards.iter().map(|shard| &shard.state)
    }

    fn sum(&self, value: impl Fn(&Observation) -> u64) -> u64 {
        self.shards().map(value).sum()
    }

    fn histogram(&self, of: impl Fn(&Observation) -> Option<&Histogram>) -> Histogram {
        let mut sum = Histogram::default();
        self.shards().filter_map(of).for_each(|it| sum.add(it));
        sum
    }

    fn process(&self, out: &mut Writer<'_>) -> fmt::Result {
        let version = env!("CARGO_PKG_VERSION");
        let labels = [("cluster_name", &*self.node.cluster), ("node_name", &self.name), ("version", version)];
        out.info("node_info", "The node's identity and release.", &labels)?;
        let started = self.started_at.duration_since(UNIX_EPOCH).unwrap_or_default();
        out.gauge("start_time_seconds", "When the node started, in Unix time.", started.as_secs())?;
        let is_ready = readiness::obstacles(self.id, Duty::Vote, self.node.shards.iter().map(|it| &it.state)).is_empty();
        out.gauge("ready", "Whether /readyz succeeds.", u64::from(is_ready))?;
        out.gauge("alarms", "Alarms that 'ringwood status' lists, over all shards.", self.sum(|it| it.alarms.len() as u64))?;
        out.gauge("start_problems", "Files or settings that make a restart unsafe; 'ringwood status' names them.", self.findings.start_problems.len())?;
        let own = self.shards().flat_map(|it| &it.obstacles).filter(|it| it.peer().is_none()).cloned();
        let own = Vec::from_iter(own.chain(fitness::recorded(&self.node.shards[0].state.topology, self.id)));
        let unfit = fitness::DUTIES.map(|(name, duty)| (name, u64::from(fitness::judge(duty, own.clone()).is_err())));
        out.gauges("unfit", "Whether the node cannot do this, apart from its links.", "duty", unfit)?;
        let offsets = self.node.shards.iter().map(|it| it.state.clock_offset_ms / 1000);
        let offset = offsets.max_by_key(|it| it.abs()).unwrap_or(0);
        out.gauge("clock_offset_seconds", "How far the clock is ahead of most peers'; negative if it is behind.", offset)?;
        out.gauge("shards", "Shard threads.", self.node.shards.len())?;
        let clients: usize = self.node.shards.iter().map(|it| it.client_count).sum();
        out.gauge("client_connections", "Open client connections.", clients)?;
        let pipes: usize = self.node.shards.iter().map(|it| it.pipe_count).sum();
        out.gauge("local_client_connections", "Open connections through memory, of clients in this process.", pipes)
    }

    fn certificates(&self, out: &mut Writer<'_>) -> fmt::Result {
        let Some(Expiries { own, ca, listener }) = self.certificates else {
            return Ok(());
        };
        out.gauge("revoked_certificates", "Revoked certificates that this node knows of.", self.revoked_count as u64)?;
        out.gauge("certificate_flaws", "Ports whose certificate is invalid or lacks the advertised host.", self.findings.flaw_count)?;
        out.gauge("certificate_refused", "Whether the node hands over its logs because clients refuse its certificate.", u64::from(self.is_certificate_refused))?;
        let kinds = || [("node", own)].into_iter().chain(ca.map(|it| ("ca", it))).chain(listener.map(|it| ("listener", it)));
        let times = kinds().map(|(kind, it)| (kind, it.at));
        out.gauges("certificate_expiry_time_seconds", "When the certificate expires, in Unix time.", "kind", times)?;
        let now = self.date.0.cast_signed();
        let are_near = kinds().map(|(kind, it)| (kind, u64::from(it.is_near(now))));
        out.gauges("certificate_expires_soon", "Whether 'ringwood status' warns of its expiry.", "kind", are_near)
    }

    fn traffic(&self, out: &mut Writer<'_>) -> fmt::Result {
        out.counter("appended_records", "Records accepted as leader, without retries.", self.sum(|it| it.counters.appended_records))?;
        out.counter("appended_bytes", "Payload accepted as leader, without retries.", self.sum(|it| it.counters.appended_bytes))?;
        out.counter("large_appends", "Appends accepted as leader that exceed a block or the default limits of a record.", self.sum(|it| it.counters.large_appends))?;
        out.counter("large_append_fragments", "Blocks stored as leader for those appends, also for attempts that did not finish.", self.sum(|it| it.counters.fragments))?;
        out.counters("appends", "Replies to append requests, each a batch of records.", "outcome", [
            ("committed", self.sum(|it| it.counters.appends_committed)),
            ("refused", self.sum(|it| it.counters.appends_refused)),
            ("unknown", self.sum(|it| it.counters.appends_unknown)),
        ])?;
        out.counter("read_bytes", "Bytes returned to readers.", self.sum(|it| it.counters.read_bytes))?;
        out.counter("read_disk_bytes", "Bytes read from the disk for readers, including read-ahead.", self.sum(|it| it.counters.read_disk_bytes))?;
        out.counter("read_disk_requests", "Requests to the disk for readers, including read-ahead.", self.sum(|it| it.counters.read_disk_requests))?;
        out.counter("read_copied_bytes", "Bytes that shards copied in memory for readers.", self.sum(|it| it.counters.read_copied_bytes))?;
        out.counter("time_index_blocks", "Blocks that index the timestamps of records, because an earlier record has a later one.", self.sum(|it| it.counters.time_index_blocks))?;
        out.counter("read_waits", "Fetches that have waited in line for their turn.", self.sum(|it| it.counters.read_waits))?;
        out.counter("read_retries", "Fetches that waited in line so long that their clients had to ask again.", self.sum(|it| it.counters.read_retries))?;
        out.counter("read_cache_hit_bytes", "Bytes returned to readers that were in the read cache.", self.sum(|it| it.counters.read_hit_bytes))?;
        out.counter("read_cache_miss_bytes", "Bytes returned to readers after a wait for the disk.", self.sum(|it| it.counters.read_miss_bytes))?;
        out.counter("read_cache_evicted_bytes", "Memory that the read cache has freed to make room.", self.sum(|it| it.read_cache.evicted_bytes))?;
        out.counter("read_cache_written_bytes", "Bytes of newly written records that were copied into the read cache.", self.sum(|it| it.counters.read_cache_written_bytes))?;
        out.counter("read_cache_refused_allocations", "Allocations for the read cache that the kernel has refused.", self.sum(|it| it.read_cache.refused_allocations))?;
        out.gauge("read_cache_bytes", "Memory that the read cache uses.", self.sum(|it| it.read_cache.bytes))?;
        out.gauge("read_cache_free_bytes", "Memory that the read cache keeps ready for new records.", self.sum(|it| it.read_cache.free_bytes))?;
        out.gauge("read_cache_held_bytes", "Memory that the read cache has evicted, and that unsent replies still hold.", self.sum(|it| it.read_cache.held_bytes))?;
        out.gauge("read_cache_limit_bytes", "Memory that the read cache may use now.", self.sum(|it| it.read_cache.limit_bytes))?;
        let total = self.histogram(|it| Some(&it.append_latency));
        out.histogram("append_duration_seconds", "Records as leader, from their submission in the client to the acknowledgement.", &total)?;
        out.counter("append_poll_seconds", "Time that the shards have polled for their own write or a majority's reply.", self.node.shards.iter().map(|it| seconds(it.poll_time)).sum::<f64>())?;
        out.counter("append_slow_seconds", "Time in which an append had waited here for over 100 ms, on the worst shard.", seconds(self.shards().map(|it| it.slow_append_time).max().unwrap_or_default()))?;
        let stages = Stage::ALL.iter().map(|stage| {
            let sum = self.histogram(|it| it.stages.iter().find(|it| it.0 == *stage).map(|it| &it.1));
            (stage.word(), sum)
        });
        out.histograms("append_stage_duration_seconds", "The stages of appended records.", "stage", stages)
    }

    fn elections(&self, out: &mut Writer<'_>) -> fmt::Result {
        let counts = ElectionCause::ALL.map(|cause| (cause.word(), self.sum(|it| it.election_counts[cause as usize])));
        out.counters("elections_won", "Elections that this node has won, one per log.", "cause", counts)?;
        let Some((timeout, reason)) = self.shards().filter_map(|it| it.timeout).max() else {
            return Ok(());
        };
        out.gauge("election_timeout_seconds", "The longest election timeout of the node's logs.", seconds(timeout))?;
        let reasons = TimeoutReason::ALL.iter().map(|it| (it.word(), u64::from(*it == reason)));
        out.gauges("election_timeout_reason", "1 for the input that determines the timeout.", "reason", reasons)
    }

    fn replicas(&self, out: &mut Writer<'_>) -> fmt::Result {
        use ReplicaState::{Candidate, Diverged, Follower, Leader, Unsure};

        let topology = &self.node.shards[0].state.topology;
        let log_count = topology.logs.iter().filter(|(group, log)| **group != CATALOG && !log.is_kept()).count();
        out.gauge("cluster_logs", "Logs in the cluster.", log_count)?;
        out.gauge("cluster_nodes", "Nodes in the cluster.", topology.nodes.len())?;
        let defaults = topology.topic_defaults.values().map(|(default, value)| (default.name(), value));
        out.gauges("cluster_topic_default", "The defaults for new topics that are set, under Kafka's names.", "setting", defaults)?;
        let reassigning = topology.logs.values().filter(|log| log.reassignment.is_some());
        out.gauge("cluster_reassignments", "Partitions that a Kafka client's reassignment is moving.", reassigning.count())?;
        out.gauge("cluster_rack_risk_logs", "Logs that the loss of one rack would stop.", self.rack_risks.len())?;
        let risks = self.rack_risks.iter().take(RISK_COUNT_MAX).map(|(log, rack)| ([log.clone(), rack.clone()], 1));
        out.table(Gauge, "log_rack_risk", "1 for the first of them, with that rack.", ["log", "rack"], &Vec::from_iter(risks))?;
        out.counter("automatic_changes", "Rebuilds, repairs and cancellations that this node has started by itself.", self.repair_count)?;
        out.gauge("healing_waits", "The things that healing waits for, if this node leads the catalog.", self.healing_wait_count)?;
        out.gauge("refused_outsiders", "Recoveries of copies or retired nodes that this node has refused in the last 5 s.", self.outsider_count)?;
        out.gauge("catalog_revision", "The catalog revision that the node has applied.", topology.revision)?;
        if let Some(has_leader) = self.shards().find_map(|it| it.catalog_has_leader) {
            out.gauge("catalog_has_leader", "Whether the node's catalog replica knows a leader.", u64::from(has_leader))?;
        }
        let states = [Leader, Follower, Candidate, Unsure, Diverged]
            .map(|state| (state.word(), self.sum(|it| it.replicas.by_state.get(&state).copied().unwrap_or(0))));
        out.gauges("replicas", "Replicas on this node.", "state", states)?;
        out.gauge("leaderless_replicas", "Voting replicas that know no leader.", self.sum(|it| it.replicas.leaderless))?;
        out.gauge("under_replicated_logs", "Logs led here with a voter that is absent, far behind or diverged.", self.sum(|it| it.replicas.under_replicated))
    }

    fn peers(&self, out: &mut Writer<'_>) -> fmt::Result {
        // A replaced node can share its name with its successor.
        let mut peers: BTreeMap<&str, PeerObservation> = BTreeMap::new();
        for shard in self.shards() {
            for (id, link) in &shard.peers {
                let merge = |peer: &mut PeerObservation| {
                    peer.is_connected &= link.is_connected;
                    peer.rtt = peer.rtt.max(link.rtt);
                    peer.lag_bytes += link.lag_bytes;
                    peer.has_unknown_lag |= link.has_unknown_lag;
                };
                peers.entry(shard.topology.name_of(*id)).and_modify(merge).or_insert(*link);
            }
        }
        let mut peers = Vec::from_iter(peers);
        let connected = peers.iter().filter(|(_, it)| it.is_connected).count();
        let states = [("connected", connected), ("disconnected", peers.len() - connected)];
        out.gauges("peers", "Nodes that share a log with this one.", "state", states)?;
        let lag: u64 = peers.iter().map(|(_, it)| it.lag_bytes).sum();
        out.gauge("replication_lag_bytes", "Bytes that all followers are known to lack of the logs led here.", lag)?;
        out.counter("replication_waits", "Times that a log has waited for room on the link to a follower.", self.sum(|it| it.counters.link_waits))?;
        let detours: usize = self.node.shards.iter().map(|it| it.detour_count).sum();
        out.gauge("peer_detours", "Failed lanes to peers whose frames use another connection.", detours)?;
        if peers.len() > PEER_COUNT_MAX {
            peers.sort_by_key(|(_, it)| (it.is_connected, Reverse(it.lag_bytes)));
            peers.truncate(PEER_COUNT_MAX);
        }
        let links = peers.iter().map(|(name, it)| (*name, u64::from(it.is_connected)));
        out.gauges("peer_connected", "Whether the peer answers heartbeats.", "peer", links)?;
        let measured = peers.iter().filter(|(_, it)| it.is_connected && it.rtt.0 > 0);
        out.gauges("peer_rtt_seconds", "Median heartbeat round trip.", "peer", measured.map(|(name, it)| (*name, seconds(it.rtt))))?;
        let known = peers.iter().filter(|(_, it)| !it.has_unknown_lag);
        out.gauges("peer_lag_bytes", "Bytes that the peer lacks of the logs led here, if known.", "peer", known.map(|(name, it)| (*name, it.lag_bytes)))
    }

    fn storage(&self, out: &mut Writer<'_>) -> fmt::Result {
        if let Some((available, size)) = self.node.disk {
            out.gauge("disk_available_bytes", "Free space on the data directory's file system.", available)?;
            out.gauge("disk_size_bytes", "Size of that file system.", size)?;
        }
        out.gauge("set_aside_bytes", "Space that deleting the set-aside data would free.", self.node.set_aside_size)?;
        let least = |value: fn(&Observation) -> u64| self.shards().map(value).min().unwrap_or(0);
        out.gauge("stored_bytes", "Approximate size of the node's replicas.", self.sum(|it| it.replicas.stored_bytes))?;
        let mut logs = Vec::from_iter(self.node.log_sizes());
        logs.sort_unstable_by_key(|(name, size)| (Reverse(*size), *name));
        logs.truncate(LOG_COUNT_MAX);
        out.gauges("log_size_bytes", "Untrimmed records of the node's replica, for its largest logs.", "log", logs)?;
        out.gauge("journal_available_bytes", "Free space in the fullest shard's journal.", least(|it| it.journal_free_bytes))?;
        out.gauge("journal_backlog_bytes", "Committed bytes that are not in segments yet.", self.sum(|it| it.unsegmented_bytes))?;
        out.counter("journal_read_bytes", "Bytes read from the journals, because they had left the write cache.", self.sum(|it| it.counters.journal_read_bytes))?;
        let times = Cause::ALL.map(|cause| (cause.word(), seconds(Nanos(self.sum(|it| it.backpressure.of(cause).1.0)))));
        out.counters("backpressure_seconds", "Time in which appends were delayed or refused, summed over the shards.", "cause", times)?;
        let counts = Cause::ALL.map(|cause| (cause.word(), self.sum(|it| it.backpressure.of(cause).0)));
        out.counters("backpressure_appends", "Appends that were delayed or refused.", "cause", counts)?;
        out.counter("journal_writes", "Durable journal writes.", self.sum(|it| it.counters.journal_writes))?;
        out.counter("journal_written_bytes", "Bytes written to the journals.", self.sum(|it| it.counters.journal_bytes))?;
        out.gauge("shared_files", "Former journal files that hold blocks of segments.", self.sum(|it| it.counters.shared.file_count))?;
        out.gauge("shared_file_bytes", "Their size on the disk.", self.sum(|it| it.counters.shared.size))?;
        out.gauge("shared_file_live_bytes", "The part of that which segments need.", self.sum(|it| it.counters.shared.live_size))?;
        out.counter("shared_file_copied_bytes", "Bytes copied into segments to free shared files.", self.sum(|it| it.counters.shared.copied_size))?;
        out.counter("scrub_passes", "Scrub passes that every shard has completed.", least(|it| it.scrub_passes))?;
        out.counter("corruptions_found", "Corrupt ranges found.", self.sum(|it| it.corruptions_found))?;
        out.counter("corruptions_repaired", "Corrupt ranges repaired.", self.sum(|it| it.corruptions_repaired))
    }

    fn upkeep(&self, out: &mut Writer<'_>) -> fmt::Result {
        out.gauge("last_backup_time_seconds", "When the cluster's last complete backup read the logs' ends, in Unix time; 0 if there is none.", self.last_backup)?;
        out.gauge("access_outdated", "1 while the node withholds records from users, because it lacks a change of rights that a peer knows.", u64::from(self.lacks_revocations))?;
        let Compaction { backlogs, failure_count, failing } = &self.compaction;
        let total: u64 = backlogs.iter().map(|it| it.1).sum();
        out.gauge("compaction_backlog_records", "Records that compaction has yet to cover in the logs led here.", total)?;
        let largest = backlogs.iter().take(LOG_COUNT_MAX).map(|(name, count)| (&**name, *count));
        out.gauges("log_compaction_backlog_records", "The same for the logs that have most.", "log", largest)?;
        out.counter("compaction_failures", "Attempts to compact a log that failed or lacked disk space.", *failure_count)?;
        out.gauge("compaction_failing_logs", "Logs led here whose last attempt did so.", failing.len())
    }

    fn archive(&self, out: &mut Writer<'_>) -> fmt::Result {
        let (it, logs) = (&self.node.archive, &self.node.shards[0].state.topology.logs);
        out.gauge("archive_bytes", "Archived records of the logs led here.", it.archived_bytes)?;
        out.gauge("archive_pending_bytes", "Records of the tiered logs led here that are not archived yet.", it.pending_bytes)?;
        out.counter("archive_uploaded_bytes", "Bytes written to the archive.", it.uploaded_bytes)?;
        out.counter("archive_downloaded_bytes", "Bytes read from the archive.", it.downloaded_bytes)?;
        out.counter("archive_downloads", "Requests that have read from the archive.", it.downloads)?;
        out.counter("archive_deleted_objects", "Objects deleted from the archive.", it.deleted_objects)?;
        out.counter("archive_failures", "Uses of the archive that have failed.", it.failures)?;
        out.gauge("archive_unavailable", "Whether the node cannot use the archive.", u64::from(it.is_failing))?;
        let archive = self.node.shards[0].state.topology.archive.as_ref();
        let waiting = archive.and_then(|it| it.grace.waiting()).map_or(0, |it| it.1);
        out.gauge("cluster_archive_waiting_bytes", "Objects whose deletion waits for the end of the grace period.", waiting)?;
        let cut_off = archive.iter().flat_map(|it| it.nodes.values()).filter(|it| it.is_cut_off);
        out.gauge("cluster_archive_cut_off_nodes", "Nodes that hand over their tiered logs, because only others can use the archive.", cut_off.count())?;
        out.gauge("archive_damaged_logs", "Logs led here with a missing or corrupt object.", it.damaged_logs)?;
        let restoring = logs.values().filter(|log| log.restoring.is_some() && !log.is_kept());
        out.gauge("cluster_restoring_logs", "Logs whose clients wait for 'backup restore-log'.", restoring.count())
    }

    fn gossip(&self, out: &mut Writer<'_>) -> fmt::Result {
        let gossip = &self.node.gossip;
        let count = |state| gossip.members.iter().filter(|it| State::from_code(it.state) == Some(state)).count();
        let states = [State::Alive, State::Suspect, State::Dead, State::Left].map(|it| (it.to_string(), count(it)));
        out.gauges("gossip_members", "Members as this node sees them.", "state", states.iter().map(|(name, count)| (&**name, *count)))?;
        out.gauge("gossip_health_score", "Lifeguard's local health score; 0 is healthy.", u64::from(gossip.health_score))?;
        out.counter("gossip_packets_sent", "Gossip packets sent.", gossip.sent)?;
        out.counter("gossip_packets_received", "Gossip packets accepted.", gossip.received)?;
        out.counters("gossip_packets_dropped", "Gossip packets dropped.", "reason", [
            ("malformed", gossip.malformed),
            ("foreign", gossip.foreign),
            ("wrong_key", gossip.wrong_key),
            ("replayed", gossip.replayed),
        ])
    }

    fn kafka(&self, out: &mut Writer<'_>) -> fmt::Result {
        let Some(kafka) = &self.kafka else {
            return Ok(());
        };
        let kinds = kafka.requests.durations();
        out.counters("kafka_requests", "Kafka requests that were answered.", "api", kinds.iter().map(|(api, it)| (&**api, it.count())))?;
        out.table(Counter, "kafka_request_errors", "Those with an error in any part, by the first.", ["api", "error"], &kafka.requests.errors())?;
        let durations = kinds.iter().map(|(api, it)| (&**api, *it));
        out.histograms("kafka_request_duration_seconds", "From the receipt of a request until its response is ready.", "api", durations)?;
        out.gauges("kafka_memory_bytes", "Memory that the listener uses.", "for", kafka.memory.read().map(|(name, used, _)| (name, used)))?;
        out.gauges("kafka_memory_limit_bytes", "Memory that the listener may use.", "for", kafka.memory.read().map(|(name, _, limit)| (name, limit)))?;
        let by_direction = |[produce, fetch]: &[AtomicU64; 2]| [("produce", produce.load(Ordering::Relaxed)), ("fetch", fetch.load(Ordering::Relaxed))];
        out.counters("kafka_throttled_requests", "Requests that left their client over its quota.", "direction", by_direction(&kafka.throttling.requests))?;
        let pauses = by_direction(&kafka.throttling.millis).map(|(name, millis)| (name, millis as f64 / 1e3));
        out.counters("kafka_throttle_seconds", "The pauses that those clients were told to make.", "direction", pauses)?;
        out.gauge("kafka_throttled_connections", "Connections whose next request waits for its quota.", kafka.throttling.connections.load(Ordering::Relaxed))?;
        out.counter("kafka_refused_connections", "Connections that were closed because the node had too many.", kafka.refused_connections.load(Ordering::Relaxed))?;
        let connections = kafka.connections.iter().map(|(name, count)| (&**name, count.load(Ordering::Relaxed)));
        out.gauges("kafka_connections", "Open connections of Kafka clients.", "listener", connections)?;
        let by_method = |counts: &[AtomicU64]| [Method::Scram, Method::Plain, Method::Oauth].map(|it| (it.name(), counts[it as usize].load(Ordering::Relaxed)));
        out.counters("kafka_logins", "SASL logins that have succeeded.", "method", by_method(&kafka.logins))?;
        out.counters("kafka_failed_logins", "SASL logins that have failed.", "method", by_method(&kafka.failed_logins))?;
        out.gauge("kafka_waiting_logins", "Logins whose password or token has yet to be checked.", kafka.waiting_logins.load(Ordering::Relaxed))?;
        out.counters("kafka_oauth_sessions", "Connections that have logged in again with a token, or were closed because theirs had expired.", "result", [
            ("renewed", kafka.renewed_sessions.load(Ordering::Relaxed)),
            ("expired", kafka.expired_sessions.load(Ordering::Relaxed)),
        ])?;
        out.gauge("kafka_oauth_keys_time_seconds", "When the OAuth provider's keys were last read, in Unix time; 0 if never.", kafka.keys_read_at.load(Ordering::Relaxed))?;
        out.counter("kafka_oauth_key_failures", "Failed reads of the OAuth provider's keys.", kafka.failed_key_reads.load(Ordering::Relaxed))?;
        out.counters("kafka_fetched_bytes", "Records in Fetch responses, by whether the listener copied them.", "path", [
            ("copied", kafka.copied.load(Ordering::Relaxed)),
            ("shared", kafka.shared.load(Ordering::Relaxed)),
        ])?;
        out.counter("kafka_offsets_topic_bytes", "Records of __consumer_offsets in Fetch responses.", kafka.viewed.load(Ordering::Relaxed))?;
        let bytes = kafka.follower_bytes.load(Ordering::Relaxed);
        out.counter("kafka_follower_read_bytes", "What the listener has read from this node's followers, for consumers in its rack.", bytes)?;
        out.counters("kafka_redirects", "Partitions for which a client was sent to another broker.", "to", [
            ("leader", kafka.leader_hints.load(Ordering::Relaxed)),
            ("rack", kafka.rack_hints.load(Ordering::Relaxed)),
        ])?;
        let count = kafka.stalled_consumers.load(Ordering::Relaxed);
        out.counter("kafka_stalled_consumers", "Connections that were closed because their unread records were released, and could not be read again.", count)?;
        out.counter("kafka_released_bytes", "Records that unsent replies have dropped from memory.", kafka.released_bytes.load(Ordering::Relaxed))?;
        out.counter("kafka_replanned_fetches", "Fetches that released their records while they waited, and then read them afresh.", kafka.replanned_fetches.load(Ordering::Relaxed))?;
        out.counter("kafka_reread_bytes", "Records that unsent replies have read again.", kafka.reread_bytes.load(Ordering::Relaxed))?;
        out.counter("kafka_log_reads", "Reads and long polls that the listener has made for consumers.", kafka.log_reads.load(Ordering::Relaxed))?;
        out.counter("kafka_subscriptions", "Subscriptions to this node's logs that the listener has started.", kafka.subscriptions.load(Ordering::Relaxed))?;
        let count = kafka.stalled_offsets.load(Ordering::Relaxed);
        out.counter("kafka_stalled_offsets", "Connections that were closed because a transaction's offsets did not arrive.", count)?;
        out.counter("kafka_abandoned_batches", "Batches that were not forwarded or not sent again, because their producer had left or was told of a failure.", kafka.abandoned_batches.load(Ordering::Relaxed))?;
        out.counter("kafka_producer_probes", "Checks that a producer is still connected, before its batch is forwarded.", kafka.producer_probes.load(Ordering::Relaxed))?;
        out.counter("kafka_reused_sequences", "Batches that were refused because their sequence was stored with another record count, or in an earlier transaction.", kafka.reused_sequences.load(Ordering::Relaxed))?;
        out.counter("kafka_added_partitions", "Partitions that the listener has added to transactions for Produce requests.", kafka.added_partitions.load(Ordering::Relaxed))?;
        out.counter("kafka_relayed_requests", "Requests that were passed to a coordinator whose node lacks their listener.", kafka.relayed.load(Ordering::Relaxed))?;
        out.gauge("kafka_cut_off", "1 while the listener answers no request, because its node reaches no majority.", u64::from(kafka.is_cut_off.load(Ordering::Relaxed)))?;
        out.gauge("kafka_coordinator", "1 while this node coordinates groups and transactions.", kafka.is_coordinator.load(Ordering::Relaxed))?;
        out.counter("kafka_coordinator_takeovers", "Times that this node has become the coordinator.", kafka.takeovers.load(Ordering::Relaxed))?;
        out.counters("kafka_coordinator_read_bytes", "Records of __kafka_groups that were read before a takeover, and during one.", "phase", [
            ("standby", kafka.standby_bytes.load(Ordering::Relaxed)),
            ("takeover", kafka.takeover_bytes.load(Ordering::Relaxed)),
        ])?;
        let rooms = |groups: &AtomicU64, ids: &AtomicU64| [("groups", groups.load(Ordering::Relaxed)), ("transactions", ids.load(Ordering::Relaxed))];
        out.gauges("kafka_coordinator_memory_bytes", "Memory that the coordinator uses.", "for", rooms(&kafka.group_memory, &kafka.id_memory))?;
        out.gauges("kafka_coordinator_memory_limit_bytes", "Memory that the coordinator may use.", "for", rooms(&kafka.group_memory_max, &kafka.id_memory_max))?;
        out.gauge("kafka_open_transactions", "Transactions that the coordinator has yet to finish.", kafka.open_transactions.load(Ordering::Relaxed))?;
        out.gauge("kafka_oldest_transaction_age_seconds", "The age of the oldest of them; 0 if there is none.", kafka.oldest_transaction_age.load(Ordering::Relaxed))?;
        out.gauge("kafka_transactional_ids", "Transactional ids that the coordinator knows.", kafka.ids.load(Ordering::Relaxed))?;
        out.counter("kafka_forgotten_transactional_ids", "Idle transactional ids that the coordinator has forgotten.", kafka.forgotten_ids.load(Ordering::Relaxed))?;
        out.counters("kafka_group_heartbeats", "Heartbeats of consumers with group.protocol=consumer. Those of share and streams groups are refused.", "result", [
            ("ok", kafka.heartbeats.load(Ordering::Relaxed)),
            ("fenced", kafka.fenced_heartbeats.load(Ordering::Relaxed)),
            ("refused", kafka.refused_heartbeats.load(Ordering::Relaxed)),
        ])?;
        out.counter("kafka_fetch_sessions", "Fetch sessions that consumers have asked for.", kafka.wanted_sessions.load(Ordering::Relaxed))?;
        out.counter("kafka_implicit_fetch_sessions", "Fetch sessions that were opened for consumers that use none.", kafka.implicit_sessions.load(Ordering::Relaxed))?;
        out.counter("kafka_refused_fetch_sessions", "Fetch sessions that were refused for lack of memory.", kafka.refused_sessions.load(Ordering::Relaxed))?;
        out.counter("kafka_outdated_commits", "Offsets that were committed for records that a deletion, restore or recovery has taken away.", kafka.outdated_commits.load(Ordering::Relaxed))?;
        let count = kafka.rewinds.load(Ordering::Relaxed);
        out.counter("kafka_rewinds", "Times that a consumer was told where a restore or recovery has cut a partition.", count)
    }

    fn consumers(&self, out: &mut Writer<'_>) -> fmt::Result {
        let Some(Lags { groups: lags, topics, partitions, losses }) = &self.consumers else {
            return Ok(());
        };
        out.gauge("consumer_groups", "Kafka consumer groups whose lag is known.", lags.len())?;
        let count = lags.iter().filter(|(.., is_rebalancing)| *is_rebalancing).count();
        out.gauge("consumer_groups_rebalancing", "Those of them that are neither stable nor empty.", count)?;
        let largest = lags.iter().take(GROUP_COUNT_MAX).map(|(name, lag, _)| (&**name, *lag));
        out.gauges("consumer_lag_records", "Records that the group has yet to commit.", "group", largest)?;
        let largest = losses.iter().take(GROUP_COUNT_MAX).map(|(name, count)| (&**name, *count));
        out.gauges("consumer_lost_records", "Records after the group's committed offsets that retention or a trim has deleted.", "group", largest)?;
        out.table(Gauge, "consumer_topic_lag_records", "The same in one topic.", ["group", "topic"], topics)?;
        out.table(Gauge, "consumer_partition_lag_records", "The same in one partition.", ["group", "topic", "partition"], partitions)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ringwood_core::id::{GroupId, Nanos, ShardId};
    use ringwood_core::shard::observe::LogSize;
    use ringwood_core::topology::{Log, Node, Topology};
    use ringwood_net::node::observe::ShardObservation;

    use super::super::consumers::SERIES_COUNT_MAX;
    use super::*;

    #[test]
    fn the_largest_cluster_has_at_most_2500_series_which_include_the_worst_cases() {
        let node =
            |id| Node { name: format!("n{id}"), address: String::new(), avoids_leading: false };
        let link = |id| PeerObservation {
            is_connected: true,
            rtt: Nanos(1_000),
            lag_bytes: id,
            has_unknown_lag: false,
        };
        let state = Observation {
            topology: Arc::new(Topology {
                revision: 1,
                level: ringwood_core::topology::Level::LATEST,
                identity: 1,
                restriction_revision: 0,
                topic_defaults: <_>::default(),
                shard_count: 16,
                move_rate_limit: None,
                archive: Some(<_>::default()),
                nodes: (1..=1_000).map(|id| (NodeId(id), node(id).into())).collect(),
                logs: (0..=10_000)
                    .map(|id| {
                        (GroupId(id), Log::new(&format!("l{id}"), ShardId(0), Vec::new()).into())
                    })
                    .collect(),
                next_group: GroupId(10_001),
            }),
            counters: Default::default(),
            read_cache: Default::default(),
            append_latency: Histogram::default(),
            slow_append_time: Nanos(0),
            stages: Vec::new(),
            election_counts: Default::default(),
            timeout: Some((Nanos(1), TimeoutReason::Floor)),
            peers: (2..=1_000).map(|id| (NodeId(id), link(id))).collect(),
            replicas: Default::default(),
            log_sizes: Vec::new(),
            catalog_has_leader: Some(true),
            journal_free_bytes: 0,
            unsegmented_bytes: 0,
            backpressure: Default::default(),
            is_disk_full: false,
            scrub_passes: 0,
            corruptions_found: 0,
            corruptions_repaired: 0,
            clock_offset_ms: 0,
            alarms: Vec::new(),
            obstacles: Vec::new(),
        };
        let mut scrape = Scrape {
            certificates: Some(Expiries::new((0, 1), [(0, 1)])),
            findings: Findings::default(),
            is_certificate_refused: false,
            date: UnixSeconds(0),
            revoked_count: 0,
            id: NodeId(1),
            name: "n1".into(),
            started_at: UNIX_EPOCH,
            node: NodeObservation {
                set_aside_size: 0,
                cluster: "c".into(),
                shards: vec![
                    ShardObservation {
                        state,
                        client_count: 0,
                        pipe_count: 0,
                        detour_count: 0,
                        poll_time: Default::default(),
                    };
                    16
                ],
                gossip: Default::default(),
                disk: Some((1, 2)),
                archive: <_>::default(),
            },
            kafka: Some(Arc::new(Counters {
                connections: (0..8).map(|it| (format!("l{it}"), 0.into())).collect(),
                ..Counters::default()
            })),
            consumers: Some(Lags {
                groups: (0..5_000).rev().map(|it| (format!("g{it}"), it, false)).collect(),
                losses: (0..2_000).map(|it| (format!("g{it}"), it)).collect(),
                topics: vec![Default::default(); SERIES_COUNT_MAX],
                partitions: vec![Default::default(); SERIES_COUNT_MAX],
            }),
            compaction: Compaction {
                backlogs: (0..5_000).map(|it| (format!("l{it}"), it)).collect(),
                ..Compaction::default()
            },
            last_backup: 0,
            rack_risks: Arc::new(vec![Default::default(); 10_000]),
            repair_count: 0,
            outsider_count: 0,
            healing_wait_count: 0,
            lacks_revocations: false,
        };
        let requests = &scrape.kafka.as_ref().unwrap().requests;
        (0..10_000).for_each(|it| requests.record(it / 100, it % 100, Default::default()));
        scrape.node.shards[3].state.log_sizes = Vec::from_iter((1..=10_000).map(|id| LogSize {
            group: GroupId(id),
            bytes: id.into(),
            is_leader: false,
            archived: None,
        }));
        let text = scrape.text();
        let series = Vec::from_iter(text.lines().filter(|line| !line.starts_with('#')));
        assert!(series.len() <= 2500, "{} series", series.len());
        println!("{} series", series.len());
        for expected in [
            "ringwood_peer_lag_bytes{peer=\"n1000\"} 16000",
            "ringwood_peers{state=\"connected\"} 999",
            "ringwood_consumer_lag_records{group=\"g4999\"} 4999",
            "ringwood_cluster_logs 10000",
            "ringwood_log_size_bytes{log=\"l10000\"} 10000",
        ] {
            assert!(series.contains(&expected), "{expected}");
        }
    }
}
