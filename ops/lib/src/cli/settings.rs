//! Takes the options of `serve` from the environment and from a settings file.
//!
//! The options are those of the clap definition. Each value that no flag overrides is added to the
//! command line, so it passes the same checks as a flag. The variables start with [`PREFIX`], because
//! clients and the container's entry point give `RINGWOOD_TLS_CERT` and others their own meanings.

use std::any::TypeId;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::builder::BoolishValueParser;
use clap::error::{ContextKind, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command};

use super::flags::lists;
use super::toml_file::{self, closest, error};

pub const PREFIX: &str = "RINGWOOD_SERVE_";
/// Names the file.
pub const CONFIG_VARIABLE: &str = "RINGWOOD_SERVE_CONFIG";
/// systemd expands it into flags.
const FLAGS_VARIABLE: &str = "RINGWOOD_SERVE_FLAGS";

/// These come only from the command line.
pub const FLAGS_ONLY: [&str; 3] = ["config", "unset", "check"];

type Environment = BTreeMap<String, OsString>;

#[derive(Debug, clap::Args)]
#[group(id = "settings_flags")]
#[command(next_help_heading = "Settings")]
pub struct Flags {
    /// TOML file with further options, such as: http = "0.0.0.0:9401" [env: RINGWOOD_SERVE_CONFIG]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Ignore the file and the environment for these options, and for those that need them
    #[arg(long, value_name = "OPTION,..", value_delimiter = ',')]
    pub unset: Vec<String>,
    /// Check the settings, certificates and addresses, and exit; the node may be running
    #[arg(long)]
    pub check: bool,
    /// Messages for the server log, which starts after the command line is parsed.
    #[arg(skip)]
    pub notes: Vec<String>,
}

impl Flags {
    /// The settings file, if there is one.
    pub fn file(&self) -> Option<PathBuf> {
        let variable = std::env::var_os(CONFIG_VARIABLE).filter(|it| !it.is_empty());
        self.config.clone().or(variable.map(PathBuf::from))
    }
}

/// A value from the environment or the file.
struct Setting<'a> {
    option: &'a Arg,
    value: OsString,
    /// The variable, or `FILE:LINE`.
    place: String,
}

/// Lets a switch take a value, so that `--poll=false` overrides the file.
pub fn with_optional_value(arg: Arg) -> Arg {
    if !matches!(arg.get_action(), ArgAction::SetTrue) {
        return arg;
    }
    arg.action(ArgAction::Set)
        .num_args(0..=1)
        .require_equals(true)
        .default_value("false")
        .default_missing_value("true")
        .value_parser(BoolishValueParser::new())
        .value_name("BOOL")
        .hide_default_value(true)
        .hide_possible_values(true)
}

fn options(serve: &Command) -> impl Iterator<Item = &Arg> {
    let is_option = |it: &&Arg| !it.is_global_set() && !FLAGS_ONLY.contains(&key(it));
    serve.get_arguments().filter(is_option)
}

pub fn key(option: &Arg) -> &str {
    option.get_long().unwrap_or(option.get_id().as_str())
}

pub fn variable(key: &str) -> String {
    format!("{PREFIX}{}", key.to_uppercase().replace('-', "_"))
}

pub fn is_of<T: 'static>(option: &Arg) -> bool {
    option.get_value_parser().type_id() == TypeId::of::<T>()
}

