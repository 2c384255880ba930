//! `user`: lists users, and changes their grants and passwords.

use std::collections::BTreeSet;
use std::io::{IsTerminal, Read};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ringwood_core::catalog::access::{Selector, USER_NAME_SIZE_MAX, is_valid_user_name};
use ringwood_core::topology::main_name;
use ringwood_net::client::Client;
use ringwood_net::client::admin::Change;
use ringwood_net::clock;
use ringwood_net::security::{Grant, Resource, Right};
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::Global;
use ringwood_ops::cli::output::{self, Output};
use ringwood_ops::cli::signals;
use ringwood_ops::remote::connect::{self, catalog_failure};
use serde_json::json;

use super::{Ask, Flags, print};
use crate::command::unasked::{Unasked, has_input, print_steps};

const PASSWORD_SIZE_MAX: usize = 1024;
/// Kafka's tools write it before a user's name.
const KAFKA_PREFIX: &str = "User:";

/// List users, and change their grants and passwords
///
/// A user is the common name (CN) of a certificate, or a SASL user name on the Kafka port. Without a
/// grant or a Kafka ACL, a user may do nothing. Grants do not apply to plaintext connections, so
/// the nodes need certificates before a user gets a grant or a password.
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    after_help = "\
Examples:
  ringwood user grant alice read,append --logs orders
  ringwood user grant bob read --logs '*' --groups billing
  ringwood user grant dave read --topics orders --groups 'billing-*'
  ringwood user grant prometheus describe --topics '*' --groups '*'
  ringwood user grant carol admin --cluster
  ringwood user password bob < password.txt"
)]
pub(crate) struct Args {
    #[command(subcommand)]
    subcommand: Subcommand,
}

#[derive(Debug, clap::Subcommand)]
enum Subcommand {
    /// List the users with their grants, Kafka ACLs and quotas; only an administrator sees other users
    List,
    /// Give a user rights on a name, or with 'PREFIX*' on all names that start with a prefix
    Grant(Grants),
    /// Remove grants, named as 'user list' shows them
    Revoke(Grants),
    /// Set a user's password for SASL/SCRAM and SASL/PLAIN on the Kafka port; it is read from stdin
    Password {
        /// The user
        #[arg(value_parser = parse_user)]
        user: String,
        /// Create a random password, and print it
        #[arg(long, conflicts_with = "remove")]
        generate: bool,
        /// Remove the password
        #[arg(long)]
        remove: bool,
        #[command(flatten)]
        flags: Unasked,
    },
    /// Remove a user's grants, ACLs and password
    Delete {
        /// The user
        #[arg(value_parser = parse_user)]
        user: String,
        #[command(flatten)]
        flags: Flags,
    },
}

/// One value to clap, which would treat a nested `Vec` as repeated occurrences.
type Rights = Vec<Right>;

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("resource").required(true).multiple(true))]
struct Grants {
    /// The user
    #[arg(value_parser = parse_user)]
    user: String,
    /// One or more of describe, read, append and admin
    #[arg(required = true, value_name = "RIGHT,..", value_parser = parse_rights)]
    rights: Vec<Rights>,
    /// Logs, including partitions (TOPIC-N); 'PREFIX*' for several, '*' for all
    #[arg(long, alias = "log", group = "resource", value_name = "NAME,..", value_delimiter = ',', value_parser = parse_pattern)]
    logs: Vec<String>,
    /// Kafka topics, and no other logs; 'PREFIX*' for several, '*' for all
    #[arg(long, alias = "topic", group = "resource", value_name = "NAME,..", value_delimiter = ',', value_parser = parse_pattern)]
    topics: Vec<String>,
    /// Kafka consumer groups; 'PREFIX*' for several, '*' for all
    #[arg(long, alias = "group", group = "resource", value_name = "NAME,..", value_delimiter = ',', value_parser = parse_pattern)]
    groups: Vec<String>,
    /// Kafka transactional ids; 'PREFIX*' for several, '*' for all
    #[arg(long, visible_alias = "transactional-ids", aliases = ["transaction", "transactional-id"], group = "resource", value_name = "NAME,..", value_delimiter = ',', value_parser = parse_pattern)]
    transactions: Vec<String>,
    /// Leases and elections; 'PREFIX*' for several, '*' for all
    #[arg(long, alias = "lease", group = "resource", value_name = "NAME,..", value_delimiter = ',', value_parser = parse_pattern)]
    leases: Vec<String>,
    /// The cluster: 'read' shows its status, and 'admin' allows everything
    #[arg(long, group = "resource")]
    cluster: bool,
    /// No effect: a name without '*' is always exact
    #[arg(long = "exact", hide = true)]
    _exact: bool,
    #[command(flatten)]
    flags: Flags,
}

