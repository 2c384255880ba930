//! `op`: lists, follows and cancels operations.

use std::time::{Duration, Instant, UNIX_EPOCH};

use indicatif::{ProgressBar, ProgressStyle};
use ringwood_net::client::admin::{Change, Operation, OperationState};
use ringwood_net::client::{CatalogError, Client};
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::Global;
use ringwood_ops::cli::output::{self, Wide};
use ringwood_ops::cli::signals;
use ringwood_ops::cli::units::show_size;
use ringwood_ops::remote::connect::{self, catalog_failure};
use serde_json::{Value, json};

use super::{Ask, Flags, history, print};

/// Without a terminal, progress is printed at most this often.
const LINE_INTERVAL: Duration = Duration::from_secs(2);
/// In the progress bar, switching a log's voters counts like copying this many bytes.
const LOG_WEIGHT: u64 = 1 << 20;
/// A line of progress has this many of the waits. JSON has more.
const WAIT_COUNT_SHOWN: usize = 3;
/// The end of the year 9999, after which RFC 3339 has no dates.
const SECONDS_MAX: u64 = 253_402_300_799;

/// List, follow and cancel the operations that move replicas
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    subcommand: Subcommand,
}

#[derive(Debug, clap::Subcommand)]
enum Subcommand {
    /// List running and past operations
    List,
    /// Show an operation's progress until it ends (for at most --timeout, if given)
    Watch {
        /// The operation [default: the latest]
        id: Option<u64>,
    },
    /// Stop an operation; logs that have already moved stay where they are
    Cancel {
        /// The operation [default: the latest]
        id: Option<u64>,
        #[command(flatten)]
        flags: Flags,
    },
}

pub(crate) async fn run(args: Args, global: &Global) -> Result<Exit, Failure> {
    signals::exit_on_interrupt()?;
    let client = connect::open(global).await?;
    let mut operations = match args.subcommand {
        Subcommand::Watch { id: Some(_) } => Vec::new(),
        _ => history(&client).await?,
    };
    operations.retain(|operation| operation.logs_total > 0);
    let or_latest = |id: Option<u64>| {
        id.or(operations.last().map(|it| it.id))
            .ok_or_else(|| Failure::new(Exit::Refused, "no operation has moved replicas yet"))
    };
    match args.subcommand {
        Subcommand::List => {
            for it in &mut operations {
                if it.state == OperationState::Running
                    && let Ok(detailed) = client.operation(it.id).await
                {
                    *it = detailed;
                }
            }
            print_list(global, &operations)
        }
        Subcommand::Watch { id } => {
            let print_last = |it: &Operation| drop(print_list(global, std::slice::from_ref(it)));
            let ended = follow(&client, or_latest(id)?, global, print_last).await?;
            print_list(global, std::slice::from_ref(&ended))?;
            Ok(if ended.state == OperationState::Done { Exit::Ok } else { Exit::Refused })
        }
        Subcommand::Cancel { id, flags } => {
            flags.run(&client, Change::Cancel(or_latest(id)?), Ask::Always, global).await
        }
    }
}

/// Shows progress on stderr until the operation ends. Outages do not end the wait.
/// After `--timeout`, `on_timeout` gets the operation if the latest request returned it.
pub(super) async fn follow(
    client: &Client,
    id: u64,
    global: &Global,
    on_timeout: impl FnOnce(&Operation),
) -> Result<Operation, Failure> {
    let style =
        ProgressStyle::with_template("{bar:30} {msg} (ETA {eta})").expect("a valid template");
    let bar = ProgressBar::new(1).with_style(style);
    let (started, mut printed) = (Instant::now(), (Instant::now(), String::new()));
    loop {
        let (line, running) = match client.operation(id).await {
            Ok(operation) if operation.state != OperationState::Running => return Ok(operation),
            Ok(operation) => {
                bar.set_length(operation.bytes_total + operation.logs_total as u64 * LOG_WEIGHT);
                bar.set_position(operation.bytes_done + operation.logs_done as u64 * LOG_WEIGHT);
                (progress(&operation), Some(operation))
            }
            Err(error @ CatalogError::Refused(_)) => return Err(catalog_failure(error)),
            Err(error) => (format!("waiting: {error}"), None),
        };
        if global.timeout.is_some_and(|limit| started.elapsed() >= limit) {
            if let Some(operation) = &running {
                on_timeout(operation);
            }
            return Err(Failure::new(
                Exit::Unknown,
                format!("operation {id} is still running: {line}"),
            )
            .fix(format!("follow it with 'ringwood op watch {id}'")));
        }
        if bar.is_hidden() && printed.0.elapsed() >= LINE_INTERVAL && printed.1 != line {
            output::message(&line);
            printed = (Instant::now(), line.clone());
        }
        bar.set_message(line);
    }
}

pub(crate) fn progress(it: &Operation) -> String {
    let mut text = format!(
        "{} of {} logs, {} of {}",
        it.logs_done,
        it.logs_total,
        show_size(it.bytes_done),
        show_size(it.bytes_total)
    );
    for wait in it.waits.iter().take(WAIT_COUNT_SHOWN) {
        text += &format!("; waiting for {}", wait.text);
    }
    text
}

fn date(seconds: u64) -> String {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(seconds.min(SECONDS_MAX)))
        .to_string()
}

pub(super) fn print_list(global: &Global, operations: &[Operation]) -> Result<Exit, Failure> {
    let mut table = output::table(&["ID", "STARTED", "BY", "STATE", "CHANGE", "PROGRESS"]);
    let mut documents: Vec<Value> = Vec::new();
    for it in operations {
        let moved = if it.logs_total > 0 { progress(it) } else { "-".into() };
        table.add_row([
            it.id.to_string(),
            date(it.started_at),
            it.by.clone().unwrap_or_else(|| "-".into()),
            it.state.to_string(),
            it.summary.clone(),
            moved,
        ]);
        documents.push(json!({
            "id": it.id,
            "summary": it.summary,
            "by": it.by,
            "state": it.state,
            "started_at": date(it.started_at),
            "ended_at": it.ended_at.map(date),
            "logs_done": it.logs_done,
            "logs_total": it.logs_total,
            "bytes_done": Wide(it.bytes_done),
            "bytes_total": Wide(it.bytes_total),
            "waits": it.waits,
        }));
    }
    print(
        global,
        &json!({ "schema": "ringwood.operations/v1", "operations": documents }),
        &output::table_text(&mut table),
    )
}
