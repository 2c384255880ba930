//! The findings of `check perf`, as pure functions that can be tested without a cluster.

use std::time::Duration;

use ringwood_bench::breakdown::{Breakdown, StageSpan};
use ringwood_bench::causes::Split;
use ringwood_bench::objective::Objective;
use ringwood_bench::report::Report as Run;
use ringwood_core::frame::code::Stage;
use ringwood_core::id::Nanos;
use ringwood_ops::cli::finding::{Finding, State};
use ringwood_ops::cli::output::Wide;
use ringwood_ops::cli::units::{show_duration, show_size};
use ringwood_ops::remote::survey::Survey;

/// Warning threshold for the mean durable write.
const WRITE_SLOW_US: f64 = 5_000.0;

/// Warning threshold for the ratio of the slowest disk to the fastest.
const WRITE_FACTOR_MAX: f64 = 3.0;

/// An event loop turn is microseconds of work, so a longer one has waited for a CPU.
const TURN_SLOW_US: f64 = 2_000.0;

/// Warning threshold for replica lag.
const LAG_SIZE_MAX: u64 = 1 << 20;

const TOO_FEW_SAMPLES: &str = "not enough replicated appends were timed";

fn unmeasured(check: &'static str, finding: impl Into<String>) -> Finding {
    let fix = "run the check with --log, on a log that has a leader and several replicas";
    Finding::ok(check, finding).problem(State::Warn, "not measured", fix)
}

pub(super) fn cluster(survey: &Survey) -> Finding {
    let found = Finding::ok(
        "cluster",
        format!(
            "{} of {} nodes reachable, {} of {} logs led",
            survey.reachable_count(),
            survey.nodes.len(),
            survey.led_count(),
            survey.logs.len()
        ),
    );
    let state = match survey.led_count() == survey.logs.len() {
        _ if survey.healthy => return found,
        true => State::Warn,
        false => State::Bad,
    };
    let fix = "fix this first: appends wait for the slowest node in the majority";
    found.problem(state, survey.reasons.join("; "), fix)
}

#[derive(Clone, Debug)]
pub(super) struct Disk {
    pub(super) node: String,
    /// Durable write latency.
    pub(super) write: StageSpan,
    /// The storage calibration that the node reported at startup.
    pub(super) at_start: String,
}

pub(super) fn disk(disks: &[Disk]) -> Finding {
    let by_write = |one: &&Disk, other: &&Disk| one.write.mean_us.total_cmp(&other.write.mean_us);
    let (Some(fastest), Some(slowest)) =
        (disks.iter().min_by(by_write), disks.iter().max_by(by_write))
    else {
        return unmeasured("disk", "not enough writes were timed");
    };
    let word = |disk: &Disk| format!("{} {}", disk.node, us(disk.write.mean_us));
    let cells: Vec<String> = disks.iter().map(word).collect();
    let found = Finding::ok("disk", format!("mean durable write: {}", cells.join(", ")));
    let node = &slowest.node;
    let at_start = slowest.at_start.split(';').next().unwrap_or_default();
    let fix = format!(
        "check for other writers and for disk errors (dmesg); measured when {node} started: \
         {at_start}"
    );
    if slowest.write.mean_us > WRITE_SLOW_US {
        return found.problem(State::Warn, format!("{node}'s disk is slow"), fix);
    }
    match slowest.write.mean_us > fastest.write.mean_us * WRITE_FACTOR_MAX {
        false => found,
        true => found.problem(
            State::Warn,
            format!("{node}'s disk is much slower than {}'s", fastest.node),
            fix,
        ),
    }
}

/// `client_rtt` is the round-trip time from this client to a leader.
pub(super) fn network(survey: &Survey, client_rtt: Option<Nanos>) -> Finding {
    let links = survey.nodes.iter().flat_map(|node| {
        let links = node.rtt_us.iter();
        links.map(|(peer, rtt_us)| (*rtt_us, &node.name, peer))
    });
    let slowest = links.max();
    let between = match slowest {
        Some((rtt_us, from, to)) => {
            let rtt = show_duration(Duration::from_micros(rtt_us));
            format!("highest RTT between nodes: {rtt} ({from} to {to})")
        }
        None => "no RTT between nodes was measured".to_string(),
    };
    match client_rtt {
        Some(_) if slowest.is_none() && survey.nodes.len() > 1 => unmeasured("network", between),
        Some(client_rtt) => {
            let client_rtt = show_duration(Duration::from_nanos(client_rtt.0));
            Finding::ok("network", format!("{between}, client to leader: {client_rtt}"))
        }
        None => Finding::ok("network", between).problem(
            State::Warn,
            "no leader is reachable from this client",
            "run 'ringwood status' to check that a majority of nodes is up",
        ),
    }
}