impl Grants {
    fn list(&self) -> Vec<Grant> {
        let cluster = Vec::from_iter(self.cluster.then(|| "*".to_owned()));
        let scopes = [
            (Resource::Cluster, false, &cluster),
            (Resource::Log, false, &self.logs),
            (Resource::Log, true, &self.topics),
            (Resource::Group, false, &self.groups),
            (Resource::Transaction, false, &self.transactions),
            (Resource::Lease, false, &self.leases),
        ];
        let mut grants = Vec::new();
        for (resource, is_topic, patterns) in scopes {
            for pattern in patterns {
                for right in self.rights.iter().flatten() {
                    let mut grant = Grant::new(*right, resource, pattern.trim_end_matches('*'));
                    grant.is_topic = is_topic;
                    grant.is_exact = !pattern.ends_with('*');
                    grants.push(grant);
                }
            }
        }
        grants
    }
}

pub(crate) async fn run(args: Args, global: &Global) -> Result<Exit, Failure> {
    signals::exit_on_interrupt()?;
    let (change, flags, ask) = match args.subcommand {
        Subcommand::List => return list(global).await,
        Subcommand::Password { user, remove, flags, generate } if flags.dry_run => {
            if !remove && !generate && has_input() {
                read_password()?;
            }
            let change = ringwood_kafka::set_password(&user, (!remove).then_some(""));
            let client = connect::open(global).await?;
            check_name(&client, &user).await?;
            if !remove {
                require_tls(&client).await?;
            }
            client.plan(&change).await.map_err(catalog_failure)?;
            let verb = if remove { "remove" } else { "set" };
            let step = format!(
                "{verb} the password of {user}, and end the connections that have logged in with the old one"
            );
            return print_steps(global, &[step]);
        }
        Subcommand::Password { user, generate, remove, .. } => {
            return set_password(global, &user, generate, remove).await;
        }
        Subcommand::Grant(it) => {
            (Change::Grant { grants: it.list(), user: it.user }, it.flags, Ask::Never)
        }
        Subcommand::Revoke(it) => {
            (Change::Revoke { grants: it.list(), user: it.user }, it.flags, Ask::Never)
        }
        Subcommand::Delete { user, flags } => (Change::DeleteUser(user), flags, Ask::Always),
    };
    let client = connect::open(global).await?;
    if let Change::Grant { user, .. } | Change::Revoke { user, .. } | Change::DeleteUser(user) =
        &change
    {
        check_name(&client, user).await?;
    }
    if matches!(change, Change::Grant { .. }) {
        require_tls(&client).await?;
    }
    flags.run(&client, change, ask, global).await
}

/// Refuses a grant or a password that would protect nothing. While a cluster moves to TLS, the client may lack it.
async fn require_tls(client: &Client) -> Result<(), Failure> {
    if client.tls().is_some() {
        return Ok(());
    }
    let members = client.overview().await.map_err(catalog_failure)?.members;
    if members.iter().any(|it| it.certificates.is_some()) {
        return Ok(());
    }
    let cause =
        "without TLS every client has all rights, so a grant or a password would protect nothing";
    Err(Failure::new(Exit::Refused, cause).fix(
        "first restart the nodes with --tls-cert and --tls-mode allow; see 'ringwood cert --help'",
    ))
}

