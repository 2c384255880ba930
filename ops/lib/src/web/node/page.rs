//! The console's data. Searching, sorting and paging happen here, so that a reply is small in any cluster.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::time::{Duration, Instant};

use ringwood_net::client::admin::{Disk, MemberState, Operation, OperationState, Overview};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::elections::ElectionRow;
use super::logs::Logs;
use super::order;
use super::watch::{Sample, unix_ms};
use crate::cli::output::Wide;
use crate::remote::survey::{Capacity, Log, Role, Survey};

const NODES_PER_PAGE: usize = 10;
const LOGS_PER_PAGE: usize = 16;
const ROWS_PER_PAGE: usize = 25;
const REASON_COUNT_MAX: usize = 8;
const OPERATION_COUNT_MAX: usize = 5;

/// The rows that a page shows.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Selection {
    nodes: String,
    nodes_page: usize,
    nodes_sort: String,
    logs: String,
    logs_page: usize,
    logs_sort: String,
}

/// The rows that a list on a page of its own shows.
#[derive(Debug, Deserialize)]
pub(super) struct Listing {
    /// The log, topic or group that the page is about.
    #[serde(default)]
    pub(super) name: String,
    #[serde(default)]
    search: String,
    #[serde(default)]
    page: usize,
    #[serde(default)]
    pub(super) sort: String,
}

/// The part of a table that a request asks for.
#[derive(Clone, Copy)]
struct Window<'a> {
    search: &'a str,
    /// See [`order::sort`].
    sort: &'a str,
    page: usize,
    page_size: usize,
}

impl Listing {
    /// See [`select`].
    pub(super) fn select<T, F: IntoIterator<Item: AsRef<str>>, R: Serialize>(
        &self,
        rows: impl IntoIterator<Item = T>,
        fields: impl Fn(&T) -> F,
        show: impl Fn(&T) -> R,
    ) -> Value {
        let window = Window {
            search: &self.search,
            sort: &self.sort,
            page: self.page,
            page_size: ROWS_PER_PAGE,
        };
        select(rows, window, fields, show)
    }
}

#[derive(Debug, Serialize)]
struct NodeRow {
    name: String,
    address: String,
    reachable: bool,
    alarms: usize,
    state: Option<MemberState>,
    rack: Option<String>,
    gossip: Option<String>,
    leads: usize,
    replicas: Option<usize>,
    /// The slowest peer, and the median round trip to it.
    rtt_us: Option<(String, u64)>,
    timeout_us: Option<u64>,
    timeout_reason: Option<&'static str>,
    version: Option<String>,
    disk: Option<Disk>,
    is_nearly_full: bool,
}

#[derive(Debug, Serialize)]
pub(super) struct LogRow {
    name: String,
    leader: Option<String>,
    term: Option<Wide>,
    end_offset: Option<Wide>,
    size_bytes: Option<Wide>,
    /// Of the replica that is furthest behind.
    lag_bytes: Option<u64>,
    /// Nodes and their states.
    replicas: Vec<(String, &'static str)>,
}

/// One survey, with problems sorted to the front.
#[derive(Debug)]
pub(super) struct Snapshot {
    taken_at: Instant,
    pub(super) interval: Duration,
    summary: Value,
    nodes: Vec<NodeRow>,
    log_rows: Vec<LogRow>,
    pub(super) logs: Logs,
    operations: Vec<Operation>,
    pub(super) samples: Vec<Sample>,
    pub(super) elections: Vec<ElectionRow>,
}

impl Snapshot {
    pub(super) fn new(survey: Survey, overview: Option<Overview>, interval: Duration) -> Self {
        let mut overview = overview.unwrap_or_default();
        Self {
            taken_at: Instant::now(),
            interval,
            summary: json!({
                "cluster": survey.cluster.name,
                "healthy": survey.healthy,
                "reasons": Vec::from_iter(survey.reasons.iter().take(REASON_COUNT_MAX)),
                "reason_count": survey.reasons.len(),
                "warnings": Vec::from_iter(Capacity::of(&overview).warnings.iter().take(REASON_COUNT_MAX)),
                "reachable": survey.reachable_count(),
                "led": survey.led_count(),
            }),
            nodes: node_rows(&survey, &overview),
            log_rows: log_rows(&survey),
            operations: recent(std::mem::take(&mut overview.operations)),
            logs: Logs::new(survey.logs, overview),
            samples: Vec::new(),
            elections: Vec::new(),
        }
    }