/// Returns the command line with the settings added, and notes for the log. Other verbs are unchanged.
pub fn complete(
    root: &Command,
    line: Vec<OsString>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<(Vec<OsString>, Vec<String>), clap::Error> {
    let mut line = lists::normalise_line(root, line);
    // The settings may supply what is missing. Other errors recur when the whole line is parsed.
    let matches = root.clone().ignore_errors(true).try_get_matches_from(&line);
    let Some(("serve", given)) = matches.as_ref().ok().and_then(ArgMatches::subcommand) else {
        return Ok((line, Vec::new()));
    };
    let serve = root.find_subcommand("serve").expect("it was matched");
    let environment: Environment = environment
        .into_iter()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value)))
        .filter(|(_, value)| !value.is_empty())
        .collect();
    let keys: Vec<&str> = options(serve).map(key).collect();
    refuse_unknown_variables(&environment, &keys)?;
    let mut notes = Vec::new();
    let unset: Vec<&str> =
        Vec::from_iter(given.get_many::<String>("unset").into_iter().flatten().map(String::as_str));
    if let Some(name) = unset.iter().find(|it| !keys.contains(it)) {
        let fix = closest(name, &keys)
            .map_or("see 'ringwood serve --help'".into(), |it| format!("did you mean '{it}'?"));
        return Err(error("--unset", format!("unknown option '{name}'"), fix));
    }
    let file = given.get_one::<PathBuf>("config").cloned();
    let file = file.or_else(|| environment.get(CONFIG_VARIABLE).map(PathBuf::from));
    let mut candidates = from_environment(serve, &environment);
    if let Some(file) = &file {
        candidates.extend(from_file(serve, file, &keys)?);
        notes.push(format!("settings: {}", file.display()));
    }

    let is_flag =
        |it: &Arg| given.value_source(it.get_id().as_str()) == Some(ValueSource::CommandLine);
    let mut chosen: Vec<Setting<'_>> = Vec::new();
    for setting in candidates {
        let name = key(setting.option);
        let winner = match chosen.iter().find(|it| key(it.option) == name) {
            _ if is_flag(setting.option) => "the command line",
            _ if unset.contains(&name) => "--unset",
            Some(earlier) => &earlier.place,
            None => {
                chosen.push(setting);
                continue;
            }
        };
        notes.push(format!("{winner} overrides '{name}' of {}", setting.place));
    }
    let is_present = |name: &str| {
        let mut flags = options(serve).filter(|it| is_flag(it));
        flags.any(|it| key(it) == name) || chosen.iter().any(|it| key(it.option) == name)
    };
    let mut words = Vec::new();
    for setting in &chosen {
        match setting.needed(serve)? {
            _ if setting.is_off() => {}
            Some(other) if !is_present(&other) && unset.contains(&&*other) => {}
            Some(other) if !is_present(&other) => {
                let cause = format!("'{}' needs '{other}'", key(setting.option));
                return Err(error(
                    &setting.place,
                    cause,
                    format!("set '{other}' too, or remove this"),
                ));
            }
            _ => words.push(setting.word()),
        }
    }
    // Clap itself would read the variable of such an option.
    for option in options(serve)
        .filter(|it| it.get_env().is_some() && !is_flag(it) && unset.contains(&key(it)))
    {
        words.extend(
            option
                .get_default_values()
                .iter()
                .map(|it| format!("--{}={}", key(option), it.display()).into()),
        );
    }
    // Before the first flag or argument of the verb, where no word can be taken for a flag's value.
    let verb = line.iter().skip(1).position(|it| it == "serve").expect("it was matched") + 2;
    line.splice(verb..verb, words);
    Ok((line, notes))
}

/// A misspelt variable would leave its option at the default, which may turn TLS off.
fn refuse_unknown_variables(environment: &Environment, keys: &[&str]) -> Result<(), clap::Error> {
    for name in environment.keys() {
        let Some(suffix) = name.strip_prefix(PREFIX) else {
            continue;
        };
        let is_known = [CONFIG_VARIABLE, FLAGS_VARIABLE].contains(&name.as_str())
            || keys.iter().any(|it| variable(it) == *name);
        if is_known || is_service_link(name, environment) {
            continue;
        }
        let fix = match closest(&suffix.replace('_', "-"), keys) {
            Some(similar) => format!("did you mean {}?", variable(&similar)),
            None => "unset it, or see 'ringwood serve --help'".into(),
        };
        return Err(error(name, "unknown option", fix));
    }
    Ok(())
}

/// Whether Kubernetes has set the variable for a Service, such as `ringwood-serve`. Each Service gets
/// `NAME_SERVICE_HOST`, and variables that start with `NAME_SERVICE_PORT` or `NAME_PORT`.
fn is_service_link(name: &str, environment: &Environment) -> bool {
    let services = environment.keys().filter_map(|it| it.strip_suffix("_SERVICE_HOST"));
    let mut suffixes = services.filter_map(|service| name.strip_prefix(service));
    suffixes.any(|it| {
        it == "_SERVICE_HOST" || it.starts_with("_SERVICE_PORT") || it.starts_with("_PORT")
    })
}

