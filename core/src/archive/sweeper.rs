//! Deletes the objects that a log no longer needs, and notices missing ones. It runs beside the archiver.
//!
//! It remembers the oldest objects, so most expiries need no listing.

use std::collections::{BTreeMap, VecDeque};

use super::archiver::Outcome;
use super::{Archiver, Chain, Error, Host, Link, Name, Tier};
use crate::topology::{Held, Permit};

/// After a failure or an election, an upload may still arrive. The seconds between listings then grow
/// from the first number to the second.
const LIST_PAUSE_MIN: u64 = 2;
const LIST_PAUSE_MAX: u64 = 3600;
/// A log is listed at most this many objects per second.
const LISTED_RATE_MAX: u64 = 100;
/// The seconds after a refused deletion double up to this.
const REFUSAL_PAUSE_MAX: u64 = 64;
const KNOWN_COUNT_MAX: usize = 128;
/// The claim is checked again after this many deletions.
const DELETION_COUNT_MAX: usize = 1000;

/// The sweeper of one log. Dropping it, or a step in progress, loses nothing.
#[derive(Debug, Default)]
pub struct Sweeper {
    /// The log's oldest objects that are not deleted, and the number that follows them.
    known: VecDeque<Link>,
    next_number: Option<u64>,
    /// The log's position at the last listing.
    listed_position: u64,
    /// Listed objects whose numbers were not committed yet.
    undecided: Vec<Name>,
    list_not_before: u64,
    list_due: u64,
    list_pause: u64,
    not_before: u64,
    refusal_pause: u64,
    /// `None` before the first listing.
    pub held: Option<Held>,
    /// The [`Permit::end`] at the last listing.
    permitted_end: u64,
}

impl Permit {
    /// Takes the names and sizes of objects that a log with this start does not need. Returns those that may
    /// be deleted now, and adds the others to `held`.
    pub fn select(
        self,
        objects: impl IntoIterator<Item = (String, u64)>,
        start: u64,
        held: &mut Held,
    ) -> Vec<String> {
        let mut names = Vec::new();
        for (text, size) in objects {
            let name = Name::parse(&text);
            let end = name.map_or(u64::MAX, |it| it.end);
            if end <= self.end || name.is_some_and(|it| it.id >> 32 == u64::from(self.uptime)) {
                names.push(text);
            } else {
                held.bytes += size.max(1);
                held.end = held.end.max(end.min(start));
            }
        }
        names
    }
}

impl Sweeper {
    /// Learns of the archiver's failed and outdated uploads.
    pub fn follow(&mut self, archiver: &mut Archiver, now: u64) {
        if std::mem::take(&mut archiver.has_stray) {
            (self.list_pause, self.list_due) = (0, now + LIST_PAUSE_MIN);
        }
    }

    /// Whether a step has work. Call it about once a second, and after each upload.
    pub fn is_due(&mut self, tier: &Tier, now: u64) -> bool {
        let head = tier.archived.map(|it| it.head);
        for link in head.iter().flat_map(|it| it.previous.into_iter().chain([it.last])) {
            self.undecided.retain(|it| it.id != link.id);
            if self.next_number == Some(link.number) && self.known.len() < KNOWN_COUNT_MAX {
                self.known.push_back(link);
                self.next_number = Some(link.number + 1);
            }
        }
        now >= self.not_before && (self.expired_count(tier) > 0 || self.wants_listing(tier, now))
    }

    pub async fn step<H: Host>(&mut self, host: &H, tier: &Tier) -> Outcome<H> {
        if self.wants_listing(tier, host.now()) {
            return self.sweep(host, tier).await;
        }
        let expired = ..self.expired_count(tier);
        let objects = self.known.range(expired).map(|it| (it.name(), it.stored_size()));
        let mut held = self.held.unwrap_or_default();
        let names = tier.permit.select(objects, tier.start(), &mut held);
        self.delete(host, &names).await?;
        self.held = Some(held);
        self.permitted_end = self.permitted_end.min(tier.permit.end);
        self.known.drain(expired);
        Ok(())
    }

