//! Surveys the cluster while a console is open, and keeps the history for its charts.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ringwood_net::client::Client;
use serde::Serialize;

use super::Context;
use super::elections::RecentElections;
use super::page::Snapshot;
use super::remote::IDLE_TIMEOUT;
use crate::remote::connect;
use crate::remote::survey::{Stalls, Survey};

/// As in `status`.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);
const SAMPLE_COUNT_MAX: usize = 300;

/// A point of the charts.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Sample {
    at_ms: u64,
    records_per_second: f64,
    /// Time from the leader's write until a quorum has the record, on the slowest node.
    p50_us: Option<u64>,
    p99_us: Option<u64>,
}

pub(super) fn unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.unwrap_or_default().as_millis() as u64
}

/// A survey costs every node time for each of its logs, so a larger cluster is surveyed less often.
fn interval(survey: &Survey) -> Duration {
    Duration::from_micros(
        700_000 + 500 * survey.logs.len() as u64 + 5_000 * survey.nodes.len() as u64,
    )
}

pub(super) async fn run(context: Arc<Context>) {
    loop {
        let mut session = context.cluster.open(&context.client, IDLE_TIMEOUT).await;
        let mut watch = Watch::default();
        while session.is_wanted().await {
            let snapshot = watch.survey(&context, &session.client).await;
            let lifetime = snapshot.interval;
            session.set(Ok(snapshot), lifetime);
        }
    }
}

#[derive(Default)]
struct Watch {
    /// The time of the previous survey, and each log's end offset in it.
    ends: Option<(Instant, HashMap<u32, u64>)>,
    samples: VecDeque<Sample>,
    /// Stalls that have lasted since this time, but not yet for `STALL_TIMEOUT`.
    suspected: Option<(Instant, Stalls)>,
    confirmed: Option<Stalls>,
    elections: RecentElections,
}

impl Watch {
    async fn survey(&mut self, context: &Context, client: &Client) -> Snapshot {
        let overview = client.try_overview().await;
        // An unreachable node delays the end of the survey, but not the others' answers.
        let now = Instant::now();
        let mut survey = connect::survey_with(client, overview.as_ref()).await;
        self.sample(now, &survey);
        self.report_stalls(now, &mut survey);
        let is_reached = |id| survey.nodes.iter().any(|it| it.reachable && it.id.0 == id);
        if context.topology.borrow().is_minority(|id| is_reached(id.0)) {
            let reason = "this page's node reaches no majority; the others may be working";
            survey.reasons.insert(0, reason.into());
        }
        self.elections.update(&context.observer, &survey).await;
        let interval = interval(&survey);
        let mut snapshot = Snapshot::new(survey, overview, interval);
        snapshot.samples = self.samples.iter().copied().collect();
        snapshot.elections = self.elections.newest_first();
        snapshot
    }

    fn sample(&mut self, now: Instant, survey: &Survey) {
        let ends = survey.logs.iter().filter_map(|log| Some((log.group, log.end_offset?.0)));
        let mut ends: HashMap<u32, u64> = ends.collect();
        if let Some((then, before)) = &self.ends {
            let mut records = 0;
            for (group, end) in &mut ends {
                // While a leader is down, its followers may report an older end.
                let before = before.get(group).copied().unwrap_or(*end);
                *end = before.max(*end);
                records += *end - before;
            }
            let stages = || survey.nodes.iter().filter_map(|node| node.stages.get("quorum"));
            let micros =
                |nanos: Option<u64>| nanos.filter(|it| *it > 0).map(|it| it.div_ceil(1_000));
            if self.samples.len() == SAMPLE_COUNT_MAX {
                self.samples.pop_front();
            }
            self.samples.push_back(Sample {
                at_ms: unix_ms(),
                records_per_second: records as f64 / (now - *then).as_secs_f64(),
                p50_us: micros(stages().map(|it| it.p50_ns).max()),
                p99_us: micros(stages().map(|it| it.p99_ns).max()),
            });
        }
        self.ends = Some((now, ends));
    }

    fn report_stalls(&mut self, now: Instant, survey: &mut Survey) {
        if let Some((_, stalls)) =
            self.suspected.take_if(|(since, _)| now - *since >= STALL_TIMEOUT)
        {
            self.confirmed = Some(stalls);
        }
        self.suspected.get_or_insert_with(|| (now, Stalls::of(survey))).1.confirm(survey);
        if let Some(stalls) = &mut self.confirmed {
            stalls.confirm(survey);
            stalls.report(survey);
        }
    }
}
