//! `gossip members`: prints one node's view of the cluster, once or whenever it changes.

use std::collections::VecDeque;
use std::time::{Duration, SystemTime};

use ringwood_core::gossip::State;
use ringwood_core::id::ClusterId;
use ringwood_net::security::Tls;
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::Global;
use ringwood_ops::cli::output::{self, Output, Reader};
use ringwood_ops::cli::{refusal, signals};
use ringwood_ops::remote::connect;
use ringwood_ops::remote::gossip::{self, Member, View};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long a node may take before the next one is asked, unless --timeout is given.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// Show which nodes gossip considers alive
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    subcommand: Subcommand,
}

#[derive(Debug, clap::Subcommand)]
enum Subcommand {
    /// List the members as the first reachable endpoint sees them
    ///
    /// A member is alive, suspect (missed a probe), dead (did not refute that in time) or left (shut
    /// down cleanly). PHI rates its current silence: 1 is expected once in 10 times, 2 once in 100.
    /// The exit code is 0 whatever the states; use 'ringwood status' for a health check.
    #[command(
        verbatim_doc_comment,
        after_help = "\
Examples:
  ringwood gossip members --watch
  ringwood gossip members -o json | jq -r '.members[] | [.name, .state] | @tsv'"
    )]
    Members {
        /// Keep running and print each change; with -o json, the whole list on one line
        #[arg(long)]
        watch: bool,
    },
}

/// The nodes to ask. The one that answered last comes first.
struct Sources {
    cluster: ClusterId,
    addresses: VecDeque<String>,
    timeout: Duration,
    tls: Option<Tls>,
}

impl Sources {
    async fn discover(global: &Global) -> Result<Self, Failure> {
        let cluster = connect::open(global).await?.cluster();
        let others = cluster
            .nodes
            .into_iter()
            .map(|node| node.address)
            .filter(|it| !global.endpoints.contains(it));
        Ok(Self {
            cluster: cluster.id,
            addresses: global.endpoints.iter().cloned().chain(others).collect(),
            timeout: global.timeout.unwrap_or(NODE_TIMEOUT),
            tls: global.tls.load()?,
        })
    }

    async fn view(&mut self) -> Result<View, Failure> {
        let (mut errors, mut denial) = (Vec::new(), None);
        for _ in 0..self.addresses.len() {
            let address = &self.addresses[0];
            match gossip::fetch(self.cluster, address, self.timeout, self.tls.clone()).await {
                Ok(view) => return Ok(view),
                Err(error) if error.is_denied() => denial = denial.or(Some(error.at(address))),
                Err(error) => errors.push(error.at(address)),
            }
            self.addresses.rotate_left(1);
        }
        Err(if let Some(denial) = denial {
            refusal::with_exit(Exit::Auth, denial)
        } else {
            Failure::new(Exit::Unreachable, format!("no node answered: {}", errors.join(", ")))
                .fix("start the nodes, or check --endpoints")
        })
    }
}

pub(crate) async fn run(args: Args, global: &Global) -> Result<Exit, Failure> {
    let Subcommand::Members { watch } = args.subcommand;
    signals::exit_on_interrupt()?;
    let mut sources = Sources::discover(global).await?;
    let mut shown = sources.view().await?;
    let mut reader = match global.output {
        Output::Json if watch => print_json_line(&shown)?,
        Output::Json => output::print_json(&shown)?,
        Output::Table => output::print(&page(&shown))?,
    };
    let mut was_reachable = true;
    while watch && reader == Reader::Present {
        tokio::time::sleep(POLL_INTERVAL).await;
        let result = match sources.view().await {
            Err(failure) if failure.exit() == Exit::Auth => return Err(failure),
            result => result,
        };
        if std::mem::replace(&mut was_reachable, result.is_ok()) && result.is_err() {
            output::message("no node answers; retrying");
        }
        let Ok(view) = result else { continue };
        let changes = change_lines(&shown, &view);
        if !changes.is_empty() {
            reader = match global.output {
                Output::Json => print_json_line(&view)?,
                Output::Table => output::print(&changes)?,
            };
        }
        shown = view;
    }
    Ok(Exit::Ok)
}

fn print_json_line(view: &View) -> Result<Reader, Failure> {
    output::print(&(serde_json::to_string(view).expect("plain data") + "\n"))
}

fn page(view: &View) -> String {
    let mut table = output::table(&["NODE", "ADDRESS", "STATE", "PHI", "RACK", "VERSION"]);
    for member in &view.members {
        let phi = member.phi.map_or("-".into(), |phi| format!("{phi:.1}"));
        table.add_row([
            &member.name,
            &member.address,
            &gossip::show_state(member.state),
            &phi,
            member.rack.as_deref().unwrap_or("-"),
            &member.version,
        ]);
    }
    let mut page = format!(
        "{} of {} members alive, as seen by {}; gossip is {}encrypted\n",
        view.members.iter().filter(|it| it.state == Some(State::Alive)).count(),
        view.members.len() + view.unseen.len(),
        view.node,
        if view.condition.encrypted == Some(true) { "" } else { "not " },
    );
    page.extend(view.condition.problem.iter().map(|it| format!("  {it}\n")));
    if !view.unseen.is_empty() {
        page += &format!(
            "  nothing heard from {}; 'ringwood status' shows why\n",
            view.unseen.join(", ")
        );
    }
    page + "\n" + &output::table_text(&mut table)
}

/// A line for each member that differs in more than its phi.
fn change_lines(before: &View, after: &View) -> String {
    let now = humantime::format_rfc3339_millis(SystemTime::now());
    let is_unchanged = |member: &Member| {
        before.members.iter().filter(|old| old.name == member.name).any(|old| {
            let mut old = old.clone();
            old.phi = member.phi;
            old == *member
        })
    };
    let changed = after.members.iter().filter(|it| !is_unchanged(it));
    changed
        .map(|it| {
            format!(
                "{now} {} {} {}, as seen by {}\n",
                it.name,
                it.address,
                gossip::show_state(it.state),
                after.node
            )
        })
        .collect()
}
