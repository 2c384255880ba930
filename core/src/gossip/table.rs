//! The member table, in buckets with a digest each, so that a sync sends only buckets that differ.
//!
//! Clones share buckets until they change. That lets one process simulate 10,000 full tables.

use std::sync::Arc;

use super::member::{Claim, Record};
use super::random::Random;
use crate::id::NodeId;

pub(super) const BUCKET_COUNT: usize = 128;

/// For each bucket, a hash of its active members. Nodes forget the others at different times.
pub(super) type Digests = [u32; BUCKET_COUNT];

#[derive(Clone, Debug)]
pub(super) struct Table {
    /// Each is sorted by id.
    buckets: Vec<Arc<Vec<Record>>>,
    active_counts: [usize; BUCKET_COUNT],
    digests: Digests,
}

fn bucket_of(id: NodeId) -> usize {
    (id.0 % BUCKET_COUNT as u64) as usize
}

fn hash(claim: Claim) -> u32 {
    let words = [claim.id.0, claim.incarnation, claim.session];
    words.into_iter().fold(0, |hash, word| Random::new(hash ^ word).next()) as u32
}

impl Table {
    pub(super) fn new() -> Self {
        Self {
            buckets: (0..BUCKET_COUNT).map(|_| Arc::default()).collect(),
            active_counts: [0; BUCKET_COUNT],
            digests: [0; BUCKET_COUNT],
        }
    }

    pub(super) fn active_count(&self) -> usize {
        self.active_counts.iter().sum()
    }

    pub(super) fn digests(&self) -> Digests {
        self.digests
    }

    pub(super) fn bucket(&self, number: usize) -> &[Record] {
        &self.buckets[number]
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Record> {
        self.buckets.iter().flat_map(|bucket| bucket.iter())
    }

    fn position(&self, id: NodeId) -> Result<usize, usize> {
        self.buckets[bucket_of(id)].binary_search_by_key(&id, |record| record.claim.id)
    }

    pub(super) fn get(&self, id: NodeId) -> Option<&Record> {
        Some(&self.buckets[bucket_of(id)][self.position(id).ok()?])
    }

    pub(super) fn insert(&mut self, record: Record) {
        let (claim, bucket) = (record.claim, bucket_of(record.claim.id));
        self.remove(claim.id);
        let (Ok(at) | Err(at)) = self.position(claim.id);
        Arc::make_mut(&mut self.buckets[bucket]).insert(at, record);
        if claim.state.is_active() {
            self.active_counts[bucket] += 1;
            self.digests[bucket] ^= hash(claim);
        }
    }

    pub(super) fn remove(&mut self, id: NodeId) {
        let Ok(at) = self.position(id) else { return };
        let bucket = bucket_of(id);
        let claim = Arc::make_mut(&mut self.buckets[bucket]).remove(at).claim;
        if claim.state.is_active() {
            self.active_counts[bucket] -= 1;
            self.digests[bucket] ^= hash(claim);
        }
    }

    fn nth_active(&self, mut position: usize) -> Option<Claim> {
        for (bucket, count) in self.buckets.iter().zip(&self.active_counts) {
            if position < *count {
                let claims = bucket.iter().map(|record| record.claim);
                return claims.filter(|claim| claim.state.is_active()).nth(position);
            }
            position -= count;
        }
        None
    }

    /// Up to `count` distinct active members, chosen uniformly.
    pub(super) fn sample(
        &self,
        count: usize,
        except: &[NodeId],
        random: &mut Random,
    ) -> Vec<NodeId> {
        let total = self.active_count();
        let (mut tried, mut chosen) = (Vec::new(), Vec::new());
        while chosen.len() < count && tried.len() < total {
            let position = random.below(total);
            if !tried.contains(&position) {
                tried.push(position);
                let id = self.nth_active(position).map(|claim| claim.id);
                chosen.extend(id.filter(|id| !except.contains(id)));
            }
        }
        chosen
    }

    /// The records of the buckets that differ from `theirs`, in table order, starting at `from`.
    pub(super) fn differing(
        &self,
        theirs: &Digests,
        from: NodeId,
    ) -> impl Iterator<Item = &Record> {
        (bucket_of(from)..BUCKET_COUNT)
            .filter(|bucket| self.digests[*bucket] != theirs[*bucket])
            .flat_map(|bucket| self.bucket(bucket))
            .skip_while(move |it| bucket_of(it.claim.id) == bucket_of(from) && it.claim.id < from)
    }
}
