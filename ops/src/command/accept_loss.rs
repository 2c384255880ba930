//! `log accept-loss`: confirms possible data loss to all nodes until a leader is elected. The nodes
//! themselves ensure that the most complete replica wins.

use std::time::{Duration, Instant};

use ringwood_core::catalog::access::{Resource, Right};
use ringwood_core::topology::{CATALOG_NAME, kept_name};
use ringwood_net::client::admin::Change;
use ringwood_net::client::{CatalogError, Client, FetchError, ReplicaState};
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::{Global, parse_log_name};
use ringwood_ops::cli::output::{self, Output, Wide};
use ringwood_ops::remote::connect;
use ringwood_ops::remote::survey::{Log, Survey, lacks_quorum};
use serde::Serialize;

use crate::command::admin::{Asked, confirm_steps};
use crate::command::unasked::{print_steps, require};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// This many of the longest names fit in one request.
const EPOCH_COUNT_MAX: usize = 2048;

/// Force a leader election, accepting possible data loss
///
/// Use this when 'ringwood status' reports that a log cannot elect a leader because a majority of
/// its replicas is 'unsure': they lost part of their journal and may be missing acknowledged
/// records. The most complete replica becomes leader. Logs that have a leader are not changed.
///
/// If a record is missing from every replica, it and all later records are lost, even if they were
/// acknowledged, and their offsets are reused.
///
/// All nodes must be up, because any of them may hold the only copy of a record. If a node's
/// disk is permanently lost, see 'ringwood recover --help'.
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    after_help = "\
Examples:
  ringwood log accept-loss log-0
  ringwood log accept-loss --all --yes"
)]
pub(super) struct Args {
    /// Logs to recover
    #[arg(value_parser = parse_log_name, value_name = "LOG", required_unless_present = "all")]
    logs: Vec<String>,

    /// Recover every log that has no leader because of unsure replicas
    #[arg(long, conflicts_with = "logs")]
    all: bool,

    #[command(flatten)]
    flags: Asked,
}

/// The document of `log accept-loss -o json`. Fields are only ever added.
#[derive(Debug, Serialize)]
struct Report<'a> {
    schema: &'static str,
    logs: Vec<Recovered<'a>>,
}

#[derive(Debug, Serialize)]
struct Recovered<'a> {
    log: &'a str,
    leader: Option<&'a str>,
    end_offset: Wide,
}

