//! The verbs that change a running cluster. Each prints a plan, asks for confirmation, commits the
//! change, and may wait for it.

pub(crate) mod certificates;
pub(crate) mod cluster;
pub(crate) mod consequences;
pub(crate) mod leader;
pub(crate) mod logs;
pub(crate) mod member;
pub(crate) mod node;
pub(crate) mod op;
pub(crate) mod replica;
mod topic_defaults;
pub(crate) mod topics;
mod unconfirmed;
pub(crate) mod user;

use std::io::{IsTerminal, Write};

use ringwood_core::catalog::call::NO_QUORUM;
use ringwood_net::client::admin::{
    Change, Check, LogOptions, Operation, OperationState, Overview, Plan, Tolerance,
};
use ringwood_net::client::{CatalogError, Client};
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::Global;
use ringwood_ops::cli::output::{self, Output, Wide};
use ringwood_ops::cli::units::show_size;
use ringwood_ops::remote::connect::catalog_failure;
use serde_json::{Value, json};

/// Flags of every change.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct Flags {
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Print the plan and stop
    #[arg(long)]
    dry_run: bool,
    /// Wait until the change is complete (for at most --timeout, if given)
    #[arg(long)]
    wait: bool,
}

/// Flags of a command that deletes, and has no plan in the catalog.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct Asked {
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Show what would change, and stop
    #[arg(long)]
    pub(crate) dry_run: bool,
}

impl Asked {
    pub(crate) fn needs_confirmation(self) -> bool {
        !self.yes && !self.dry_run
    }
}

/// Shows the steps, each of which completes the words "this would", and asks whether to take them.
pub(crate) async fn confirm_steps(steps: &[String]) -> Result<(), Failure> {
    for step in steps {
        output::message(format!("would {step}"));
    }
    ask_to_continue().await
}

async fn ask_to_continue() -> Result<(), Failure> {
    if !std::io::stdin().is_terminal() {
        let cause = "this change needs confirmation, and there is no terminal";
        return Err(Failure::new(Exit::Refused, cause).fix("add --yes"));
    }
    if !["y", "yes"].contains(&prompt("Continue? [y/N]").await.to_lowercase().as_str()) {
        return Err(Failure::new(Exit::Refused, "not confirmed; nothing was changed"));
    }
    Ok(())
}

/// When a change needs confirmation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ask {
    Never,
    /// It can delete or move data, or cannot be undone. Without a terminal, it needs `--yes`.
    Always,
}

impl Ask {
    fn to_alter(options: &LogOptions, moves_replicas: bool) -> Self {
        if options.can_delete() || moves_replicas { Self::Always } else { Self::Never }
    }
}

/// The overview, with a warning if it may be out of date.
pub(crate) async fn overview(client: &Client) -> Result<Overview, Failure> {
    warn_if_stale(client.overview().await)
}

async fn overview_with_sizes(client: &Client) -> Result<Overview, Failure> {
    warn_if_stale(client.overview_with_sizes().await)
}

fn warn_if_stale(overview: Result<Overview, CatalogError>) -> Result<Overview, Failure> {
    let overview = overview.map_err(catalog_failure)?;
    if let Some(problem) = &overview.problem {
        output::message(format!("warning: this may be out of date: {problem}"));
    }
    Ok(overview)
}

/// The past operations, which only administrators may see.
async fn history(client: &Client) -> Result<Vec<Operation>, Failure> {
    let overview = overview(client).await?;
    if overview.is_history_hidden {
        return Err(Failure::new(
            Exit::Auth,
            "not authorised: only administrators of the cluster may see the history",
        )
        .fix("ask one to run 'ringwood user grant USER admin --cluster'"));
    }
    Ok(overview.operations)
}

