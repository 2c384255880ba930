//! Opens the cluster client, and maps its errors to exit codes, causes and fixes.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use futures_util::future::LocalBoxFuture;
use ringwood_core::catalog::call::NO_QUORUM;
use ringwood_core::client::LinkFault;
use ringwood_core::frame::code::RefusedReason;
use ringwood_net::client::admin::{Check, Overview};
use ringwood_net::client::{
    CatalogError, Client, ClientBuilder, ConnectError, FetchError, NodeReport,
};
use ringwood_net::security::Tls;

use crate::cli::address::KAFKA_PORT;
use crate::cli::exit::{Exit, Failure};
use crate::cli::flags::Global;
use crate::cli::output::{self, Wide};
use crate::cli::{profile, refusal};
use crate::remote::survey::{Answer, Cluster, Survey};
use crate::remote::topic::refuse_topics;

/// Connects to the cluster at `--endpoints`.
pub async fn open(global: &Global) -> Result<Client, Failure> {
    builder(global)?.connect().await.map_err(connect_failure)
}

/// As `open`, but the client stores nothing after a record that failed.
pub async fn open_for_append(global: &Global) -> Result<Client, Failure> {
    let builder = builder(global)?.stop_on_failure();
    builder.connect().await.map_err(connect_failure)
}

/// As `open`, optionally with a client that polls for replies.
pub async fn open_for_load(global: &Global, polls: bool) -> Result<Client, Failure> {
    let builder = builder(global)?.busy_poll(polls);
    builder.connect().await.map_err(connect_failure)
}

/// As `open`, optionally with lease reads.
pub async fn open_for_read(global: &Global, uses_leases: bool) -> Result<Client, Failure> {
    let builder = builder(global)?.lease_reads(uses_leases);
    builder.connect().await.map_err(connect_failure)
}

/// Refuses a destructive verb unless `RINGWOOD_ENDPOINTS` leads to the cluster of the profile that it
/// overrides. Two clusters can share their name and id, so the nodes' addresses are compared.
pub async fn require_profile_cluster(global: &Global) -> Result<(), Failure> {
    let Some((name, endpoints)) = global.profile.overridden.clone() else {
        return Ok(());
    };
    let given = open(global).await?.cluster();
    if given.nodes.iter().any(|it| endpoints.contains(&it.address)) {
        return Ok(());
    }
    let own = open(&Global { endpoints, ..global.clone() }).await;
    let cause = match own.map(|it| it.cluster()) {
        Ok(own) if own.nodes.iter().any(|it| given.nodes.contains(it)) => return Ok(()),
        Ok(_) => "lead to different clusters",
        Err(_) => "may lead to different clusters: the profile's endpoints cannot be used",
    };
    let cause = format!("RINGWOOD_ENDPOINTS and profile {name} {cause}");
    Err(Failure::new(Exit::Usage, cause).fix(profile::CONFLICT_FIX))
}

fn builder(global: &Global) -> Result<ClientBuilder, Failure> {
    let builder = Client::builder()
        .endpoints(global.endpoints.iter().cloned())
        .append_timeout(global.append_timeout())
        .request_timeout(global.timeout());
    let builder = global.cluster.iter().fold(builder, ClientBuilder::cluster);
    Ok(global.tls.load()?.into_iter().fold(builder, ClientBuilder::tls))
}

/// Connects to nodes that this process started, with a short timeout.
pub async fn open_at(endpoints: &[String]) -> Result<Client, ConnectError> {
    open_at_with(endpoints, None).await
}

/// As `open_at`, optionally with TLS.
pub async fn open_at_with(endpoints: &[String], tls: Option<Tls>) -> Result<Client, ConnectError> {
    let builder = tls.into_iter().fold(Client::builder().endpoints(endpoints), ClientBuilder::tls);
    builder.request_timeout(Duration::from_secs(1)).connect().await
}

/// The failure for the first node that refused this client's credentials or grants.
fn denial<'a>(mut faults: impl Iterator<Item = (&'a String, &'a LinkFault)>) -> Option<Failure> {
    let (address, fault) = faults.find(|(_, fault)| fault.is_denied())?;
    Some(refusal::with_exit(Exit::Auth, format!("{address}: {fault}")))
}

