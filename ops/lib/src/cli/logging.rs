//! The server log of `serve` and `dev`. Lines go through the queue of [`streams`], so a blocked
//! stderr never blocks a node. Shards do not log: they queue notices, which the main thread logs.

use std::io;
use std::sync::OnceLock;

use clap::ValueEnum;
use ringwood_core::shard::observe::INFO_LABEL;
use ringwood_net::security::audit::{Actor, Event};
use tracing::level_filters::LevelFilter;

use super::streams;

static FORMAT: OnceLock<Format> = OnceLock::new();

#[derive(Clone, Copy, Debug, clap::Args)]
#[group(id = "logging_flags")]
#[command(next_help_heading = "Logging")]
pub struct Flags {
    /// Format of the server log on stderr
    #[arg(long, value_name = "FORMAT", default_value = "text", ignore_case = true)]
    #[arg(env = "RINGWOOD_LOG_FORMAT", hide_env_values = true)]
    log_format: Format,

    /// Least severe level to log
    #[arg(long, value_name = "LEVEL", default_value = "info", ignore_case = true)]
    #[arg(env = "RINGWOOD_LOG_LEVEL", hide_env_values = true)]
    log_level: Level,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Format {
    Text,
    Json,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Level {
    Error,
    #[value(alias = "warning")]
    Warn,
    Info,
}

impl Flags {
    /// Sends all further messages to the server log.
    pub fn install(self) {
        streams::detach();
        let builder = tracing_subscriber::fmt()
            .with_writer(|| Queue)
            .with_target(false)
            .with_max_level(match self.log_level {
                Level::Error => LevelFilter::ERROR,
                Level::Warn => LevelFilter::WARN,
                Level::Info => LevelFilter::INFO,
            });
        match self.log_format {
            Format::Text => builder.init(),
            Format::Json => builder.json().flatten_event(true).init(),
        }
        FORMAT.get_or_init(|| self.log_format);
    }

    /// The arguments that give a child process the same settings.
    pub fn to_args(self) -> Vec<String> {
        let format = (self.log_format == Format::Json).then_some("--log-format=json");
        let level = match self.log_level {
            Level::Error => Some("--log-level=error"),
            Level::Warn => Some("--log-level=warn"),
            Level::Info => None,
        };
        format.into_iter().chain(level).map(String::from).collect()
    }
}

/// Logs a message in the program's usual form: an optional `error:` or `warning:`, the text, and an
/// optional `fix:` line. Returns false if there is no server log.
pub(super) fn log(message: &str) -> bool {
    if FORMAT.get().is_none() {
        return false;
    }
    let (text, fix) = match message.split_once("\n  fix: ") {
        Some((text, fix)) => (text, Some(fix)),
        None => (message, None),
    };
    let text = one_line(text);
    if let Some(text) = text.strip_prefix("error: ") {
        tracing::error!(fix, "{text}");
    } else if let Some(text) = text.strip_prefix("warning: ") {
        tracing::warn!(fix, "{text}");
    } else {
        tracing::info!(fix, "{text}");
    }
    true
}

/// Logs a node's audit events and notices. Only planned events are not warnings.
pub fn log_notices(node: &ringwood_net::Node) {
    log_audit_events(node);
    for notice in node.take_notices() {
        if let Some(text) = notice.strip_prefix(INFO_LABEL) {
            tracing::info!(node = node.name(), "{}", one_line(text));
            continue;
        }
        let text = notice.strip_prefix("warning: ").unwrap_or(&notice);
        tracing::warn!(node = node.name(), "{}", one_line(text));
    }
}

/// Both formats quote and escape the fields.
fn log_audit_events(node: &ringwood_net::Node) {
    let (events, node) = (node.security().take_audit_events(), node.name());
    for Event { kind, actor, what } in events.list {
        let Actor { user, from, port, via } = actor;
        let event = kind.name();
        tracing::info!(node, event, user, from, port, via, what, "audit");
    }
    for (kind, dropped) in events.dropped {
        tracing::warn!(node, event = kind.name(), dropped, "audit");
    }
}

/// Prints the error that ends the program. As text it keeps the form that all commands use.
pub fn final_error(failure: &impl ToString) {
    let text = failure.to_string();
    if FORMAT.get() != Some(&Format::Json) || !log(&text) {
        streams::write_stderr(&(text + "\n"));
    }
}

/// Keeps text from peers and clients from starting a line of its own.
fn one_line(text: &str) -> String {
    let lines: Vec<_> = text.split(['\n', '\r']).map(str::trim).collect();
    lines.join("; ")
}

/// Writer for `tracing`, which passes one formatted event per call.
struct Queue;

impl io::Write for Queue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        streams::write_stderr(&String::from_utf8_lossy(line));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
