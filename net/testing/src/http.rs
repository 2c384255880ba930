//! Requests to a node's HTTP listener.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;

use serde_json::Value;

use crate::wait::{HANG_TIMEOUT, wait_for};

/// Sends `METHOD PATH` with these header lines, and returns the status and the body.
pub fn exchange(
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
    let (head, body) = reply.split_once("\r\n\r\n").ok_or(std::io::ErrorKind::UnexpectedEof)?;
    Ok((head[9..12].parse().unwrap(), body.to_owned()))
}

pub fn connect(address: &str) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
    stream
}

pub fn send(address: &str, request: &str, headers: &str, body: &str) -> (u16, String) {
    exchange(connect(address), request, headers, body).unwrap()
}

pub fn get(address: &str, path: &str) -> (u16, String) {
    send(address, &format!("GET {path}"), &format!("host: {address}\r\n"), "")
}

/// The JSON body of a GET request, or null if the request fails.
pub fn get_json(address: &str, path: &str) -> Value {
    serde_json::from_str(&get(address, path).1).unwrap_or_default()
}

/// A node's metrics, by name and labels. The names lack the `ringwood_` prefix.
pub fn scrape(address: &str) -> BTreeMap<String, f64> {
    let text = wait_for("the node has metrics", || {
        let (status, body) = get(address, "/metrics");
        (status == 200).then_some(body)
    });
    let series = text.lines().filter(|line| !line.starts_with('#')).map(|line| {
        let (name, value) = line.rsplit_once(' ').unwrap();
        (name.strip_prefix("ringwood_").expect(line).to_owned(), value.parse().unwrap())
    });
    series.collect()
}