pub(super) fn processor(breakdown: Option<&Breakdown>) -> Finding {
    let Some(Breakdown { stages, .. }) = breakdown else {
        return unmeasured("processor", TOO_FEW_SAMPLES);
    };
    let [leader, follower] =
        [Stage::LeaderTurn, Stage::FollowerTurn].map(|turn| stages[turn.word()]);
    let found = Finding::ok(
        "processor",
        format!(
            "an event loop turn takes {} on the leader, {} on a follower",
            us(leader.mean_us),
            us(follower.mean_us)
        ),
    );
    match leader.mean_us.max(follower.mean_us) > TURN_SLOW_US {
        false => found,
        true => found.problem(State::Warn, "the nodes are short of CPU", advice("leader_turn")),
    }
}

pub(super) fn replication(survey: &Survey, breakdown: Option<&Breakdown>) -> Finding {
    let quorum_time = breakdown.map_or(TOO_FEW_SAMPLES.to_string(), |breakdown| {
        let quorum = breakdown.stages[Stage::Quorum.word()];
        format!("replication to a majority takes {}", us(quorum.mean_us))
    });
    let replicas = survey.logs.iter().flat_map(|log| {
        let replicas = log.replicas.iter();
        replicas.filter_map(|replica| Some((replica.lag_bytes?, &replica.node, &log.name)))
    });
    let furthest = replicas.max_by_key(|(Wide(lag), ..)| *lag);
    match furthest {
        Some((Wide(lag), node, log)) if lag > LAG_SIZE_MAX => Finding::ok(
            "replication",
            format!("{quorum_time}; {node} is {} behind in {log}", show_size(lag)),
        )
        .problem(
            State::Warn,
            "a lagging replica cannot help to commit appends",
            format!("check {node}'s disk and its network link to the leader"),
        ),
        _ if breakdown.is_none() => unmeasured("replication", quorum_time),
        Some(_) => Finding::ok("replication", format!("{quorum_time}; no replica lags")),
        None => Finding::ok("replication", quorum_time),
    }
}

/// The longest part of some appends' latency, with advice.
pub(super) fn bottleneck(check: &'static str, split: Option<&Split>) -> Finding {
    let Some(split) = split else {
        return unmeasured(check, TOO_FEW_SAMPLES);
    };
    let longest = split.longest();
    let node = longest.node.map(|node| format!(", waiting for {node}"));
    Finding::ok(
        check,
        format!(
            "{}: {} of {}, {:.0} %{}; to reduce it, {}",
            longest.part,
            us(longest.us),
            us(split.mean_us),
            split.percent(longest.us),
            node.unwrap_or_default(),
            advice(&longest.part)
        ),
    )
}

/// How to shorten a part.
fn advice(part: &str) -> &'static str {
    match part {
        "client_late" => "give the client an idle CPU",
        "client_and_wire" => "run clients closer to the leader, on idle CPUs",
        "election" => {
            "find out why leaders change; 'ringwood status' and the nodes' logs name the cause"
        }
        "queued" => "lower the rate, or spread the load over more logs",
        "backpressure" => "lower the rate; 'ringwood status' names the cause of the backpressure",
        "peer_and_wire" | "quorum" => {
            "check the links between the nodes, and that their processes get CPU time"
        }
        "leader_disk" | "follower_disk" => "use dedicated disks with power-loss protection",
        "unexplained" => "look for pauses of the client; 'ringwood bench' shows them as hiccups",
        _ => "give each node dedicated cores, and check its host with 'ringwood doctor'",
    }
}

/// Client latency against the objective. `None` if there is neither a run nor an objective.
pub(super) fn end_to_end(run: Option<&Run>, slo: Option<Objective>) -> Option<Finding> {
    let acked = run.filter(|run| run.acked > 0);
    let Some(run) = acked else {
        let found = Finding::ok("end_to_end", "no append was acknowledged");
        let fix = "run 'ringwood status' to check that a majority of nodes is up";
        let is_wanted = run.is_some() || slo.is_some();
        return is_wanted.then(|| found.problem(State::Bad, "the log has no leader", fix));
    };
    let [p50, p99, max] =
        [run.p50_us, run.p99_us, run.max_us].map(|span| span.map_or("n/a".into(), us));
    let mark = run.response.p99_us.map_or("~", |_| "");
    let seen = format!("p50 {p50}, p99 {mark}{p99}, max {max} of {} appends", run.acked);
    let found = Finding::ok("end_to_end", seen);
    Some(match slo.map(|slo| (slo, slo.missed_by(run))) {
        None => match &run.invalid {
            Some(why) => found.problem(
                State::Warn,
                why,
                "fix the problems above, if any; otherwise lower --rate, or use an idle client",
            ),
            None => found,
        },
        Some((slo, None)) => Finding::ok("end_to_end", format!("{}; meets {slo}", found.finding)),
        Some((_, Some(why))) => {
            found.problem(State::Bad, why, "start with the stage in the bottleneck row")
        }
    })
}

