//! Finds other histories of the cluster, and does what [`Catalog::judge`] says about them.
//!
//! A recovered node asks each member until it has joined, and the nodes that were shut out for ever. It also asks its members
//! in turn, since one may be recovered again from an earlier state. Any node asks a peer that refuses its links. A node that
//! must pause tells its own members first, which may not reach the other side. Each of them judges for itself.
//!
//! [`Catalog::judge`]: ringwood_core::catalog::Catalog::judge

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::sync::atomic::Ordering;
use std::time::Duration;

use ringwood_core::catalog::access::REMOVED;
use ringwood_core::catalog::call::Local;
use ringwood_core::catalog::{FollowError, Lineage, Outsiders, Verdict};
use ringwood_core::id::{NodeId, ShardId};
use tokio::time::sleep;

use super::Control;
use crate::clock;
use crate::event_loop::Command;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The longest name in DNS. An address can come from another node.
const HOST_SIZE_MAX: usize = 253;

const REFUSED_NOTICE: &str = "the cluster is running, and refuses this node's recovery, because it began on a copy of a \
    member or on a removed node. This node now serves no client, and keeps its data; stop it";

/// How the message of a paused node ends.
const PAUSE_ADVICE: &str = "This node has paused, and its directory may have the only copy of some records, so keep it. If \
    that recovery is a rehearsal or a mistake, stop its nodes and run 'ringwood resume' on this directory";

#[derive(Debug, Default)]
pub(super) struct State {
    /// The members that may have another history.
    unconfirmed: RefCell<BTreeSet<NodeId>>,
    outsiders: RefCell<Outsiders>,
    pause: OnceCell<Pause>,
    /// A serving cluster has refused this node's own history.
    is_refused: Cell<bool>,
}

/// Why this node must pause.
#[derive(Debug)]
struct Pause {
    reason: String,
    /// The history that continues.
    lineage: Option<Lineage>,
}

impl Control {
    pub(super) fn on_refused(&self, peer: NodeId) {
        if self.lineage.unconfirmed.borrow_mut().insert(peer) {
            self.changed.send_replace(());
        }
    }

    /// What this node tells others about its history.
    pub(super) fn own_lineage(&self) -> Option<Lineage> {
        self.catalog().current_lineage(self.is_following.get())
    }

    pub(super) fn is_known_outsider(&self, peer: &Lineage) -> bool {
        self.lineage.outsiders.borrow().recall(peer).is_some()
    }

    /// The node at `source` has reported this history. Returns whether a state with that history may be installed.
    pub(super) async fn on_lineage(&self, peer: Lineage, source: String) -> bool {
        let known = self.lineage.outsiders.borrow().recall(&peer);
        let verdict = match known {
            Some(outsider) => Verdict::Refuse(outsider),
            None => self.judge(&peer).await,
        };
        match verdict {
            Verdict::Accept => return true,
            Verdict::Refuse(outsider) => {
                self.lineage.outsiders.borrow_mut().record(clock::now(), outsider, source);
                self.changed.send_replace(());
            }
            Verdict::Pause(error) => {
                let seen = self.catalog().describe_split(&peer);
                let reason = format!("{error}: {source} reports {seen}. {PAUSE_ADVICE}");
                self.begin_pause(Pause { reason, lineage: Some(peer) });
            }
        }
        false
    }

    async fn judge(&self, peer: &Lineage) -> Verdict {
        let mut asked = self.catalog().possible_witnesses(peer);
        let mut witnesses = BTreeSet::new();
        if !asked.is_empty() {
            asked.remove(&self.me());
            witnesses.insert(self.me());
            let answers = self.ask_every_address::<Option<Lineage>>(asked, Local::Lineage).await;
            for (node, lineage) in answers {
                if self.catalog().shares_history(lineage.as_ref()) {
                    witnesses.insert(node);
                }
            }
            // This node may have been down when the author was removed.
            if self.catalog().is_quorum(&witnesses) && !self.catalog().is_detached() {
                let _ = self.catch_up().await;
            }
        }
        self.catalog().judge(self.me(), peer, &witnesses)
    }

    /// Pauses because the catalog's own log has another history.
    pub(super) fn give_way(&self, error: FollowError) {
        self.begin_pause(Pause { reason: format!("{error}. {PAUSE_ADVICE}"), lineage: None });
    }

