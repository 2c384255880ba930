//! Applies the cluster's TLS and access rules to requests.

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use axum::{Extension, Router};
use ringwood_net::security::{Principal, Security};

/// How a client has connected. Every request carries it.
#[derive(Clone, Debug)]
pub(super) enum Transport {
    Plaintext,
    /// With the owner of the client's certificate.
    Tls(Option<Principal>),
}

/// Restricts the existing routes to users who may run `status`, and adds the [`Principal`] to their
/// requests.
pub(super) fn restrict(routes: Router, security: Security) -> Router {
    routes.route_layer(from_fn_with_state(security, check))
}

async fn check(
    State(security): State<Security>,
    Extension(transport): Extension<Transport>,
    mut request: Request,
    next: Next,
) -> Result<Response, (StatusCode, &'static str)> {
    let principal = match transport {
        Transport::Tls(Some(principal)) => principal,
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
    if !security.allows_status(&principal) {
        return Err((
            StatusCode::FORBIDDEN,
            "the certificate's user has no grant; see 'ringwood user'\n",
        ));
    }
    request.extensions_mut().insert(principal);
    Ok(next.run(request).await)
}
