//! Client profiles: one TOML file each, with the defaults for a cluster's endpoints, name and TLS files.
//!
//! No profile applies unless one is named or chosen with `profile use`, so that saving one never redirects a command or a script.

use std::path::PathBuf;

use clap::parser::ValueSource;

use super::flags::{Global, lists, parse_address, parse_name};
use super::output;
use super::toml_file::{self, error};

pub const VARIABLE: &str = "RINGWOOD_PROFILE";
pub(crate) const CONFLICT_FIX: &str = "unset the variable to use the profile; nothing was changed";
const KEYS: [&str; 5] = ["endpoints", "cluster", "tls-cert", "tls-key", "tls-ca"];
/// The verbs that delete data, or take away redundancy, access or the way back to an earlier release.
pub const DESTRUCTIVE: &str = "log alter, log delete, log trim, log move, log fence, log accept-loss, topic alter, \
    topic delete, topic trim, consumer seek, consumer delete, member remove, member replace, member set-address, \
    node drain, op cancel, cluster set, cluster upgrade, user revoke, user password, user delete, \
    cert revoke, lease release, check perf";

#[derive(Clone, Debug, clap::Args)]
#[group(id = "profile_flags")]
pub struct Flags {
    /// Take the endpoints, cluster name and TLS files from this profile [env: RINGWOOD_PROFILE]
    #[arg(long, global = true, value_name = "NAME", value_parser = parse_name)]
    profile: Option<String>,
    /// Where the endpoints came from; `None` if the verb takes no profile.
    #[arg(skip)]
    pub endpoints_source: Option<ValueSource>,
    /// Neither a flag nor a variable gives the endpoints.
    #[arg(skip)]
    pub has_default_endpoints: bool,
    /// The verb is one of [`DESTRUCTIVE`].
    #[arg(skip)]
    pub is_destructive: bool,
    /// The cluster's name, if there is one, is not from a flag.
    #[arg(skip)]
    pub is_cluster_from_variable: bool,
    /// For a destructive verb: the profile's name and endpoints, if the variable has others.
    #[arg(skip)]
    pub(crate) overridden: Option<(String, Vec<String>)>,
}

/// The contents of a profile's file.
#[derive(Debug, Default, serde::Serialize)]
pub struct Profile {
    pub endpoints: Vec<String>,
    pub cluster: Option<String>,
    pub tls_cert: Option<PathBuf>,
    pub tls_key: Option<PathBuf>,
    pub tls_ca: Option<PathBuf>,
}

/// The directory of the profiles. The XDG specification says to ignore a relative path.
pub fn directory() -> PathBuf {
    let chosen = std::env::var_os("XDG_CONFIG_HOME").map(PathBuf::from);
    let usual = || std::env::home_dir().unwrap_or_else(|| "/".into()).join(".config");
    let base = chosen.filter(|it| it.is_absolute()).unwrap_or_else(usual);
    base.join("ringwood/profiles")
}

pub fn path(name: &str) -> PathBuf {
    directory().join(format!("{name}.toml"))
}

/// The names of the saved profiles, sorted.
pub fn names() -> Vec<String> {
    let entries = std::fs::read_dir(directory()).into_iter().flatten().flatten();
    let name =
        |it: std::fs::DirEntry| parse_name(it.file_name().to_str()?.strip_suffix(".toml")?).ok();
    let mut names: Vec<String> = entries.filter_map(name).collect();
    names.sort_unstable();
    names
}

/// The file in which `profile use` keeps a name.
pub fn choice_path() -> PathBuf {
    directory().with_file_name("current-profile")
}

/// The profile of `profile use`.
pub fn chosen() -> Option<String> {
    let name = ringwood_net::text::read(&choice_path()).ok()?;
    Some(name.trim().to_owned()).filter(|it| !it.is_empty())
}

/// The profile that the environment names, or else that of `profile use`. An empty variable names none.
pub fn selected() -> Option<String> {
    let Some(name) = std::env::var_os(VARIABLE) else {
        return chosen();
    };
    Some(name.to_string_lossy().trim().to_owned()).filter(|it| !it.is_empty())
}

impl Profile {
    pub fn read(name: &str) -> Result<Self, clap::Error> {
        let (path, mut profile) = (path(name), Self::default());
        if parse_name(name).is_err() || path.try_exists().is_ok_and(|it| !it) {
            let fix = match &names()[..] {
                [] => "create it with 'ringwood profile save'".to_owned(),
                names => format!("use one of {}", names.join(", ")),
            };
            return Err(error(directory().display(), format!("there is no profile '{name}'"), fix));
        }
        for entry in toml_file::read(&path, &KEYS)? {
            let invalid = |cause: String| {
                let cause = format!("invalid value '{}' for '{}': {cause}", entry.value, entry.key);
                error(&entry.place, cause, "correct the line, or remove it")
            };
            let file = Some(toml_file::resolve(&path, &entry.value));
            match &*entry.key {
                _ if entry.value.is_empty() || entry.is_boolean => {
                    return Err(invalid("expected some text".into()));
                }
                "endpoints" => {
                    let list = lists::normalise(&entry.value);
                    let addresses: Result<_, _> = list.split(',').map(parse_address).collect();
                    profile.endpoints = addresses.map_err(invalid)?;
                }
                "cluster" => profile.cluster = Some(parse_name(&entry.value).map_err(invalid)?),
                "tls-cert" => profile.tls_cert = file,
                "tls-key" => profile.tls_key = file,
                _ => profile.tls_ca = file,
            }
        }
        Ok(profile)
    }
}

/// Fills in what neither a flag nor the environment has set.
pub fn apply(global: &mut Global) -> Result<(), clap::Error> {
    let flag = global.profile.profile.clone();
    let (Some(source), Some(name)) =
        (global.profile.endpoints_source, flag.clone().or_else(selected))
    else {
        return Ok(());
    };
    let profile = Profile::read(&name)?;
    let is_destructive = global.profile.is_destructive;
    if is_destructive && flag.is_none() && std::env::var_os(VARIABLE).is_none() {
        output::message(format!("note: using profile {name}"));
    }
    if let Some((given, own)) = global.cluster.as_ref().zip(profile.cluster.as_ref())
        && is_destructive
        && global.profile.is_cluster_from_variable
        && given != own
    {
        let cause = format!("it names cluster {given}, but profile {name} names {own}");
        return Err(error("RINGWOOD_CLUSTER", cause, CONFLICT_FIX));
    }
    match source {
        ValueSource::DefaultValue if is_destructive && profile.endpoints.is_empty() => {
            let cause = format!(
                "profile {name} has no endpoints, so this command would change the cluster on this machine"
            );
            let fix = "add 'endpoints' to the profile, or give --endpoints; nothing was changed";
            return Err(error(path(&name).display(), cause, fix));
        }
        _ if profile.endpoints.is_empty() => {}
        ValueSource::DefaultValue => global.endpoints = profile.endpoints,
        ValueSource::EnvVariable
            if is_destructive
                && !global.endpoints.iter().all(|it| profile.endpoints.contains(it)) =>
        {
            global.profile.overridden = Some((name, profile.endpoints));
        }
        ValueSource::EnvVariable if flag.is_some() && global.endpoints != profile.endpoints => {
            output::message(format!(
                "note: RINGWOOD_ENDPOINTS overrides the endpoints of profile {name}"
            ));
        }
        _ => {}
    }
    global.cluster = global.cluster.take().or(profile.cluster);
    global.tls.complete([profile.tls_cert, profile.tls_key, profile.tls_ca]);
    Ok(())
}
