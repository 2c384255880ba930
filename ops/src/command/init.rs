//! `init`: creates a data directory. `ringwood-net` validates the layout before writing anything.

use std::net::SocketAddr;
use std::path::PathBuf;

use ringwood_core::id::NodeId;
use ringwood_core::limits::SHARD_COUNT_MAX;
use ringwood_net::client::admin::{Change, MemberState};
use ringwood_net::cluster::default_logs;
use ringwood_net::config::{ConfigError, check_init};
use ringwood_net::node::core_count;
use ringwood_net::security::{Principal, Tls};
use ringwood_net::{JoinError, Layout, VoterAddress};
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::{Global, parse_address, parse_name};
use ringwood_ops::cli::{output, refusal};
use ringwood_ops::remote::connect;

use super::unasked::{Unasked, print_steps};

/// Create a node's data directory
///
/// To found a cluster, run this on each of its first nodes with the same --cluster, --voters,
/// --shards and --logs (in the same order), then run 'serve'. Nodes with different settings refuse
/// to connect to each other. The cluster serves once all of them have met.
///
/// To add a node later, give --join and --address instead, run 'serve', and then 'member add' or
/// 'member replace'. Joining a secure cluster needs --tls-cert with the new node's certificate.
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    after_help = "\
Examples:
  ringwood init d1 --cluster orders --node node-1 --voters node-1=a:7401,node-2=b:7401,node-3=c:7401
  ringwood init d1 --cluster solo --node node-1 --voters node-1=127.0.0.1:7401 --logs a,b
  ringwood init d4 --node node-4 --address d:7401 --join a:7401"
)]
pub(crate) struct Args {
    /// Data directory; must be new or empty
    dir: PathBuf,

    /// Name of the cluster
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    #[arg(required_unless_present_any = ["join", "address"])]
    cluster: Option<String>,

    /// Name of this node
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    node: String,

    /// The founding nodes; use an odd number, usually 3 or 5
    #[arg(
        long,
        required_unless_present_any = ["join", "address"],
        value_name = "NAME=HOST:PORT,..",
        value_delimiter = ','
    )]
    #[arg(value_parser = parse_voter)]
    voters: Vec<VoterAddress>,

    /// Logs to create [default: log-0 to log-15]
    #[arg(long, value_name = "NAME,..", value_delimiter = ',', value_parser = parse_name)]
    logs: Vec<String>,

    /// Threads per node, each with its own 256 MiB journal and share of the logs [default: 1]
    #[arg(long, value_name = "N", value_parser = parse_shards)]
    shards: Option<u16>,
    /// Join the running cluster that these nodes belong to
    #[arg(long, value_name = "HOST:PORT,..", value_delimiter = ',', value_parser = parse_address)]
    #[arg(requires = "address", conflicts_with_all = ["voters", "logs", "shards"])]
    join: Vec<String>,
    /// With --join: the address at which others reach this node
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address, requires = "join", conflicts_with = "voters")]
    address: Option<String>,
    /// With --join: its rack or zone (founders use 'serve --rack')
    #[arg(long, value_name = "NAME", value_parser = parse_name, requires = "join", conflicts_with = "voters")]
    rack: Option<String>,
    #[command(flatten)]
    flags: Unasked,
}

pub(crate) async fn run(args: Args, global: &Global) -> Result<Exit, Failure> {
    if let Some(address) = args.address.clone() {
        return join(args, address, global).await;
    }
    if args.flags.dry_run {
        let layout = args.layout();
        check_init(&args.dir, Some(&layout)).map_err(|it| layout_failure(&it))?;
        let (dir, Layout { node, cluster, .. }) = (args.dir.display(), layout);
        return print_steps(
            global,
            &[format!("create {node} of the new cluster {cluster} in {dir}")],
        );
    }
    found(&args)
}

impl Args {
    fn layout(&self) -> Layout {
        Layout {
            cluster: self.cluster.clone().unwrap_or_default(),
            node: self.node.clone(),
            voters: self.voters.clone(),
            logs: match self.logs.is_empty() {
                true => default_logs(),
                false => self.logs.clone(),
            },
        }
    }
}

