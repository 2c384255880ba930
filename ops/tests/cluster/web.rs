//! Metrics, health checks and the two pages. `.ci/run` installs Prometheus, Chromium and Node.js.

mod console;
mod endpoints;
mod pages;
mod prometheus;
mod read_cache;
mod secure;

use std::collections::BTreeMap;
use std::io::{BufReader, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use serde_json::Value;

use crate::fleet::Fleet;
use crate::nodes::{CURRENT, command, eventually, unused_address};
use crate::{HANG_TIMEOUT, Served, next_line};

/// A path below `ops`.
fn source(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

/// Finds a program on the PATH. Skips the test and returns `None` if it is missing.
fn tool(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path)
        .map(|dir| dir.join(name))
        .find(|it| it.is_file());
    if found.is_none() {
        crate::skip(format!("needs {name}"));
    }
    found
}

/// Sends `METHOD PATH` with these header lines, and returns the status and the body.
fn exchange(
    mut stream: impl Read + Write,
    request: &str,
    headers: &str,
    body: &str,
) -> std::io::Result<(u16, String)> {
    let size = body.len();
    stream.write_all(
        format!("{request} HTTP/1.0\r\n{headers}content-length: {size}\r\n\r\n{body}").as_bytes(),
    )?;
    let mut reply = String::new();
    stream.read_to_string(&mut reply)?;
    let (head, body) = reply
        .split_once("\r\n\r\n")
        .ok_or(std::io::ErrorKind::UnexpectedEof)?;
    Ok((head[9..12].parse().unwrap(), body.to_owned()))
}

fn connect(address: &str) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
    stream
}

fn send(address: &str, request: &str, headers: &str, body: &str) -> (u16, String) {
    exchange(connect(address), request, headers, body).unwrap()
}

fn get(address: &str, path: &str) -> (u16, String) {
    send(
        address,
        &format!("GET {path}"),
        &format!("host: {address}\r\n"),
        "",
    )
}

/// The JSON body of a GET request, or null if the request fails.
pub(crate) fn get_json(address: &str, path: &str) -> Value {
    serde_json::from_str(&get(address, path).1).unwrap_or_default()
}

/// A node's metrics, by name and labels. The names lack the `ringwood_` prefix.
pub(crate) fn scrape(address: &str) -> BTreeMap<String, f64> {
    let mut text = String::new();
    eventually("the node has metrics", || {
        let (status, body) = get(address, "/metrics");
        text = body;
        status == 200
    });
    let series = text
        .lines()
        .filter(|line| !line.starts_with('#'))
        .map(|line| {
            let (name, value) = line.rsplit_once(' ').unwrap();
            (
                name.strip_prefix("ringwood_").expect(line).to_owned(),
                value.parse().unwrap(),
            )
        });
    series.collect()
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
        let args = format!(
            "--http {} --http-host metrics.example.com",
            self.http[number - 1]
        );
        self.fleet.serve(&format!("n{number}"), &args);
    }

    /// The sum of a series over the running nodes.
    fn sum(&self, series: &str) -> f64 {
        let running = (1..)
            .zip(&self.http)
            .filter(|(it, _)| self.fleet.running.contains_key(&format!("n{it}")));
        running
            .filter_map(|(_, address)| scrape(address).remove(series))
            .sum()
    }
}

/// Starts `sim --web`, and returns its address.
fn start_simulator() -> (Served, String) {
    let mut served = Served(
        command(CURRENT, "sim --web")
            .stdout(Stdio::piped())
            .spawn()
            .unwrap(),
    );
    let line = next_line(&mut BufReader::new(served.0.stdout.take().unwrap()));
    let port = line.strip_prefix("ready http://127.0.0.1:").expect(&line);
    (served, format!("127.0.0.1:{}", port.trim_end_matches('/')))
}