/// Refuses `User:alice`, which would be a second user beside `alice`.
pub(crate) fn refuse_kafka_form(user: &str) -> Result<(), Failure> {
    match user.split_at_checked(KAFKA_PREFIX.len()) {
        Some((prefix, name)) if prefix.eq_ignore_ascii_case(KAFKA_PREFIX) => {
            let cause = format!(
                "'{user}' is Kafka's form of a name, and would be another user than '{name}'"
            );
            Err(Failure::new(Exit::Refused, cause)
                .fix(format!("write '{name}', without '{prefix}'")))
        }
        _ => Ok(()),
    }
}

/// A user that already has a name in Kafka's form can still be changed and deleted.
async fn check_name(client: &Client, user: &str) -> Result<(), Failure> {
    let Err(refusal) = refuse_kafka_form(user) else {
        return Ok(());
    };
    let users = client.users().await.map_err(catalog_failure)?;
    if users.iter().any(|it| it.name == user) {
        return Ok(());
    }
    Err(refusal)
}

async fn set_password(
    global: &Global,
    user: &str,
    generate: bool,
    remove: bool,
) -> Result<Exit, Failure> {
    let password = if remove {
        None
    } else if generate {
        let mut bytes = [0; 24];
        clock::fill_random(&mut bytes);
        Some(URL_SAFE_NO_PAD.encode(bytes))
    } else {
        Some(read_password()?)
    };
    let change = ringwood_kafka::set_password(user, password.as_deref());
    let client = connect::open(global).await?;
    check_name(&client, user).await?;
    if !remove {
        require_tls(&client).await?;
    }
    let accepted = client.apply(&change).await.map_err(catalog_failure)?;
    let confirmed = super::unconfirmed::check(&client, &change, &accepted.unconfirmed).await;
    if global.output == Output::Table {
        output::message(format!(
            "{} the password of {user}",
            if remove { "removed" } else { "set" }
        ));
    }
    let generated = password.filter(|_| generate);
    let text = generated.as_ref().map_or_else(String::new, |it| format!("{it}\n"));
    print(
        global,
        &json!({ "schema": "ringwood.password/v1", "user": user, "generated": generated }),
        &text,
    )?;
    confirmed.map(|()| Exit::Ok)
}

fn read_password() -> Result<String, Failure> {
    let invalid = |cause: String| {
        Failure::new(Exit::Usage, cause).fix("pipe one line to stdin, or use --generate")
    };
    if std::io::stdin().is_terminal() {
        return Err(invalid("a password that is typed here would be visible".into()));
    }
    let mut bytes = Vec::new();
    let read = std::io::stdin().take(8 * PASSWORD_SIZE_MAX as u64).read_to_end(&mut bytes);
    read.map_err(|error| invalid(format!("cannot read stdin: {error}")))?;
    parse_password(&bytes).map_err(invalid)
}

/// One line. A byte order mark, line endings and blank lines do not count. A space at either end is
/// refused: it cannot be seen in a file, and clients differ in whether they trim it.
fn parse_password(bytes: &[u8]) -> Result<String, String> {
    let text = ringwood_net::text::decode(bytes).map_err(|_| "the password is not UTF-8")?;
    let lines: Vec<_> = text.lines().filter(|line| !line.trim().is_empty()).collect();
    match &*lines.join("\n") {
        "" => Err("the password is empty".into()),
        text if text.len() > PASSWORD_SIZE_MAX => {
            Err(format!("the password is longer than {PASSWORD_SIZE_MAX} bytes"))
        }
        text if text.contains(char::is_control) => {
            Err("the password has several lines, or a control character".into())
        }
        text if text != text.trim() => Err("the password starts or ends with a space".into()),
        text => Ok(text.to_owned()),
    }
}

