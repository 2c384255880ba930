//! Shared by all commands: flags, output, exit codes and signals.

pub mod address;
pub mod exit;
pub mod finding;
pub mod flags;
pub mod logging;
pub mod output;
pub mod panics;
pub mod profile;
pub mod refusal;
pub mod runtime;
pub mod settings;
pub mod signals;
pub mod streams;
pub mod template;
pub mod time;
pub mod tls;
mod toml_file;
pub mod units;
