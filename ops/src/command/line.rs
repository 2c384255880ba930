//! The whole command line: the verbs, and which global flags apply to each.

pub(crate) mod guide;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command, CommandFactory, FromArgMatches, Parser, Subcommand};
use ringwood_ops::cli::exit::EXIT_CODES_HELP;
use ringwood_ops::cli::flags::{Global, lists, parse_name};
use ringwood_ops::cli::{profile, settings, tls};

use crate::command;

const EXAMPLES: &str = "\
Examples:
  ringwood dev                              start a local three-node cluster
  seq 1000 | ringwood append log-0          append one record per line
  ringwood read log-0 --from 990            read from an offset to the end
  ringwood tail log-0                       follow new records
  ringwood log create orders                create a log
  ringwood status -o json | jq .logs[0]     show a log's leader and replica lag";

/// A replicated log. An append is acknowledged once a majority of nodes has it on disk.
#[derive(Debug, Parser)]
#[command(name = "ringwood", version, arg_required_else_help = true)]
#[command(after_help = format!("{EXAMPLES}\n\n{EXIT_CODES_HELP}"))]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) verb: Verb,
}

/// Subcommands, in the order in which a new user needs them.
#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    Dev(command::dev::Args),
    Append(command::append::Args),
    Read(command::read::Args),
    Tail(command::tail::Args),
    Log(command::log::Args),
    Topic(command::topic::Args),
    Status(command::status::Args),
    Member(command::admin::member::Args),
    Node(command::admin::node::Args),
    Leader(command::admin::leader::Args),
    Op(command::admin::op::Args),
    Cluster(command::admin::cluster::Args),
    User(command::admin::user::Args),
    Cert(command::cert::Args),
    Profile(command::profile::Args),
    Lease(command::lease::Args),
    Elect(command::elect::Args),
    Consumer(command::consumer::Args),
    Gossip(command::gossip::Args),
    Backup(command::backup::Args),
    Scrub(command::scrub::Args),
    Bench(Box<command::bench::Args>),
    Check(command::check::Args),
    Doctor(command::doctor::Args),
    BugReport(command::bug_report::Args),
    Init(command::init::Args),
    Serve(Box<command::serve::Args>),
    Inspect(command::inspect::Args),
    Verify(command::verify::Args),
    Dump(command::dump::Args),
    Recover(command::recover::Args),
    Resume(command::resume::Args),
    Unpin(command::unpin::Args),
    Sim(command::sim::Args),
    Generate(command::generate::Args),
}

/// Global flags that do not apply to a verb. They are hidden from its help, and rejected so that no
/// script relies on a flag that does nothing.
const INAPPLICABLE: &[(&str, &[&str])] = &[
    ("elect", &["output"]),
    ("recover", &["endpoints", "timeout", "output"]),
    ("resume", &["endpoints", "timeout", "output"]),
    ("dev", &["endpoints", "timeout", "output"]),
    ("init", &["endpoints", "timeout", "output"]),
    ("serve", &["endpoints", "timeout", "output"]),
    ("backup list", &["endpoints"]),
    ("backup restore", &["endpoints"]),
    ("backup verify", &["endpoints"]),
    ("bench compare", &["endpoints", "timeout"]),
    ("bench failover", &["endpoints", "timeout"]),
    ("bench gossip", &["endpoints", "timeout"]),
    ("bench report", &["endpoints", "timeout"]),
    ("bug-report", &["output"]),
    ("doctor", &["endpoints", "timeout"]),
    ("inspect", &["endpoints", "timeout"]),
    ("verify", &["endpoints", "timeout"]),
    ("dump", &["endpoints", "timeout"]),
    ("sim", &["endpoints", "timeout"]),
    ("generate completions", &["endpoints", "timeout", "output"]),
    ("generate man", &["endpoints", "timeout", "output"]),
    ("profile save", &["timeout", "output", "profile"]),
    ("profile use", &["endpoints", "timeout", "output"]),
    ("profile list", &["endpoints", "timeout"]),
    ("profile delete", &["endpoints", "timeout", "output"]),
    ("cert init", &["endpoints", "timeout", "output"]),
    ("cert issue", &["endpoints", "timeout", "output"]),
];

/// Verbs without `--endpoints` that still use the TLS flags.
const WITH_TLS: [&str; 4] = ["bench report", "init", "serve", "verify"];

/// The id of `--cluster NAME`.
const CLUSTER: &str = "cluster_name";

