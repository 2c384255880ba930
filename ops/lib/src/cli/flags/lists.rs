//! Accepts spaces and stray commas in every comma-separated flag.
//!
//! clap passes each item to its value parser unchanged and cannot drop empty ones, so the values are
//! normalised before clap sees them.

use std::ffi::OsString;

use clap::Command;

/// Returns the command line with the value of each list flag normalised.
pub fn normalise_line(root: &Command, line: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut line: Vec<OsString> = line.into_iter().collect();
    let mut is_value = false;
    for word in line.iter_mut().take_while(|word| *word != "--") {
        let follows_list_flag = std::mem::take(&mut is_value);
        let Some(text) = word.to_str() else { continue };
        if let Some(flag) = text.strip_prefix("--") {
            match flag.split_once('=') {
                Some((name, value)) if is_list(root, name) => {
                    *word = format!("--{name}={}", normalise(value)).into();
                }
                _ => is_value = is_list(root, flag),
            }
        } else if follows_list_flag {
            *word = normalise(text).into();
        }
    }
    line
}

fn is_list(command: &Command, name: &str) -> bool {
    let mut args = command.get_arguments();
    args.any(|arg| arg.get_long() == Some(name) && arg.get_value_delimiter().is_some())
        || command.get_subcommands().any(|verb| is_list(verb, name))
}

/// Drops empty items, and spaces around `,` and `=`.
pub fn normalise(list: &str) -> String {
    list.split(',')
        .map(|item| item.split('=').map(str::trim).collect::<Vec<_>>().join("="))
        .filter(|item| !item.is_empty())
        .collect::<Vec<_>>()
        .join(",")
}
