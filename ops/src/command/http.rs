//! The HTTP flags of `serve` and `dev`.

use std::net::{SocketAddr, TcpListener};

use ringwood_net::Node;

use super::serve::parse_listen;
use crate::cli::exit::{Exit, Failure};

#[derive(Debug, clap::Args)]
#[group(id = "http_flags")]
#[command(next_help_heading = "HTTP")]
pub(crate) struct Flags {
    /// Serve metrics, health checks and the live page on this address
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_listen)]
    http: Option<SocketAddr>,
}

impl Flags {
    pub(super) fn bind(self) -> Result<Option<Bound>, Failure> {
        self.http.map(bind).transpose()
    }
}

/// A port that is reserved before the node starts.
pub(super) struct Bound(TcpListener);

pub(super) fn bind(address: SocketAddr) -> Result<Bound, Failure> {
    TcpListener::bind(address).map(Bound).map_err(|error| {
        Failure::new(
            Exit::Refused,
            format!("cannot listen for HTTP on {address}: {error}"),
        )
        .fix("use a free port of this machine")
    })
}

impl Bound {
    pub(super) fn start(self, _node: &Node) -> Result<Self, Failure> {
        Ok(self)
    }

    pub(super) fn url(&self) -> String {
        let address = self.0.local_addr().expect("the listener is bound");
        format!("http://{address}/")
    }
}