/// Prints a result in the chosen format. A closed pipe does not change the exit code.
pub(crate) fn print(global: &Global, document: &Value, text: &str) -> Result<Exit, Failure> {
    let _ = match global.output {
        Output::Json => output::print_json(document)?,
        Output::Table => output::print(text)?,
    };
    Ok(Exit::Ok)
}

/// Prints a question and reads one line.
pub(crate) async fn prompt(question: &str) -> String {
    let _ = write!(std::io::stderr(), "{question} ");
    let line = tokio::task::spawn_blocking(|| std::io::stdin().lines().next()?.ok());
    line.await.ok().flatten().unwrap_or_default().trim().to_owned()
}

/// Whether a change only sets rights or settings, and so leaves every replica where it is.
fn keeps_placement(change: &Change, plan: &Plan) -> bool {
    let is_setting = |part: &Change| {
        matches!(
            part,
            Change::AlterLogs(..)
                | Change::AlterTopic(..)
                | Change::ArchiveGrace(_)
                | Change::HealAfter(_)
                | Change::LimitMoveRate(_)
                | Change::ReplaceDeadAfter(_)
                | Change::SetArchive(..)
                | Change::SetTopicDefaults(_)
                | Change::ThrottleMoves(_)
        )
    };
    plan.logs_moved == 0 && change.parts().iter().all(|it| it.is_about_access() || is_setting(it))
}

fn plan_text(plan: &Plan, change: Option<&Change>) -> String {
    let mut text = format!("plan: {}\n", plan.summary);
    text.extend(plan.steps.iter().zip(1..).map(|(step, number)| format!("  {number}. {step}\n")));
    if plan.steps.is_empty() {
        text += "  nothing needs to change\n";
    }
    text += &deleted_text(&plan.log_sizes);
    if !change.is_some_and(|it| keeps_placement(it, plan)) {
        text += &placement_text(plan);
    }
    text.extend(plan.warnings.iter().map(|warning| format!("  warning: {warning}\n")));
    text
}

/// The bytes to move, and the failures tolerated.
fn placement_text(plan: &Plan) -> String {
    let mut text = format!("  bytes to move: {}\n", show_size(plan.bytes));
    let tolerances = [("", Some(plan.failures_tolerated)), ("rack ", plan.rack_failures_tolerated)];
    for (kind, tolerance) in tolerances {
        if let Some(Tolerance { before, during, after, .. }) = tolerance {
            text += &format!(
                "  {kind}failures tolerated: {before} before, {during} during, {after} after\n"
            );
        }
    }
    text
}

/// The sizes of the logs to delete: their total, and the largest.
fn deleted_text(logs: &[(String, Option<u64>)]) -> String {
    const LISTED_COUNT_MAX: usize = 10;
    let total = show_size(logs.iter().filter_map(|(_, size)| *size).sum());
    let mut text = match logs.iter().filter(|(_, size)| size.is_none()).count() {
        _ if logs.is_empty() => return String::new(),
        0 => format!("  bytes to delete: {total} on one replica\n"),
        count if count == logs.len() => return "  bytes to delete: unknown\n".into(),
        _ => format!("  bytes to delete: at least {total} on one replica\n"),
    };
    if logs.len() > 1 {
        let mut logs = Vec::from_iter(logs);
        logs.sort_by_key(|(_, size)| size.map(std::cmp::Reverse));
        for (name, size) in logs.iter().take(LISTED_COUNT_MAX) {
            text += &format!("    {name}: {}\n", size.map_or("unknown".into(), show_size));
        }
        if logs.len() > LISTED_COUNT_MAX {
            text += &format!("    and {} more\n", logs.len() - LISTED_COUNT_MAX);
        }
    }
    text
}

