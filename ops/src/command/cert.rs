//! `cert`: creates a CA, and certificates for nodes and users. `admin::certificates` has the verbs that ask a cluster.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use ringwood_core::catalog::access::FIRST_ADMIN;
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::{Global, parse_name};
use ringwood_ops::cli::output;
use ringwood_ops::cli::tls::{CA_FILE, GOSSIP_KEY_FILE};
use ringwood_ops::cli::units::parse_age;
use ringwood_ops::local::authority::{Authority, CA_KEY_FILE, Subject, YEAR};
use tokio_rustls::rustls::pki_types::DnsName;

use super::admin::certificates;
use super::admin::user::{parse_user, refuse_kafka_form};
use super::unasked::{Unasked, print_steps, writing};

/// Create a CA, and issue or revoke TLS certificates for nodes and users
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Secure a cluster:
  ringwood cert init
  ringwood cert issue --node node-1 --host a.example.com,10.0.0.1
  ringwood serve DIR --tls-cert certs/node-1.crt
  export RINGWOOD_TLS_CERT=$PWD/certs/admin.crt

Add a user:
  ringwood cert issue --user alice
  ringwood user grant alice read,append --logs orders

Revoke a certificate:
  ringwood cert list
  ringwood cert revoke certs/alice.crt")]
pub(crate) struct Args {
    #[command(subcommand)]
    subcommand: Subcommand,
}

#[derive(Debug, clap::Subcommand)]
enum Subcommand {
    /// Create a CA, a gossip key and the certificate of the user 'admin'
    Init {
        /// Directory for the files, created if missing
        #[arg(long, default_value = "certs")]
        dir: PathBuf,
        /// Lifetime of the CA
        #[arg(long, value_name = "AGE", default_value = "10years", value_parser = parse_lifetime)]
        valid_for: Duration,
        #[command(flatten)]
        flags: Unasked,
    },
    /// Issue or renew a certificate: NAME.crt and NAME.key
    #[command(group = clap::ArgGroup::new("subject").required(true))]
    Issue {
        /// For this node
        #[arg(long, group = "subject", value_name = "NAME", value_parser = parse_name, requires = "host")]
        node: Option<String>,
        /// Host names and IP addresses at which clients reach the node
        #[arg(long, value_name = "HOST,..", value_delimiter = ',', value_parser = parse_host, conflicts_with = "user")]
        host: Vec<String>,
        /// For this user
        #[arg(long, group = "subject", value_name = "NAME", value_parser = parse_file_user)]
        user: Option<String>,
        /// Directory of the CA, where the files are written
        #[arg(long, default_value = "certs")]
        dir: PathBuf,
        /// Lifetime of the certificate
        #[arg(long, value_name = "AGE", default_value = "1year", value_parser = parse_lifetime)]
        valid_for: Duration,
        /// Replace existing files
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        flags: Unasked,
    },
    #[command(flatten)]
    Cluster(certificates::Subcommand),
}