    fn begin_pause(&self, pause: Pause) {
        let _ = self.lineage.pause.set(pause);
        self.changed.send_replace(());
    }

    /// Keeps the alarms, the server log and the metric about outsiders up to date. It never ends.
    pub(super) async fn report_outsiders(&self) {
        let current = || self.lineage.outsiders.borrow().alarms(clock::now());
        let mut raised = Vec::new();
        loop {
            if raised.is_empty() {
                self.until(|| !current().is_empty()).await;
            }
            let alarms = current();
            if alarms != raised {
                for alarm in alarms.iter().filter(|it| !raised.contains(*it)) {
                    self.setup.notices.report(alarm.clone());
                }
                self.shared.outsider_count.store(alarms.len(), Ordering::Relaxed);
                self.setup.shards.command(ShardId(0), Command::OutsiderAlarms(alarms.clone()));
                raised = alarms;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Ends once it has stopped the node.
    pub(super) async fn watch_lineage(&self) {
        let pause = || self.lineage.pause.get();
        tokio::select! {
            () = self.keep_asking() => {}
            () = self.until(|| pause().is_some()) => {}
        }
        if let Some(Pause { reason, lineage }) = pause() {
            let _pause = self.setup.shards.pause();
            let others = self.all_nodes().into_iter().filter(|it| *it != self.me());
            self.tell_lineage(others.collect(), lineage.clone()).await;
            self.exclude(reason.clone()).await;
        }
    }

    /// Call it before a recovery starts. It never returns if this node must stop.
    pub(super) async fn check_for_rivals(&self) {
        self.ask_lineage(self.all_nodes()).await;
        if self.lineage.pause.get().is_some() {
            std::future::pending::<()>().await;
        }
    }

    async fn keep_asking(&self) {
        let (unconfirmed, mut era) = (&self.lineage.unconfirmed, 0);
        let mut paused_shards = None;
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
            // Clients prefer a recovered node to all others. This one goes on calling, so that `status` names it.
            if self.lineage.is_refused.get() && paused_shards.is_none() {
                self.setup.notices.report(REFUSED_NOTICE.to_owned());
                paused_shards = Some(self.setup.shards.pause());
            }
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
        let own = self.own_lineage().filter(|_| !self.catalog().is_detached());
        let mut open = Vec::new();
        let asked_count = nodes.len();
        let mut removal_count = 0;
        let mut others = Vec::new();
        let mut histories = Vec::new();
        let on_answer = |node, answer: io::Result<(_, Option<Lineage>)>| match answer {
            Ok((_, peer)) if self.catalog().shares_history(peer.as_ref()) => {}
            // An older release cannot tell.
            Err(error) if error.kind() == ErrorKind::InvalidInput => {}
            answer => {
                open.push(node);
                match &answer {
                    Ok(_) => others.push(node),
                    Err(error) => removal_count += usize::from(is_removal(error)),
                }
                if let Ok((address, Some(peer))) = answer
                    && histories.iter().all(|(known, _)| *known != peer)
                {
                    histories.push((peer, address));
                }
            }
        };
        tokio::join!(
            self.ask_each(nodes.clone(), Local::Lineage, on_answer),
            self.tell_lineage(nodes, own.clone())
        );
        for (peer, address) in histories {
            self.on_lineage(peer, host_of(&address)).await;
        }
        // With TLS, the nodes take no other request from a node that they have removed.
        if own.is_some() && 2 * removal_count > asked_count {
            self.lineage.is_refused.set(true);
        }
        if let Some(own) = own
            && !others.is_empty()
            && !self.lineage.is_refused.get()
        {
            let on_answer = |_, answer: io::Result<(_, bool)>| {
                if let Ok((_, true)) = answer {
                    self.lineage.is_refused.set(true);
                }
            };
            self.ask_each(others, Local::Refuses(Box::new(own)), on_answer).await;
        }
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

/// Whether another node has denied a request because its cluster has removed this node.
pub(super) fn is_removal(error: &io::Error) -> bool {
    error.kind() == ErrorKind::PermissionDenied && error.to_string().contains(REMOVED)
}

/// A caller's port says nothing, so all messages name only the host.
pub(super) fn host_of(address: &str) -> String {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_matches(['[', ']'])
        .chars()
        .filter(|it| !it.is_control())
        .take(HOST_SIZE_MAX)
        .collect()
}