/// The document of every change.
fn change_json(plan: &Plan, state: &str, operation: Option<u64>) -> Value {
    let deleted = plan.log_sizes.iter();
    let deleted = deleted.map(|(name, size)| json!({ "name": name, "size_bytes": size.map(Wide) }));
    json!({
        "schema": "ringwood.change/v1",
        "state": state,
        "operation": operation,
        "plan": {
            "summary": plan.summary,
            "steps": plan.steps,
            "warnings": plan.warnings,
            "logs_moved": plan.logs_moved,
            "bytes": Wide(plan.bytes),
            "deleted_logs": Vec::from_iter(deleted),
            "failures_tolerated": plan.failures_tolerated,
            "rack_failures_tolerated": plan.rack_failures_tolerated,
        },
    })
}

/// Prints one document for each setting.
fn print_change(
    global: &Global,
    plan: &Plan,
    mut document: Value,
    text: &str,
) -> Result<Exit, Failure> {
    if plan.parts.is_empty() || global.output == Output::Table {
        return print(global, &document, text);
    }
    for part in &plan.parts {
        document["plan"] = change_json(part, "", None)["plan"].take();
        print(global, &document, text)?;
    }
    Ok(Exit::Ok)
}

impl Flags {
    fn prompts(self, ask: Ask) -> bool {
        !self.yes && ask == Ask::Always
    }

    /// Shows the plan. Returns false after a dry run.
    async fn confirm(
        self,
        plan: &Plan,
        change: Option<&Change>,
        ask: Ask,
        global: &Global,
    ) -> Result<bool, Failure> {
        let document = change_json(plan, "planned", None);
        if self.dry_run && global.output == Output::Json {
            return print_change(global, plan, document, "").map(|_| false);
        }
        self.confirm_text(&document, &plan_text(plan, change), ask, global).await
    }

    /// As `confirm`, for a plan in both output formats.
    pub(crate) async fn confirm_text(
        self,
        document: &Value,
        text: &str,
        ask: Ask,
        global: &Global,
    ) -> Result<bool, Failure> {
        if self.dry_run {
            print(global, document, &format!("{text}dry run: nothing was changed\n"))?;
            return Ok(false);
        }
        match global.output {
            Output::Table => drop(output::print(text)?),
            Output::Json => output::message(text.trim_end()),
        }
        if self.prompts(ask) {
            ask_to_continue().await?;
        }
        Ok(true)
    }

    /// Plans, confirms and commits a change.
    async fn run(
        self,
        client: &Client,
        change: Change,
        ask: Ask,
        global: &Global,
    ) -> Result<Exit, Failure> {
        self.run_then(client, change, ask, global, async { Ok(()) }).await
    }

    /// As `run`. With `--wait`, the change is complete only after `completion`.
    async fn run_then(
        self,
        client: &Client,
        change: Change,
        ask: Ask,
        global: &Global,
        completion: impl Future<Output = Result<(), Failure>>,
    ) -> Result<Exit, Failure> {
        let plan = client.plan(&change).await.map_err(|error| match error {
            CatalogError::Refused(it) if it.check == Check::NotUpgraded && change == Change::Upgrade => {
                Failure::new(Exit::Refused, it.reason).fix("run the new release on every node first")
            }
            // A removal while most nodes are down fails the same check, whichever quorum shows it first.
            CatalogError::Unavailable(reason) if reason == NO_QUORUM && matches!(change, Change::RemoveMembers(_) | Change::ReplaceMember { .. }) => {
                Failure::new(Exit::Refused, format!("there is no live majority: {reason}"))
                    .fix("start the nodes that are down; if they are lost for good, see 'ringwood recover --help'")
            }
            error => catalog_failure(error),
        })?;
        self.commit(client, change, plan, ask, global, completion).await
    }