    pub(super) fn page(&self, served_by: &str, selection: &Selection, is_admin: bool) -> Value {
        let nodes = select(
            &self.nodes,
            Window {
                search: &selection.nodes,
                sort: &selection.nodes_sort,
                page: selection.nodes_page,
                page_size: NODES_PER_PAGE,
            },
            |&it| [&it.name, &it.address].into_iter().chain(&it.rack),
            |&it| it,
        );
        let logs = select(
            &self.log_rows,
            Window {
                search: &selection.logs,
                sort: &selection.logs_sort,
                page: selection.logs_page,
                page_size: LOGS_PER_PAGE,
            },
            |&it| [&it.name].into_iter().chain(&it.leader),
            |&it| it,
        );
        let mut operations = self.operations.clone();
        if !is_admin {
            operations.retain(|it| it.state == OperationState::Running);
            operations.iter_mut().for_each(|it| it.by = None);
        }
        json!({
            "served_by": served_by,
            "now_ms": unix_ms(),
            "age_ms": self.taken_at.elapsed().as_millis() as u64,
            "interval_ms": self.interval.as_millis() as u64,
            "summary": self.summary,
            "nodes": nodes,
            "logs": logs,
            "is_admin": is_admin,
            "operations": operations,
            "samples": self.samples,
            "elections": self.elections,
        })
    }
}

/// One page of the rows in which a field contains the search text. A page beyond the end gives the last.
fn select<T, F: IntoIterator<Item: AsRef<str>>, R: Serialize>(
    rows: impl IntoIterator<Item = T>,
    window: Window<'_>,
    fields: impl Fn(&T) -> F,
    show: impl Fn(&T) -> R,
) -> Value {
    let query = window.search.trim().as_bytes();
    let contains = |text: F::Item| {
        text.as_ref().as_bytes().windows(query.len()).any(|it| it.eq_ignore_ascii_case(query))
    };
    let mut matching = Vec::from_iter(rows);
    let total = matching.len();
    matching.retain(|row| query.is_empty() || fields(row).into_iter().any(contains));
    order::sort(&mut matching, window.sort, &show);
    let size = window.page_size;
    let page = window.page.min(matching.len().saturating_sub(1) / size);
    json!({
        "total": total,
        "matching": matching.len(),
        "page": page,
        "first": page * size,
        "rows": Vec::from_iter(matching.iter().skip(page * size).take(size).map(show)),
    })
}

/// The running operation, then the newest others.
fn recent(mut operations: Vec<Operation>) -> Vec<Operation> {
    operations.sort_by_key(|it| (it.state != OperationState::Running, Reverse(it.id)));
    operations.truncate(OPERATION_COUNT_MAX);
    operations
}

fn node_rows(survey: &Survey, overview: &Overview) -> Vec<NodeRow> {
    let members: HashMap<_, _> = overview.members.iter().map(|it| (it.id.0, it)).collect();
    let mut leads: HashMap<&String, usize> = HashMap::new();
    for leader in survey.logs.iter().flat_map(|log| &log.leader) {
        *leads.entry(leader).or_default() += 1;
    }
    let rows = survey.nodes.iter().map(|node| {
        let member = members.get(&node.id.0);
        let slowest = node.rtt_us.iter().max_by_key(|(_, rtt)| **rtt);
        let disk = member.and_then(|it| it.disk);
        NodeRow {
            name: node.name.clone(),
            address: node.address.clone(),
            reachable: node.reachable,
            alarms: node.alarms.len(),
            state: node.state,
            rack: member.and_then(|it| it.rack.clone()),
            gossip: member.and_then(|it| it.gossip.clone()),
            leads: leads.get(&node.name).copied().unwrap_or(0),
            replicas: member.map(|it| it.replicas),
            rtt_us: slowest.map(|(peer, rtt)| (peer.clone(), *rtt)),
            timeout_us: node.timeout_us,
            timeout_reason: node.timeout_reason,
            version: node.version.clone(),
            disk,
            is_nearly_full: disk.is_some_and(Disk::is_nearly_full),
        }
    });
    let mut rows: Vec<NodeRow> = rows.collect();
    rows.sort_by_cached_key(|it| {
        let is_active = it.state.is_none_or(|state| state == MemberState::Active);
        (it.reachable, it.alarms == 0, is_active, it.name.len(), it.name.clone())
    });
    rows
}

impl LogRow {
    pub(super) fn of(log: &Log) -> Self {
        let replicas = log.replicas.iter().map(|it| (it.node.clone(), it.label()));
        Self {
            name: log.name.clone(),
            leader: log.leader.clone(),
            term: log.term,
            end_offset: log.end_offset,
            size_bytes: log.size_bytes,
            lag_bytes: log.replicas.iter().filter_map(|it| Some(it.lag_bytes?.0)).max(),
            replicas: replicas.collect(),
        }
    }
}

fn log_rows(survey: &Survey) -> Vec<LogRow> {
    let mut logs = Vec::from_iter(&survey.logs);
    logs.sort_by_cached_key(|log| {
        let replicas = log.replicas.iter();
        let abnormal = replicas.filter(|it| it.role == Role::Learner || !it.is_active());
        (log.leader.is_some(), Reverse(abnormal.count()))
    });
    logs.into_iter().map(LogRow::of).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remote::survey::samples::large;

    #[test]
    fn a_page_of_a_thousand_nodes_is_small_searchable_and_starts_with_the_problems() {
        let snapshot = Snapshot::new(large(), None, Duration::ZERO);
        let first = snapshot.page("node-1", &Selection::default(), true);
        assert!(first.to_string().len() < 16 << 10);
        assert_eq!(
            (&first["nodes"]["total"], &first["logs"]["total"]),
            (&json!(1_000), &json!(10_000))
        );
        assert_eq!(first["summary"]["reasons"][0], "node-777 is unreachable: timed out");
        assert_eq!(first["nodes"]["rows"][0]["name"], "node-777");
        assert!(first["logs"]["rows"][0].to_string().contains("node-777"));

        let selection = Selection {
            nodes: "no such node".into(),
            logs: " LOG-99".into(),
            logs_page: usize::MAX,
            ..Selection::default()
        };
        let found = snapshot.page("node-1", &selection, true);
        assert_eq!(found["nodes"]["rows"], json!([]));
        assert_eq!(
            (&found["logs"]["matching"], &found["logs"]["first"]),
            (&json!(111), &json!(96))
        );
        assert_eq!(found["logs"]["rows"][14]["name"], "log-9999");
    }
}
