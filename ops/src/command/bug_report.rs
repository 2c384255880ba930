//! `bug-report`: collects a cluster's state in one file. It requests no records, users or keys.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::time::SystemTime;

use futures_util::{StreamExt, stream};
use ringwood_bench::environment::Environment;
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::Global;
use ringwood_ops::cli::{address, output, signals};
use ringwood_ops::remote::connect;
use ringwood_ops::remote::topic::PARALLEL_COUNT;
use serde_json::json;

use super::client_tls::{bad_file, client_config};

const HTTP_PORT: u16 = 9401;

/// Collect status, settings, history and metrics for a bug report
///
/// The file has no records, passwords or keys. It does name nodes, addresses, logs, consumer groups,
/// the archive, and the users in the history. A part that cannot be collected is left out, with a
/// warning.
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct Args {
    /// The JSON file to create [default: ringwood-report-TIME.json]
    file: Option<PathBuf>,
    /// The nodes' --http addresses, for their metrics [default: port 9401 of each node]
    #[arg(long, value_name = "HOST:PORT,..", value_delimiter = ',')]
    #[arg(value_parser = |text: &str| address::with_port(text, HTTP_PORT))]
    http: Vec<String>,
}

pub(crate) async fn run(mut args: Args, global: &Global) -> Result<Exit, Failure> {
    signals::exit_on_interrupt()?;
    let time = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    let name = || format!("ringwood-report-{}.json", time.replace(':', "")).into();
    let path = args.file.unwrap_or_else(name);
    let client = connect::open(global).await?;
    let mut missing = Vec::new();
    let status = super::status::collect(&client).await;
    let catalog = client.overview_with_sizes().await;
    match &catalog {
        Ok(it) if it.is_history_hidden => {
            missing.push("the history: only administrators may see it".into())
        }
        Ok(_) => {}
        Err(error) => missing.push(format!("the settings and the history: {error}")),
    }
    if args.http.is_empty() {
        let cluster = client.cluster();
        let hosts = cluster.nodes.iter().filter_map(|it| it.address.rsplit_once(':'));
        args.http.extend(hosts.map(|(host, _)| format!("{host}:{HTTP_PORT}")));
    }
    let mut metrics = BTreeMap::new();
    for (address, scraped) in scrape(args.http, global).await? {
        match scraped {
            Ok(text) => {
                drop(metrics.insert(address, Vec::from_iter(text.lines().map(String::from))))
            }
            Err(cause) => missing.push(format!("the metrics of {address}: {cause}; see --http")),
        }
    }
    let document = json!({
        "schema": "ringwood.bug-report/v1",
        "time": time,
        "client": Environment::look(),
        "status": status,
        "catalog": catalog.ok(),
        "metrics": metrics,
        "missing": missing,
    });
    let written = File::create_new(&path)
        .and_then(|mut it| it.write_all(format!("{document:#}\n").as_bytes()));
    written
        .map_err(|error| bad_file(&path, error).fix("name a new file in a writable directory"))?;
    missing.iter().for_each(|it| output::message(format!("warning: left out {it}")));
    let _ = output::print(&format!("wrote {}; read it before you share it\n", path.display()))?;
    Ok(Exit::Ok)
}

async fn scrape(
    addresses: Vec<String>,
    global: &Global,
) -> Result<BTreeMap<String, Result<String, String>>, Failure> {
    #[expect(deprecated, reason = "the nodes use the same provider")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let builder = reqwest::Client::builder().timeout(global.timeout()).no_proxy();
    let builder = builder.redirect(reqwest::redirect::Policy::none());
    let (builder, scheme) = match client_config(&global.tls)? {
        Some(config) => (builder.tls_backend_preconfigured(config), "https"),
        // The machine may have no CA certificates.
        None => (builder.tls_certs_only([]), "http"),
    };
    let client = builder.build().map_err(|error| Failure::new(Exit::Internal, error))?;
    let get = async |address: String| {
        let request = client.get(format!("{scheme}://{address}/metrics")).send();
        let text = match async { request.await?.error_for_status()?.text().await }.await {
            Ok(text) if text.contains("\nringwood_node_info") => Ok(text),
            Ok(_) => Err("another program answers".into()),
            Err(error) => {
                let causes = std::iter::successors(Some(&error as &dyn Error), |&it| it.source());
                Err(causes.last().map(ToString::to_string).unwrap_or_default())
            }
        };
        (address, text)
    };
    Ok(stream::iter(addresses).map(&get).buffer_unordered(PARALLEL_COUNT).collect().await)
}
