//! The format of objects, and their links. `tests/it/shard/tiering.rs` runs the archiver with real shards.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::task::{Context, Poll, Waker};

use super::object::{Footer, SERIES_LENGTH};
use super::*;
use crate::clocks::TimeBounds;
use crate::id::{GroupId, Nanos, NodeId};
use crate::log::block::Block;
use crate::log::block::message::Message;
use crate::log::test_rng::Rng;
use crate::topology::{Log, Permit, Retention};

#[derive(Default)]
struct Store {
    objects: BTreeMap<u64, Bytes>,
    names: Vec<String>,
    read_count: Cell<usize>,
    /// The date of the next object, if not the default.
    time: Option<u64>,
    offered_start: Cell<u64>,
    now: u64,
    deleted: RefCell<Vec<String>>,
    refuses_deletions: bool,
    list_count: Cell<usize>,
    claim_check_count: Cell<usize>,
    confirmed: RefCell<Vec<u64>>,
}

impl Objects for Store {
    type Cause = ();

    async fn read(&self, link: &Link, range: Range<u64>) -> Result<Bytes, ()> {
        self.read_count.update(|it| it + 1);
        let object = self.objects.get(&link.number);
        Ok(object.map_or_else(Bytes::new, |it| it.slice(range.start as usize..range.end as usize)))
    }

    async fn salvage(&self, before: &Link) -> Result<Option<Link>, Error<()>> {
        let read = async |name: String, _| {
            let object = self.objects.get(&Name::parse(&name).unwrap().number);
            Ok::<_, ()>(object.cloned().unwrap_or_default())
        };
        Ok(newest_intact(&self.names, |it| it.precedes(before), read).await?)
    }
}

/// It supports no uploads.
impl Host for Store {
    fn now(&self) -> u64 {
        self.now
    }
    fn random(&self) -> u64 {
        0
    }
    async fn fill(&self, _: &mut Builder, _: u64) -> Result<bool, ()> {
        Err(())
    }
    async fn put(&self, _: &str, _: Vec<u8>) -> Result<(), ()> {
        Err(())
    }
    async fn confirm(&self, link: &Link, _: bool) -> Result<bool, ()> {
        self.confirmed.borrow_mut().push(link.number);
        Ok(true)
    }
    async fn list(&self) -> Result<BTreeMap<String, u64>, ()> {
        self.list_count.update(|it| it + 1);
        let names = self.names.iter().filter(|it| !self.deleted.borrow().contains(it));
        let size = |name: &str| Some(self.objects.get(&Name::parse(name)?.number)?.len() as u64);
        Ok(names.map(|it| (it.clone(), size(it).unwrap_or(0))).collect())
    }
    async fn delete(&self, names: &[String]) -> Result<(), ()> {
        (!self.refuses_deletions)
            .then(|| self.deleted.borrow_mut().extend_from_slice(names))
            .ok_or(())
    }
    async fn check_claim(&self) -> Result<(), ()> {
        self.claim_check_count.update(|it| it + 1);
        Ok(())
    }
    fn offer(&self, offer: Offer) {
        if let Offer::Expired { start, .. } = offer {
            self.offered_start.set(start);
        }
    }
}

fn finish<T>(future: impl Future<Output = T>) -> T {
    match std::pin::pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => unreachable!(),
    }
}

/// Object n is this one block of two records.
fn block(number: u64) -> Bytes {
    closing_blocks(2 * number, Some(["a", "b"].map(Message::new)), &[], &[]).remove(0)
}

fn extend(store: &mut Store, head: Option<Head>, start: u64) -> Head {
    let writer = head.map(|it| finish(Chain::new(store, it, start).writer()).unwrap());
    let number = head.map_or(0, |it| it.last.number + 1);
    let mut builder = Builder::new(2 * number, 1);
    builder.push(&Block::check(&block(number)).unwrap());
    let (bytes, head) =
        writer.unwrap_or_default().finish(builder, 3, 0xab, store.time.unwrap_or(9));
    store.objects.insert(number, bytes.into());
    store.names.push(head.last.name());
    head
}

/// A log that starts with the object of this number.
fn tier(head: Head, oldest: u64) -> Tier {
    Tier {
        group: GroupId(1),
        log: Log::default().into(),
        archive: 0,
        origin: 3,
        archived: Some(Archived {
            start: 2 * oldest,
            position: oldest * u64::from(head.last.size),
            head,
        }),
        dates: None,
        pending: head.last.end..head.last.end,
        pending_size: 0,
        is_urgent: false,
        unconfirmed: 0..0,
        voters: <_>::default(),
        permit: Permit { uptime: 0, end: 0 },
        now: Nanos(0),
    }
}

fn sweep(sweeper: &mut Sweeper, store: &Store, tier: &Tier) {
    if sweeper.is_due(tier, store.now) {
        _ = finish(sweeper.step(store, tier));
    }
}

