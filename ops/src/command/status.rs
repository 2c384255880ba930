//! `status`: prints a survey of the cluster. Works without leaders and with nodes down.

mod layout;

use std::collections::{BTreeMap, HashMap};
use std::io::IsTerminal;
use std::time::{Duration, Instant, SystemTime};

use ringwood_core::gossip::State;
use ringwood_core::shard::observe::Cause;
use ringwood_net::client::admin::MemberState;
use ringwood_net::client::{Client, ReplicaState};
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::Global;
use ringwood_ops::cli::output::{self, Output, Reader, Wide};
use ringwood_ops::cli::units::{show_duration, show_size};
use ringwood_ops::cli::{refusal, signals};
use ringwood_ops::remote::survey::{
    Capacity, Log, Node, Replica, Retention, Role, Stalls, Survey, Verdict,
};
use ringwood_ops::remote::{connect, gossip};
use serde::Serialize;
use tokio::task::JoinSet;

use super::admin::op::progress;
use layout::paragraphs;

/// How long a lagging replica or a missing link is watched before it is reported, on a local network.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);

/// How often a node that is silent, but that others hear, is asked again.
const RETRY_COUNT_MAX: usize = 4;

/// Pause between two surveys while a problem is watched.
const STALL_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long a node may take to report its gossip view.
const GOSSIP_TIMEOUT: Duration = Duration::from_secs(1);

const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// With more nodes, lines count them instead of naming them, and the log table is cut short.
const NODE_COUNT_SMALL: usize = 7;

/// In a longer table, equal logs share a line even if they are not adjacent.
const ROW_COUNT_SHORT: usize = 32;

/// Show cluster health, free disk, leaders, log sizes and replica lag
///
/// Each log's row shows its leader, term, commit index, end offset and size on one replica. A replica
/// that is not in sync is listed with its state, durable index and lag in bytes. Logs with identical
/// values share a row; JSON lists them all.
///
/// Exit codes:
///   0  healthy
///   3  no node is reachable
///   4  a node is down or has an alarm, a log has no leader, or a replica is not following
///      (which includes lagging for 2 s without progress; longer on a far link)
///   7  no log has a leader
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    after_help = "\
Examples:
  ringwood status
  ringwood status --endpoints 10.0.0.1:7401
  ringwood status -o json | jq -r '.logs[] | [.name, .leader] | @tsv'
  until ringwood status >/dev/null; do sleep 1; done"
)]
pub(crate) struct Args {
    /// Keep running, and print the status every second; with -o json, one document per line
    #[arg(long)]
    watch: bool,
}

#[derive(Debug, Serialize)]
pub(super) struct Document {
    #[serde(flatten)]
    survey: Survey,
    #[serde(flatten)]
    capacity: Capacity,
}

pub(crate) async fn run(args: Args, global: &Global) -> Result<Exit, Failure> {
    signals::exit_on_interrupt()?;
    let client = connect::open(global).await?;
    loop {
        let document = collect(&client).await;
        if document.survey.reachable_count() == 0
            && let Err(failure) = refusal::require_admitted(&client).await
            && failure.exit() == Exit::Auth
        {
            return Err(failure);
        }
        let reader = match (global.output, args.watch) {
            (Output::Json, false) => output::print_json(&document)?,
            (Output::Json, true) => {
                output::print(&(serde_json::to_string(&document).expect("plain data") + "\n"))?
            }
            (Output::Table, false) => output::print(&page(&document))?,
            (Output::Table, true) => {
                let clear = if std::io::stdout().is_terminal() { "\x1b[H\x1b[2J" } else { "" };
                let now = humantime::format_rfc3339_seconds(SystemTime::now());
                output::print(&format!("{clear}{now}\n{}\n", page(&document)))?
            }
        };
        // A closed pipe does not change the exit code.
        if !args.watch || reader == Reader::Gone {
            return Ok(match document.survey.verdict() {
                Verdict::Healthy => Exit::Ok,
                Verdict::Unhealthy => Exit::Unhealthy,
                Verdict::Leaderless => Exit::NoLeader,
                Verdict::Unreachable => Exit::Unreachable,
            });
        }
        tokio::time::sleep(WATCH_INTERVAL).await;
    }
}