pub(super) async fn run(args: Args, global: &Global) -> Result<Exit, Failure> {
    let client = connect::open(global).await?;
    connect::require_logs(&client, args.logs.iter().map(String::as_str))?;
    let overview = client.overview().await.ok();
    let mut survey = connect::survey_with(&client, overview.as_ref()).await;
    let is_selected = |log: &&Log| match args.all {
        true => is_stuck(log),
        false => args.logs.contains(&log.name),
    };
    let names = survey.logs.iter().filter(is_selected);
    let names: Vec<String> = names.map(|log| log.name.clone()).collect();
    // Logs that have a leader now are left alone, even if they lose it later.
    let stuck: Vec<String> =
        leaderless(&survey, &names).iter().map(|log| log.name.clone()).collect();
    validate(&survey, &stuck)?;
    if args.flags.dry_run {
        for log in &stuck {
            require(&client, Right::Admin, Resource::Log, log).await?;
        }
        return print_steps(global, &steps(&survey, &stuck));
    }
    if args.flags.needs_confirmation() {
        confirm_steps(&steps(&survey, &stuck)).await?;
    }
    if overview.as_ref().is_some_and(|it| it.problem.is_some()) {
        accept_for_catalog(&client, &survey, Instant::now() + global.append_timeout()).await;
    }
    // A catalog that stays unavailable does not keep the logs down.
    let epochs = start_epochs(&client, &stuck).await;
    let deadline = Instant::now() + global.append_timeout();
    while !leaderless(&survey, &stuck).is_empty() {
        for log in leaderless(&survey, &stuck) {
            if Instant::now() >= deadline {
                let why = format!("{} still has no leader", log.name);
                return Err(Failure::new(Exit::NoLeader, why)
                    .fix("check the alarms in 'ringwood status', or use a longer --timeout"));
            }
            let sent = client.confirm_loss(&log.name).await;
            let reports = sent.map_err(|error| connect::fetch_failure(&log.name, 0, error))?;
            connect::require_authorised(&reports)?;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        survey = connect::survey(&client).await;
    }
    for log in &survey.logs {
        if args.all || args.logs.contains(&log.name) {
            accept_for_kept(&client, &survey, &log.name, deadline).await?;
        }
    }
    let mut report = Report { schema: "ringwood.accept-loss/v1", logs: Vec::new() };
    for log in survey.logs.iter().filter(|log| names.contains(&log.name)) {
        // Waits until the new leader has committed its recovered entries.
        let end = client.end_offset(&log.name).await;
        let end = end.map_err(|error| connect::fetch_failure(&log.name, 0, error))?;
        report.logs.push(Recovered {
            log: &log.name,
            leader: log.leader.as_deref(),
            end_offset: Wide(end),
        });
    }
    print(&report, global)?;
    epochs.map_err(|error| {
        let cause = format!(
            "the logs continue, but no leader epoch was started, so Kafka consumers cannot notice a loss: {error}"
        );
        Failure::new(Exit::Unhealthy, cause).fix("rewind the consumers that are beyond these ends")
    })?;
    Ok(Exit::Ok)
}

fn steps(survey: &Survey, stuck: &[String]) -> Vec<String> {
    let step = |log: &Log| {
        let end =
            log.end_offset.map_or("its last intact record".into(), |it| format!("offset {}", it.0));
        format!(
            "continue {} from its most complete replica; acknowledged records from {end} on may be lost, and their offsets used again",
            log.name
        )
    };
    let mut steps = Vec::from_iter(leaderless(survey, stuck).into_iter().map(step));
    if survey.has_catalog_alarm() {
        steps.push("do the same for the catalog, which may lose its latest changes".into());
    }
    if survey.has_kept_log_alarm() {
        steps.push(
            "do the same for the compacted records of these logs, where they have no leader".into(),
        );
    }
    steps
}

/// The epochs start before any offset is reused.
async fn start_epochs(client: &Client, logs: &[String]) -> Result<(), CatalogError> {
    for logs in logs.chunks(EPOCH_COUNT_MAX) {
        client.apply(&Change::StartEpochs(logs.to_vec())).await?;
    }
    Ok(())
}

/// The catalog shares the journal of shard 0, so the same fault usually stops it too. Nodes that
/// applied a change that is now lost report that in `status`.
async fn accept_for_catalog(client: &Client, survey: &Survey, deadline: Instant) {
    let is_stuck = survey.has_catalog_alarm();
    while is_stuck && Instant::now() < deadline {
        let _ = client.confirm_loss(CATALOG_NAME).await;
        if !client.overview().await.is_ok_and(|it| lacks_quorum(&it)) {
            return;
        }
    }
}

/// The kept log of a compacted log can be stuck by itself. Only the alarms name it.
async fn accept_for_kept(
    client: &Client,
    survey: &Survey,
    log: &str,
    deadline: Instant,
) -> Result<(), Failure> {
    if !client.has_kept_log(log) || !survey.has_kept_log_alarm() {
        return Ok(());
    }
    let kept = kept_name(log);
    let fault = |error| connect::fetch_failure(&kept, 0, error);
    loop {
        connect::require_authorised(&client.confirm_loss(&kept).await.map_err(fault)?)?;
        let wait = client.with_distance(10 * POLL_INTERVAL);
        match tokio::time::timeout(wait, client.end_offset(&kept)).await {
            Ok(Ok(_)) => return Ok(()),
            _ if Instant::now() >= deadline => return Err(fault(FetchError::NoLeader)),
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

fn is_stuck(log: &Log) -> bool {
    let mut replicas = log.replicas.iter();
    log.leader.is_none() && replicas.any(|replica| replica.state == ReplicaState::Unsure)
}

/// The named logs that have no leader.
fn leaderless<'a>(survey: &'a Survey, names: &[String]) -> Vec<&'a Log> {
    let logs = survey.logs.iter();
    logs.filter(|log| log.leader.is_none() && names.contains(&log.name)).collect()
}

/// Requires that each leaderless log has an unsure replica, and that all nodes are reachable.
fn validate(survey: &Survey, names: &[String]) -> Result<(), Failure> {
    for log in leaderless(survey, names) {
        if let Some(node) = survey
            .nodes
            .iter()
            .find(|node| !node.reachable && log.replicas.iter().any(|it| it.node == node.name))
        {
            let why = format!(
                "{} is unreachable, and may hold records of {} that the other nodes have lost",
                node.name, log.name
            );
            return Err(Failure::new(Exit::Refused, why)
                .fix("start it; if its disk is permanently lost, see 'ringwood recover --help'"));
        }
        if !is_stuck(log) {
            let why = format!("{} has no leader, but no replica is unsure", log.name);
            return Err(Failure::new(Exit::Refused, why)
                .fix("wait for an election, and check 'ringwood status'"));
        }
    }
    Ok(())
}

fn print(report: &Report<'_>, global: &Global) -> Result<(), Failure> {
    // A closed pipe does not change the exit code.
    let _ = match global.output {
        Output::Json => output::print_json(report)?,
        Output::Table if report.logs.is_empty() => {
            output::print("nothing to accept: no log lacks a leader because of unsure replicas\n")?
        }
        Output::Table => {
            let line = |recovered: &Recovered<'_>| {
                let (log, end) = (recovered.log, recovered.end_offset.0);
                let leader = recovered.leader.unwrap_or("nobody");
                format!("{log} goes on at {end}, led by {leader}\n")
            };
            output::print(&report.logs.iter().map(line).collect::<String>())?
        }
    };
    Ok(())
}