#[test]
fn adjacent_damaged_objects_hide_no_other_and_stop_no_upload() {
    for lost in [0..3, 4..9, 125..128, 120..135, 254..258] {
        let (mut store, mut head) = (Store::default(), None);
        for number in 0..260 {
            head = Some(extend(&mut store, head, 0));
            // Some are lost while they are the newest, and some later.
            if number + 1 == lost.end + lost.start % 2 * 9 {
                store.objects.retain(|it, _| !lost.contains(it) || it % 2 == 0);
                store
                    .objects
                    .range_mut(lost.clone())
                    .for_each(|(_, it)| *it = vec![0; it.len()].into());
            }
        }
        let chain = Chain::new(&store, head.unwrap(), 0);
        for number in 0..260 {
            let read = finish(chain.read(Want::Offset(2 * number), 1));
            match lost.contains(&number) {
                true => assert!(matches!(read, Err(Error::Damaged(_))), "{number}"),
                false => assert_eq!(read, Ok(block(number)), "{number}"),
            }
        }
        sweep(&mut Sweeper::default(), &store, &tier(head.unwrap(), 0));
        assert!(store.deleted.borrow().is_empty(), "{lost:?}");
    }
}

#[test]
fn expired_objects_are_deleted_with_few_listings_and_refused_deletions_back_off() {
    for kept_count in [1, 10, 200] {
        let (mut store, mut head, mut sweeper) = (Store::default(), None, Sweeper::default());
        for count in 1..=500_u64 {
            let oldest = count.saturating_sub(kept_count);
            (head, store.now) = (Some(extend(&mut store, head, 2 * oldest)), 5 * count);
            sweep(&mut sweeper, &store, &tier(head.unwrap(), oldest));
            assert_eq!(*store.deleted.borrow(), store.names[..oldest as usize]);
        }
        assert!(store.list_count.get() <= 8, "{:?}", store.list_count);
        store.refuses_deletions = true;
        store.claim_check_count.set(0);
        for _ in 0..600 {
            store.now += 1;
            sweep(&mut sweeper, &store, &tier(head.unwrap(), 500));
        }
        assert_eq!(store.claim_check_count.get(), 14);
    }
}

#[test]
fn any_record_takes_at_most_four_requests_and_a_lost_object_hides_no_other() {
    for lost in [u64::MAX, 0, 5, 126, 127, 128, 254, 255, 256, 257] {
        let (mut store, mut head, mut rng) = (Store::default(), None, Rng::new(lost));
        let start = if lost % 2 == 0 { 0 } else { 3 };
        for count in 1..=3 * SERIES_LENGTH + 3 {
            head = Some(extend(&mut store, head, start.min(2 * count - 2)));
            store.objects.retain(|it, _| *it != lost && *it >= start / 2);
            let chain = Chain::new(&store, head.unwrap(), start);
            let all = finish(chain.all()).unwrap();
            assert!(all.iter().map(|it| it.number).eq(start / 2..count));
            for link in all.iter().filter(|_| rng.below(count) < 4) {
                store.read_count.set(0);
                let read = finish(chain.read(Want::Offset(link.end - 1), 1));
                match link.number == lost {
                    true => assert_eq!(read, Err(Error::Damaged(*link))),
                    false => assert_eq!(read, Ok(block(link.number))),
                }
                assert!(store.read_count.get() <= 4 + usize::from(lost < count) * 2);
            }
        }
    }
}

#[test]
fn the_layout_is_stable_and_every_changed_bit_is_reported() {
    let mut store = Store::default();
    let first = extend(&mut store, None, 0);
    let head = extend(&mut store, Some(first), 0);
    let (link, object) = (head.last, store.objects[&1].clone());
    assert_eq!(link.name(), "0000000001-4-3-00000000000000ab");
    let mut footer = b"RWA\x01\x01\0\0\0\x70\0\0\0".to_vec();
    footer.extend(crate::frame::sum::crc32c(&block(1)).to_le_bytes());
    footer.extend([4, 1].into_iter().flat_map(u64::to_le_bytes));
    first.last.encode(&mut footer);
    assert_eq!(object, [&block(1)[..], &footer].concat());
    for bit in 0..object.len() * 8 {
        let mut changed = object.to_vec();
        changed[bit / 8] ^= 1 << (bit % 8);
        let is_same = Footer::decode(&changed[link.size as usize..]) == Footer::decode(&footer);
        assert_eq!(is_same, bit / 8 < link.size as usize);
        store.objects.insert(1, changed.into());
        assert_eq!(link.blocks_of(&store.objects[&1]), None);
        let read = finish(Chain::new(&store, head, 0).read(Want::Offset(2), 1));
        assert_eq!(read, Err(Error::Damaged(link)));
    }
}

#[test]
fn only_names_of_objects_are_recognised() {
    let mut rng = Rng::new(1);
    for _ in 0..1000 {
        let [number, end, origin, id] = [(); 4].map(|()| rng.below(u64::MAX) >> rng.below(64));
        let link = Link { number, end, origin, id, ..Link::default() };
        let (mut text, name) = (link.name(), Some(Name { number, end, origin, id }));
        assert_eq!((Name::parse(&text), Name::parse(&format!("{text}#1"))), (name, name));
        text.insert(
            rng.below(text.len() as u64) as usize,
            ['x', '-', '/', 'é'][rng.below(4) as usize],
        );
        assert_eq!(Name::parse(&text), None, "{text}");
    }
}

