//! What the leader of a tiered log does in the store: it uploads objects, has the replicas confirm them, and
//! finds those that have expired. The shard commits each result, and frees the disks.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::{Archived, Builder, Chain, Error, Head, Link, Objects, Want, Writer};
use crate::bugs::{self, Bug};
use crate::clocks::TimeBounds;
use crate::id::{GroupId, Nanos, NodeId};
use crate::topology::{Log, Permit, Retention};

/// Records wait this many seconds for an object to fill, or this part of the log's age limit.
const WAIT_MAX: u64 = 3600;
const WAIT_PART: u64 = 8;
/// A confirmation may take this many seconds, and then lets records leave the disks for that many.
const CONFIRMATION_TIME_MAX: u64 = 50;
const EVIDENCE_TTL: u64 = 10;
/// Failing steps download the same object only once in this many seconds.
const VERDICT_TTL: u64 = 30;
/// The objects that one step confirms, and the links that are remembered for later steps.
const CONFIRMATION_COUNT_MAX: usize = 16;
const LOCAL_COUNT_MAX: usize = 1024;

/// The committed state of a log, as its leader has it.
#[derive(Clone, Debug)]
pub struct Tier {
    pub group: GroupId,
    pub log: Arc<Log>,
    /// The id of the archive that has its objects, and the [`Link::origin`] of new ones.
    pub archive: u64,
    pub origin: u64,
    pub archived: Option<Archived>,
    /// The time of this state; `None` while the replicas' clocks are unknown.
    pub dates: Option<TimeBounds>,
    /// The offsets that are only on the disks, and about their bytes.
    pub pending: std::ops::Range<u64>,
    pub pending_size: u64,
    /// The local limit would remove some of them.
    pub is_urgent: bool,
    /// The archived offsets that would leave the disks if their objects were confirmed.
    pub unconfirmed: std::ops::Range<u64>,
    /// The voters, and during a move the outgoing ones.
    pub voters: [Vec<NodeId>; 2],
    pub permit: Permit,
    /// The shard's clock.
    pub now: Nanos,
}

/// A change that the archiver asks its shard to commit. The shard ignores one that is out of date.
#[derive(Clone, Copy, Debug)]
pub enum Offer {
    /// A majority has found the last object, which is new. That counts until this time on the shard's clock.
    Object(Head, Nanos),
    /// The same for a committed object.
    Found(Link, Nanos),
    /// Under these limits, the objects before this offset and position have expired.
    Expired { origin: u64, limits: Retention, start: u64, position: u64 },
}

/// A log on its leader, and its folder in the store.
#[expect(async_fn_in_trait, reason = "callers know the implementation")]
pub trait Host: Objects {
    /// Seconds on a monotonic clock.
    fn now(&self) -> u64;

    fn random(&self) -> u64;

    /// Adds committed blocks until the object is full or reaches `end`. Returns false if a trim came first.
    async fn fill(&self, builder: &mut Builder, end: u64) -> Result<bool, Self::Cause>;

    async fn put(&self, name: &str, bytes: Vec<u8>) -> Result<(), Self::Cause>;

    /// False if this node misses the object or a part of it. Otherwise it fails unless a
    /// [majority](Tier::is_majority) finds the object, each replica through its own path to the store.
    /// This node need not look if it `has_read` the object just now.
    async fn confirm(&self, object: &Link, has_read: bool) -> Result<bool, Self::Cause>;

    /// The sizes of the log's objects, by name.
    async fn list(&self) -> Result<BTreeMap<String, u64>, Self::Cause>;

    /// Fails while another copy of the cluster disputes the claim.
    async fn delete(&self, names: &[String]) -> Result<(), Self::Cause>;

    /// Fails unless the store's newest claim is this cluster's.
    async fn check_claim(&self) -> Result<(), Self::Cause>;

    fn offer(&self, offer: Offer);
}

