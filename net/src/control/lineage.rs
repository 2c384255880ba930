//! Finds other histories of the cluster, and does what [`Catalog::judge`] says about them.
//!
//! A recovered node asks each member until it has joined, and the nodes that were shut out for ever. It also asks its members
//! in turn, since one may be recovered again from an earlier state. Any node asks a peer that refuses its links. A node that
//! must pause tells its own members first, which may not reach the other side. Each of them judges for itself.
//!
//! A recovered node also asks at the address that its directory has for itself, where a copy of it may run.
//!
//! [`Catalog::judge`]: ringwood_core::catalog::Catalog::judge

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self};
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ringwood_core::catalog::call::Local;
use ringwood_core::catalog::{Catalog, FollowError, Lineage, Objection, Outsiders, Verdict};
use ringwood_core::id::{NodeId, ShardId};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::Control;
use super::survey::{Target, ask};
use crate::client::connection::RemovedCaller;
use crate::client::progress::Links;
use crate::client::reply::Reply;
use crate::clock;
use crate::config::{Addresses, Identity};
use crate::event_loop::Command;
use crate::security::Tls;
use crate::threading::block_on_new_thread;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The longest name in DNS. An address can come from another node.
const HOST_SIZE_MAX: usize = 253;

/// How the message of a refused outsider ends.
const OUTSIDER_ADVICE: &str = "This node has paused, and its directory may have the only copy of some records, so keep it. To \
    run it nevertheless, stop or isolate the other nodes, and run 'ringwood resume' on this directory";

/// How the message of a paused node ends.
const PAUSE_ADVICE: &str = "This node has paused, and its directory may have the only copy of some records, so keep it. If \
    that recovery is a rehearsal or a mistake, stop its nodes and run 'ringwood resume' on this directory";

#[derive(Debug, Default)]
pub(super) struct State {
    /// The members that may have another history.
    unconfirmed: RefCell<BTreeSet<NodeId>>,
    outsiders: RefCell<Outsiders>,
    pause: OnceCell<Pause>,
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
        let asked = self.catalog().possible_witnesses(peer);
        let mut witnesses = BTreeSet::new();
        if !asked.is_empty() {
            witnesses = self.find_witnesses(asked).await;
            // This node may have been down when the author was removed.
            if self.catalog().is_quorum(&witnesses) && !self.catalog().is_detached() {
                let _ = self.catch_up().await;
            }
        }
        self.catalog().judge(self.me(), peer, &witnesses)
    }

    /// This node, and those of the others that answer with its history.
    async fn find_witnesses(&self, mut asked: BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        asked.remove(&self.me());
        let mut witnesses = BTreeSet::from([self.me()]);
        let answers = self.ask_every_address::<Option<Lineage>>(asked, Local::Lineage).await;
        for (node, lineage) in answers {
            if self.catalog().shares_history(lineage.as_ref()) {
                witnesses.insert(node);
            }
        }
        witnesses
    }

    /// Answers the node at `source`, which asks whether the cluster refuses its history.
    pub(super) async fn objection_to(&self, peer: &Lineage, source: String) -> Option<Objection> {
        // The first test spares a real recovery the wait for a quorum that is lost.
        if !self.is_following.get() || self.catch_up().await.is_err() {
            return None;
        }
        let original = self.catalog().possible_original(peer);
        let witnesses = self.find_witnesses(BTreeSet::from_iter(original)).await;
        let mut outsiders = self.lineage.outsiders.borrow_mut();
        let objection = outsiders.object(clock::now(), &self.catalog(), peer, &witnesses, source);
        self.changed.send_replace(());
        objection
    }

    pub(super) fn on_removed_caller(&self, name: &str, address: Option<IpAddr>) {
        self.lineage.outsiders.borrow_mut().record_removed(clock::now(), name, source_of(address));
    }

    pub(super) fn outsider_warnings(&self) -> Vec<String> {
        self.lineage.outsiders.borrow().warnings(clock::now(), &self.catalog())
    }

    /// Pauses because the catalog's own log has another history.
    pub(super) fn give_way(&self, error: FollowError) {
        self.begin_pause(Pause { reason: format!("{error}. {PAUSE_ADVICE}"), lineage: None });
    }

    fn begin_pause(&self, pause: Pause) {
        let _ = self.lineage.pause.set(pause);
        self.changed.send_replace(());
    }

    /// Commits each finding that a member was copied. It never ends.
    pub(super) async fn record_copies(&self) {
        let missing = || self.lineage.outsiders.borrow().missing_record(&self.catalog());
        loop {
            self.until(|| missing().is_some()).await;
            if let Some(action) = missing()
                && self.propose(clock::random_u64(), action).await.is_err()
            {
                sleep(CHECK_INTERVAL).await;
            }
        }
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
            self.tell_lineage(self.locate(others.collect()), lineage.clone()).await;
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
        for turn in self.me().0 as u32 as usize..=usize::MAX {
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
        let mut targets = self.locate(nodes);
        targets.extend(self.possible_copy());
        // A recovery that has not started may yet give way, so it stops nobody.
        let own = self.own_lineage().filter(|_| !self.catalog().is_detached());
        let mut open = Vec::new();
        let mut objections = BTreeMap::new();
        let mut others = Vec::new();
        let mut histories = Vec::new();
        let on_answer = |node, answer: io::Result<(String, Option<Lineage>)>| match answer {
            Ok((_, peer)) if self.catalog().shares_history(peer.as_ref()) => {}
            Err(error) => {
                open.push(node);
                objections.extend(objection_in(Err(error)).map(|it| (node, it)));
            }
            Ok((address, peer)) => {
                open.push(node);
                others.push(Target { node, addresses: vec![address.clone()] });
                if let Some(peer) = peer
                    && histories.iter().all(|(known, _)| *known != peer)
                {
                    histories.push((peer, address));
                }
            }
        };
        tokio::join!(
            self.ask_at(targets.clone(), Local::Lineage, on_answer),
            self.tell_lineage(targets, own.clone())
        );
        for (peer, address) in histories {
            self.on_lineage(peer, host_of(&address)).await;
        }
        if let Some(own) = own {
            let on_answer = |node, answer: io::Result<(String, Option<Objection>)>| {
                objections.extend(objection_in(answer.map(|it| it.1)).map(|it| (node, it)));
            };
            self.ask_at(others, Local::Refuses(Box::new(own)), on_answer).await;
        }
        let objection = self.catalog().decisive_objection(self.me(), &objections);
        if let Some(objection) = objection {
            self.begin_pause(Pause { reason: reason_for(objection), lineage: None });
        }
        open
    }

    /// Where another recovery of this node's directory may run, unless this process listens there.
    fn possible_copy(&self) -> Option<Target> {
        let address = self.setup.addresses.stored(&self.catalog(), self.me())?;
        if self.catalog().era() == 0 || address == self.setup.listening.to_string() {
            return None;
        }
        Some(Target { node: self.me(), addresses: vec![address] })
    }

    /// Those whose address has not gone to a member.
    fn former_nodes(&self) -> Vec<NodeId> {
        let catalog = self.catalog();
        let address = |node: &NodeId| self.setup.addresses.of(&catalog, *node);
        let taken = BTreeSet::from_iter(catalog.topology().nodes.keys().map(address));
        let former = catalog.former_nodes().keys();
        former.filter(|it| !taken.contains(&address(it))).copied().collect()
    }

    async fn tell_lineage(&self, targets: Vec<Target>, lineage: Option<Lineage>) {
        if lineage.is_some() {
            let request = self.comparison_with(lineage);
            self.ask_at::<Option<u64>, _>(targets, request, |_, _| {}).await;
        }
    }
}