    /// As `run_then`, for a change that is planned already.
    async fn commit(
        self,
        client: &Client,
        change: Change,
        mut plan: Plan,
        ask: Ask,
        global: &Global,
        completion: impl Future<Output = Result<(), Failure>>,
    ) -> Result<Exit, Failure> {
        for part in change.parts() {
            Box::pin(consequences::add(client, part, &mut plan)).await;
        }
        for (part, plan) in change.parts().iter().zip(&mut plan.parts) {
            Box::pin(consequences::add(client, part, plan)).await;
        }
        // A script must not take a member for removed while it still has a log.
        let end = |exit| match plan.incomplete.clone() {
            Some(refusal) => Err(catalog_failure(CatalogError::Refused(refusal))),
            None => Ok(exit),
        };
        if !self.confirm(&plan, Some(&change), ask, global).await? {
            return end(Exit::Ok);
        }
        let accepted = match self.prompts(ask) {
            true => client.apply_planned(&change, &plan).await,
            false => client.apply(&change).await,
        };
        let accepted = accepted.map_err(catalog_failure)?;
        let confirmed = unconfirmed::check(client, &change, &accepted.unconfirmed).await;
        let operation = accepted.operation;
        if let Some(id) = operation.filter(|_| plan.logs_moved > 0) {
            if !self.wait {
                let text =
                    format!("started operation {id}; follow it with 'ringwood op watch {id}'\n");
                print(global, &change_json(&plan, "running", operation), &text)?;
                return confirmed.and_then(|()| end(Exit::Ok));
            }
            output::message(format!("started operation {id}; it continues if this command ends"));
            if op::follow(client, id, global, |_| {}).await?.state == OperationState::Cancelled {
                return Err(Failure::new(Exit::Refused, format!("operation {id} was cancelled")));
            }
        }
        if self.wait {
            completion.await?;
        }
        let mut document = change_json(&plan, "done", operation);
        if change.is_about_access() || !accepted.unconfirmed.is_empty() {
            document["unconfirmed_nodes"] = json!(accepted.unconfirmed);
        }
        let text = format!("done: {}\n", plan.summary);
        print_change(global, &plan, document, &text)?;
        confirmed.and_then(|()| end(Exit::Ok))
    }
}

fn warn_of_unconfirmed(nodes: &[String], is_about_access: bool) {
    let risk = match is_about_access {
        true => "has stored the change, it can serve its older records under the old rights",
        false => "hears of the change, it reports the old settings",
    };
    if !nodes.is_empty() {
        output::message(format!(
            "warning: not confirmed by {}; until such a node {risk}",
            nodes.join(", ")
        ));
    }
}

/// Polls until `remaining` names nothing more to wait for.
async fn wait_until(
    global: &Global,
    mut remaining: impl AsyncFnMut() -> Option<String>,
) -> Result<(), Failure> {
    let started = std::time::Instant::now();
    while let Some(what) = remaining().await {
        if started.elapsed() > global.append_timeout() {
            return Err(Failure::new(Exit::Unknown, format!("timed out: {what}"))
                .fix("the change stays in effect; check 'ringwood status'"));
        }
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    Ok(())
}

/// A limit, or a word for having none.
fn parse_optional<T>(
    text: &str,
    parse: fn(&str) -> Result<T, String>,
) -> Result<Option<T>, String> {
    match text.trim().to_lowercase().as_str() {
        "off" | "none" | "never" | "forever" | "unlimited" => Ok(None),
        _ => parse(text).map(Some).map_err(|error| format!("{error}; or 'off'")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plans_that_concern_replicas_state_bytes_and_failures() {
        let states_placement = |change: Change, logs_moved| {
            let mut plan = Plan::default();
            plan.logs_moved = logs_moved;
            let text = plan_text(&plan, Some(&change));
            assert_eq!(text.contains("bytes to move"), text.contains("failures tolerated"));
            text.contains("bytes to move")
        };
        let alter = || Change::AlterLogs(vec!["orders".into()], Default::default());
        assert!(!states_placement(Change::DeleteUser("alice".into()), 0));
        assert!(!states_placement(Change::HealAfter(None), 0));
        assert!(!states_placement(alter(), 0));
        assert!(states_placement(alter(), 1));
        assert!(states_placement(Change::Drain("node-1".into()), 0));
    }
}