pub(crate) async fn run(args: Args, global: &Global) -> Result<Exit, Failure> {
    match args.subcommand {
        Subcommand::Cluster(it) => return certificates::run(it, global).await,
        Subcommand::Init { dir, valid_for, flags } => {
            let (authority, admin) =
                (Authority(&dir), ["crt", "key"].map(|it| format!("{FIRST_ADMIN}.{it}")));
            if flags.dry_run {
                authority.check_is_new()?;
                let files = [CA_FILE, CA_KEY_FILE, GOSSIP_KEY_FILE, &admin[0], &admin[1]];
                let steps: Result<Vec<_>, _> =
                    files.iter().map(|it| writing(&dir.join(it))).collect();
                return print_steps(global, &steps?);
            }
            authority.create(valid_for)?;
            let admin = authority.issue(Subject::User(FIRST_ADMIN), valid_for.min(YEAR))?;
            let dir = dir.display();
            let _ = output::print(&format!(
                "{dir}: created {CA_FILE}, {CA_KEY_FILE}, {GOSSIP_KEY_FILE}, {FIRST_ADMIN}.crt and {FIRST_ADMIN}.key\n"
            ))?;
            output::message(format!(
                "keep {CA_KEY_FILE} off the nodes; it can issue any certificate\n\
                 next: ringwood cert issue --dir {dir} --node NAME --host HOST\n\
                 then: export RINGWOOD_TLS_CERT={}",
                std::path::absolute(&admin).unwrap_or(admin).display()
            ));
        }
        Subcommand::Issue { node, host, user, dir, valid_for, force, flags } => {
            let (authority, is_node) = (Authority(&dir), node.is_some());
            let name = node.or(user).expect("one of them is required");
            let path = authority.certificate(&name);
            if !path.exists() {
                refuse_kafka_form(&name)?;
            }
            let files = [path.clone(), path.with_extension("key")];
            if let Some(path) = files.iter().find(|it| !force && it.exists()) {
                return Err(Failure::new(
                    Exit::Refused,
                    format!("{} exists already", path.display()),
                )
                .fix("add --force to renew it"));
            }
            let subject = match is_node {
                true => Subject::Node(&name, host),
                false => Subject::User(&name),
            };
            if flags.dry_run {
                authority.sign(subject, valid_for)?;
                return print_steps(global, &[writing(&files[0])?, writing(&files[1])?]);
            }
            let old = certificates::read(&path);
            authority.issue(subject, valid_for)?;
            let _ =
                output::print(&format!("{}: created {name}.crt and {name}.key\n", dir.display()))?;
            output::message(match is_node {
                true => format!(
                    "next: copy them, {CA_FILE} and {GOSSIP_KEY_FILE} to the node, and run 'ringwood serve DIR --tls-cert {name}.crt'"
                ),
                false => format!(
                    "next: give them and {CA_FILE} to the user, whose rights come from 'ringwood user grant'"
                ),
            });
            if let Ok((_, old)) = old {
                output::message(format!(
                    "the old certificate stays valid; once the new one is in use, run 'ringwood cert revoke {}'",
                    old.id
                ));
            } else if force {
                output::message(format!(
                    "any earlier certificate of {name} stays valid; {}",
                    certificates::HOW_TO_REVOKE
                ));
            }
        }
    }
    Ok(Exit::Ok)
}

fn parse_lifetime(text: &str) -> Result<Duration, String> {
    let lifetime = parse_age(text)?;
    let is_in_range = (Duration::from_secs(1)..=101 * YEAR).contains(&lifetime);
    is_in_range.then_some(lifetime).ok_or_else(|| "expected 1s to 100years".into())
}

/// Rejects names that are unsafe as file names, because the certificate is written to `NAME.crt`.
fn parse_file_user(text: &str) -> Result<String, String> {
    let name = parse_user(text)?;
    if name.contains('/') || name.starts_with('.') {
        return Err("the name must not contain '/' or start with '.'".into());
    }
    Ok(name)
}

/// Accepts an address too, and drops its port.
fn parse_host(text: &str) -> Result<String, String> {
    let text = text.trim();
    let without_port = text
        .rsplit_once(':')
        .filter(|(_, port)| port.parse::<u16>().is_ok())
        .map_or(text, |(host, _)| host);
    let address = [text, without_port]
        .into_iter()
        .find_map(|it| it.trim_matches(['[', ']']).parse::<IpAddr>().ok());
    let name = without_port.trim_end_matches('.').to_ascii_lowercase();
    match address {
        Some(address) if address.is_unspecified() => {
            Err("clients cannot connect to it; give the node's real address".into())
        }
        Some(address) => Ok(address.to_string()),
        None if DnsName::try_from(name.strip_prefix("*.").unwrap_or(&name)).is_ok() => Ok(name),
        None => Err("expected a host name or an IP address".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_normalised() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..500 {
            let (v4, v6) = (
                IpAddr::from([10, 0, 0, random.u8(..)]),
                IpAddr::from((random.u128(1..) | 1 << 127).to_be_bytes()),
            );
            let (name, port) = (format!("n{}.example.com", random.u16(..)), random.u16(1..));
            for (typed, expected) in [
                (format!(" {v4}:{port}"), v4.to_string()),
                (v6.to_string(), v6.to_string()),
                (format!("[{v6}]:{port}"), v6.to_string()),
                (format!("{}.:{port} ", name.to_uppercase()), name.clone()),
                (format!("*.{name}"), format!("*.{name}")),
            ] {
                assert_eq!(parse_host(&typed), Ok(expected));
            }
        }
        for text in ["", "0.0.0.0:1", "a b", "https://a", "10.0.0.256", "*"] {
            assert!(parse_host(text).is_err(), "{text}");
        }
    }
}
