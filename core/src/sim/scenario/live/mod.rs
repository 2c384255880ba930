//! An interactive simulation: a scenario's cluster that advances in small steps and takes faults from
//! a user. The shipped shard runs in it, and the invariants are checked as in every run.
//!
//! Links are slower than in most scripts, and the election timeout has a ceiling, so that messages and
//! timeouts can be watched at one playback speed.

mod actions;
mod story;
#[cfg(test)]
mod tests;
mod view;
mod watcher;
mod words;

pub use actions::Action;
pub use view::*;
pub(super) use watcher::Watched;

use super::bully::Bullies;
use super::cluster::{Cluster, Plan};
use super::command::Command;
use super::script::Line;
use super::{SEED, Scenario, script};
use crate::id::Nanos;
use crate::limits::VOTER_COUNT_MAX;
use crate::sim::report::failure::caught;
use story::{Story, Wait};
use watcher::Watcher;

const LATENCY_MIN: Nanos = Nanos::from_millis(5);
/// The ceiling of the election timeout: ten round trips, which is also what a busy node measures.
const LATENCIES_PER_TIMEOUT: u64 = 20;
/// How often the nodes' state is sampled per network latency.
const SLICES_PER_LATENCY: u64 = 5;
/// The most that one call advances, apart from skipping.
const ADVANCE_MAX: Nanos = Nanos::from_millis(1_000);
/// A quiet period of a story is skipped in about this many calls.
const SKIP_COUNT: u64 = 15;
/// Bounds the history that the checkers keep.
const LIFETIME: Nanos = Nanos::from_millis(30 * 60_000);

/// One simulation.
pub struct Session {
    raft: Watcher,
    without_pre_vote: Option<Watcher>,
    bully: Option<Watcher>,
    story: Option<Story>,
    latency: Nanos,
    timeout: Nanos,
    /// A story skips nothing before this time, because something is about to happen.
    eventful_until: Nanos,
    is_skipping: bool,
    append_count: usize,
    /// The invariant that failed. The session cannot go on.
    violation: Option<String>,
}

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Session").finish_non_exhaustive()
    }
}

impl Session {
    /// A healthy cluster that node 1 leads.
    ///
    /// # Errors
    /// If a log cannot have that many replicas.
    pub fn new(node_count: usize) -> Result<Self, String> {
        if !(1..=VOTER_COUNT_MAX).contains(&node_count) {
            return Err(format!("a cluster has 1 to {VOTER_COUNT_MAX} nodes"));
        }
        let plan = Plan { node_count, client_count: 0, latency: LATENCY_MIN, seed: SEED };
        Ok(Self::start(plan, false))
    }

    /// A scenario at the start of its first chapter, beside a bully election if it has one. If a link
    /// flaps in it, Raft without pre-vote runs too.
    ///
    /// # Errors
    /// If the script is invalid.
    pub fn of_scenario(scenario: &Scenario) -> Result<Self, String> {
        let lines = script::read(scenario.script).map_err(|it| it.to_string())?;
        let plan = super::plan(&lines).map_err(|it| it.to_string())?;
        let is_flap =
            |line: &Line<'_>| matches!(line, Line::Command { command: Command::Flap { .. }, .. });
        let mut session = Self::start(plan, lines.iter().any(is_flap));
        let bullies = scenario.foil.map(|_| Bullies::new(plan.node_count));
        session.bully = bullies.map(|it| Watcher::new(Box::new(it)));
        session.story = Some(Story::new(&lines));
        session.follow_story()?;
        Ok(session)
    }

    fn start(mut plan: Plan, compares_pre_vote: bool) -> Self {
        plan.latency = plan.latency.max(LATENCY_MIN);
        // The user's clients: one for each node, and one that finds the leader.
        plan.client_count += plan.node_count + 1;
        let timeout = Nanos(LATENCIES_PER_TIMEOUT * plan.latency.0);
        let watch =
            |has_pre_vote| Watcher::new(Box::new(Cluster::watched(&plan, timeout, has_pre_vote)));
        Self {
            raft: watch(true),
            without_pre_vote: compares_pre_vote.then(|| watch(false)),
            bully: None,
            story: None,
            latency: plan.latency,
            timeout,
            eventful_until: Nanos(0),
            is_skipping: false,
            append_count: 0,
            violation: None,
        }
    }