/// The archiver of one log. Dropping it, or a step in progress, loses nothing.
#[derive(Debug, Default)]
pub struct Archiver {
    object_size: usize,
    /// When it first saw records that are not uploaded.
    waiting_since: Option<u64>,
    /// An object that is in the store, and is not known to be committed.
    uploaded: Option<Head>,
    /// Until when its confirmation counts.
    confirmed: Option<Nanos>,
    /// Recent downloads that no confirmation has used: the object, the time and any damage.
    verdicts: Vec<(Link, u64, Option<Want>)>,
    /// Consecutive objects whose records are the next to leave the disks.
    local: VecDeque<Link>,
    /// The local limits, and when it first saw them.
    local_limits: Option<(Option<Retention>, u64)>,
    /// The oldest object that had not expired, and the limits then.
    oldest: Option<(Link, Retention)>,
    /// The newest object's number when one with a date in the future was found, and the time then.
    seen: Option<(u64, u64)>,
    /// It may have left an object in the store that the log will not commit.
    pub(super) has_stray: bool,
}

pub(super) type Outcome<H> = Result<(), Error<<H as Objects>::Cause>>;

impl Tier {
    #[must_use]
    pub fn is_majority(&self, nodes: &[NodeId]) -> bool {
        let count = |set: &[NodeId]| set.iter().filter(|it| nodes.contains(it)).count();
        self.voters.iter().all(|set| set.is_empty() || 2 * count(set) > set.len())
    }

    fn limits(&self) -> Retention {
        let limits = self.log.retention.filter(|_| self.log.restoring.is_none());
        limits.unwrap_or_default()
    }

    /// The first offset that can be read.
    #[must_use]
    pub fn start(&self) -> u64 {
        self.archived.map_or(self.pending.start, |it| it.start)
    }

    pub(super) fn last(&self) -> Option<Link> {
        self.archived.map(|it| it.head.last)
    }

    fn is_future(&self, link: &Link) -> bool {
        self.dates.is_some_and(|it| it.is_future(link.time.saturating_mul(1000)))
    }

    /// The [`Link::time`] of the next object. Times ascend, except after one that is known to be wrong.
    fn next_time(&self) -> Option<u64> {
        let previous = self.last().filter(|it| !self.is_future(it));
        Some(self.dates?.latest().div_ceil(1000).max(previous.map_or(0, |it| it.time)))
    }

    /// The size limit counts only archived bytes, which are exact.
    fn has_expired(&self, archived: &Archived, link: &Link) -> bool {
        let now = self.dates.map_or(0, |it| it.earliest() / 1000);
        let later_size = archived.head.last.next_position().saturating_sub(link.next_position());
        // Both times are whole seconds, so the true age may be almost one less.
        link.end <= archived.start
            || self.limits().seconds.is_some_and(|max| now.saturating_sub(link.time) > max)
            || self.limits().bytes.is_some_and(|min| later_size >= min)
    }
}

impl Archiver {
    #[must_use]
    pub fn new(object_size: usize) -> Self {
        Self { object_size, ..Self::default() }
    }

    /// Whether a step has work. Call it about once a second.
    pub fn is_due(&mut self, tier: &Tier, now: u64) -> bool {
        self.wants_evidence(tier, now) || self.wants_upload(tier, now) || self.wants_expiry(tier)
    }

    /// Does the work that is due. One kind that fails does not stop the others.
    pub async fn step<H: Host>(&mut self, host: &H, tier: &Tier) -> Outcome<H> {
        let (now, mut result) = (host.now(), Ok(()));
        if let Some(archived) = tier.archived.filter(|_| self.wants_evidence(tier, now)) {
            result = self.gather_evidence(host, tier, archived.head, now).await;
        }
        if self.wants_upload(tier, now) {
            let uploaded = self.upload(host, tier, now).await;
            self.has_stray |= uploaded.is_err();
            result = uploaded.and(result);
        }
        if let Some(archived) = tier.archived.filter(|_| self.wants_expiry(tier)) {
            result = result.and(self.expire(host, tier, archived).await);
        }
        result
    }