/// Asks for objections before the node listens, if it must. Returns why it has to pause instead of starting.
///
/// It blocks until an objection decides, or until each node has answered or timed out.
pub(crate) fn ask_before_start(
    catalog: &Catalog,
    identity: &Identity,
    addresses: &Addresses,
    tls: Option<&Tls>,
) -> io::Result<Option<String>> {
    let me = identity.node;
    if !catalog.asks_before_start(me) {
        return Ok(None);
    }
    let request = Local::Refuses(Box::new(catalog.any_lineage()));
    let ask_all = async {
        let mut asking = JoinSet::new();
        for node in catalog.possible_objectors() {
            let address = if node == me {
                addresses.stored(catalog, me)
            } else {
                addresses.of(catalog, node)
            };
            let answer = ask(
                (identity.cluster, catalog.topology().identity),
                tls.cloned(),
                node,
                Vec::from_iter(address),
                request.clone(),
                Option::<Objection>::decode,
                Links::default(),
            );
            asking.spawn(async move { (node, answer.await) });
        }
        let mut objections = BTreeMap::new();
        while let Some(Ok((node, answer))) = asking.join_next().await {
            let answer = answer.map(|(_, reply)| reply.take());
            objections.extend(objection_in(answer).map(|it| (node, it)));
            if let Some(objection) = catalog.decisive_objection(me, &objections) {
                return Some(reason_for(objection));
            }
        }
        None
    };
    block_on_new_thread(ask_all)
}

/// With TLS, the nodes take no request from a node that they have removed, so their denial is the answer.
fn objection_in(answer: io::Result<Option<Objection>>) -> Option<Objection> {
    match answer {
        Ok(objection) => objection,
        Err(error) if is_removal(&error) => Some(Objection::RemovedCaller),
        Err(_) => None,
    }
}

fn reason_for(objection: Objection) -> String {
    format!("{objection}. {OUTSIDER_ADVICE}")
}

pub(super) fn source_of(address: Option<IpAddr>) -> String {
    address.map_or("another node".into(), |it| it.to_string())
}

/// Whether another node has denied a request because its cluster has removed this node.
pub(super) fn is_removal(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<RemovedCaller>())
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
