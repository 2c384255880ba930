//! Compares this node's findings about itself with those of the others, and applies them to a planned stop.

use std::io;
use std::time::Duration;

use ringwood_core::catalog::call::Local;
use ringwood_core::catalog::{Check, Refusal};
use ringwood_core::client::LinkFault;
use tokio::time::sleep;

use super::Control;
use crate::security::self_check::{Findings, PortName};

const COMPARE_INTERVAL: Duration = Duration::from_secs(1);

impl Control {
    /// Tells the node's self-check of its address, and of whether its flaws are an exception. It never ends on
    /// a node with TLS.
    pub(super) async fn compare_certificates(&self) {
        let security = &self.setup.security;
        if security.server_config().is_none() {
            return;
        }
        loop {
            if let Some(node) = self.published().nodes.get(&self.me()) {
                security.advertise(PortName::Node, node.address.clone());
            }
            let is_exception = security.has_refused_flaw() && self.are_most_others_flawless().await;
            security.set_exception(is_exception);
            sleep(COMPARE_INTERVAL).await;
        }
    }

    /// Refuses the stop of a node that would not come back as it is. A node that does not answer is no obstacle.
    pub(super) async fn check_next_start(&self, names: &[String]) -> Result<(), Refusal> {
        let mut nodes = Vec::new();
        for name in names {
            nodes.push(self.catalog().find_node(name)?);
        }
        for (node, answer) in self.ask_all::<Findings>(nodes, Local::SelfCheck).await {
            let problem = match answer {
                Ok((_, findings)) => findings.start_problems.into_iter().next(),
                Err(error) => expiry_in(&error),
            };
            if let Some(problem) = &problem {
                let (cause, fix) = problem.split_once("; ").unwrap_or((problem, "correct that"));
                let reason = not_ready(self.catalog().topology().name_of(node), cause);
                return Err(Refusal::new(Check::Invalid, reason, fix));
            }
        }
        Ok(())
    }
}

/// No node can ask one whose certificate has expired, so the failed handshake is the answer.
fn expiry_in(error: &io::Error) -> Option<String> {
    let text = error.to_string();
    let cause = text.strip_prefix(LinkFault::TLS_PREFIX)?;
    cause.starts_with("the node's certificate expired").then(|| cause.to_owned())
}

pub(super) fn not_ready(node: &str, problem: &str) -> String {
    format!("{node} is not ready for a restart: {problem}")
}