pub(super) async fn collect(client: &Client) -> Document {
    let overview = client.try_overview().await;
    let ask = async || {
        let mut survey = connect::survey_with(client, overview.as_ref()).await;
        for _ in 0..RETRY_COUNT_MAX {
            if survey.misses_running_node() {
                survey = connect::survey_with(client, overview.as_ref()).await;
            }
        }
        survey
    };
    let mut survey = ask().await;
    let (mut stalls, started) = (Stalls::of(&survey), Instant::now());
    while !stalls.is_empty() && started.elapsed() < client.with_distance(STALL_TIMEOUT) {
        tokio::time::sleep(STALL_POLL_INTERVAL).await;
        survey = ask().await;
        stalls.confirm(&survey);
    }
    stalls.report(&mut survey);
    add_gossip(&mut survey, client).await;
    let own = client.tls().map(|it| it.expiries());
    let capacity = Capacity::with_client(overview.as_ref(), own);
    Document { survey, capacity }
}

/// Asks the reachable nodes at once; in a large cluster, a sample of them.
async fn add_gossip(survey: &mut Survey, client: &Client) {
    let cluster = client.cluster().id;
    let reachable = survey.nodes.iter().filter(|node| node.reachable);
    let ask = |node: &Node| {
        let (name, address, tls) = (node.name.clone(), node.address.clone(), client.tls());
        async move {
            let view = gossip::fetch(cluster, &address, GOSSIP_TIMEOUT, tls).await;
            (name, view.map_err(|error| error.at(&address)))
        }
    };
    let requests: JoinSet<_> = reachable.take(ROW_COUNT_SHORT).map(ask).collect();
    survey.add_gossip(&requests.join_all().await.into_iter().collect());
}

fn page(Document { survey, capacity }: &Document) -> String {
    let mut page = format!(
        "{}: {} of {} nodes reachable, {} of {} logs led, cluster {}\n",
        if survey.healthy { "healthy" } else { "unhealthy" },
        survey.reachable_count(),
        survey.nodes.len(),
        survey.led_count(),
        survey.logs.len(),
        survey.cluster.name,
    );
    page.extend(survey.reasons.iter().take(ROW_COUNT_SHORT).map(|reason| format!("  {reason}\n")));
    page += &omitted(survey.reasons.len().saturating_sub(ROW_COUNT_SHORT), "problems");
    let warnings = capacity.warnings.iter().take(ROW_COUNT_SHORT);
    page.extend(warnings.map(|warning| format!("  warning: {warning}\n")));
    page += &omitted(capacity.warnings.len().saturating_sub(ROW_COUNT_SHORT), "warnings");
    page.extend(
        survey
            .operation
            .iter()
            .map(|it| format!("operation {} ({}): {}\n", it.id, it.summary, progress(it))),
    );
    let scrubs = survey.nodes.iter().filter_map(scrub_line);
    let notes: String = node_lines(survey)
        .chain(capacity.certificates_line())
        .chain(survey.nodes.iter().flat_map(backpressure_lines).take(ROW_COUNT_SHORT))
        .chain(scrubs.take(ROW_COUNT_SHORT))
        .chain(survey.nodes.iter().filter_map(gossip_line))
        .collect();
    page = paragraphs(&page) + "\n" + &node_table(survey) + &paragraphs(&notes);
    if !survey.logs.is_empty() {
        page = page + "\n" + &log_table(survey) + &paragraphs(&retention_lines(survey));
    }
    page
}

fn omitted(count: usize, what: &str) -> String {
    if count == 0 { String::new() } else { format!("and {count} more {what}; -o json lists all\n") }
}

fn node_table(survey: &Survey) -> String {
    let heading = ["NODE", "ADDRESS", "STATE", "LEADS", "FREE", "RTT", "TIMEOUT"];
    let mut rows = Vec::new();
    let mut nodes: Vec<&Node> = survey.nodes.iter().collect();
    if nodes.len() > ROW_COUNT_SHORT {
        nodes.sort_by_key(|node| {
            (node.reachable, node.alarms.is_empty(), node.state == Some(MemberState::Active))
        });
        nodes.truncate(ROW_COUNT_SHORT);
    }
    for node in &nodes {
        let leads = survey.logs.iter().filter(|log| log.leader.as_ref() == Some(&node.name));
        let state = if node.reachable { "up" } else { "unreachable" };
        rows.push(vec![
            node.name.clone(),
            node.address.clone(),
            match node.state {
                None | Some(MemberState::Active) => state.to_string(),
                Some(member) => format!("{state}, {member}"),
            },
            leads.count().to_string(),
            size_or_dash(node.disk_available_bytes),
            rtt_cell(node),
            timeout_cell(node),
        ]);
    }
    layout::table(&heading, &rows) + &omitted(survey.nodes.len() - nodes.len(), "nodes")
}

fn timeout_cell(node: &Node) -> String {
    let timeout = node.timeout_us.map(|us| show_duration(Duration::from_micros(us)));
    match (timeout, node.timeout_reason) {
        (Some(timeout), Some(reason)) => format!("{timeout} by {reason}"),
        _ => "-".to_string(),
    }
}

