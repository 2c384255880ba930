//! Decides who may see records, consumer groups and leases without a client certificate.
//!
//! The HTTP port is often open to more of the network than the node's own port, for the sake of
//! metrics. Reaching it must therefore not be enough.

use std::net::IpAddr;

use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use axum::{Extension, Router};
use ringwood_net::security::Principal;

/// Headers that proxies add.
const PROXY_HEADERS: [&str; 6] =
    ["forwarded", "via", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-real-ip"];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Audience {
    /// Nobody
    #[default]
    Nobody,
    /// Users of this machine, if --http is a loopback address; also the visitors of a proxy on it that adds no header
    Local,
    /// Anyone who reaches the port, unless the node requires TLS
    Anyone,
}

impl Audience {
    /// Restricts the existing routes of a listener on `address`. Requests must carry a [`Principal`].
    pub(super) fn restrict<S: Clone + Send + Sync + 'static>(
        self,
        routes: Router<S>,
        address: IpAddr,
    ) -> Router<S> {
        routes.route_layer(from_fn_with_state((self, address), check))
    }

    /// The client's own address proves nothing: a sidecar proxy connects from loopback.
    fn includes(self, listener: IpAddr, headers: &HeaderMap) -> bool {
        match self {
            Self::Nobody => false,
            Self::Local => is_loopback(listener) && !is_proxied(headers),
            Self::Anyone => true,
        }
    }
}

async fn check(
    State((audience, listener)): State<(Audience, IpAddr)>,
    Extension(principal): Extension<Principal>,
    request: Request,
    next: Next,
) -> Result<Response, (StatusCode, &'static str)> {
    if principal == Principal::Anonymous && !audience.includes(listener, request.headers()) {
        return Err((
            StatusCode::FORBIDDEN,
            "records, consumer groups and leases are not shown on this connection; use TLS with a client \
             certificate, or start the node with '--http-records local' to show them on its own machine, or with \
             '--http-records anyone' to show them to all who reach this port\n",
        ));
    }
    Ok(next.run(request).await)
}

fn is_loopback(address: IpAddr) -> bool {
    address.to_canonical().is_loopback()
}

fn is_proxied(headers: &HeaderMap) -> bool {
    let host = headers.get("host");
    let host = host.and_then(|it| Authority::try_from(it.as_bytes()).ok());
    let is_local = |name: &str| {
        name.eq_ignore_ascii_case("localhost")
            || name.trim_matches(['[', ']']).parse().is_ok_and(is_loopback)
    };
    !host.is_some_and(|it| is_local(it.host()))
        || PROXY_HEADERS.iter().any(|it| headers.contains_key(*it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_listener_on_loopback_has_local_users() {
        for (listener, host, is_local) in [
            ("127.0.0.1", "localhost:9401", true),
            ("::1", "[::1]:9401", true),
            ("127.0.0.1", "10.0.0.1", false),
            ("0.0.0.0", "127.0.0.1:9401", false),
            ("::", "localhost", false),
            ("10.0.0.1", "localhost", false),
        ] {
            let headers = HeaderMap::from_iter([(axum::http::header::HOST, host.parse().unwrap())]);
            let audiences = [Audience::Nobody, Audience::Local, Audience::Anyone];
            assert_eq!(
                audiences.map(|it| it.includes(listener.parse().unwrap(), &headers)),
                [false, is_local, true],
                "{listener} as {host}"
            );
        }
    }
}