/// Fails if a node has denied the request.
pub fn require_authorised(reports: &[NodeReport]) -> Result<(), Failure> {
    let faults = reports.iter().filter_map(|it| Some((&it.address, it.result.as_ref().err()?)));
    // A node whose own certificate is wrong only counts as unreachable.
    denial(faults.filter(|(_, fault)| matches!(fault, LinkFault::Refused { .. })))
        .map_or(Ok(()), Err)
}

/// `cause` says what was denied, and `right` which grant would allow it.
pub fn denied(cause: impl std::fmt::Display, right: &str) -> Failure {
    Failure::new(Exit::Auth, cause)
        .fix(format!("this needs '{right}' on the log; 'ringwood user list' shows your grants"))
}

/// A listener refuses the hello itself. Apache Kafka just closes the connection.
fn is_kafka_port((address, fault): &(String, LinkFault)) -> bool {
    match fault {
        LinkFault::Refused { reason, .. } => *reason == Some(RefusedReason::UnexpectedKind),
        LinkFault::Closed => address.ends_with(&format!(":{KAFKA_PORT}")),
        _ => false,
    }
}

fn connect_failure(error: ConnectError) -> Failure {
    if let ConnectError::Unreachable { faults } | ConnectError::WrongCluster { faults, .. } = &error
        && let Some(failure) = denial(faults.iter().map(|(address, fault)| (address, fault)))
    {
        return failure;
    }
    if let ConnectError::Unreachable { faults } = &error
        && let Err(failure) =
            faults.iter().try_for_each(|it| refusal::require_capacity(&it.0, &it.1))
    {
        return failure;
    }
    match error {
        ConnectError::NoEndpoint | ConnectError::TooManyEndpoints { .. } => {
            Failure::new(Exit::Usage, error)
                .fix("give a few endpoints; the other nodes are discovered")
        }
        ConnectError::WrongCluster { .. } => Failure::new(Exit::Refused, error)
            .fix("check the addresses, and --cluster or RINGWOOD_CLUSTER"),
        ConnectError::SeveralClusters { .. } => Failure::new(Exit::Refused, error).fix(
            "remove the wrong addresses, or name the cluster with --cluster or RINGWOOD_CLUSTER",
        ),
        ConnectError::Unreachable { ref faults } if faults.iter().any(is_kafka_port) => {
            Failure::new(Exit::Unreachable, error)
                .fix("give --endpoints the address of a node, as in its 'ready' line, and not that of a Kafka listener")
        }
        ConnectError::Unreachable { ref faults }
            if faults.iter().any(|(_, fault)| matches!(fault, LinkFault::Refused { .. })) =>
        {
            Failure::new(Exit::Unreachable, error).fix("try another node with --endpoints")
        }
        error => Failure::new(Exit::Unreachable, error).fix(
            "check --endpoints or RINGWOOD_ENDPOINTS, or start a local cluster with 'ringwood \
             dev'",
        ),
    }
}

/// Refuses a log that the cluster does not have, before anything is sent.
pub async fn require_log(client: &Client, log: &str) -> Result<(), Failure> {
    client.log(log).discover().await.map_err(|it| fetch_failure(log, 0, it))?;
    require_logs(client, [log])
}

pub fn require_logs<'a>(
    client: &Client,
    logs: impl IntoIterator<Item = &'a str>,
) -> Result<(), Failure> {
    let cluster = client.cluster();
    let known: Vec<_> = cluster.logs.iter().map(|log| log.name.as_str()).collect();
    let names: HashSet<_> = known.iter().copied().collect();
    let Some(log) = logs.into_iter().find(|log| !names.contains(log)) else {
        return Ok(());
    };
    refuse_topics(client, [log])?;
    let fix = match &known[..] {
        [] => "create it with 'ringwood log create'".to_string(),
        [only] => format!("check the name and --endpoints; its only log is {only}"),
        [first, .., last] => format!(
            "check the name and --endpoints; its {} logs are {first} .. {last}",
            known.len()
        ),
    };
    Err(Failure::new(Exit::Refused, format!("cluster {} has no log {log}", cluster.name)).fix(fix))
}

