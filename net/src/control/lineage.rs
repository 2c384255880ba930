//! Stops one side if `recover` has run on two survivors.

use std::io::ErrorKind;
use std::time::Duration;

use ringwood_core::catalog::Lineage;
use ringwood_core::catalog::call::Local;
use ringwood_core::id::NodeId;
use tokio::time::sleep;

use super::Control;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

impl Control {
    /// After a recovery, asks each node until it follows the same recovery.
    pub(super) async fn watch_lineage(&self) {
        let (mut own, mut unsure) = (None, Vec::new());
        loop {
            let lineage = || self.catalog().lineage();
            self.until(|| lineage() != own || !unsure.is_empty()).await;
            if lineage() != own {
                (own, unsure) = (lineage(), self.all_nodes());
            }
            unsure = self.check_lineage(unsure).await;
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns the members among `nodes` that may follow another recovery. It never returns if this node stops.
    pub(super) async fn check_lineage(&self, mut nodes: Vec<NodeId>) -> Vec<NodeId> {
        let topology = self.published();
        nodes.retain(|it| *it != self.me() && self.catalog().topology().nodes.contains_key(it));
        let answers = self.ask_all::<Option<Lineage>>(nodes, Local::Lineage).await;
        let mut unsure = Vec::new();
        for (node, answer) in answers {
            let Some(own) = self.catalog().lineage() else {
                break;
            };
            match answer {
                Ok((_, Some(peer))) if own.yields_to(peer) => {
                    let name = topology.name_of(node);
                    self.exclude(format!(
                        "'ringwood recover' has run twice, and {name} follows the recovery that started first; \
                         keep this directory, and see \"Two recoveries\" in the troubleshooting guide"
                    ))
                    .await;
                    return std::future::pending().await;
                }
                Ok((_, peer)) if peer == Some(own) => {}
                // An older release cannot tell.
                Err(error) if error.kind() == ErrorKind::InvalidInput => {}
                _ => unsure.push(node),
            }
        }
        unsure
    }
}
