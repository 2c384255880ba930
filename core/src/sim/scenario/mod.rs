//! Scripted cluster scenarios. A script injects faults, and its transcript records the results.
//!
//! A script starts with a description in comments. Each block after that has commands, `----`, their
//! transcript and an empty line. The commands are:
//!
//! ```text
//! nodes 5 [latency 15ms]      a cluster that node 1 leads; the latency is one-way, for all links
//! client c1 [at 1]            bound to a node, or free to go where the leader is
//! move c1 to 2 | free c1      reconnects; a free client retries its unanswered requests
//! append c1 a b               one record per word; a bound client tries once, a free one retries
//! retry c1 a                  the same append again, with the same sequence number
//! read c1 [any_replica]       the whole log; linearizable by default
//! transfer c1 to 2            requests a leadership transfer
//! campaign c1 ttl 2s          queues for the lease; once it wins, its appends carry the lease's token
//! stall c1                    stops renewing the lease, and keeps the token
//! cut {1,2} from {3,c1}       blocks both directions           cut 1 -> {2,3}    or one way
//! heal                        removes all cuts
//! flap 1-2 every 80ms for 5s  the link is down for half of each 80 ms; does not advance time
//! crash 1 | power {1,2} | restart 1                            pause 1 for 10s
//! clock 2 gains -50/1000      clock 2 jumps 5s                 disk 1 slower by 200ms
//! run 300ms                   time passes                      settle            until all agree
//! logs | leaders              prints each node's view
//! expect leader in {3,4}      the leader with the highest term
//! expect no leader in {1,2}   expect one leader                expect no new leader (in this block)
//! expect terms <= 2           expect log {1,2} is a b          expect told c1 a is committed
//! ```
//!
//! Terms are numbered from the start of the script, where node 1 leads term 1.
//!
//! A scenario with a `foil` also runs against a bully election (`bully`), to show what the same faults do to
//! a cluster without quorums.

pub(super) mod backend;
mod bully;
pub(super) mod cluster;
mod command;
mod election;
pub mod live;
mod runner;
mod script;

use std::fmt;

use crate::sim::report::failure::{Violation, caught};
use crate::sim::report::trace::Sink;
use backend::Backend;
use bully::Bullies;
use cluster::{Cluster, Plan};
use command::Command;
use runner::Runner;
use script::{Line, Writer};

use crate::limits::VOTER_COUNT_MAX;

/// The seed of all scripts. It determines which candidate wins an election.
const SEED: u64 = 1;

/// The heading of every bully election's transcript.
const FOIL_TITLE: &str =
    "# The same schedule, and a bully election: no terms, no votes, no majority.";

/// A named scenario.
#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    /// Its name on the command line, and that of its file.
    pub name: &'static str,
    /// The script with its transcript.
    pub script: &'static str,
    /// The transcript of a bully election under the same commands, if there is one.
    pub foil: Option<&'static str>,
}

macro_rules! scenarios {
    (@foil) => { None };
    (@foil $foil:literal) => { Some(include_str!(concat!("../../../scenarios/bully/", $foil, ".txt"))) };
    ($($name:literal $(and $foil:literal)?,)*) => {
        &[$(Scenario {
            name: $name,
            script: include_str!(concat!("../../../scenarios/", $name, ".txt")),
            foil: scenarios!(@foil $($foil)?),
        },)*]
    };
}

/// All scenarios, in the suggested reading order.
#[must_use]
pub fn list() -> &'static [Scenario] {
    scenarios! {
        "incident-105" and "incident-105",
        "two-coasts" and "two-coasts",
        "flapping-link" and "flapping-link",
        "zombie-leader",
        "long-isolation",
        "flapping-node",
        "asymmetric-cut",
        "lost-ack",
        "all-killed",
        "slow-disk",
        "slow-disks",
        "stalled-disk",
        "clocks",
        "even-split-4-2",
        "even-split-3-3",
        "four-nodes",
        "partial-partition",
    }
}

impl Scenario {
    /// Finds a scenario by name.
    #[must_use]
    pub fn find(name: &str) -> Option<&'static Self> {
        list().iter().find(|scenario| scenario.name == name)
    }

    /// Its one-line summary.
    #[must_use]
    pub fn title(&self) -> &'static str {
        let first = self.script.lines().next().unwrap_or_default();
        first.trim_start_matches(['#', ' '])
    }
}

