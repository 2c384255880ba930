//! `lease`: leases that a script acquires, renews and releases itself.

use std::time::Duration;

use ringwood_core::catalog::access::{Resource, Right};
use ringwood_net::client::lease::{LeaseError, LeaseInfo, LeaseRefusal, Owner, acquire};
use ringwood_net::client::{CatalogError, Client};
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::Global;
use ringwood_ops::cli::output::{self, Output, Reader, Wide};
use ringwood_ops::cli::signals;
use ringwood_ops::cli::units::parse_duration;
use ringwood_ops::remote::connect;
use serde_json::{Value, json};

use super::admin::print;
use super::unasked::{Unasked, print_steps, require};

/// Acquire, renew and release leases, which carry fencing tokens
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  token=$(ringwood lease acquire writer --holder host-a --ttl 30s -o json | jq -r .token)
  echo hello | ringwood append orders --fence \"$token\"
  ringwood lease release writer --token \"$token\"

'ringwood elect' does the renewing for you.")]
pub(crate) struct Args {
    #[command(subcommand)]
    subcommand: Subcommand,
}

#[derive(Debug, clap::Subcommand)]
enum Subcommand {
    /// Take a lease; exits with 5 while another holder has it
    Acquire {
        /// The lease
        name: String,
        /// A name that no other process uses; the same holder gets the same token again
        #[arg(long)]
        holder: String,
        /// How long the lease lasts after each renewal, from 100ms to 24h
        #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration)]
        ttl: Duration,
        #[command(flatten)]
        flags: Unasked,
    },
    /// Restart the TTL of a lease; exits with 5 if it was lost
    Renew(Held),
    /// Give up a lease
    Release(Held),
    /// List the leases and elections that have a holder
    List,
    /// Print the holder of a lease or election whenever it changes
    Observe {
        /// The lease
        name: String,
    },
}

#[derive(Debug, clap::Args)]
struct Held {
    /// The lease
    name: String,
    /// Its holder
    #[arg(long, required_unless_present = "token")]
    holder: Option<String>,
    /// Its token
    #[arg(long)]
    token: Option<u64>,
    #[command(flatten)]
    flags: Unasked,
}

impl Held {
    async fn find(&self, client: &Client) -> Result<LeaseInfo, Failure> {
        require(client, Right::Append, Resource::Lease, &self.name).await?;
        let is_meant = |it: &LeaseInfo| {
            it.name == self.name
                && self.token.is_none_or(|token| token == it.token)
                && self.holder.as_ref().is_none_or(|holder| *holder == it.holder)
        };
        let leases = client.leases().await.map_err(failure)?;
        leases.into_iter().find(is_meant).ok_or_else(|| {
            let cause = format!("{} is not held by that holder or with that token", self.name);
            Failure::new(Exit::Refused, cause).fix("see 'ringwood lease list'")
        })
    }

    fn owner(&self) -> Owner {
        match (self.holder.clone(), self.token) {
            (Some(holder), Some(token)) => Owner::HolderAndToken(holder, token),
            (None, Some(token)) => Owner::Token(token),
            (holder, None) => Owner::Holder(holder.unwrap_or_default()),
        }
    }
}

