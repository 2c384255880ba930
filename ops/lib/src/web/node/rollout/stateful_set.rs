//! Finds the members that the StatefulSet has been scaled away from.
//!
//! Kubernetes counts only the pods that it still wants, so it would stop one of them although such a member is down.
//! DNS cannot tell that member from one whose pod is about to be created. The API server can.

use std::error::Error;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{env, fs};

use reqwest::{Certificate, Client};
use ringwood_core::topology::Topology;
use serde::Deserialize;
use tokio::sync::Mutex;

use crate::cli::output;

/// Names the StatefulSet of this pod.
const VARIABLE: &str = "RINGWOOD_STATEFUL_SET";
const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// Well below the timeout of the probe. A request takes up to four round trips with its handshakes: 1.6 s at 400 ms.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Anyone may probe, so probes within this time share one request.
const ANSWER_LIFETIME: Duration = Duration::from_secs(1);

static LATEST: Mutex<Answer> = Mutex::const_new(Answer { at: None, size: None, has_failed: false });

struct Answer {
    at: Option<Instant>,
    /// It outlasts a failed request.
    size: Option<u32>,
    has_failed: bool,
}

#[derive(Deserialize)]
struct Scale {
    spec: ScaleSpec,
}

#[derive(Deserialize)]
struct ScaleSpec {
    /// The API server omits 0.
    #[serde(default)]
    replicas: u32,
}

/// Why no pod may stop, if a member with replicas is beyond the StatefulSet's size.
pub(super) async fn obstacle(topology: &Topology) -> Option<String> {
    let set = env::var(VARIABLE).ok()?;
    let size = size(&set).await?;
    let (_, member) = topology.nodes.iter().find(|(id, node)| {
        is_left_out(&node.name, &set, size)
            && topology.logs.values().any(|log| log.holders.contains(id))
    })?;
    let name = &member.name;
    Some(format!(
        "{name} has replicas, but the StatefulSet is scaled to {size}; scale it up again, or run 'ringwood member remove {name}'"
    ))
}

/// A size of 0 stops the whole cluster on purpose, and the controller would not go on with pods that are not ready.
fn is_left_out(member: &str, set: &str, size: u32) -> bool {
    let Some((prefix, ordinal)) = member.rsplit_once('-') else {
        return false;
    };
    size > 0 && prefix == set && ordinal.parse::<u32>().is_ok_and(|it| it >= size)
}

async fn size(set: &str) -> Option<u32> {
    let mut latest = LATEST.lock().await;
    if latest.at.is_none_or(|it| it.elapsed() > ANSWER_LIFETIME) {
        let result = request_size(set).await;
        match &result {
            Ok(size) => latest.size = Some(*size),
            Err(_) if latest.has_failed => {}
            Err(error) => {
                let causes = std::iter::successors(Some(&**error as &dyn Error), |&it| it.source());
                let cause = causes.last().map(ToString::to_string).unwrap_or_default();
                output::message(format!(
                    "warning: cannot read the size of the StatefulSet {set}: {cause}\n  fix: let the pod reach the API server, with the right to get statefulsets/scale"
                ));
            }
        }
        latest.has_failed = result.is_err();
        latest.at = Some(Instant::now());
    }
    latest.size
}

async fn request_size(set: &str) -> Result<u32, Box<dyn Error + Send + Sync>> {
    // The kubelet replaces the token from time to time.
    let read = |name| fs::read_to_string(Path::new(SERVICE_ACCOUNT).join(name));
    let mut host = env::var("KUBERNETES_SERVICE_HOST")?;
    if host.contains(':') {
        host = format!("[{host}]");
    }
    let port = env::var("KUBERNETES_SERVICE_PORT")?;
    let namespace = read("namespace")?;
    let url = format!(
        "https://{host}:{port}/apis/apps/v1/namespaces/{namespace}/statefulsets/{set}/scale"
    );

    #[expect(deprecated, reason = "the nodes use the same provider")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let roots = Certificate::from_pem_bundle(read("ca.crt")?.as_bytes())?;
    let builder = Client::builder().timeout(REQUEST_TIMEOUT).no_proxy().tls_certs_only(roots);
    let response = builder.build()?.get(url).bearer_auth(read("token")?).send().await?;
    let scale: Scale = serde_json::from_slice(&response.error_for_status()?.bytes().await?)?;
    Ok(scale.spec.replicas)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pods_of_this_set_beyond_its_size_are_left_out() {
        for (member, size, expected) in [
            ("my-log-3", 3, true),
            ("my-log-10", 9, true),
            ("my-log-2", 3, false),
            ("my-log-2", 0, false),
            ("other-3", 3, false),
            ("my-log-old-3", 3, false),
            ("my-log-x", 3, false),
            ("machine", 3, false),
        ] {
            assert_eq!(is_left_out(member, "my-log", size), expected, "{member} of {size}");
        }
    }
}