fn found(args: &Args) -> Result<Exit, Failure> {
    let layout = args.layout();
    let shard_count = usize::from(args.shards.unwrap_or(1));
    ringwood_net::init_sharded(&args.dir, &layout, shard_count)
        .map_err(|it| layout_failure(&it))?;
    let (node, dir) = (&layout.node, args.dir.display());
    let (voters, logs) = (layout.voters.len(), layout.logs.len());
    if voters.is_multiple_of(2) {
        let fewer = voters - 1;
        output::message(format!("note: {voters} voters tolerate no more failures than {fewer}"));
    }
    let shards = if shard_count > 1 { format!(", {shard_count} shards") } else { String::new() };
    let _ = output::print(&format!(
        "{dir}: {node} of cluster {}, {voters} voters, {logs} logs{shards}\n",
        layout.cluster
    ))?;
    let cores = core_count();
    if args.shards.is_none() && cores > 1 {
        let suggested = cores.min(SHARD_COUNT_MAX);
        output::message(format!(
            "note: the node will use 1 of {cores} cores; for more, init every node with --shards {suggested}"
        ));
    } else if shard_count > logs {
        output::message(format!(
            "note: each log is on one shard, so only {logs} of {shard_count} shards will have work"
        ));
    } else if shard_count > cores {
        output::message(format!("note: {shard_count} shards will share {cores} cores"));
    }
    let own = layout.voters.iter().find(|it| it.name == *node).expect("the node is a voter");
    output::message(format!("next: ringwood serve {dir}{}", security_hint(own)));
    Ok(Exit::Ok)
}

/// What `serve` needs at this address, as the end of its command line.
fn security_hint(node: &VoterAddress) -> String {
    let is_loopback = node.address.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_loopback());
    if is_loopback || node.address.starts_with("localhost:") {
        return String::new();
    }
    format!(" --tls-cert {}.crt, or with --allow-plaintext on a trusted network", node.name)
}

pub(crate) fn layout_failure(error: &ConfigError) -> Failure {
    match error {
        ConfigError::Name { .. }
        | ConfigError::Twice { .. }
        | ConfigError::NotVoter { .. }
        | ConfigError::Address { .. }
        | ConfigError::Count { .. } => Failure::new(Exit::Usage, error),
        _ => refusal::of_config(error),
    }
}

async fn join(args: Args, address: String, global: &Global) -> Result<Exit, Failure> {
    let client =
        connect::open(&Global { endpoints: args.join, cluster: args.cluster, ..global.clone() })
            .await;
    let client = client.map_err(|failure| match failure.exit() {
        Exit::Unreachable => failure.fix("give --join the address of a running member"),
        Exit::Auth if global.tls.tls_cert.is_none() => {
            failure.fix("add --tls-cert with the new node's certificate")
        }
        _ => failure,
    })?;
    let tls = global.tls.load()?;
    let principal = tls.as_ref().map(Tls::principal);
    if let Some(Principal::Node(name)) =
        principal.as_ref().filter(|it| **it != Principal::Node(args.node.clone()))
    {
        return Err(Failure::new(
            Exit::Auth,
            format!("the certificate is for node {name}, not {}", args.node),
        )
        .fix("use the new node's own certificate"));
    }
    // Behind a proxy, clients use another name, so this refuses nothing.
    if let (Some(Principal::Node(_)), Some(tls)) = (&principal, &tls)
        && let Err(flaw) = tls.verify(Some(&address))
    {
        output::message(format!("warning: {}: {flaw}", tls.path().display()));
    }
    let cluster = client.cluster().name;
    if args.flags.dry_run {
        check_init(&args.dir, None).map_err(|it| layout_failure(&it))?;
        let step = format!(
            "create {} in {}, and register it with cluster {cluster}",
            args.node,
            args.dir.display()
        );
        let change = Change::Register {
            node: NodeId(ringwood_net::clock::random_u64().max(1)),
            name: args.node,
            address,
            rack: args.rack.unwrap_or_default(),
        };
        let plan = client.plan(&change).await.map_err(connect::catalog_failure)?;
        plan.warnings.iter().for_each(|it| output::message(format!("warning: {it}")));
        return print_steps(global, &[step]);
    }
    let members = client.overview().await.map_err(connect::catalog_failure)?.members;
    let node = VoterAddress { name: args.node, address };
    ringwood_net::join(&args.dir, &client, &node, args.rack.as_deref()).await.map_err(|error| {
        match error {
            JoinError::Catalog(error) => connect::catalog_failure(error),
            JoinError::Config(error) => refusal::of_config(&error),
            error => Failure::new(Exit::Internal, error),
        }
    })?;
    let (name, dir) = (&node.name, args.dir.display());
    let _ = output::print(&format!("{dir}: {name} is joining cluster {cluster}\n"))?;
    let replaced = members.iter().find(|it| {
        it.state != MemberState::Joining && (it.name == *name || it.address == node.address)
    });
    let then = match replaced {
        Some(old) => format!("ringwood member replace {} {name}", old.name),
        None => format!("ringwood member add {name}, or ringwood member replace OLD {name}"),
    };
    let tls = match (principal, &global.tls.tls_cert) {
        (Some(Principal::Node(_)), Some(file)) => format!(" --tls-cert {}", file.display()),
        (Some(_), _) => format!(" --tls-cert {name}.crt"),
        (None, _) => security_hint(&node),
    };
    output::message(format!("next: ringwood serve {dir}{tls}\nthen: {then}"));
    Ok(Exit::Ok)
}