    fn expired_count(&self, tier: &Tier) -> usize {
        self.known.partition_point(|it| it.end <= tier.start())
    }

    fn wants_listing(&self, tier: &Tier, now: u64) -> bool {
        let has_garbage = tier.archived.is_some_and(|it| {
            let last = it.head.last.number;
            let lacks_oldest = self.known.is_empty() && self.next_number <= Some(last);
            lacks_oldest && it.position > self.listed_position
                || self.undecided.iter().any(|it| it.number <= last)
        });
        let is_released =
            tier.permit.end > self.permitted_end && self.held.is_some_and(|it| it.bytes > 0);
        now >= self.list_not_before && (is_released || has_garbage || now >= self.list_due)
    }

    async fn delete<H: Host>(&mut self, host: &H, names: &[String]) -> Outcome<H> {
        for names in names.chunks(DELETION_COUNT_MAX) {
            host.check_claim().await?;
            if let Err(cause) = host.delete(names).await {
                self.refusal_pause = (2 * self.refusal_pause).clamp(2, REFUSAL_PAUSE_MAX);
                self.not_before = host.now() + self.refusal_pause;
                return Err(cause.into());
            }
            self.refusal_pause = 0;
        }
        Ok(())
    }

    /// Deletes the listed objects that are not needed, and reports one that is missing or truncated.
    async fn sweep<H: Host>(&mut self, host: &H, tier: &Tier) -> Outcome<H> {
        let (names, start) = (host.list().await?, tier.start());
        let (mut links, mut is_exact) = (Vec::new(), true);
        if let Some(chain) = tier.archived.map(|it| Chain::new(host, it.head, start)) {
            links = chain.all().await?;
            is_exact = !chain.has_salvaged.get();
        }
        let mut missing = BTreeMap::from_iter(links.iter().map(|it| (it.number, it)));
        let (mut unlinked, mut dead, mut undecided) = (Vec::new(), Vec::new(), Vec::new());
        for (text, size) in &names {
            let Some(name) = Name::parse(text) else {
                continue;
            };
            match missing.get(&name.number).filter(|it| it.name() == *text) {
                Some(link) if link.stored_size() == *size => drop(missing.remove(&name.number)),
                // An interrupted copy has truncated it.
                Some(_) => {}
                None => unlinked.push((text, name)),
            }
        }
        for (text, name) in unlinked {
            let is_decided = tier.last().is_some_and(|it| name.number <= it.number);
            let is_replaced = is_decided && is_exact && !missing.contains_key(&name.number);
            // Objects of an earlier era may be the last copy of records that a recovery has lost.
            if name.end <= start && name.origin <= tier.origin
                || is_replaced && name.origin == tier.origin
            {
                dead.push((text.clone(), names[text]));
            } else if !is_decided {
                undecided.push(name);
            }
        }
        if !missing.is_empty() {
            // A directory that is not mounted is an outage, and not damage.
            host.check_claim().await?;
        }
        let mut held = Held::default();
        let dead = tier.permit.select(dead, start, &mut held);
        self.delete(host, &dead).await?;
        (self.held, self.permitted_end) = (Some(held), tier.permit.end);
        let known = links.iter().take(if is_exact { KNOWN_COUNT_MAX } else { 0 });
        (self.known, self.undecided) = (known.copied().collect(), undecided);
        let last = self.known.back().copied().or(tier.last());
        self.next_number = is_exact.then_some(last.map_or(0, |it| it.number + 1));
        self.listed_position = tier.archived.map_or(0, |it| it.position);
        self.list_not_before = host.now() + names.len() as u64 / LISTED_RATE_MAX;
        if host.now() >= self.list_due {
            self.list_pause = (16 * self.list_pause).clamp(LIST_PAUSE_MIN, LIST_PAUSE_MAX);
            self.list_due = host.now() + self.list_pause;
        }
        let missing = missing.pop_first();
        missing.map_or(Ok(()), |(_, link)| Err(Error::Damaged(*link)))
    }
}