pub(crate) async fn run(args: Args, global: &Global) -> Result<Exit, Failure> {
    signals::exit_on_interrupt()?;
    let client = connect::open(global).await?;
    let (done, result) = match args.subcommand {
        Subcommand::Acquire { name, holder, flags, ttl } if flags.dry_run => {
            let checked = acquire(&name, 0, &holder, ttl, false).check();
            checked.map_err(|it| failure(LeaseError::Refused(it)))?;
            require(&client, Right::Append, Resource::Lease, &name).await?;
            let leases = client.leases().await.map_err(failure)?;
            return match leases.iter().find(|it| it.name == name) {
                None => {
                    print_steps(global, &[format!("give {name} to {holder}, with a new token")])
                }
                Some(it) if it.holder == holder => print_steps(
                    global,
                    &[format!("leave {name} with {holder}, and restart its TTL")],
                ),
                Some(it) => Err(Failure::new(
                    Exit::Refused,
                    format!("lease {name} is held by {}", it.holder),
                )
                .fix("wait until it is released or expires")),
            };
        }
        Subcommand::Acquire { name, holder, ttl, .. } => {
            ("acquired", client.acquire_unmanaged_lease(&name, &holder, ttl).await)
        }
        Subcommand::Renew(it) if it.flags.dry_run => {
            let it = it.find(&client).await?;
            return print_steps(
                global,
                &[format!("restart the TTL of {} for {}", it.name, it.holder)],
            );
        }
        Subcommand::Renew(it) => ("renewed", client.renew_lease(&it.name, it.owner()).await),
        Subcommand::Release(it) if it.flags.dry_run => {
            let it = it.find(&client).await?;
            let step =
                format!("take {} from {}, with {} waiting for it", it.name, it.holder, it.waiting);
            return print_steps(global, &[step]);
        }
        Subcommand::Release(it) => ("released", client.release_lease(&it.name, it.owner()).await),
        Subcommand::List => return list(&client.leases().await.map_err(failure)?, global),
        Subcommand::Observe { name } => {
            let mut observer = client.observe(&name);
            loop {
                let line = match (observer.next().await, global.output) {
                    (Ok(Some(it)), Output::Table) => {
                        format!("{} holds {name} with token {}", it.holder, it.token)
                    }
                    (Ok(None), Output::Table) => format!("nobody holds {name}"),
                    (Ok(Some(it)), Output::Json) => document(&it).to_string(),
                    (Ok(None), Output::Json) => {
                        json!({ "schema": SCHEMA, "name": name, "holder": null, "token": null })
                            .to_string()
                    }
                    (
                        Err(
                            error @ (LeaseError::Refused(_)
                            | LeaseError::Catalog(CatalogError::Refused(_))),
                        ),
                        _,
                    ) => {
                        return Err(failure(error));
                    }
                    (Err(error), _) => {
                        output::message(format!("retrying: {error}"));
                        continue;
                    }
                };
                if output::print(&(line + "\n"))? == Reader::Gone {
                    return Ok(Exit::Ok);
                }
            }
        }
    };
    let it = result.map_err(failure)?;
    let text = format!(
        "{} {done} {}: token {}, TTL {}\n",
        it.holder,
        it.name,
        it.token,
        humantime::format_duration(it.ttl)
    );
    print(global, &document(&it), &text)
}

const SCHEMA: &str = "ringwood.lease/v1";

fn document(it: &LeaseInfo) -> Value {
    json!({ "schema": SCHEMA, "name": it.name, "holder": it.holder, "token": Wide(it.token), "ttl_ms": it.ttl.as_millis(), "waiting": it.waiting })
}

fn list(leases: &[LeaseInfo], global: &Global) -> Result<Exit, Failure> {
    let mut table = output::table(&["LEASE", "HOLDER", "TOKEN", "TTL", "WAITING"]);
    for it in leases {
        table.add_row([
            &it.name,
            &it.holder,
            &it.token.to_string(),
            &humantime::format_duration(it.ttl).to_string(),
            &it.waiting.to_string(),
        ]);
    }
    let leases: Vec<Value> = leases.iter().map(document).collect();
    print(
        global,
        &json!({ "schema": "ringwood.leases/v1", "leases": leases }),
        &output::table_text(&mut table),
    )
}

pub(super) fn failure(error: LeaseError) -> Failure {
    match error {
        LeaseError::Catalog(error) => connect::catalog_failure(error),
        LeaseError::Refused(LeaseRefusal::InvalidTtl | LeaseRefusal::InvalidName) => {
            Failure::new(Exit::Usage, error)
        }
        LeaseError::Refused(LeaseRefusal::Held(_)) => Failure::new(Exit::Refused, error)
            .fix("wait until it is released or expires, or queue with 'ringwood elect'"),
        _ => Failure::new(Exit::Refused, error).fix("see 'ringwood lease list'"),
    }
}