/// The result of running a script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Played {
    /// The script with its new transcript.
    pub text: String,
    /// Two nodes were seen to lead at once.
    pub two_leaders: bool,
    /// Records that were acknowledged and are in no log.
    pub lost_count: usize,
    /// Logs that were seen to have a record twice.
    pub doubled_count: usize,
}

/// Why a script is invalid or failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The line, from 1; 0 for the script as a whole.
    pub line: usize,
    /// A description of the error.
    pub cause: String,
    /// The script and its transcript up to the failure.
    pub told: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => write!(f, "{}", self.cause),
            line => write!(f, "line {line}: {}", self.cause),
        }
    }
}

/// Runs a script on real shards.
///
/// # Errors
/// If the script is invalid, an expectation fails, an acknowledged record is lost or duplicated, or an
/// invariant is violated.
pub fn play(script: &str, sink: Option<Sink<'_>>) -> Result<Played, Failure> {
    let lines = script::read(script)?;
    let plan = plan(&lines)?;
    let played = run_lines(&lines, Box::new(Cluster::new(&plan, sink)), Mode::Whole)?;
    let (lost_count, doubled_count) = (played.lost_count, played.doubled_count);
    if lost_count + doubled_count > 0 {
        return Err(Failure {
            line: 0,
            cause: format!(
                "{lost_count} acknowledged records are lost, {doubled_count} are there twice"
            ),
            told: played.text,
        });
    }
    Ok(played)
}

/// Runs a script's commands against a bully election. Skips the expectations, which it cannot meet.
///
/// # Errors
/// If the script is invalid, or uses a command that the bully model does not support.
pub fn play_foil(script: &str) -> Result<Played, Failure> {
    let lines = script::read(script)?;
    let node_count = plan(&lines)?.node_count;
    run_lines(&lines, Box::new(Bullies::new(node_count)), Mode::Foil)
}

/// Which lines of a script are run and copied to the output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Whole,
    /// Omits expectations and comments, which describe the Raft cluster.
    Foil,
}

/// The cluster that a script begins with.
fn plan(lines: &[Line<'_>]) -> Result<Plan, Failure> {
    let commands = || {
        lines.iter().filter_map(|line| match line {
            Line::Command { number, command, .. } => Some((*number, command)),
            Line::Comment(_) | Line::End => None,
        })
    };
    let is_client = |(_, command): &(usize, &Command)| matches!(command, Command::Client { .. });
    let client_count = commands().filter(is_client).count();
    match commands().next() {
        Some((_, Command::Nodes { count, latency })) if (1..=VOTER_COUNT_MAX).contains(count) => {
            Ok(Plan { node_count: *count, client_count, latency: *latency, seed: SEED })
        }
        first => Err(Failure {
            line: first.map_or(0, |(number, _)| number),
            cause: format!("a script begins with its nodes, up to {VOTER_COUNT_MAX}"),
            told: String::new(),
        }),
    }
}

fn run_lines(
    lines: &[Line<'_>],
    backend: Box<dyn Backend + '_>,
    mode: Mode,
) -> Result<Played, Failure> {
    let mut runner = Runner::new(backend);
    let mut writer = Writer::default();
    if mode == Mode::Foil {
        writer.line(FOIL_TITLE);
        writer.end("");
    }
    for line in lines {
        match line {
            Line::Comment(text) if mode == Mode::Whole => writer.line(text),
            Line::Comment(_) => {}
            Line::Command { command: Command::Expect(_), .. } if mode == Mode::Foil => {}
            Line::Command { number, text, command } => {
                writer.line(text);
                let done = caught(|| runner.play(command));
                let done = done.map_err(|Violation { invariant, detail }| {
                    format!("broken: {invariant}\n{detail}")
                });
                if let Err(cause) = done.and_then(|done| done) {
                    writer.end(&runner.end_block());
                    return Err(Failure {
                        line: *number,
                        cause: format!("{text}: {cause}"),
                        told: writer.finish(),
                    });
                }
            }
            Line::End => writer.end(&runner.end_block()),
        }
    }
    Ok(Played {
        two_leaders: runner.has_seen_two(),
        lost_count: runner.lost_count(),
        doubled_count: runner.doubled_count(),
        text: writer.finish(),
    })
}
