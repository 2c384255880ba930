//! `leader`: moves leaderships. This needs no catalog quorum, and copies no data.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ringwood_core::fitness;
use ringwood_core::id::Nanos;
use ringwood_core::topology::KAFKA_GROUPS_LOG;
use ringwood_net::client::admin::MemberState;
use ringwood_net::client::{Client, TransferError};
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::{Global, parse_log_name, parse_name};
use ringwood_ops::cli::signals;
use ringwood_ops::remote::connect::{self, catalog_failure};
use ringwood_ops::remote::survey::{Role, Survey};

use super::{Ask, Flags, change_json, print, wait_until};

/// How long a transfer waits for its target's obstacle to pass.
const OBSTACLE_WAIT: Duration = Duration::from_secs(2);

/// Choose which nodes lead the logs
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    subcommand: Subcommand,
}

#[derive(Debug, clap::Subcommand)]
enum Subcommand {
    /// Make a node the leader of a log, until the next election or 'leader balance'
    Transfer {
        /// The log
        #[arg(value_parser = parse_log_name)]
        log: String,
        /// One of its voters
        #[arg(value_parser = parse_name, required_unless_present = "to")]
        node: Option<String>,
        /// The same as NODE
        #[arg(long, value_name = "NODE", value_parser = parse_name, conflicts_with = "node")]
        to: Option<String>,
        #[command(flatten)]
        flags: Flags,
    },
    /// Even out the number of logs that each node leads
    Balance(Flags),
}

pub(crate) async fn run(args: Args, global: &Global) -> Result<Exit, Failure> {
    signals::exit_on_interrupt()?;
    let client = connect::open(global).await?;
    let mut found = survey(&client).await;
    let mut plan = client.empty_plan().await.map_err(catalog_failure)?;
    let mut state = "done";
    match args.subcommand {
        Subcommand::Transfer { log, node, to, flags } => {
            let node = node.or(to).expect("clap requires one");
            connect::require_log(&client, &log).await?;
            let deadline = Instant::now() + OBSTACLE_WAIT;
            let must_wait = |found: &Survey| {
                obstacle(found, &node).is_some()
                    || found.logs.iter().any(|it| it.name == log && it.leader.is_none())
            };
            while must_wait(&found) && Instant::now() < deadline {
                tokio::time::sleep(OBSTACLE_WAIT / 10).await;
                found = survey(&client).await;
            }
            let leader = check_target(&found, &log, &node)?;
            if found.nodes.iter().any(|it| it.name == node && it.unfit.contains_key("lead_tiered"))
            {
                let warning = format!("{node} cannot use the archive, and gives tiered logs away");
                plan.warnings.push(warning);
            }
            plan.summary = format!("make {node} the leader of {log}");
            plan.steps = Vec::from_iter(
                (leader != node)
                    .then(|| format!("let {node} catch up, then take over from {leader}")),
            );
            if !flags.confirm(&plan, None, Ask::Always, global).await? {
                return Ok(Exit::Ok);
            }
            client.transfer_leadership(&log, &node).await.map_err(transfer_failure)?;
        }
        Subcommand::Balance(flags) => {
            plan.summary = "balance the leaders".into();
            let excess = excess(&found);
            plan.steps = vec![format!(
                "transfer about {excess} leaderships, and let manually transferred logs move again"
            )];
            if !flags.confirm(&plan, None, Ask::Always, global).await? {
                return Ok(Exit::Ok);
            }
            client.balance_leaders().await.map_err(catalog_failure)?;
            if flags.wait {
                wait_until(global, async || {
                    let _ = client.balance_leaders().await;
                    (self::excess(&survey(&client).await) > 0)
                        .then(|| "the leaders are still uneven".into())
                })
                .await?;
            } else if excess > 0 {
                state = "running";
            }
        }
    }
    print(global, &change_json(&plan, state, None), &format!("{state}: {}\n", plan.summary))
}

async fn survey(client: &Client) -> Survey {
    connect::survey_with(client, client.overview().await.ok().as_ref()).await
}