/// Collects the status of all nodes.
pub async fn survey(client: &Client) -> Survey {
    merge_reports(client, client.status().await)
}

/// Like `survey`, with the nodes' settings and the catalog's view.
pub async fn survey_with(client: &Client, overview: Option<&Overview>) -> Survey {
    if let Some(overview) = overview.filter(|it| it.problem.is_none()) {
        // Otherwise the survey covers the nodes and logs that are known so far.
        let _ = client.await_revision(overview.revision).await;
    }
    let mut survey = survey(client).await;
    survey.add_settings(&client.settings());
    overview.into_iter().for_each(|overview| survey.add_catalog(overview));
    survey
}

/// How long one request for a log's end takes.
pub fn time_end_offset<'a>(
    client: &'a Client,
    log: &'a str,
) -> LocalBoxFuture<'a, Result<Duration, Failure>> {
    Box::pin(async {
        let started = Instant::now();
        let end = client.end_offset(log).await;
        end.map(|_| started.elapsed()).map_err(|error| fetch_failure(log, 0, error))
    })
}

/// Like `survey`, but also starts a scrub on every node.
pub async fn scrub(client: &Client) -> Result<Survey, Failure> {
    let reports = client.scrub().await;
    require_authorised(&reports)?;
    Ok(merge_reports(client, reports))
}

pub fn merge_reports(client: &Client, reports: Vec<NodeReport>) -> Survey {
    let cluster = client.cluster();
    // Skip endpoints that never identified themselves: the default list has three addresses,
    // whatever the cluster's size.
    let mut answers: Vec<Answer> = reports
        .into_iter()
        .filter_map(|report| {
            Some(Answer {
                id: report.node?.0,
                name: report.name,
                address: report.address,
                status: report.result.map(|status| *status).map_err(|fault| fault.to_string()),
            })
        })
        .collect();
    // A node that lost its disk shares its name with its replacement.
    let up: HashSet<String> =
        answers.iter().filter(|it| it.status.is_ok()).map(|it| it.name.clone()).collect();
    for answer in answers.iter_mut().filter(|it| it.status.is_err() && up.contains(&it.name)) {
        answer.name += " (old)";
    }
    let logs: Vec<_> = cluster.logs.iter().map(|log| (log.group.0, log.name.clone())).collect();
    let cluster = Cluster { id: format!("{:032x}", cluster.id.0), name: cluster.name };
    let mut survey = Survey::new(cluster, &logs, &answers);
    // The replicas report where the main log starts, and compaction keeps records below that.
    for log in survey.logs.iter_mut().filter(|it| client.has_kept_log(&it.name)) {
        log.first_offset = log.first_offset.and(Some(Wide(0)));
    }
    survey
}

pub async fn is_any_reachable(client: &Client) -> bool {
    client.status().await.iter().any(|report| report.result.is_ok())
}

/// Names the nodes that refuse further clients. To a request, a log that one of them leads has no leader.
pub async fn note_full_nodes(client: &Client) {
    for NodeReport { name, result, .. } in client.status().await {
        if let Some(fault) = result.err().filter(|it| refusal::require_capacity(&name, it).is_err())
        {
            output::message(format!("note: {name} is running, but {fault}"));
        }
    }
}

/// Adds the cause to an append's failure if TLS keeps this client from a node. To the append, a log that such a
/// node leads has no leader.
pub async fn with_tls_cause(client: &Client, failure: Failure) -> Failure {
    if !matches!(failure.exit(), Exit::NoLeader | Exit::Unreachable) {
        return failure;
    }
    for NodeReport { name, address, result, .. } in client.status().await {
        if let Err(LinkFault::Unreachable(text)) = result
            && let Some(text) = text.strip_prefix(LinkFault::TLS_PREFIX)
        {
            let tls = refusal::with_exit(failure.exit(), text);
            let cause = format!(
                "{}, and TLS fails with {name} at {address}: {}",
                failure.cause(),
                tls.cause()
            );
            let fix = tls.suggested_fix().unwrap_or("see 'ringwood status'");
            return Failure::new(failure.exit(), cause).fix(fix);
        }
    }
    failure
}