#[test]
fn an_object_with_a_date_in_the_future_expires_with_a_later_one_or_after_a_period() {
    let (mut store, mut head, mut archiver) = (Store::default(), None, Archiver::new(1));
    for time in [1 << 40, 1000, 1 << 40, 1 << 40] {
        store.time = Some(time);
        head = Some(extend(&mut store, head, 0));
    }
    let retention = Some(Retention { bytes: None, seconds: Some(100) });
    for (now, start) in [(1050, 0), (1100, 0), (1101, 4), (1150, 4), (1151, 8)] {
        let tier = Tier {
            log: Log { retention, ..Log::default() }.into(),
            dates: Some(TimeBounds::confirmed(now * 1000, now * 1000)),
            ..tier(head.unwrap(), 0)
        };
        _ = finish(archiver.step(&store, &tier));
        assert_eq!(store.offered_start.get(), start, "at {now}");
    }
}

#[test]
fn an_object_costs_one_confirmation_and_one_read_while_the_local_limit_passes_through_it() {
    let (mut store, mut head, mut archiver) = (Store::default(), None, Archiver::new(1));
    for number in 0..20_u64 {
        (head, store.now) = (Some(extend(&mut store, head, 0)), 60 * number);
        store.read_count.set(0);
        for wanted in [9, 8].map(|kept| (2 * number).saturating_sub(kept)) {
            let mut tier = tier(head.unwrap(), 0);
            tier.unconfirmed = 2 * store.confirmed.borrow().len() as u64..wanted;
            finish(archiver.step(&store, &tier)).unwrap();
            assert_eq!(*store.confirmed.borrow(), Vec::from_iter(0..wanted / 2));
        }
        assert_eq!(store.read_count.get(), usize::from(number > 4));
    }
}

#[test]
fn records_leave_the_disks_once_a_majority_of_each_voter_set_finds_their_object() {
    let head = extend(&mut Store::default(), None, 0);
    // The voters, the nodes that find the object, how many are asked, and the result. Node 1 leads.
    type Nodes = &'static [u64];
    let cases: [([Nodes; 2], Nodes, usize, bool); 6] = [
        ([&[1], &[]], &[], 0, true),
        ([&[1, 2, 3], &[]], &[2, 3], 1, true),
        ([&[1, 2, 3], &[]], &[2], 2, true),
        ([&[1, 2, 3], &[]], &[4], 2, false),
        ([&[1, 2, 3], &[1, 4, 5]], &[2, 3], 4, false),
        ([&[1, 2, 3], &[1, 4, 5]], &[3, 5], 3, true),
    ];
    for (voters, finders, asked_count, is_confirmed) in cases {
        let tier = Tier {
            voters: voters.map(|set| set.iter().copied().map(NodeId).collect()),
            ..tier(head, 0)
        };
        let mut search = Confirmation::new(&tier, &head.last, NodeId(1), &BTreeSet::new());
        let mut count = 0;
        while let Some(node) = search.next_node() {
            count += 1;
            match finders.contains(&node.0) {
                true => search.on_found(node),
                false => search.on_doubt(),
            }
        }
        assert_eq!((count, search.has_majority()), (asked_count, is_confirmed), "{voters:?}");
    }
}

#[test]
fn a_store_differs_if_most_answers_say_so() {
    use Likeness::{Other, Same, Unknown};
    let (yes, no) = (Some(true), Some(false));
    let cases: [(&[Option<bool>], Likeness); 6] = [
        (&[], Same),
        (&[None, None], Unknown),
        (&[no, None], Other),
        (&[no, yes], Same),
        (&[yes, no, no], Other),
        (&[no, no, yes, yes], Same),
    ];
    for (answers, expected) in cases {
        let members = (0..=answers.len() as u64).map(NodeId);
        let (mut comparison, _) = Comparison::new(NodeId(0), members);
        for answer in answers {
            if comparison.is_open() {
                comparison.on_answer(*answer);
            }
        }
        assert_eq!(comparison.likeness(), expected, "{answers:?}");
    }
}

#[test]
fn silence_ends_a_comparison_unless_the_caller_still_needs_agreement() {
    // The answers so far, whether the caller needs agreement, and whether it goes on waiting.
    let cases: [(&[Option<bool>], bool, bool); 6] = [
        (&[], true, true),
        (&[None], true, true),
        (&[Some(false)], true, true),
        (&[Some(true)], true, false),
        (&[], false, false),
        (&[Some(false)], false, false),
    ];
    for (answers, needs_agreement, waits) in cases {
        let (mut comparison, _) = Comparison::new(NodeId(0), (0..5).map(NodeId));
        answers.iter().for_each(|answer| comparison.on_answer(*answer));
        comparison.on_silence(needs_agreement);
        assert_eq!(comparison.is_open(), waits, "{answers:?}, {needs_agreement}");
    }
}
