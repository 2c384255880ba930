//! Keeps other web sites from using a visitor's browser to reach the listener.
//!
//! A site can make the browser send requests here, which the `Origin` and `Sec-Fetch-Site` headers
//! reveal. It can also point its own name at this address (DNS rebinding), which `Host` reveals.

use std::net::IpAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};

use super::access::Transport;

const RESPONSE_HEADERS: [(HeaderName, &str); 4] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::CACHE_CONTROL, "no-store"),
    (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
];

/// Adds these checks to the existing routes. `hosts` are the allowed DNS names.
pub(super) fn protect(routes: Router, hosts: Vec<String>) -> Router {
    routes.route_layer(from_fn_with_state(Arc::from(hosts), check))
}

async fn check(State(hosts): State<Arc<[String]>>, request: Request, next: Next) -> Response {
    let headers = request.headers();
    // Browsers always send a host.
    let host = text(headers, "host").unwrap_or("localhost");
    let name = host.parse::<Authority>().map_or(host.to_owned(), |it| it.host().to_owned());
    // With TLS, the browser has checked the name against the certificate.
    let is_tls = matches!(request.extensions().get(), Some(Transport::Tls(_)));
    let mut response = if !is_tls && !is_known(&name, &hosts) {
        let text = format!(
            "the host name {name:?} is not allowed; use the IP address, or start the server with --http-host NAME\n"
        );
        (StatusCode::FORBIDDEN, text).into_response()
    } else if request.uri().path().starts_with("/api/") && is_foreign(headers, host) {
        (StatusCode::FORBIDDEN, "requests from other origins are refused\n").into_response()
    } else {
        next.run(request).await
    };
    for (name, value) in RESPONSE_HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| value.to_str().unwrap_or("?"))
}

/// IP addresses and names without a dot are always allowed: DNS rebinding needs a domain name.
fn is_known(name: &str, hosts: &[String]) -> bool {
    let name = name.trim_end_matches('.');
    !name.contains('.')
        || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
        || hosts.iter().any(|host| host.trim_end_matches('.').eq_ignore_ascii_case(name))
}

fn is_foreign(headers: &HeaderMap, host: &str) -> bool {
    // `Sec-Fetch-Site` stays right behind a proxy, but is sent only over TLS and to loopback.
    match (text(headers, "sec-fetch-site"), text(headers, "origin")) {
        (Some(site), _) => !matches!(site, "same-origin" | "none"),
        (None, Some(origin)) => origin.split_once("://").is_none_or(|(_, it)| it != host),
        (None, None) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_short_names_and_listed_names_are_known() {
        let hosts = ["n1.example.com".to_owned()];
        for name in ["localhost", "n1", "10.0.0.1", "[::1]", "[::ffff:10.0.0.1]", "N1.example.com."]
        {
            assert!(is_known(name, &hosts), "{name}");
        }
        for name in ["example.com", "n1.example.com.example.net", "127.0.0.1.example.net"] {
            assert!(!is_known(name, &hosts), "{name}");
        }
    }
}