fn from_environment<'a>(serve: &'a Command, environment: &Environment) -> Vec<Setting<'a>> {
    let mut settings = Vec::new();
    for option in options(serve) {
        let shared = option.get_env().map(|it| it.display().to_string());
        for place in [variable(key(option))].into_iter().chain(shared) {
            if let Some(value) = environment.get(&place).cloned() {
                settings.push(Setting { option, value, place });
            }
        }
    }
    settings
}

fn from_file<'a>(
    serve: &'a Command,
    file: &Path,
    keys: &[&str],
) -> Result<Vec<Setting<'a>>, clap::Error> {
    let mut settings = Vec::new();
    for entry in toml_file::read(file, keys)? {
        let option = options(serve).find(|it| key(it) == entry.key).expect("a known key");
        if entry.is_boolean && !is_of::<bool>(option) {
            let cause = format!("'{}' is not a switch", entry.key);
            return Err(error(entry.place, cause, "give it a value, or remove the line"));
        }
        let value = match is_of::<PathBuf>(option) && !entry.value.is_empty() {
            true => toml_file::resolve(file, &entry.value).into(),
            false if is_of::<(String, PathBuf)>(option) => resolve_each(file, &entry.value).into(),
            false => entry.value.into(),
        };
        settings.push(Setting { option, value, place: entry.place });
    }
    Ok(settings)
}

/// Resolves the paths in a list of `NAME=FILE`.
fn resolve_each(file: &Path, list: &str) -> String {
    let resolve = |item: &str| match item.split_once('=').filter(|it| !it.1.is_empty()) {
        Some((name, path)) => format!("{name}={}", toml_file::resolve(file, path).display()),
        None => item.to_owned(),
    };
    Vec::from_iter(lists::normalise(list).split(',').map(resolve)).join(",")
}

impl Setting<'_> {
    fn is_list(&self) -> bool {
        self.option.get_value_delimiter().is_some()
    }

    fn word(&self) -> OsString {
        let Some(long) = self.option.get_long() else {
            return match self.value.as_encoded_bytes() {
                [b'-', ..] => Path::new(".").join(&self.value).into(),
                _ => self.value.clone(),
            };
        };
        let mut word = OsString::from(format!("--{long}="));
        match self.value.to_str().filter(|_| self.is_list()) {
            Some(list) => word.push(lists::normalise(list)),
            None => word.push(&self.value),
        }
        word
    }

    /// Whether it is an empty list or a switch that is off. Neither needs other options.
    fn is_off(&self) -> bool {
        use clap::builder::TypedValueParser;
        let switch = BoolishValueParser::new().parse_ref(&Command::new(""), None, &self.value);
        self.is_list() && self.value.is_empty()
            || is_of::<bool>(self.option) && switch.is_ok_and(|it| !it)
    }

    /// Checks the value by parsing it alone. Returns the option that it requires.
    fn needed(&self, serve: &Command) -> Result<Option<String>, clap::Error> {
        let alone = serve.clone().mut_args(|it| it.required(false).env(None::<&str>));
        let Err(refusal) = alone.try_get_matches_from(["serve".into(), self.word()]) else {
            return Ok(None);
        };
        let context = |kind| refusal.get(kind).map(ToString::to_string).filter(|it| !it.is_empty());
        if refusal.kind() == ErrorKind::MissingRequiredArgument {
            let missing = context(ContextKind::InvalidArg).unwrap_or_default();
            return Ok(missing.trim_start_matches('-').split([' ', '[']).next().map(str::to_owned));
        }
        if self.is_off() {
            return Ok(None);
        }
        let name = key(self.option);
        let mut cause = format!("invalid value '{}' for '{name}'", self.value.display());
        if let Some(source) = std::error::Error::source(&refusal) {
            cause += &format!(": {source}");
        }
        let fix = match (context(ContextKind::SuggestedValue), context(ContextKind::ValidValue)) {
            _ if is_of::<bool>(self.option) => "use true or false".to_owned(),
            (Some(similar), _) => format!("did you mean '{similar}'?"),
            (None, Some(valid)) => format!("use one of {valid}"),
            (None, None) => format!("see '{name}' in 'ringwood serve --help'"),
        };
        Err(error(&self.place, cause, fix))
    }
}