/// The round trip to the slowest peer.
fn rtt_cell(node: &Node) -> String {
    let slowest = node.rtt_us.values().max();
    or_dash(slowest.map(|us| show_duration(Duration::from_micros(*us))))
}

/// A line for each version, abnormal gossip state, reason for epoll and form of polled mode.
fn node_lines(survey: &Survey) -> impl Iterator<Item = String> {
    let mut by_text: BTreeMap<(usize, &str, String), Vec<&str>> = BTreeMap::new();
    for node in &survey.nodes {
        let gossip = node.gossip.state.filter(|it| *it != State::Alive);
        let epoll = node.io_backend_reason.as_ref();
        let facts = [
            ("version", node.version.clone()),
            ("gossip state", gossip.map(|it| it.to_string())),
            ("I/O backend", epoll.map(|reason| format!("epoll, {reason}"))),
            ("polled mode", node.polled_mode.as_ref().map(ToString::to_string)),
        ];
        for (at, (subject, text)) in facts.into_iter().enumerate() {
            if let Some(text) = text {
                by_text.entry((at, subject, text)).or_default().push(&node.name);
            }
        }
    }
    by_text.into_iter().map(|((_, subject, text), names)| {
        let nodes = match names.len() {
            ..=NODE_COUNT_SMALL => names.join(", "),
            count => format!("{count} nodes"),
        };
        format!("{subject} of {nodes}: {text}\n")
    })
}

fn gossip_line(node: &Node) -> Option<String> {
    let problem = node.gossip.condition.problem.as_ref()?;
    Some(format!("{} gossip: {problem}\n", node.name))
}

/// Shown only while a node is scrubbing, or if it has found damage.
fn scrub_line(node: &Node) -> Option<String> {
    let scrub = node.scrub.as_ref()?;
    let is_shown = scrub.done_bytes < scrub.total_bytes || scrub.damage_found > 0;
    is_shown.then(|| format!("{} scrub: {}\n", node.name, scrub_cell(node)))
}

fn backpressure_lines(node: &Node) -> impl Iterator<Item = String> {
    Cause::ALL.into_iter().filter_map(|cause| {
        let it = node.backpressure.get(cause.word()).filter(|it| it.recent_percent > 0)?;
        let why = match cause {
            Cause::OwnSegments => "its segment writes are behind",
            Cause::FollowerSegments => "its followers' segment writes are behind",
            Cause::JournalFull => "its journal is full or behind",
            Cause::Uncommitted => "too many records wait for a majority",
        };
        let total = show_duration(Duration::from_millis(it.total_ms));
        Some(format!(
            "{} slows producers {}% of the time ({total} in all): {why}\n",
            node.name, it.recent_percent
        ))
    })
}

/// Scrub progress and damage counts.
pub(super) fn scrub_cell(node: &Node) -> String {
    let Some(scrub) = &node.scrub else {
        return "-".to_string();
    };
    let (done, total) = (show_size(scrub.done_bytes), show_size(scrub.total_bytes));
    let mut cell = format!("{done} of {total}, passes completed: {}", scrub.passes);
    if scrub.damage_found > 0 {
        let (found, healed) = (scrub.damage_found, scrub.damage_healed);
        cell.push_str(&format!(", {found} damaged, {healed} repaired"));
    }
    cell
}

fn log_table(survey: &Survey) -> String {
    let heading = ["LOG", "LEADER", "TERM", "COMMIT", "END", "SIZE", "REPLICAS"];
    let is_large = survey.nodes.len() > NODE_COUNT_SMALL;
    let runs: Vec<&[Log]> =
        survey.logs.chunk_by(|one, next| log_cells(one) == log_cells(next)).collect();
    let mut rows = if runs.len() > ROW_COUNT_SHORT {
        group_runs(runs, log_cells)
    } else {
        runs.into_iter().map(|run| vec![run]).collect()
    };
    let mut hidden = 0;
    if is_large && rows.len() > ROW_COUNT_SHORT {
        let is_healthy =
            |log: &Log| (log.leader.is_some(), log.replicas.iter().all(Replica::is_active));
        rows.sort_by_key(|runs| is_healthy(&runs[0][0]));
        hidden = rows.drain(ROW_COUNT_SHORT..).flatten().map(<[Log]>::len).sum();
    }
    let row = |runs: &Vec<&[Log]>| [vec![log_names(runs)], log_cells(&runs[0][0])].concat();
    layout::table(&heading, &Vec::from_iter(rows.iter().map(row))) + &omitted(hidden, "logs")
}

