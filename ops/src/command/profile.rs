//! `profile`: saves, chooses, lists and deletes client profiles.

use std::io::{self, Write};
use std::path::Path;

use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::{Global, parse_name};
use ringwood_ops::cli::output;
use ringwood_ops::cli::profile::{self, Profile};
use serde_json::json;

use super::admin::print;
use super::unasked::{Unasked, print_steps, writing};

/// Save a cluster's endpoints, name and TLS files under a name
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  ringwood profile save prod --endpoints a.example.com --cluster orders --tls-cert certs/alice.crt
  ringwood --profile prod status
  ringwood profile use prod

Each profile is a TOML file in ~/.config/ringwood/profiles, or below XDG_CONFIG_HOME.
Flags and environment variables override it.")]
pub(crate) struct Args {
    #[command(subcommand)]
    subcommand: Subcommand,
}

#[derive(Debug, clap::Subcommand)]
enum Subcommand {
    /// Save the given --endpoints, --cluster and TLS flags, or their environment variables
    Save {
        /// The profile
        #[arg(value_parser = parse_name)]
        name: String,
        /// Replace an existing profile
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        flags: Unasked,
    },
    /// Use a profile in all later commands, unless --profile or RINGWOOD_PROFILE names another
    Use {
        /// The profile
        #[arg(value_parser = parse_name, required_unless_present = "none")]
        name: Option<String>,
        /// Use no profile
        #[arg(long, conflicts_with = "name")]
        none: bool,
        #[command(flatten)]
        flags: Unasked,
    },
    /// List the profiles; '*' marks the one in use
    List,
    /// Delete a profile; its TLS files stay
    Delete {
        /// The profile
        #[arg(value_parser = parse_name)]
        name: String,
        #[command(flatten)]
        flags: Unasked,
    },
}

pub(crate) fn run(args: Args, global: &Global) -> Result<Exit, Failure> {
    match args.subcommand {
        Subcommand::Save { name, force, flags } => save(&name, force, flags, global),
        Subcommand::List => list(global),
        Subcommand::Use { name, flags, .. } => choose(name.as_deref(), flags, global),
        Subcommand::Delete { name, flags } => {
            let path = profile::path(&name);
            if flags.dry_run && path.exists() {
                writing(&path)?;
                return print_steps(global, &[format!("delete {}", path.display())]);
            }
            std::fs::remove_file(&path)
                .map_err(|error| refused(&path, &error).fix("see 'ringwood profile list'"))?;
            output::message(format!("deleted {}", path.display()));
            match profile::chosen() == Some(name) {
                true => choose(None, flags, global),
                false => Ok(Exit::Ok),
            }
        }
    }
}

fn choose(name: Option<&str>, flags: Unasked, global: &Global) -> Result<Exit, Failure> {
    if let Some(Err(error)) = name.map(Profile::read) {
        output::message(error.to_string().trim_end());
        return Ok(Exit::Usage);
    }
    let shown = name.map_or("no profile".into(), |it| format!("profile {it}"));
    let path = profile::choice_path();
    if flags.dry_run {
        writing(&path)?;
        return print_steps(global, &[format!("use {shown}")]);
    }
    write(&path, name.unwrap_or_default()).map_err(|error| refused(&path, &error))?;
    output::message(format!("using {shown}"));
    if profile::selected().as_deref() != name {
        output::message(format!("warning: {} overrides this; unset it", profile::VARIABLE));
    }
    Ok(Exit::Ok)
}

fn refused(path: &Path, error: &io::Error) -> Failure {
    Failure::new(Exit::Refused, format!("{}: {error}", path.display()))
}

fn save(name: &str, replaces: bool, flags: Unasked, global: &Global) -> Result<Exit, Failure> {
    global.tls.load()?;
    let mut table = toml::Table::new();
    if global.profile.has_default_endpoints {
        output::message(
            "warning: the profile has no endpoints, so destructive commands will need --endpoints",
        );
    } else {
        table.insert("endpoints".into(), global.endpoints.clone().into());
    }
    table.extend(global.cluster.clone().map(|it| ("cluster".into(), it.into())));
    let tls = &global.tls;
    for (key, file) in
        [("tls-cert", &tls.tls_cert), ("tls-key", &tls.tls_key), ("tls-ca", &tls.tls_ca)]
    {
        let Some(file) = file else { continue };
        let absolute = std::path::absolute(file).map_err(|error| refused(file, &error))?;
        let text = absolute
            .to_str()
            .ok_or_else(|| refused(file, &io::Error::other("the path is not UTF-8")))?;
        table.insert(key.into(), text.into());
    }
    let (path, text) = (profile::path(name), table.to_string());
    if path.exists() && !replaces {
        return Err(refused(&path, &io::Error::other("the profile exists"))
            .fix("edit the file, or add --force to replace it"));
    }
    if flags.dry_run {
        return print_steps(global, &[writing(&path)?]);
    }
    write(&path, &text).map_err(|error| {
        refused(&path, &error)
            .fix("free some space, or set XDG_CONFIG_HOME to a writable directory")
    })?;
    output::message(format!(
        "saved {}:\n{text}next: ringwood profile use {name}, or export {}={name}, or add --profile {name}",
        path.display(),
        profile::VARIABLE
    ));
    Ok(Exit::Ok)
}

/// A failed write leaves the previous file in place.
fn write(path: &Path, text: &str) -> io::Result<()> {
    std::fs::create_dir_all(profile::directory())?;
    let new = path.with_extension(format!("{}.new", std::process::id()));
    let written = std::fs::File::create(&new).and_then(|mut file| {
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        std::fs::rename(&new, path)
    });
    written.inspect_err(|_| drop(std::fs::remove_file(&new)))
}

fn list(global: &Global) -> Result<Exit, Failure> {
    let mut table = output::table(&["PROFILE", "CLUSTER", "ENDPOINTS", "CERTIFICATE"]);
    let (mut documents, selected) = (Vec::new(), profile::selected());
    for name in profile::names() {
        let profile = match Profile::read(&name) {
            Ok(profile) => profile,
            Err(error) => {
                output::message(error.to_string().replacen("error", "warning", 1));
                continue;
            }
        };
        let is_selected = selected.as_ref() == Some(&name);
        let certificate = profile.tls_cert.as_ref().map(|it| it.display().to_string());
        table.add_row([
            format!("{name}{}", if is_selected { " *" } else { "" }),
            profile.cluster.clone().unwrap_or("-".into()),
            profile.endpoints.join(","),
            certificate.unwrap_or("-".into()),
        ]);
        let mut document =
            serde_json::to_value(profile).map_err(|error| Failure::new(Exit::Internal, error))?;
        (document["name"], document["selected"]) = (name.into(), is_selected.into());
        documents.push(document);
    }
    let document = json!({ "schema": "ringwood.profiles/v1", "profiles": documents });
    print(global, &document, &output::table_text(&mut table))
}