    /// A read that meets the damage that a step has found in this object.
    #[must_use]
    pub fn damage_in(&self, link: &Link) -> Option<Want> {
        self.verdicts.iter().find(|it| it.0 == *link)?.2
    }

    /// Until when the object's records may leave the disks; `None` if it is missing or corrupt. The step `began` then.
    async fn confirm<H: Host>(
        &mut self,
        host: &H,
        tier: &Tier,
        link: &Link,
        began: u64,
    ) -> Result<Option<Nanos>, H::Cause> {
        self.verdicts.retain(|it| began < it.1 + VERDICT_TTL);
        let reads = self.verdicts.iter().all(|it| it.0 != *link);
        if reads {
            let object = host.read(link, 0..link.stored_size()).await?;
            self.verdicts.push((*link, host.now(), link.damage_in(&object)));
        }
        let latest = host.now() + CONFIRMATION_TIME_MAX;
        let is_found = self.damage_in(link).is_none() && host.confirm(link, reads).await?;
        self.verdicts.retain(|it| !is_found || it.0 != *link);
        let seconds = host.now().min(latest) - began + EVIDENCE_TTL;
        Ok(is_found.then(|| tier.now.after(Nanos::from_millis(1000 * seconds))))
    }

    fn wants_evidence(&mut self, tier: &Tier, now: u64) -> bool {
        let limits = tier.log.tiering.local();
        self.local_limits = self.local_limits.filter(|it| it.0 == limits).or(Some((limits, now)));
        let follows = |it: &Link| self.local.back().is_none_or(|back| back.number + 1 == it.number);
        let new = tier.last().filter(follows).filter(|_| self.local.len() < LOCAL_COUNT_MAX);
        self.local.extend(new);
        let start = tier.unconfirmed.start;
        self.local.drain(..self.local.partition_point(|it| it.end <= start));
        !tier.unconfirmed.is_empty()
            && self
                .local
                .front()
                .is_none_or(|it| it.first > start || self.is_leaving(tier, it, now))
    }

    /// An object waits until all its records may go, so that it is confirmed only once. New limits apply exactly.
    fn is_leaving(&self, tier: &Tier, link: &Link, now: u64) -> bool {
        let is_exact = self.local_limits.is_some_and(|it| now < it.1 + EVIDENCE_TTL);
        link.end <= tier.unconfirmed.end || is_exact && link.first < tier.unconfirmed.end
    }

    async fn gather_evidence<H: Host>(
        &mut self,
        host: &H,
        tier: &Tier,
        head: Head,
        now: u64,
    ) -> Outcome<H> {
        // A failure drops the links, because some may only stand for damaged objects.
        let (mut links, start) = (std::mem::take(&mut self.local), tier.unconfirmed.start);
        if links.front().is_none_or(|it| it.first > start) {
            let all = Chain::new(host, head, start).all().await?;
            links = all.iter().take(LOCAL_COUNT_MAX).copied().collect();
        }
        let next = links.iter().take(CONFIRMATION_COUNT_MAX);
        for link in Vec::from_iter(next.filter(|it| self.is_leaving(tier, it, now))) {
            let until = self.confirm(host, tier, link, now).await?;
            host.offer(Offer::Found(*link, until.ok_or(Error::Damaged(*link))?));
        }
        self.local = links;
        Ok(())
    }

    fn wants_upload(&mut self, tier: &Tier, now: u64) -> bool {
        let is_decided =
            |it: &mut Head| it.previous != tier.last() || it.last.end <= tier.pending.start;
        if let Some(head) = self.uploaded.take_if(is_decided)
            && Some(head.last) != tier.last()
        {
            self.has_stray = true;
        }
        if tier.pending.is_empty() || !tier.log.tiering.is_on() {
            self.waiting_since = None;
            return self.uploaded.is_some();
        }
        let waited = now.saturating_sub(*self.waiting_since.get_or_insert(now));
        let is_due = tier.is_urgent
            || tier.pending_size >= self.object_size as u64
            || waited > tier.limits().seconds.map_or(WAIT_MAX, |it| WAIT_MAX.min(it / WAIT_PART));
        self.uploaded.is_some() || is_due && tier.dates.is_some()
    }

