//! A cache of node states and node steps.
//!
//! There are far fewer node states than cluster states, and a step depends only on the node and its
//! input. Raft therefore runs once for each such pair.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

#[cfg(feature = "bugs")]
use ringwood_core::bugs::{self, Bug};
use ringwood_core::id::{NodeId, Term};

use super::cluster::{ORDERS, Shared, name};
use super::mark::{MARK_COUNT, Mark};
use super::node::{Input, Node};
use super::turn::Host;
use super::violation::Violation;
use super::wire::Wire;

/// The number of separately locked parts, to reduce contention.
const PART_COUNT: usize = 64;

/// The result of one input to one node.
pub(crate) struct Step {
    pub(crate) node: Shared,
    pub(crate) sent: Vec<Wire>,
    pub(crate) leads: Option<Term>,
    pub(crate) violation: Option<Violation>,
}

#[derive(Default)]
struct Part {
    nodes: HashMap<u64, Shared>,
    /// Keyed by the hashes of the node and the input. `None` if the input changes nothing.
    steps: HashMap<(u64, u64), Option<Arc<Step>>>,
}

/// The bug that `RINGWOOD_BUG` names, if it is set.
#[cfg(feature = "bugs")]
fn requested_bug() -> Option<Bug> {
    let name = std::env::var("RINGWOOD_BUG").ok()?;
    Some(Bug::named(&name).expect("a bug of that name"))
}

/// The cache, shared by the checker's threads.
pub(crate) struct Table {
    host: Host,
    /// The bug to inject into every node.
    #[cfg(feature = "bugs")]
    pub(crate) bug: Option<Bug>,
    parts: Vec<Mutex<Part>>,
    marks: [AtomicU64; MARK_COUNT],
}

impl Table {
    pub(crate) fn new(host: Host) -> Self {
        Self {
            host,
            #[cfg(feature = "bugs")]
            bug: requested_bug(),
            parts: (0..PART_COUNT).map(|_| Mutex::default()).collect(),
            marks: Default::default(),
        }
    }

    /// Applies `input` to `node`, or returns the cached result; `None` if nothing changes.
    pub(crate) fn step(
        &self,
        node: &Shared,
        input: &Input,
        input_digest: u64,
    ) -> Option<Arc<Step>> {
        let key = (node.digest(), input_digest);
        let known = self.part(key.0 ^ key.1).lock().expect("valid").steps.get(&key).cloned();
        if let Some(step) = known {
            return step;
        }
        #[cfg(feature = "bugs")]
        bugs::inject(self.bug);
        let step = node.step(input, self.host).map(|(next, did)| {
            for mark in &did.marks {
                self.marks[*mark as usize].fetch_add(1, Ordering::Relaxed);
            }
            let wire = |(to, body)| Wire::new(node.me, to, body);
            Arc::new(Step {
                node: self.share(next),
                sent: did.sent.into_iter().map(wire).collect(),
                leads: did.leads,
                violation: did.violation,
            })
        });
        let mut part = self.part(key.0 ^ key.1).lock().expect("valid");
        part.steps.insert(key, step.clone());
        step
    }

    /// `node` with its ids permuted by `ORDERS[order]`. `digest` is the result's hash, used as the cache key.
    pub(crate) fn renamed(&self, node: &Shared, order: usize, digest: u64) -> Shared {
        let known = self.part(digest).lock().expect("valid").nodes.get(&digest).cloned();
        let renamed = known
            .unwrap_or_else(|| self.share(node.renamed(|id: NodeId| name(&ORDERS[order], id))));
        assert!(renamed.digest() == digest, "renaming the nodes changed more than their ids");
        renamed
    }

    fn share(&self, node: Node) -> Shared {
        let shared = Shared::new(node);
        let mut part = self.part(shared.digest()).lock().expect("valid");
        part.nodes.entry(shared.digest()).or_insert(shared).clone()
    }

    fn part(&self, digest: u64) -> &Mutex<Part> {
        &self.parts[digest as usize % PART_COUNT]
    }

    /// The number of distinct node states, without symmetry reduction.
    pub(crate) fn node_count(&self) -> usize {
        let parts = self.parts.iter().map(|part| part.lock().expect("valid"));
        parts.map(|part| part.nodes.len()).sum()
    }

    /// The number of distinct node steps that reached `mark`.
    pub(crate) fn met(&self, mark: Mark) -> u64 {
        self.marks[mark as usize].load(Ordering::Relaxed)
    }
}