async fn list(global: &Global) -> Result<Exit, Failure> {
    let client = connect::open(global).await?;
    let users = client.users().await.map_err(catalog_failure)?;
    let (acls, quotas) = client.acls_and_quotas().await.map_err(catalog_failure)?;
    let cluster = client.cluster();
    let logs = cluster.logs.iter().map(|it| it.name.as_str());
    let (logs, mut warnings) =
        (BTreeSet::from_iter(logs.filter(|it| main_name(it).is_none())), Vec::new());
    let mut table = output::table(&["USER", "PASSWORD", "GRANTS"]);
    for user in &users {
        warnings.extend(user.grants.iter().filter_map(|it| it.warning(&user.name, &logs)));
        let grants: Vec<_> = user.grants.iter().map(Grant::to_string).collect();
        let grants = if grants.is_empty() { "-".into() } else { grants.join(", ") };
        table.add_row([user.name.as_str(), if user.has_password { "yes" } else { "-" }, &grants]);
    }
    let mut acl_table = output::table(&["USER", "KAFKA ACL"]);
    acl_table.add_rows(acls.iter().map(|it| [it.user.clone(), it.to_string()]));
    let mut quota_table = output::table(&["KAFKA QUOTA OF", "ON", "BYTES/S"]);
    quota_table.add_rows(quotas.iter().map(|it| {
        [it.entity.to_string(), it.direction.to_string(), it.bytes_per_second.to_string()]
    }));
    let mut text = output::table_text(&mut table);
    for mut table in [acl_table, quota_table].into_iter().filter(|it| !it.is_empty()) {
        text = text + "\n" + &output::table_text(&mut table);
    }
    for warning in &warnings {
        output::message(format!("warning: {warning}"));
    }
    let users = Vec::from_iter(users.iter().map(
        |it| json!({ "name": it.name, "has_password": it.has_password, "grants": it.grants }),
    ));
    let part = |it: &Selector| (*it != Selector::Absent).then(|| json!({ "name": it.name() }));
    let quotas = Vec::from_iter(quotas.iter().map(|it| {
        json!({
            "user": part(&it.entity.user),
            "client_id": part(&it.entity.client),
            "direction": it.direction,
            "bytes_per_second": it.bytes_per_second.to_string(),
        })
    }));
    print(
        global,
        &json!({ "schema": "ringwood.users/v1", "users": users, "acls": acls, "quotas": quotas, "warnings": warnings }),
        &text,
    )
}

pub(crate) fn parse_user(text: &str) -> Result<String, String> {
    match text.trim() {
        name if is_valid_user_name(name) => Ok(name.to_owned()),
        _ => Err(format!(
            "a user name has 1 to {USER_NAME_SIZE_MAX} bytes of printable text, and does not start with 'node:'"
        )),
    }
}

fn parse_rights(text: &str) -> Result<Rights, String> {
    let words = text.split([',', ' ']).filter(|word| !word.is_empty());
    words.map(parse_right).collect()
}

fn parse_right(text: &str) -> Result<Right, String> {
    match text.to_ascii_lowercase().as_str() {
        "describe" => Ok(Right::Describe),
        "read" => Ok(Right::Read),
        "append" | "write" => Ok(Right::Append),
        "admin" => Ok(Right::Admin),
        _ => Err("expected describe, read, append or admin".into()),
    }
}

/// A name, or a prefix and `*`.
fn parse_pattern(text: &str) -> Result<String, String> {
    let text = text.trim();
    match text.strip_suffix('*').unwrap_or(text) {
        _ if text.is_empty() => Err("the name is empty; use '*' for all names".into()),
        prefix if prefix.contains('*') => Err("'*' may only end a prefix".into()),
        _ => Ok(text.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_star_grants_everything_and_a_password_keeps_its_inner_spaces() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..5000 {
            let text: String = (0..random.usize(..5))
                .map(|_| ['a', 'é', '*', ' ', '-'][random.usize(..5)])
                .collect();
            match parse_pattern(&text).map(|it| it.replace('*', "")) {
                Ok(prefix) => assert_eq!(
                    (prefix.is_empty(), &*prefix),
                    (text.trim() == "*", text.trim().trim_end_matches('*'))
                ),
                Err(_) => assert!(text.trim().is_empty() || text.contains('*')),
            }
            let saved = format!(
                "{}{text}{}",
                ["", "\u{feff}"][random.usize(..2)],
                ["", "\n", "\r\n"][random.usize(..3)]
            );
            assert_eq!(
                parse_password(saved.as_bytes()).ok(),
                Some(text.clone()).filter(|it| !it.is_empty() && it == it.trim())
            );
            assert!(parse_password(format!("x{text}\nx").as_bytes()).is_err());
        }
    }
}