/// Adds `--cluster NAME` to a command and its client verbs. It cannot be a global flag, because some verbs
/// have their own `--cluster`; `user grant` takes the name before the verb instead.
fn with_cluster(command: Command, verb: &str) -> Command {
    if inapplicable(verb).contains(&"endpoints") || ["unpin", "generate"].contains(&verb) {
        return command;
    }
    let command = command.mut_subcommands(|next| {
        let verb = format!("{verb} {}", next.get_name());
        with_cluster(next, verb.trim_start())
    });
    if command.get_arguments().any(|it| it.get_long() == Some("cluster")) {
        return command;
    }
    let arg = Arg::new(CLUSTER).long("cluster").value_name("NAME");
    command.arg(
        arg.value_parser(parse_name)
            .help("Use only nodes of the cluster with this name [env: RINGWOOD_CLUSTER]")
            .help_heading("Cluster")
            .display_order(0),
    )
}

/// The last `--cluster NAME` on the command line.
fn cluster_of(matches: &ArgMatches) -> Option<String> {
    let later = matches.subcommand().and_then(|(_, next)| cluster_of(next));
    later.or_else(|| matches.try_get_one::<String>(CLUSTER).ok()?.cloned())
}

/// The ids of the global flags that do not apply to a verb.
fn inapplicable(verb: &str) -> Vec<&'static str> {
    let listed = INAPPLICABLE.iter().find(|(name, _)| *name == verb);
    let mut ids = listed.map_or(Vec::new(), |(_, ids)| ids.to_vec());
    if ids.contains(&"endpoints") && !WITH_TLS.contains(&verb) {
        ids.extend(tls::IDS);
    }
    if ids.contains(&"endpoints") {
        ids.push("profile");
    }
    ids
}

/// Parses the process's command line, together with a settings file or a profile.
pub(crate) fn parse() -> Result<Cli, clap::Error> {
    let (mut line, mut notes) = (Vec::from_iter(std::env::args_os()), Vec::new());
    if line.iter().any(|word| word == "serve") {
        (line, notes) = settings::complete(&command(), line, std::env::vars_os())?;
    }
    let mut cli = parse_from(line)?;
    match &mut cli.verb {
        Verb::Serve(args) => args.settings.notes = notes,
        Verb::Unpin(_) => {}
        _ => profile::apply(&mut cli.global)?,
    }
    Ok(cli)
}

fn parse_from(line: impl IntoIterator<Item = std::ffi::OsString>) -> Result<Cli, clap::Error> {
    let mut command = command();
    let line = lists::normalise_line(&command, line);
    let matches = command.try_get_matches_from_mut(line)?;
    let rejected = reject_inapplicable(&mut command, &matches)?;
    let mut cli = Cli::from_arg_matches(&matches)?;
    if !rejected.contains(&tls::IDS[0]) {
        cli.global.tls.complete_from_environment();
    }
    if !rejected.contains(&"profile") {
        cli.global.profile.endpoints_source = matches.value_source("endpoints");
    }
    cli.global.profile.has_default_endpoints =
        matches.value_source("endpoints") == Some(ValueSource::DefaultValue);
    cli.global.cluster = cluster_of(&matches);
    let verb = verb_of(&matches).0;
    cli.global.profile.is_destructive = profile::DESTRUCTIVE.split(", ").any(|it| it == verb);
    if !rejected.contains(&"endpoints") && cli.global.cluster.is_none() {
        cli.global.profile.is_cluster_from_variable = true;
        let name = std::env::var_os("RINGWOOD_CLUSTER").unwrap_or_default();
        let name = name.to_string_lossy().trim().to_owned();
        cli.global.cluster = Some(name).filter(|name| !name.is_empty());
    }
    cli.global.endpoints.retain(|endpoint| !endpoint.is_empty());
    if cli.global.endpoints.is_empty() {
        let text = "--endpoints or RINGWOOD_ENDPOINTS is empty; give at least one HOST:PORT";
        return Err(command.error(ErrorKind::InvalidValue, text));
    }
    Ok(cli)
}

/// The derived command with inapplicable flags hidden. A subcommand's own argument overrides the
/// global one of the same name.
pub(crate) fn command() -> Command {
    let root = with_cluster(Cli::command(), "")
        .mut_subcommand("serve", |it| it.mut_args(settings::with_optional_value));
    let globals: Vec<Arg> =
        root.get_arguments().filter(|arg| arg.is_global_set()).cloned().collect();
    INAPPLICABLE.iter().fold(root, |root, (verb, _)| {
        let inapplicable = inapplicable(verb);
        let hidden = globals
            .iter()
            .filter(|arg| inapplicable.contains(&arg.get_id().as_str()))
            .map(|arg| arg.clone().hide(true));
        let path: Vec<&str> = verb.split(' ').collect();
        with_args(root, &path, hidden.collect())
    })
}