pub fn catalog_failure(error: CatalogError) -> Failure {
    match error {
        CatalogError::Refused(it) if it.check == Check::Denied => Failure::new(Exit::Auth, it.reason).fix(it.fix),
        CatalogError::Refused(refusal) => Failure::new(Exit::Refused, refusal.reason).fix(refusal.fix),
        CatalogError::Unavailable(reason) if reason == NO_QUORUM => Failure::new(Exit::NoLeader, reason)
            .fix("start a majority of the catalog's nodes, which 'ringwood member list' shows; nothing was changed"),
        CatalogError::Unavailable(reason) => Failure::new(Exit::NoLeader, reason).fix("check 'ringwood status'; nothing was changed"),
        CatalogError::Unreachable(_) => Failure::new(Exit::Unreachable, error).fix("check --endpoints, or use a longer --timeout"),
        _ => Failure::new(Exit::Unknown, error).fix("check 'ringwood status', and whether the change is listed, before trying again"),
    }
}

pub fn fetch_failure(log: &str, from: u64, error: FetchError) -> Failure {
    let failure = |exit| Failure::new(exit, format!("{log}: {error}"));
    match error {
        FetchError::BeyondEnd { end_offset } => beyond_end(log, from, end_offset),
        FetchError::Trimmed { first_offset } => {
            failure(Exit::Refused).fix(format!("use --from {first_offset}"))
        }
        FetchError::NoLeader => failure(Exit::NoLeader)
            .fix("run 'ringwood status' to check that a majority of nodes is up"),
        FetchError::Unreachable => {
            failure(Exit::Unreachable).fix("start the nodes that are down, or check --endpoints")
        }
        FetchError::TimedOut => {
            failure(Exit::Unreachable).fix("check 'ringwood status', or use a longer --timeout")
        }
        FetchError::Unavailable => failure(Exit::Unreachable)
            .fix(format!("check 'ringwood status' and 'ringwood log describe {log}'")),
        FetchError::Denied => denied(format!("not authorised to read {log}"), "read"),
        FetchError::UnknownLog => failure(Exit::Refused).fix("'ringwood status' lists the logs"),
        FetchError::Damaged => failure(Exit::Refused)
            .fix("'ringwood status' lists the damaged blocks and their state on each node"),
        FetchError::Rewound { .. } => failure(Exit::Refused)
            .fix("it may have been restored from a backup; start again with an earlier --from"),
        FetchError::OtherCluster => failure(Exit::Refused)
            .fix("if it was restored from a backup, start again, at most from the backup's end"),
        // The user cannot cause or fix the remaining errors.
        error => Failure::new(Exit::Internal, format!("{log}: {error}")),
    }
}

pub fn trim_failure(log: &str, before: u64, error: FetchError) -> Failure {
    match error {
        FetchError::BeyondEnd { end_offset } => Failure::new(
            Exit::Refused,
            format!("offset {before} is past the end of {log}, {end_offset}"),
        )
        .fix("check the offset and the log's name; nothing was trimmed"),
        FetchError::Denied => denied(format!("not authorised to trim {log}"), "admin"),
        error => fetch_failure(log, before, error),
    }
}

/// Trims a whole log, so that benchmark records do not fill the disk.
pub async fn trim_all(client: &Client, log: &str) -> Result<(), Failure> {
    let fault = |error| trim_failure(log, 0, error);
    let end = client.end_offset(log).await.map_err(fault)?;
    client.trim(log, end).await.map_err(fault)?;
    Ok(())
}

pub(crate) fn beyond_end(log: &str, from: u64, end: u64) -> Failure {
    Failure::new(Exit::Refused, format!("offset {from} is past the end of {log}, {end}"))
        .fix(format!("use --from {end} or less, or 'ringwood tail {log}' to wait for new records"))
}