    async fn upload<H: Host>(&mut self, host: &H, tier: &Tier, now: u64) -> Outcome<H> {
        if let Some(time) = tier.next_time().filter(|_| self.uploaded.is_none()) {
            host.check_claim().await?;
            let mut writer = match tier.archived {
                Some(it) => Chain::new(host, it.head, it.start).writer().await?,
                None => Writer::default(),
            };
            let mut builder = Builder::new(tier.pending.start, self.object_size);
            if !host.fill(&mut builder, tier.pending.end).await? {
                return Ok(());
            }
            let id = u64::from(tier.permit.uptime) << 32 | u64::from(host.random() as u32);
            let (bytes, head) = writer.finish(builder, tier.origin, id, time);
            host.put(&head.last.name(), bytes).await?;
            (self.uploaded, self.confirmed) = (Some(head), None);
        }
        let Some(head) = self.uploaded else {
            return Ok(());
        };
        if self.confirmed.is_none() {
            self.confirmed = match tier.is_urgent {
                true => self.confirm(host, tier, &head.last, now).await?,
                // It is downloaded only when its records are about to leave the disks.
                false => host.confirm(&head.last, false).await?.then_some(Nanos(0)),
            };
        }
        let Some(until) = self.confirmed else {
            self.uploaded = None;
            return Err(Error::Damaged(head.last));
        };
        self.waiting_since = None;
        host.offer(Offer::Object(head, until));
        Ok(())
    }

    fn wants_expiry(&self, tier: &Tier) -> bool {
        tier.archived.filter(|it| it.size() > 0).is_some_and(|it| {
            self.oldest.is_none_or(|(oldest, limits)| {
                oldest.position > it.position
                    || limits != tier.limits()
                    || tier.has_expired(&it, &oldest)
                    || tier.is_future(&oldest)
            })
        })
    }

    async fn expire<H: Host>(&mut self, host: &H, tier: &Tier, it: Archived) -> Outcome<H> {
        let (chain, limits) = (Chain::new(host, it.head, it.start), tier.limits());
        let mut oldest = chain.find(|link| !tier.has_expired(&it, link)).await?;
        if oldest.is_some_and(|link| tier.is_future(&link)) {
            oldest = self.oldest_after_redating(tier, &it, chain.all().await?);
        }
        let (start, position) = match oldest {
            Some(link)
                if bugs::is_on(Bug::ArchiveExpiresNeededObject) && link.position > it.position =>
            {
                (link.end, link.next_position())
            }
            Some(link) => (link.first, link.position),
            None => (it.head.last.end, it.head.last.next_position()),
        };
        host.offer(Offer::Expired { origin: tier.origin, limits, start, position });
        self.oldest = oldest.map(|link| (link, limits));
        Ok(())
    }

    /// The first object that has not expired, if some have dates in the future. The records of such an object
    /// are at least as old as those of any later one, and existed when this archiver first saw it.
    fn oldest_after_redating(
        &mut self,
        tier: &Tier,
        it: &Archived,
        mut links: Vec<Link>,
    ) -> Option<Link> {
        let mut time = tier.next_time().unwrap_or(u64::MAX);
        let (seen_number, seen_at) = *self.seen.get_or_insert((it.head.last.number, time));
        for link in links.iter_mut().rev() {
            if link.number <= seen_number {
                time = time.min(seen_at);
            }
            time = time.min(link.time);
            if tier.is_future(link) {
                link.time = time;
            }
        }
        let oldest = links.into_iter().find(|link| !tier.has_expired(it, link));
        if oldest.is_some_and(|link| link.number > seen_number) {
            self.seen = None;
        }
        oldest
    }
}