/// Adds `args` to the subcommand at `path`.
fn with_args(command: Command, path: &[&str], args: Vec<Arg>) -> Command {
    match path {
        [] => command.args(args),
        [next, rest @ ..] => command.mut_subcommand(next, |next| with_args(next, rest, args)),
    }
}

/// The whole verb, such as `log delete`, and its own matches.
fn verb_of(mut matches: &ArgMatches) -> (String, &ArgMatches) {
    let mut path = Vec::new();
    while let Some((next, of_next)) = matches.subcommand() {
        path.push(next);
        matches = of_next;
    }
    (path.join(" "), matches)
}

/// Returns the flags that do not apply to the verb, if none of them was given.
fn reject_inapplicable(
    command: &mut Command,
    matches: &ArgMatches,
) -> Result<Vec<&'static str>, clap::Error> {
    let has_cluster = cluster_of(matches).is_some();
    let (verb, matches) = verb_of(matches);
    let inapplicable = inapplicable(&verb);
    if has_cluster && inapplicable.contains(&"endpoints") {
        let text = format!("'--cluster' before '{verb}' has no effect");
        return Err(command.error(ErrorKind::ArgumentConflict, text));
    }
    for id in &inapplicable {
        // An environment variable may be meant for other verbs, so it is not rejected.
        if matches.value_source(id) == Some(ValueSource::CommandLine) {
            let text = format!("'{verb}' does not accept '--{}'", id.replace('_', "-"));
            return Err(command.error(ErrorKind::ArgumentConflict, text));
        }
    }
    Ok(inapplicable)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Cli, clap::Error> {
        parse_from(line.split(' ').map(Into::into))
    }

    #[test]
    fn the_destructive_verbs_exist() {
        let root = command();
        for verb in profile::DESTRUCTIVE.split(", ") {
            let found = verb.split(' ').try_fold(&root, Command::find_subcommand);
            assert!(found.is_some(), "{verb}");
        }
    }

    #[test]
    fn the_derived_command_is_valid() {
        command().debug_assert();
    }

    #[test]
    fn a_global_flag_may_stand_before_or_after_the_verb() {
        for line in ["ringwood --endpoints h:1,h:2 status", "ringwood status --endpoints h:1,h:2"] {
            assert_eq!(parsed(line).expect(line).global.endpoints, ["h:1", "h:2"], "{line}");
        }
    }

    #[test]
    fn the_cluster_is_named_anywhere_unless_the_verb_has_its_own_flag() {
        for line in [
            "r --cluster c status",
            "r --cluster other log create a --cluster c",
            "r log --cluster c trim a --before 1",
            "r --cluster c user grant carol admin --cluster",
        ] {
            let cluster = parsed(line).expect(line).global.cluster;
            assert_eq!(cluster.as_deref(), Some("c"), "{line}");
        }
        for line in ["r init d --cluster c --node a --voters a=h:1", "r recover d --cluster c"] {
            assert_eq!(parsed(line).expect(line).global.cluster, None, "{line}");
        }
    }

    #[test]
    fn lists_may_have_spaces_and_stray_commas() {
        let typed = |line: &str| parse_from(line.split('|').map(Into::into));
        for (loose, plain) in [
            ("r|--endpoints| h:1, h:2,|status|-o|JSON", "r --endpoints h:1,h:2 status -o json"),
            (
                "r|init|d|--cluster=c|--node=a|--voters|a = h:1, b=h:2,|--logs=x, y,,",
                "r init d --cluster=c --node=a --voters a=h:1,b=h:2 --logs x,y",
            ),
            (
                "r|serve|d|--voters|a=h:1, b = h:2,|--spin|Never",
                "r serve d --voters a=h:1,b=h:2 --spin never",
            ),
            ("r|bench|--log|a, b,", "r bench --log a,b"),
        ] {
            let (loose, plain) = (typed(loose).expect(loose), parsed(plain).expect(plain));
            assert_eq!(format!("{loose:?}"), format!("{plain:?}"));
        }
        for line in ["r|status|--endpoints|,", "r|serve|d|--voters|,", "r|serve|d|--voters|a=h:1,2"]
        {
            assert!(typed(line).is_err(), "{line}");
        }
        let path = typed("r|serve|--voters|a=h:1|x, y,").expect("a directory");
        assert!(format!("{path:?}").contains("\"x, y,\""));
    }

    #[test]
    fn a_flag_without_use_is_refused() {
        for line in [
            "ringwood --endpoints h:1 dev",
            "ringwood dev -o json",
            "ringwood --cluster c serve d",
            "ringwood bench report --endpoints h:1",
        ] {
            let error = parsed(line).expect_err(line);
            assert_eq!(error.kind(), ErrorKind::ArgumentConflict, "{line}");
        }
    }
}