fn us(span: f64) -> String {
    show_duration(Duration::from_nanos((span * 1e3) as u64))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use ringwood_bench::histogram::Share;

    use super::*;
    use ringwood_ops::remote::survey::samples::{led, survey};

    fn span(mean_us: f64) -> StageSpan {
        StageSpan { count: 1_000, mean_us, p50_us: mean_us, p99_us: mean_us * 2.0 }
    }

    fn disks(means_us: [f64; 2]) -> Vec<Disk> {
        let disk = |(number, mean_us)| Disk {
            node: format!("node-{number}"),
            write: span(mean_us),
            at_start: "4 KiB durable by RWF_DSYNC in 182 us; device: vda".into(),
        };
        (1..).zip(means_us).map(disk).collect()
    }

    fn breakdown(turn_us: f64) -> Breakdown {
        let stages =
            [(Stage::LeaderTurn, turn_us), (Stage::FollowerTurn, 20.0), (Stage::Quorum, 900.0)];
        Breakdown {
            service_us: 1_400.0,
            stages: BTreeMap::from(
                stages.map(|(stage, mean_us)| (stage.word().into(), span(mean_us))),
            ),
            client_and_wire_us: 100.0,
            peer_and_wire_us: 100.0,
            longest: "follower_disk".into(),
            longest_us: 700.0,
        }
    }

    #[test]
    fn leaderless_log_makes_the_cluster_bad() {
        assert_eq!(cluster(&survey(&led())).state, State::Ok);
        let mut answers = led();
        answers[1].status = Err("connection refused".into());
        let found = cluster(&survey(&answers));
        assert_eq!(found.state, State::Warn);
        assert_eq!(found.finding, "2 of 3 nodes reachable, 1 of 1 logs led");
        answers[0].status = Err("connection refused".into());
        answers[2].status = Err("connection refused".into());
        assert_eq!(cluster(&survey(&answers)).state, State::Bad);
    }

    #[test]
    fn nothing_is_ok_without_a_measurement() {
        let mut survey = survey(&led());
        survey.nodes.iter_mut().for_each(|it| it.rtt_us.clear());
        let found = [
            disk(&[]),
            network(&survey, Some(Nanos(1))),
            processor(None),
            replication(&survey, None),
            bottleneck("bottleneck", None),
        ];
        assert_eq!(found.map(|it| it.state), [State::Warn; 5]);
    }

    #[test]
    fn disk_is_slow_in_absolute_or_relative_terms() {
        let healthy = disk(&disks([200.0, 590.0]));
        assert_eq!((healthy.state, healthy.cause), (State::Ok, None));
        let one = disk(&disks([200.0, 610.0]));
        let cause = "node-2's disk is much slower than node-1's";
        assert_eq!(one.cause.as_deref(), Some(cause));
        assert!(one.fix.unwrap().ends_with("by RWF_DSYNC in 182 us"));
        let both = disk(&disks([5_100.0, 5_000.0]));
        assert_eq!(both.cause.as_deref(), Some("node-1's disk is slow"));
    }

    #[test]
    fn unreachable_leader_and_lagging_replica_are_reported() {
        let mut answers = led();
        let client_rtt = network(&survey(&answers), Some(Nanos(250_000)));
        let finding = "highest RTT between nodes: 42us (node-1 to node-2), client to leader: 250us";
        assert_eq!((client_rtt.state, &client_rtt.finding[..]), (State::Ok, finding));
        assert_eq!(network(&survey(&answers), None).state, State::Warn);

        let leader = answers[0].status.as_mut().unwrap();
        leader.progress[1].lag_bytes = LAG_SIZE_MAX;
        let found = replication(&survey(&answers), Some(&breakdown(30.0)));
        assert_eq!(found.state, State::Ok);
        let leader = answers[0].status.as_mut().unwrap();
        leader.progress[1].lag_bytes = 2 * LAG_SIZE_MAX;
        let behind = replication(&survey(&answers), Some(&breakdown(30.0)));
        let finding = "replication to a majority takes 900us; node-3 is 2MiB behind in log-0";
        assert_eq!((behind.state, &behind.finding[..]), (State::Warn, finding));
    }

    #[test]
    fn objective_fails_if_nothing_was_appended() {
        assert_eq!(end_to_end(None, None), None);
        let slo = Objective { share: Share::P99, limit: Nanos(5_000_000) };
        let found = end_to_end(None, Some(slo)).expect("an objective always gives a finding");
        assert_eq!(found.state, State::Bad);
    }

    #[test]
    fn the_slowest_stage_comes_with_advice() {
        assert_eq!(processor(Some(&breakdown(30.0))).state, State::Ok);
        assert_eq!(processor(Some(&breakdown(2_100.0))).state, State::Warn);
        let found = serde_json::json!({"mean_us": 1_400, "parts": [
            {"part": "client_and_wire", "us": 600},
            {"part": "follower_disk", "node": "n2", "us": 700},
            {"part": "follower_disk", "node": "n3", "us": 100},
        ]});
        let found = bottleneck("slowest", Some(&serde_json::from_value(found).unwrap())).finding;
        let beginning = "follower_disk: 800us of 1.40ms, 57 %, waiting for n2; to reduce it, use dedicated disks";
        assert!(found.starts_with(beginning), "{found}");
        assert_eq!(bottleneck("bottleneck", None).finding, TOO_FEW_SAMPLES);
    }
}
