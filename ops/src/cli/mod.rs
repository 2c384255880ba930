//! Shared by all commands: flags, output, exit codes and signals.

pub(crate) mod address;
pub(crate) mod exit;
pub(crate) mod finding;
pub(crate) mod flags;
pub(crate) mod logging;
pub(crate) mod output;
pub(crate) mod panics;
pub(crate) mod profile;
pub(crate) mod refusal;
pub(crate) mod settings;
pub(crate) mod signals;
pub(crate) mod streams;
pub(crate) mod template;
pub(crate) mod time;
pub(crate) mod tls;
mod toml_file;
pub(crate) mod units;