/// Groups runs of adjacent logs by a key, in order of first appearance.
fn group_runs<'a, K: Eq + std::hash::Hash>(
    runs: impl IntoIterator<Item = &'a [Log]>,
    key: impl Fn(&Log) -> K,
) -> Vec<Vec<&'a [Log]>> {
    let (mut groups, mut positions) = (Vec::new(), HashMap::new());
    for run in runs {
        let position = *positions.entry(key(&run[0])).or_insert_with(|| {
            groups.push(Vec::new());
            groups.len() - 1
        });
        groups[position].push(run);
    }
    groups
}

fn log_names(runs: &[&[Log]]) -> String {
    let count: usize = runs.iter().map(|run| run.len()).sum();
    match runs {
        [[only]] => only.name.clone(),
        [[first, .., last]] => format!("{}..{} ({count})", first.name, last.name),
        _ => format!("{} and {} more", runs[0][0].name, count - 1),
    }
}

/// A line for each set of logs with the same retention limits. Logs without limits have none.
fn retention_lines(survey: &Survey) -> String {
    let runs = survey.logs.chunk_by(|one, next| retention_text(one) == retention_text(next));
    let line = |runs: Vec<&[Log]>| {
        Some(format!("retention of {}: {}\n", log_names(&runs), retention_text(&runs[0][0])?))
    };
    let lines: String = group_runs(runs, retention_text).into_iter().filter_map(line).collect();
    if lines.is_empty() { lines } else { format!("\n{lines}") }
}

fn retention_text(log: &Log) -> Option<String> {
    let known: Vec<_> =
        log.replicas.iter().filter_map(|it| Some((&it.node, it.retention?))).collect();
    let (_, first) = *known.first()?;
    if known.iter().all(|(_, limits)| *limits == first) {
        return (first != Retention::default()).then(|| first.text());
    }
    let each: Vec<_> =
        known.iter().map(|(node, limits)| format!("{} on {node}", limits.text())).collect();
    Some(format!("{}; the leader's applies", each.join(", ")))
}

/// All cells of a log's line but its name.
fn log_cells(log: &Log) -> Vec<String> {
    vec![
        or_dash(log.leader.clone()),
        number_or_dash(log.term),
        number_or_dash(log.commit),
        number_or_dash(log.end_offset),
        size_or_dash(log.size_bytes),
        replicas_cell(&log.replicas),
    ]
}

/// A line for each replica that is not known to be in sync, or else the count.
fn replicas_cell(replicas: &[Replica]) -> String {
    let is_in_sync = |it: &Replica| {
        let is_current = it.state == ReplicaState::Follower && it.lag_bytes == Some(Wide(0));
        it.role == Role::Voter && (it.state == ReplicaState::Leader || is_current)
    };
    let others = replicas.iter().filter(|it| !is_in_sync(it));
    let lines = Vec::from_iter(others.map(|it| format!("{} {}", it.node, replica_cell(it))));
    match replicas.len() {
        0 => "-".into(),
        count if lines.is_empty() => format!("{count} in sync"),
        _ => lines.join("\n"),
    }
}

fn replica_cell(replica: &Replica) -> String {
    let mut cell = replica.label().to_string();
    if let Some(Wide(durable)) = replica.durable {
        cell.push_str(&format!(" {durable}"));
    }
    match replica.lag_bytes {
        Some(Wide(lag)) if lag > 0 => cell.push_str(&format!(" -{}", show_size(lag))),
        _ => {}
    }
    cell
}

fn number_or_dash(number: Option<Wide>) -> String {
    or_dash(number.map(|Wide(number)| number.to_string()))
}

fn size_or_dash(size: Option<Wide>) -> String {
    or_dash(size.map(|Wide(size)| show_size(size)))
}

fn or_dash(text: Option<String>) -> String {
    text.unwrap_or_else(|| "-".to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwood_ops::remote::survey::Answer;
    use ringwood_ops::remote::survey::samples::{led, survey};

    #[test]
    fn the_page_of_a_thousand_nodes_is_short_and_starts_with_the_problems() {
        let mut answers = led();
        answers.extend((4..=1000).map(|id| Answer {
            id,
            name: format!("node-{id}"),
            address: format!("host-{id}:7401"),
            status: if id == 777 { Err("timed out".into()) } else { Ok(Default::default()) },
        }));
        let page = page(&Document { survey: survey(&answers), capacity: Capacity::default() });
        assert!(page.lines().count() < 50 && page.lines().all(|line| line.len() <= 80), "{page}");
        assert!(page.lines().nth(4).unwrap().starts_with("node-777"), "{page}");
        assert!(
            page.contains("999 of 1000 nodes") && page.contains("and 968 more nodes"),
            "{page}"
        );
    }
}
