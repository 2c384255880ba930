//! `cert list` and `cert revoke`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use ringwood_core::catalog::access::{AccessChange, Certificate, CertificateId};
use ringwood_net::client::Client;
use ringwood_net::client::admin::Change;
use ringwood_net::security::{Principal, check_leaf, holder, pem};
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::Global;
use ringwood_ops::cli::{output, signals};
use ringwood_ops::local::authority::ISSUED_FILE;
use ringwood_ops::remote::connect::{self, catalog_failure};
use serde_json::json;

use super::{Ask, Flags, confirm_steps, overview, print};

pub(crate) const HOW_TO_REVOKE: &str =
    "find the old id with 'ringwood cert list', and run 'ringwood cert revoke ID'";

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Subcommand {
    /// List the certificates that were issued in a directory, that nodes use, and that are revoked
    List {
        /// Directory of the CA [default: certs, if it exists]
        #[arg(long)]
        dir: Option<PathBuf>,
    },
    /// Deny one certificate on every port, and end its connections
    Revoke {
        /// Its file, or its id from 'ringwood cert list' or from a node's log
        #[arg(value_name = "FILE|ID")]
        certificate: PathBuf,
        /// Directory of the CA, where an id is looked up [default: certs, if it exists]
        #[arg(long)]
        dir: Option<PathBuf>,
        #[command(flatten)]
        flags: Flags,
    },
}

/// What is known of a certificate.
#[derive(Default)]
struct Row {
    /// With the time of its expiry.
    holder: Option<(Principal, i64)>,
    file: Option<String>,
    state: Option<&'static str>,
}

/// The node's or user's certificate in a file.
pub(crate) fn read(path: &Path) -> Result<(Principal, Certificate), String> {
    let chain = pem::certificates(&pem::read(path)?)?;
    check_leaf(&chain[0]).and_then(|()| holder(&chain[0]))
}

fn issued(given: Option<&Path>) -> Result<BTreeMap<CertificateId, Row>, Failure> {
    let dir = given.unwrap_or(Path::new("certs"));
    let files = match std::fs::read_dir(dir) {
        Ok(entries) => entries.flatten().map(|it| it.path()),
        Err(_) if given.is_none() => return Ok(BTreeMap::new()),
        Err(error) => {
            return Err(Failure::new(Exit::Usage, format!("{}: {error}", dir.display())));
        }
    };
    // One by one, so that a torn write hides no other certificate.
    let text = ringwood_net::text::read(&dir.join(ISSUED_FILE)).unwrap_or_default();
    let recorded = text.split("-----BEGIN").filter_map(|it| {
        let chain = pem::certificates(format!("-----BEGIN{it}").as_bytes()).ok()?;
        Some((holder(&chain[0]).ok()?, None))
    });
    let files = files.filter(|it| it.extension().is_some_and(|it| it == "crt"));
    let files = files.filter_map(|it| Some((read(&it).ok()?, Some(it.display().to_string()))));
    let rows = recorded.chain(files).map(|((principal, it), file)| {
        let (holder, state) = (Some((principal, it.expires_at)), None);
        (it.id, Row { holder, file, state })
    });
    Ok(rows.collect())
}

pub(crate) async fn run(subcommand: Subcommand, global: &Global) -> Result<Exit, Failure> {
    signals::exit_on_interrupt()?;
    match subcommand {
        Subcommand::List { dir } => {
            let rows = issued(dir.as_deref())?;
            list(rows, &connect::open(global).await?, global).await
        }
        Subcommand::Revoke { certificate, dir, flags } => {
            revoke(&certificate, dir.as_deref(), flags, global).await
        }
    }
}