    /// Carries out an action. Any but [`Action::Continue`] leaves the story.
    ///
    /// # Errors
    /// If the action does not apply, or the session has ended.
    pub fn act(&mut self, action: &Action) -> Result<(), String> {
        self.guarded(|session| session.perform(action))
    }

    /// Advances the clock. A story stops at the end of each chapter, and skips quiet periods.
    ///
    /// # Errors
    /// If the session has ended.
    pub fn advance(&mut self, span: Nanos) -> Result<(), String> {
        self.guarded(|session| {
            let now = session.raft.elapsed();
            let span = span.min(ADVANCE_MAX);
            match session.story.as_ref().and_then(|story| story.wait) {
                Some(Wait::Run { span: whole, .. })
                    if session.eventful_until <= now && span.0 > 0 =>
                {
                    let end = now.after(span.max(Nanos(whole.0 / SKIP_COUNT)));
                    session.run(end, |it| it.eventful_until > it.raft.elapsed())?;
                    session.is_skipping = session.raft.elapsed() > now.after(span);
                    Ok(())
                }
                _ => session.run(now.after(span), |_| false),
            }
        })
    }

    /// Advances to the next message or event.
    ///
    /// # Errors
    /// If the session has ended.
    pub fn step(&mut self) -> Result<(), String> {
        self.guarded(|session| {
            let count = |it: &Self| it.raft.message_count + it.raft.event_count;
            let (before, end) = (count(session), session.raft.elapsed().after(ADVANCE_MAX));
            session.run(end, |it| count(it) > before)
        })
    }

    /// The current state.
    #[must_use]
    pub fn view(&self) -> View {
        View {
            now_us: self.raft.elapsed().0 / 1_000,
            latency_us: self.latency.0 / 1_000,
            is_skipping: self.is_skipping,
            raft: self.raft.view(),
            without_pre_vote: self.without_pre_vote.as_ref().map(Watcher::view),
            bully: self.bully.as_ref().map(Watcher::view),
            story: self.story.as_ref().map(|story| story.view.clone()),
        }
    }

    fn guarded(
        &mut self,
        call: impl FnOnce(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        if let Some(cause) = &self.violation {
            return Err(cause.clone());
        }
        let now = self.raft.elapsed();
        if now >= LIFETIME {
            return Err("a simulation ends after 30 minutes of virtual time; reset it".to_owned());
        }
        self.is_skipping = false;
        let before = now.since(Nanos(2 * self.latency.0));
        self.clusters().for_each(|it| it.drop_messages(before));
        caught(|| call(self)).unwrap_or_else(|violation| {
            let cause = format!("an invariant failed, which is a bug: {}", violation.invariant);
            Err(self.violation.insert(cause).clone())
        })
    }

    fn clusters(&mut self) -> impl Iterator<Item = &mut Watcher> {
        std::iter::once(&mut self.raft).chain(&mut self.without_pre_vote).chain(&mut self.bully)
    }

    fn play(&mut self, command: &Command) -> Result<(), String> {
        self.clusters().try_for_each(|it| it.play(command))?;
        let is_fault = matches!(
            command,
            Command::Cut { .. } | Command::Heal | Command::Flap { .. } | Command::Act { .. }
        );
        self.expect_events(if is_fault { Nanos(3 * self.timeout.0 / 2) } else { self.round() });
        Ok(())
    }

    /// Time for a request and its replication.
    fn round(&self) -> Nanos {
        Nanos(5 * self.latency.0)
    }

    fn expect_events(&mut self, within: Nanos) {
        self.eventful_until = self.eventful_until.max(self.raft.elapsed().after(within));
    }

    fn run(&mut self, end: Nanos, is_done: impl Fn(&Self) -> bool) -> Result<(), String> {
        let is_waiting = |it: &Self| it.story.as_ref().is_some_and(|it| it.view.is_waiting);
        while self.raft.elapsed() < end && !is_waiting(self) && !is_done(self) {
            // A fixed grid makes a story the same at every playback speed.
            let slice = self.latency.0 / SLICES_PER_LATENCY;
            let boundary = Nanos((self.raft.elapsed().0 / slice + 1) * slice);
            self.clusters().for_each(|it| it.run_until(boundary.min(end)));
            if boundary > end {
                break;
            }
            let novel_count = self.raft.novel_count;
            self.clusters().for_each(Watcher::update);
            if self.raft.novel_count > novel_count {
                self.expect_events(self.round());
            }
            self.follow_story()?;
        }
        Ok(())
    }
}
