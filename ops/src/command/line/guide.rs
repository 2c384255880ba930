//! Helps users find a command: groups the commands in `--help`, and corrects unknown ones.

mod suggest;

use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::command;

/// Clap lists commands under one heading only, so its text is regrouped.
const GROUPS: [(&str, &str); 8] = [
    ("Get started", "dev status profile"),
    ("Records", "append read tail log topic consumer"),
    ("Coordination", "lease elect"),
    ("Run a cluster", "init serve member node leader op cluster gossip"),
    ("Security", "user cert"),
    ("Back up and repair", "backup scrub verify inspect dump recover resume unpin"),
    ("Measure and test", "bench check doctor sim"),
    ("Help", "help bug-report generate"),
];

/// The heading of the commands that are in no group.
const OTHER: &str = "Other";

/// The text of a help page or usage error.
pub(crate) fn render(stopped: &mut clap::Error) -> String {
    let root = command();
    let line = std::env::args_os().skip(1);
    let line: Vec<String> = line.map(|it| it.to_string_lossy().into()).collect();
    if stopped.kind() == ErrorKind::UnknownArgument
        && let Some(ContextValue::String(unknown)) = stopped.get(ContextKind::InvalidArg)
        && let Some(tip) = suggest::flag_tip(&root, &line, unknown)
    {
        stopped.remove(ContextKind::SuggestedArg);
        stopped.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    if stopped.kind() == ErrorKind::InvalidSubcommand
        && let Some(ContextValue::String(unknown)) = stopped.get(ContextKind::InvalidSubcommand)
    {
        let meant = suggest::commands(&root, &line, unknown);
        if !meant.is_empty() {
            let meant: Vec<_> = meant.iter().map(|it| format!("'ringwood {it}'")).collect();
            let tip = StyledStr::from(format!("did you mean {}?", meant.join(" or ")));
            stopped.remove(ContextKind::SuggestedSubcommand);
            stopped.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip]));
        }
    }
    let text = stopped.to_string();
    let is_root_help = root.get_about().is_some_and(|it| text.starts_with(&it.to_string()));
    is_root_help.then(|| group(&text)).flatten().unwrap_or(text)
}

fn group(help: &str) -> Option<String> {
    let (before, rest) = help.split_once("Commands:\n")?;
    let (list, after) = rest.split_once("\n\n")?;
    let mut lines: Vec<&str> = list.lines().collect();
    let mut text = before.to_owned();
    let mut add = |heading: &str, lines: Vec<&str>| {
        if !lines.is_empty() {
            text += &format!("{heading}:\n{}\n\n", lines.join("\n"));
        }
    };
    for (heading, names) in GROUPS {
        let take = |name| {
            let at = lines.iter().position(|it| it.split_whitespace().next() == Some(name));
            Some(lines.remove(at?))
        };
        add(heading, names.split(' ').filter_map(take).collect());
    }
    add(OTHER, lines);
    Some(text + after)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_listed_once_and_in_a_group() {
        let mut root = command();
        let help = render(&mut root.try_get_matches_from_mut(["r", "-h"]).unwrap_err());
        assert!(help.contains("\nRecords:\n  append "), "{help}");
        assert!(!help.contains(&format!("\n{OTHER}:")), "add to GROUPS: {help}");
        for command in root.get_subcommands() {
            let line = format!("\n  {} ", command.get_name());
            assert_eq!(help.matches(&line).count(), 1, "{line}");
        }
    }
}
