//! `--dry-run` and `--yes` for the commands that delete no records, and so act without asking.

use std::io::{BufRead, IsTerminal, stdin};
use std::path::Path;
use std::time::Duration;

use ringwood_core::catalog::access::{Resource, Right};
use ringwood_net::Client;
use ringwood_net::config::writable_base;
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::Global;
use ringwood_ops::cli::output;
use ringwood_ops::remote::connect::catalog_failure;
use serde_json::json;

use super::admin::print;

#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct Unasked {
    /// Show what would change, and stop
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Has no effect, because this command never asks
    #[arg(long = "yes", short = 'y')]
    _yes: bool,
}

/// Prints the result of a dry run. Each step completes the words "this would".
pub(crate) fn print_steps(global: &Global, steps: &[String]) -> Result<Exit, Failure> {
    let text = String::from_iter(steps.iter().map(|step| format!("would {step}\n")));
    let document = json!({ "schema": "ringwood.dry-run/v1", "steps": steps });
    print(global, &document, &(text + "dry run: nothing was changed\n"))
}

/// The step that writes a file. It fails if the file's directory cannot be written.
pub(crate) fn writing(path: &Path) -> Result<String, Failure> {
    writable_base(&path.with_file_name("."))
        .map_err(|it| Failure::new(Exit::Refused, format!("{}: {it}", path.display())))?;
    let verb = if path.exists() { "replace" } else { "create" };
    Ok(format!("{verb} {}", path.display()))
}

/// Fails as the real command does without this right.
pub(crate) async fn require(
    client: &Client,
    right: Right,
    on: Resource,
    name: &str,
) -> Result<(), Failure> {
    client.denial(right, on, name).await.map_or(Ok(()), |it| Err(catalog_failure(it)))
}

/// Whether input arrives for a dry run to check. A script may give it none, and leave stdin open.
pub(crate) fn has_input() -> bool {
    let (sender, peeked) = std::sync::mpsc::channel();
    let peek =
        || !stdin().is_terminal() && stdin().lock().fill_buf().is_ok_and(|it| !it.is_empty());
    std::thread::spawn(move || sender.send(peek()));
    let has_input = peeked.recv_timeout(Duration::from_secs(2)) == Ok(true);
    if !has_input {
        output::message("warning: no input has arrived, so none was checked");
    }
    has_input
}