/// Why a node cannot lead.
fn obstacle(survey: &Survey, name: &str) -> Option<String> {
    let is_willing = |state| !matches!(state, Some(MemberState::Drained | MemberState::Leaving));
    let mut nodes = survey.nodes.iter().filter(|it| it.name == name);
    let Some(node) = nodes.find(|it| it.reachable && is_willing(it.state)) else {
        return Some(format!("{name} is down, drained or leaving"));
    };
    let reason = node.unfit.get("lead")?;
    Some(format!("{name} cannot lead: {}", reason.replace('_', " ")))
}

/// Returns the present leader.
fn check_target(survey: &Survey, name: &str, node: &str) -> Result<String, Failure> {
    let log = survey.logs.iter().find(|log| log.name == name);
    let log = log.ok_or_else(|| transfer_failure(TransferError::UnknownLog))?;
    let voters: Vec<&str> = log
        .replicas
        .iter()
        .filter(|it| it.role == Role::Voter)
        .map(|it| it.node.as_str())
        .collect();
    if !voters.contains(&node) {
        return Err(Failure::new(Exit::Refused, format!("{node} is not a voter of {name}"))
            .fix(format!("use one of {}", voters.join(", "))));
    }
    if let Some(reason) = obstacle(survey, node) {
        return Err(Failure::new(Exit::Refused, reason).fix("see 'ringwood status'"));
    }
    log.leader.clone().ok_or_else(|| transfer_failure(TransferError::NoLeader))
}

/// The leaderships beyond a fair share, among the logs with the same shard and voters.
fn excess(survey: &Survey) -> usize {
    let mut sets: BTreeMap<(u16, Vec<&str>), BTreeMap<&str, usize>> = BTreeMap::new();
    for log in survey.logs.iter().filter(|it| it.name != KAFKA_GROUPS_LOG) {
        let Some(leader) = &log.leader else { continue };
        let voters = log.replicas.iter().map(|it| it.node.as_str()).collect();
        *sets.entry((log.shard, voters)).or_default().entry(leader).or_default() += 1;
    }
    let excesses = sets.iter().map(|((_, voters), led)| {
        let excess = |(leader, count): (&&str, &usize)| {
            let near = near_voters(survey, leader, voters);
            let eligible = near.iter().filter(|it| obstacle(survey, it).is_none());
            let all: usize = near.iter().filter_map(|it| led.get(it)).sum();
            count.saturating_sub(all.div_ceil(eligible.count().max(1)))
        };
        led.iter().map(excess).sum::<usize>()
    });
    excesses.sum()
}

/// The voters with which a leader shares its logs, including itself.
fn near_voters<'a>(survey: &Survey, leader: &str, voters: &[&'a str]) -> Vec<&'a str> {
    let node = survey.nodes.iter().find(|it| it.name == leader);
    let round_trip = |peer: &str| {
        let micros = node.and_then(|it| it.rtt_us.get(peer));
        Nanos::from_micros(micros.copied().unwrap_or(0))
    };
    let mut round_trips = Vec::from_iter(voters.iter().map(|it| round_trip(it)));
    round_trips.sort_unstable();
    let to_majority = round_trips.get(voters.len() / 2).copied().unwrap_or_default();
    let is_near = |it: &&str| !fitness::is_far(round_trip(it), to_majority);
    voters.iter().copied().filter(is_near).collect()
}

fn transfer_failure(error: TransferError) -> Failure {
    let exit = match error {
        TransferError::Denied => {
            return connect::denied("not authorised to transfer this log", "admin");
        }
        TransferError::NoLeader => Exit::NoLeader,
        TransferError::Unreachable => Exit::Unreachable,
        TransferError::TimedOut => Exit::Unknown,
        _ => Exit::Refused,
    };
    Failure::new(exit, error).fix("check 'ringwood status', then try again")
}

#[cfg(test)]
#[test]
fn a_far_node_without_logs_leaves_the_leaders_even() {
    use ringwood_ops::remote::survey::samples::{led, survey};
    for (round_trip_us, expected) in [(200, 2), (100_000, 0)] {
        let mut it = survey(&led());
        it.logs.extend((1..6).flat_map(|_| survey(&led()).logs));
        for (at, log) in it.logs.iter_mut().enumerate() {
            log.leader = Some(format!("node-{}", at % 2 + 1));
        }
        for (node, peer) in it.nodes.iter_mut().zip(["node-2", "node-1"]) {
            node.rtt_us = [(peer.into(), 200), ("node-3".into(), round_trip_us)].into();
        }
        assert_eq!(excess(&it), expected);
    }
}
