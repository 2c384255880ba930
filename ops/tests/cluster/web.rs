//! Metrics, health checks and the two pages. `.ci/run` installs Prometheus, Chromium and Node.js.

mod console;
mod endpoints;
mod pages;
mod polling;
mod prometheus;
mod read_cache;
mod secure;

use std::path::{Path, PathBuf};

use ringwood_testing::http::scrape;
use ringwood_testing::{Fleet, Served, command, current, next_line, skip, unused_address};

/// A path below `ops`.
fn source(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

/// Finds a program on the PATH. Skips the test and returns `None` if it is missing.
fn tool(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path).map(|dir| dir.join(name)).find(|it| it.is_file());
    if found.is_none() {
        skip(format!("needs {name}"));
    }
    found
}

/// Nodes with HTTP listeners.
struct Cluster {
    fleet: Fleet,
    /// The HTTP addresses of n1, n2, ...
    http: Vec<String>,
}

impl Cluster {
    fn start(count: usize, logs: &str) -> Self {
        let mut cluster = Self {
            fleet: Fleet::init(count, &format!("--logs {logs}")),
            http: (0..count).map(|_| unused_address()).collect(),
        };
        (1..=count).for_each(|number| cluster.serve(number));
        cluster.fleet.await_health();
        cluster
    }

    fn serve(&mut self, number: usize) {
        let address = &self.http[number - 1];
        let args = format!("--http {address} --http-host metrics.example.com --http-records local");
        self.fleet.serve(&format!("n{number}"), &args);
    }

    /// The sum of a series over the running nodes.
    fn sum(&self, series: &str) -> f64 {
        let running = (1..)
            .zip(&self.http)
            .filter(|(it, _)| self.fleet.running.contains_key(&format!("n{it}")));
        running.filter_map(|(_, address)| scrape(address).remove(series)).sum()
    }
}

/// Starts `sim --web`, and returns its address.
fn start_simulator() -> (Served, String) {
    let (served, mut stdout) = Served::spawn(&mut command(current(), "sim --web"));
    let line = next_line(&mut stdout);
    let port = line.strip_prefix("ready http://127.0.0.1:").expect(&line);
    (served, format!("127.0.0.1:{}", port.trim_end_matches('/')))
}
