//! Runs the scripts in `tests/web`, which drive the pages in headless Chromium.

use std::process::Command;

use ringwood_testing::http::scrape;
use ringwood_testing::{current, eventually, skip, succeed};

use super::{Cluster, source, start_simulator, tool};

/// The command that runs a script against a listener, given by its address or its URL.
pub(super) fn browser(script: &str) -> Option<impl FnOnce(&str) -> Command> {
    let (node, chromium) = (tool("node")?, tool("chromium")?);
    if !source("tests/web/node_modules/playwright-core").exists() {
        skip("needs 'npm ci' in ops/tests/web");
        return None;
    }
    Some(move |address: &str| {
        let mut command = Command::new(node);
        let scheme = if address.contains("://") { "" } else { "http://" };
        command.arg(source("tests/web").join(script)).arg(format!("{scheme}{address}/"));
        command.env("CHROMIUM", chromium);
        command
    })
}

#[test]
fn the_live_page_shows_load_an_operation_a_failover_and_lost_contact() {
    let Some(browser) = browser("live.js") else {
        return;
    };
    let logs = Vec::from_iter((0..38).map(|it| format!("events.{it}")));
    let mut cluster = Cluster::start(3, &format!("orders,payments,{}", logs.join(",")));
    cluster.fleet.join("n4", "");
    let mut command = browser(&cluster.http[0]);
    let pids = cluster.fleet.running.values().map(|it| it.0.id().to_string());
    command
        .arg(current())
        .args(pids)
        .env("RINGWOOD_ENDPOINTS", cluster.fleet.endpoints().join(","));
    succeed(&mut command, "");
}

#[test]
fn ten_thousand_logs_add_few_series_and_leave_the_page_usable() {
    let cluster = Cluster::start(1, "log-0");
    let before = scrape(&cluster.http[0]).len();
    let names = Vec::from_iter((1..10_000).map(|it| format!("log-{it}")));
    cluster.fleet.run(&format!("log create {} --timeout 120s", names.join(" ")));
    eventually("all logs are led", || cluster.sum("replicas{state=\"leader\"}") == 10_000.0);
    let after = scrape(&cluster.http[0]).len();
    // Only the 50 largest logs have a series for their size.
    assert!(after == before + 49 && after <= 500, "{before} series, then {after}");
    if let Some(browser) = browser("large.js") {
        succeed(&mut browser(&cluster.http[0]), "");
    }
}

#[test]
fn the_simulator_page_injects_faults_and_plays_scenarios() {
    let Some(browser) = browser("simulator.js") else {
        return;
    };
    let (simulator, address) = start_simulator();
    succeed(browser(&address).arg(simulator.0.id().to_string()), "");
}