async fn list(
    mut rows: BTreeMap<CertificateId, Row>,
    client: &Client,
    global: &Global,
) -> Result<Exit, Failure> {
    let catalog = client.catalog().await.map_err(catalog_failure)?;
    for member in overview(client).await?.members {
        if let Some(it) = member.certificates
            && let Some(id) = it.own.id
        {
            let row = rows.entry(id).or_default();
            (row.holder, row.state) =
                (Some((Principal::Node(member.name), it.own.at)), Some("serving"));
        }
    }
    for id in catalog.policy().revoked_certificates().iter() {
        rows.entry(*id).or_default().state = Some("revoked");
    }
    let mut rows = Vec::from_iter(rows.into_iter().map(|(id, it)| {
        let (holder, end) = it.holder.unzip();
        let end = end.map(|it| UNIX_EPOCH + Duration::from_secs(it.max(0).cast_unsigned()));
        let end = end.map(|it| humantime::format_rfc3339_seconds(it).to_string());
        let state = it.state.unwrap_or("issued").to_owned();
        [holder.map(|it| it.to_string()), end, Some(id.to_string()), Some(state), it.file]
    }));
    rows.sort_unstable();
    let mut table = output::table(&["HOLDER", "EXPIRES", "ID", "STATE", "FILE"]);
    table.add_rows(rows.iter().map(|row| row.each_ref().map(|it| it.as_deref().unwrap_or("-"))));
    let rows = Vec::from_iter(rows.iter().map(|[holder, end, id, state, file]| {
        json!({ "id": id, "holder": holder, "expires_at": end, "state": state, "file": file })
    }));
    let document = json!({ "schema": "ringwood.certificates/v1", "certificates": rows });
    print(global, &document, &output::table_text(&mut table))
}

/// The certificate in a file or with an id, and its holder if that is known.
fn identify(
    named: &Path,
    dir: Option<&Path>,
) -> Result<(CertificateId, Option<Principal>), Failure> {
    match named.to_string_lossy().trim().parse() {
        Ok(id) => Ok((id, issued(dir)?.remove(&id).and_then(|it| Some(it.holder?.0)))),
        Err(_) => read(named).map(|(holder, it)| (it.id, Some(holder))).map_err(|cause| {
            Failure::new(Exit::Usage, format!("{}: {cause}", named.display()))
                .fix("give a certificate's file, or its id of 32 digits from 'ringwood cert list'")
        }),
    }
}

/// Revokes the certificate of a node that is being replaced. That node is down, so it cannot confirm the change.
pub(super) async fn revoke_replaced(
    client: &Client,
    named: &Path,
    node: &str,
    flags: Flags,
) -> Result<(), Failure> {
    let (id, holder) = identify(named, None)?;
    if holder != Some(Principal::Node(node.into())) {
        let cause = match holder {
            Some(holder) => format!("certificate {id} belongs to {holder}, not to node {node}"),
            None => format!("the holder of certificate {id} is unknown"),
        };
        return Err(Failure::new(Exit::Refused, cause)
            .fix("give the old node's certificate file, or its id from the directory certs"));
    }
    let change = Change::Access(vec![AccessChange::RevokeCertificate(id)]);
    client.plan(&change).await.map_err(catalog_failure)?;
    let step = format!("revoke certificate {id} of node {node}");
    if flags.dry_run {
        output::message(format!("would {step}"));
        return Ok(());
    }
    if flags.prompts(Ask::Always) {
        confirm_steps(&[step]).await?;
    }
    client.apply(&change).await.map_err(catalog_failure)?;
    output::message(format!("revoked certificate {id} of node {node}"));
    Ok(())
}

async fn revoke(
    named: &Path,
    dir: Option<&Path>,
    flags: Flags,
    global: &Global,
) -> Result<Exit, Failure> {
    let (id, holder) = identify(named, dir)?;
    let client = connect::open(global).await?;
    if client.tls().is_some_and(|it| it.expiries().own.id == Some(id)) {
        return Err(Failure::new(Exit::Refused, "this command itself uses that certificate")
            .fix("run it with another administrator's certificate, or a new one from 'ringwood cert issue --force'"));
    }
    let change = Change::Access(vec![AccessChange::RevokeCertificate(id)]);
    let mut plan = client.plan(&change).await.map_err(catalog_failure)?;
    match holder {
        Some(holder) => plan.summary += &format!(" of {holder}"),
        None => plan
            .warnings
            .push("no certificate in the CA's directory has this id, so check its spelling".into()),
    }
    if client.tls().is_none() {
        plan.warnings.push("this cluster accepts plaintext, which needs no certificate".into());
    }
    plan.warnings.push("this cannot be undone".into());
    let done = async { Ok(()) };
    flags.commit(&client, change, plan, Ask::Always, global, done).await
}