pub(crate) fn parse_shards(text: &str) -> Result<u16, String> {
    let count = text
        .trim()
        .parse()
        .ok()
        .filter(|count| (1..=SHARD_COUNT_MAX).contains(&usize::from(*count)));
    count.ok_or_else(|| format!("expected 1 to {SHARD_COUNT_MAX} shards"))
}

/// Reads NAME=HOST:PORT.
pub(crate) fn parse_voter(text: &str) -> Result<VoterAddress, String> {
    let (name, address) =
        text.split_once('=').ok_or_else(|| format!("'{text}' is not NAME=HOST:PORT"))?;
    Ok(VoterAddress { name: parse_name(name)?, address: parse_address(address)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layout(voters: &[&str], node: &str, logs: &[&str]) -> Args {
        Args {
            // Cannot be created, so a usage error shows that validation comes first.
            dir: "/dev/null/node".into(),
            shards: None,
            cluster: Some("c".into()),
            join: Vec::new(),
            address: None,
            rack: None,
            flags: Unasked::default(),
            node: node.into(),
            voters: voters.iter().map(|voter| parse_voter(voter).expect("well formed")).collect(),
            logs: logs.iter().map(ToString::to_string).collect(),
        }
    }

    #[test]
    fn a_layout_that_cannot_work_is_a_usage_error() {
        let valid = found(&layout(&["a=h:1", "b=h:2", "c=h:3"], "b", &["l"]));
        assert_eq!(valid.unwrap_err().exit(), Exit::Refused);
        let eight: Vec<String> = (1..=8).map(|n| format!("n{n}=h:{n}")).collect();
        let eight: Vec<&str> = eight.iter().map(String::as_str).collect();
        for (wrong, cause) in [
            (layout(&["a=h:1", "a=h:2"], "a", &["l"]), "listed twice"),
            (layout(&["a=h:1", "b=h:1"], "a", &["l"]), "address \"h:1\""),
            (layout(&["a=h:1"], "a", &["l", "l"]), "listed twice"),
            (layout(&["a=h:1"], "b", &["l"]), "not among the voters"),
            (layout(&eight, "n1", &["l"]), "8 voter"),
        ] {
            let failure = found(&wrong).expect_err(cause);
            assert_eq!(failure.exit(), Exit::Usage);
            assert!(failure.to_string().contains(cause), "{failure}");
        }
    }

    #[test]
    fn a_voter_is_a_name_and_an_address() {
        let voter = parse_voter("node-1=127.0.0.1:7401").expect("well formed");
        assert_eq!((voter.name.as_str(), voter.address.as_str()), ("node-1", "127.0.0.1:7401"));
        for text in ["", "node-1", "=h:1", "a=", "a=h:0", "a b=h:1"] {
            assert!(parse_voter(text).is_err(), "{text:?} was accepted");
        }
    }
}
