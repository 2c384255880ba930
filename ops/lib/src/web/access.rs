//! Applies the cluster's TLS and access rules to requests.

use std::net::IpAddr;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::http::header::CONNECTION;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Router};
use ringwood_core::catalog::access::Certificate;
use ringwood_net::security::audit::{Actor, Kind};
use ringwood_net::security::{Principal, Security};

/// How a client has connected. Every request carries it.
#[derive(Clone, Debug)]
pub(super) enum Transport {
    Plaintext,
    /// With the client's certificate and its owner.
    Tls(Option<(Principal, Certificate)>),
}

/// Restricts the existing routes to users who may run `status`, and adds the [`Principal`] to their
/// requests.
pub(super) fn restrict(routes: Router, security: Security) -> Router {
    routes
        .route_layer(from_fn_with_state(security.clone(), check))
        .route_layer(from_fn_with_state(security, audit))
}

/// Records the refusals of [`check`] and of the routes.
async fn audit(
    State(security): State<Security>,
    Extension(transport): Extension<Transport>,
    Extension(from): Extension<IpAddr>,
    request: Request,
    next: Next,
) -> Response {
    let uri = request.uri().clone();
    let response = next.run(request).await;
    let kind = match response.status() {
        StatusCode::UNAUTHORIZED => Kind::FailedLogin,
        StatusCode::FORBIDDEN => Kind::Denial,
        _ => return response,
    };
    let principal = match &transport {
        Transport::Tls(holder) => holder.as_ref().map(|it| &it.0),
        Transport::Plaintext => None,
    };
    // The other parameters may quote records.
    let mut parameters = uri.query().unwrap_or_default().split('&');
    let name = parameters.find(|it| matches!(it.split_once('='), Some(("log" | "name", _))));
    let what = name.map_or(uri.path().into(), |it| format!("{}?{it}", uri.path()));
    security.audit(kind, &Actor::new("http", principal, Some(from)), what);
    response
}

async fn check(
    State(security): State<Security>,
    Extension(transport): Extension<Transport>,
    mut request: Request,
    next: Next,
) -> Result<Response, (StatusCode, &'static str)> {
    let certificate = match &transport {
        Transport::Tls(Some((_, it))) => Some(*it),
        _ => None,
    };
    let outdated = || refuse_outdated(&security, certificate?);
    if let Some(refusal) = outdated() {
        return Ok(refusal);
    }
    let principal = match transport {
        Transport::Tls(Some((principal, _))) => principal,
        _ if security.accepts_plaintext() => Principal::Anonymous,
        Transport::Plaintext => {
            return Err((
                StatusCode::UNAUTHORIZED,
                "this cluster requires TLS; use https:// and a client certificate\n",
            ));
        }
        Transport::Tls(None) => {
            return Err((
                StatusCode::UNAUTHORIZED,
                "a client certificate is required; see 'ringwood cert issue'\n",
            ));
        }
    };
    let admit = || match security.allows_status(&principal) {
        true => Ok(()),
        false => Err((
            StatusCode::FORBIDDEN,
            "the certificate's user has no grant; see 'ringwood user'\n",
        )),
    };
    admit()?;
    request.extensions_mut().insert(principal.clone());
    let response = next.run(request).await;
    // The user may have been deleted while the request waited.
    admit()?;
    Ok(outdated().unwrap_or(response))
}

/// The refusal closes the connection, because the client may have a new certificate.
fn refuse_outdated(security: &Security, certificate: Certificate) -> Option<Response> {
    let cause = match security.policy().is_revoked(certificate.id) {
        true => certificate.id.refusal(),
        false if certificate.has_lapsed(security.clocks().date_for_users()) => {
            "the certificate has expired".into()
        }
        false if security.has_lost_ca(&certificate) => {
            "the certificate's CA is no longer trusted".into()
        }
        false => return None,
    };
    Some((StatusCode::UNAUTHORIZED, [(CONNECTION, "close")], cause + "\n").into_response())
}
