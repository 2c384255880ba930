//! The expiry of the certificates in `status`: the nodes', their CA's, and the client's own.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use ringwood_core::catalog::{Expiries, Expiry};
use ringwood_net::client::admin::Overview;
use ringwood_net::clock;
use serde::Serialize;

/// The most node names in one warning.
const NAME_COUNT_MAX: usize = 5;

/// An element of `certificates` in `status -o json`.
#[derive(Debug, Serialize)]
pub(super) struct Certificate {
    /// `None` for the client's own.
    node: Option<String>,
    /// `node`, `listener`, `client` or `ca`.
    kind: &'static str,
    expires_at: String,
    expires_soon: bool,
}

/// All certificates that are known; none without TLS.
pub(super) fn certificates(overview: Option<&Overview>, own: Option<Expiries>) -> Vec<Certificate> {
    let members = overview.into_iter().flat_map(|it| &it.members);
    let nodes = members.filter_map(|it| Some((Some(&it.name), "node", it.certificates?)));
    let now = clock::date().0.cast_signed();
    let mut all = Vec::new();
    for (node, kind, expiries) in nodes.chain(own.map(|it| (None, "client", it))) {
        let describe = |kind, expiry: Expiry| {
            let at = UNIX_EPOCH + Duration::from_secs(expiry.at.max(0).cast_unsigned());
            Certificate {
                node: node.cloned(),
                kind,
                expires_at: humantime::format_rfc3339_seconds(at).to_string(),
                expires_soon: expiry.is_near(now),
            }
        };
        all.push(describe(kind, expiries.own));
        all.extend(expiries.ca.map(|it| describe("ca", it)));
        all.extend(expiries.listener.map(|it| describe("listener", it)));
    }
    all
}

/// A line with the first expiry of each kind.
pub(super) fn summary(all: &[Certificate]) -> Option<String> {
    let first = |(kind, label)| {
        let times = all.iter().filter(|it| it.kind == kind).map(|it| &it.expires_at);
        Some(format!("{label} {:.10}", times.min()?))
    };
    let kinds = [("node", "first node"), ("ca", "CA"), ("client", "yours")];
    let parts: Vec<String> = kinds.into_iter().filter_map(first).collect();
    (!parts.is_empty()).then(|| format!("certificates expire: {}\n", parts.join(", ")))
}

/// At most one warning for each kind, with its first expiry.
pub(super) fn warnings(all: &[Certificate]) -> Vec<String> {
    let mut by_kind: BTreeMap<&str, Vec<&Certificate>> = BTreeMap::new();
    for certificate in all.iter().filter(|it| it.expires_soon) {
        by_kind.entry(certificate.kind).or_default().push(certificate);
    }
    let warning = |(kind, mut near): (&str, Vec<&Certificate>)| {
        near.sort_by_key(|it| &it.expires_at);
        let (first, at) = (near[0].node.as_deref().unwrap_or_default(), &near[0].expires_at);
        let later = near[1..].iter().filter_map(|it| it.node.as_deref());
        let later = match near.len() {
            1 => String::new(),
            ..=NAME_COUNT_MAX => format!(", then {}", Vec::from_iter(later).join(", ")),
            count => format!(", then {} more", count - 1),
        };
        let renew = "renew with 'ringwood cert issue --force'";
        match kind {
            "ca" => format!("the CA's certificate expires at {at}; replace the CA"),
            "listener" => format!(
                "the certificate of a Kafka listener of {first} expires at {at}{later}; the server log names it"
            ),
            "client" => format!("your certificate expires at {at}; {renew}"),
            _ => format!("the certificate of {first} expires at {at}{later}; {renew}"),
        }
    };
    by_kind.into_iter().map(warning).collect()
}
