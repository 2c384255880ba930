//! Finds other histories of the cluster, and stops this node if [`Catalog::check_lineage`] says so.
//!
//! A recovered node asks each member until it has joined, and the nodes that were shut out for ever. It also asks its members
//! in turn, since one may be recovered again from an earlier state. Any node asks a peer that refuses its links. A node that must stop tells its own members first, which may not reach the other side.
//!
//! [`Catalog::check_lineage`]: ringwood_core::catalog::Catalog::check_lineage

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::time::Duration;

use ringwood_core::catalog::call::Local;
use ringwood_core::catalog::{FollowError, Lineage};
use ringwood_core::id::NodeId;
use tokio::time::sleep;

use super::Control;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct State {
    /// The members that may have another history.
    unconfirmed: RefCell<BTreeSet<NodeId>>,
    /// Why this node must stop, and the history that continues.
    verdict: OnceCell<(FollowError, Option<Lineage>)>,
}

impl Control {
    pub(super) fn on_refused(&self, peer: NodeId) {
        if self.lineage.unconfirmed.borrow_mut().insert(peer) {
            self.changed.send_replace(());
        }
    }

    /// Another node has this history.
    pub(super) fn on_lineage(&self, peer: Lineage) {
        let verdict = self.catalog().check_lineage(self.me(), &peer);
        if let Err(error) = verdict {
            self.give_way(error, Some(peer));
        }
    }

    pub(super) fn give_way(&self, error: FollowError, to: Option<Lineage>) {
        let _ = self.lineage.verdict.set((error, to));
        self.changed.send_replace(());
    }

    /// Ends once it has stopped the node.
    pub(super) async fn watch_lineage(&self) {
        let verdict = || self.lineage.verdict.get();
        tokio::select! {
            () = self.keep_asking() => {}
            () = self.until(|| verdict().is_some()) => {}
        }
        if let Some((error, lineage)) = verdict() {
            let _pause = self.setup.shards.pause();
            let others = self.all_nodes().into_iter().filter(|it| *it != self.me());
            self.tell_lineage(others.collect(), lineage.clone()).await;
            self.exclude(error.to_string()).await;
        }
    }

    /// Call it before a recovery starts. It never returns if this node must stop.
    pub(super) async fn check_for_rivals(&self) {
        self.ask_lineage(self.all_nodes()).await;
        if self.lineage.verdict.get().is_some() {
            std::future::pending::<()>().await;
        }
    }

    async fn keep_asking(&self) {
        let (unconfirmed, mut era) = (&self.lineage.unconfirmed, 0);
        for turn in self.me().0 as u32 as usize.. {
            self.until(|| {
                let catalog = self.catalog();
                !catalog.is_detached() && (catalog.era() > 0 || !unconfirmed.borrow().is_empty())
            })
            .await;
            let mut nodes = self.all_nodes();
            let (mut asked, is_new) = (unconfirmed.take(), self.catalog().era() != era);
            asked.extend(nodes.get(turn % nodes.len().max(1)));
            nodes.retain(|it| is_new || asked.contains(it));
            era = self.catalog().era();
            let open = self.ask_lineage(nodes).await;
            // Without a recovery, the next refusal brings the peer back.
            unconfirmed.borrow_mut().extend(open.into_iter().filter(|_| era > 0));
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Compares histories with these members and all former ones. Returns the nodes that may have another.
    async fn ask_lineage(&self, mut nodes: Vec<NodeId>) -> Vec<NodeId> {
        nodes.retain(|it| *it != self.me());
        nodes.extend(self.former_nodes());
        // A recovery that has not started may yet give way, so it stops nobody.
        let own = self.catalog().lineage().filter(|_| !self.catalog().is_detached());
        let mut open = Vec::new();
        let on_answer = |node, answer: io::Result<(_, Option<Lineage>)>| match answer {
            Ok((_, peer)) if self.catalog().shares_history(peer.as_ref()) => {}
            // An older release cannot tell.
            Err(error) if error.kind() == ErrorKind::InvalidInput => {}
            answer => {
                open.push(node);
                if let Ok((_, Some(peer))) = answer {
                    self.on_lineage(peer);
                }
            }
        };
        tokio::join!(
            self.ask_each(nodes.clone(), Local::Lineage, on_answer),
            self.tell_lineage(nodes, own)
        );
        open
    }

    /// Those whose address has not gone to a member.
    fn former_nodes(&self) -> Vec<NodeId> {
        let catalog = self.catalog();
        let address = |node: &NodeId| self.setup.addresses.of(&catalog, *node);
        let taken = BTreeSet::from_iter(catalog.topology().nodes.keys().map(address));
        let former = catalog.former_nodes().keys();
        former.filter(|it| !taken.contains(&address(it))).copied().collect()
    }

    async fn tell_lineage(&self, nodes: Vec<NodeId>, lineage: Option<Lineage>) {
        if lineage.is_some() {
            let request = self.comparison_with(lineage);
            self.ask_all::<Option<u64>>(nodes, request).await;
        }
    }
}
