//! The HTTP flags of `serve` and `dev`.

use std::net::{SocketAddr, TcpListener};

use ringwood_kafka::Listener;
use ringwood_net::Node;
use ringwood_ops::cli::address;
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::web::{self, Audience, Server};

#[derive(Debug, clap::Args)]
#[group(id = "http_flags")]
#[command(next_help_heading = "HTTP")]
pub(crate) struct Flags {
    /// Serve metrics, health checks and the console on this address
    #[arg(long, value_name = "HOST:PORT", value_parser = |it: &str| address::socket(it, address::HTTP_PORT))]
    http: Option<SocketAddr>,
    /// Domain names by which the listener is reached, besides the node's own; others are refused
    #[arg(long, requires = "http", value_name = "NAME,..", value_delimiter = ',', value_parser = parse_host)]
    http_host: Vec<String>,
    /// Who may see records, consumer groups and leases in the console without a client certificate
    #[arg(long, requires = "http", value_name = "WHO", value_enum, default_value_t)]
    http_records: Audience,
}

pub(super) fn parse_host(text: &str) -> Result<String, String> {
    let text = text.trim();
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if text.is_empty() || !text.bytes().all(is_plain) {
        return Err(
            "expected a domain name without scheme or port, such as ringwood.example.com".into()
        );
    }
    Ok(text.to_owned())
}

impl Flags {
    pub(super) fn address(&self) -> Option<SocketAddr> {
        self.http
    }

    pub(super) fn bind(&self) -> Result<Option<Bound>, Failure> {
        let bound = self.http.map(bind).transpose()?;
        Ok(bound.map(|bound| Bound {
            hosts: self.http_host.clone(),
            audience: self.http_records,
            ..bound
        }))
    }
}

/// A listening socket, bound before the node starts so that a port conflict fails early.
pub(super) struct Bound {
    pub(super) socket: TcpListener,
    hosts: Vec<String>,
    pub(super) audience: Audience,
}

pub(super) fn bind(address: SocketAddr) -> Result<Bound, Failure> {
    let socket = TcpListener::bind(address).map_err(|error| {
        Failure::new(Exit::Refused, format!("cannot listen for HTTP on {address}: {error}"))
            .fix("use an address of this machine, and a free port")
    })?;
    Ok(Bound { socket, hosts: Vec::new(), audience: Audience::default() })
}

pub(super) fn start_failure(error: std::io::Error) -> Failure {
    Failure::new(Exit::Internal, format!("cannot start the HTTP listener: {error}"))
}

impl Bound {
    pub(super) fn start(self, node: &Node, kafka: Option<&Listener>) -> Result<Server, Failure> {
        let kafka = kafka.map(Listener::counters);
        web::node::start(self.socket, node, kafka, self.hosts, self.audience).map_err(start_failure)
    }
}
