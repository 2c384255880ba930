//! The global flags, and shared value parsers, which do no I/O.

pub mod lists;

use std::time::Duration;

use clap::Args;
use ringwood_core::limits::{LOG_NAME_SIZE_MAX, NAME_SIZE_MAX};

use crate::cli::output::Output;
use crate::cli::units::parse_duration;
use crate::cli::{address, profile, tls};

/// Flags accepted before or after the verb.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Cluster")]
pub struct Global {
    /// Nodes to connect to; one is enough to discover the rest [default: 127.0.0.1, ports 7401 to
    /// 7403]
    #[arg(long, global = true, value_name = "HOST:PORT,..", value_delimiter = ',')]
    #[arg(env = "RINGWOOD_ENDPOINTS", value_parser = parse_endpoint)]
    #[arg(hide_env_values = true, hide_default_value = true)]
    #[arg(default_value = "127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403")]
    pub endpoints: Vec<String>,

    /// From `--cluster`, which `with_cluster` adds.
    #[arg(skip)]
    pub cluster: Option<String>,

    /// Request timeout [default: 5s; append: 30s]
    #[arg(long, global = true, value_name = "DURATION", value_parser = parse_timeout)]
    pub timeout: Option<Duration>,

    /// Output format
    #[arg(
        long,
        short,
        global = true,
        value_name = "FORMAT",
        default_value = "table",
        ignore_case = true
    )]
    pub output: Output,

    #[command(flatten)]
    pub tls: tls::Files,

    #[command(flatten)]
    pub profile: profile::Flags,
}

impl Global {
    pub fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(Duration::from_secs(5))
    }

    /// Defaults to enough for several elections, because a timed-out append has an unknown outcome.
    pub fn append_timeout(&self) -> Duration {
        self.timeout.unwrap_or(Duration::from_secs(30))
    }
}

/// Parses a node's address without resolving the host.
pub fn parse_address(text: &str) -> Result<String, String> {
    address::with_port(text, address::NODE_PORT)
}

/// Reads an item of `--endpoints`. One from the environment is not normalised, and may be empty.
fn parse_endpoint(text: &str) -> Result<String, String> {
    match text.trim() {
        "" => Ok(String::new()),
        address => parse_address(address),
    }
}

/// Parses the name of a cluster, node or founding log, which must be safe in file names and shells.
pub fn parse_name(text: &str) -> Result<String, String> {
    parse_plain_name(text, NAME_SIZE_MAX)
}

/// Parses the name of any log.
pub fn parse_log_name(text: &str) -> Result<String, String> {
    parse_plain_name(text, LOG_NAME_SIZE_MAX)
}

fn parse_plain_name(text: &str, size_max: usize) -> Result<String, String> {
    if text.is_empty() || text.len() > size_max {
        return Err(format!("a name must have 1 to {size_max} characters"));
    }
    let allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    match text.chars().find(|c| !allowed(*c)) {
        Some(c) => {
            Err(format!("{c:?} is not allowed in a name; use letters, digits, '-', '_' and '.'"))
        }
        None if text.starts_with(['.', '-']) => Err("a name must not start with '.' or '-'".into()),
        None => Ok(text.to_string()),
    }
}

fn parse_timeout(text: &str) -> Result<Duration, String> {
    match parse_duration(text)? {
        Duration::ZERO => Err("the timeout must be greater than zero".into()),
        // The cap prevents overflow in deadline arithmetic.
        duration => Ok(duration.min(Duration::from_secs(86_400))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_safe_in_a_shell_and_as_a_file() {
        for text in ["log-0", "a", "Orders_2.eu"] {
            assert_eq!(parse_name(text).as_deref(), Ok(text));
        }
        let long = "x".repeat(NAME_SIZE_MAX + 1);
        for text in ["", "..", "-x", "a/b", "a b", "ü", "a\n", "a,b", "a=b", long.as_str()] {
            assert!(parse_name(text).is_err(), "{text:?} was taken");
        }
    }
}
