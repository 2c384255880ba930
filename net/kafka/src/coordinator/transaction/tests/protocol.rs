//! Single requests, limits and expiry.

use std::time::Duration;

use ringwood_core::clocks::TimeBounds;

use ringwood_core::limits::{RECORD_SIZE_MAX, TRANSACTION_COUNT_MAX};

use super::super::state::EPOCH_MAX;
use super::super::table::{IDLE_LIFETIME, IDLE_LIFETIME_MIN, LATE};
use super::*;
use crate::coordinator::quota::GROUP_STATE_MAX;

/// A coordinator whose partitions answer at once.
struct Rig {
    groups: Groups,
    log: Vec<Vec<u8>>,
    now: Millis,
    began: Instant,
    connection: u64,
}

impl Rig {
    fn new() -> Self {
        Self {
            groups: Groups::default(),
            log: Vec::new(),
            now: 1 << 40,
            began: Instant::now(),
            connection: 1,
        }
    }

    fn write(&mut self) {
        let Groups { backlog, by_name, .. } = &mut self.groups;
        while !backlog.is_empty() {
            let batch = backlog.take_batch(by_name);
            assert!(batch.iter().all(|it| it.len() <= RECORD_SIZE_MAX));
            self.log.extend(batch);
        }
        let count = backlog.taken_count();
        self.groups.on_durable(count, Instant::now());
    }

    fn settle(&mut self) {
        self.write();
        for step in std::mem::take(&mut self.groups.transactions.steps) {
            self.groups.on_step(&step, true, Instant::now());
        }
        self.write();
    }

    fn run<T>(
        &mut self,
        request: impl Fn(&mut Groups, Millis) -> Result<T, Code>,
    ) -> Result<T, Code> {
        let mut result = request(&mut self.groups, self.now);
        self.settle();
        if let Err(WAIT) = result {
            result = request(&mut self.groups, self.now);
            self.settle();
        }
        result
    }

    fn init(&mut self, id: &str, expected: Option<&Sender>) -> Result<Sender, Code> {
        let init = init(expected.map(|it| it.producer), self.log.len() as i64);
        let producer = self.run(|it, now| it.init_producer(id, &init, now))?;
        let id = id.into();
        Ok(Sender { id, producer })
    }

    fn add(&mut self, sender: &Sender, count: usize) -> Result<(), Code> {
        let (logs, connection) = ((0..count as u32).map(GroupId).collect(), self.connection);
        self.run(|it, now| it.add_to_transaction(sender, Some(connection), &logs, now))
    }

    fn add_offsets(
        &mut self,
        sender: &Sender,
        commits: &BTreeMap<Partition, Committed>,
    ) -> Result<(), Code> {
        self.run(|it, now| it.add_transaction_offsets(sender, &outsider("g"), commits, now))
    }

    fn end(&mut self, sender: &Sender, commits: bool) -> Result<(), Code> {
        let connection = self.connection;
        self.run(|it, now| it.end_transaction(sender, connection, commits, now))
    }

    /// EndTxn 5.
    fn renew(&mut self, sender: &Sender, commits: bool) -> Result<Sender, Code> {
        let renewal = renewal(self.log.len() as i64);
        let producer = self.run(|it, now| it.end_and_renew(sender, commits, renewal, now))?;
        let id = sender.id.clone();
        Ok(Sender { id, producer })
    }

    /// A producer with an open transaction.
    fn begin(&mut self, id: &str) -> Sender {
        let sender = self.init(id, None).unwrap();
        self.add(&sender, 2).unwrap();
        sender
    }

    fn at_last_epoch(&mut self, id: &str) -> Sender {
        let mut sender = self.init(id, None).unwrap();
        let mut it = self.groups.transactions.get(id).unwrap().into_owned();
        (it.producer.epoch, sender.producer.epoch) = (EPOCH_MAX, EPOCH_MAX);
        self.groups.restore_transaction(id, Some(it));
        sender
    }

    fn pass(&mut self, time: Millis) {
        self.now += time;
        self.check_ages(self.now, self.now, 0);
    }

    fn check_ages(&mut self, earliest: Millis, latest: Millis, uptime: u64) {
        let dates = TimeBounds::confirmed(earliest as u64, latest as u64);
        self.groups.expire_transactions(dates, self.began + Duration::from_millis(uptime));
        self.groups.sweep_transactions(dates);
        self.settle();
    }

    fn state(&self, id: &str) -> Option<State> {
        Some(load(&self.log).transactions.get(id)?.state)
    }
}

#[test]
fn a_replaced_producer_learns_of_its_commit_and_can_do_nothing_else() {
    let mut rig = Rig::new();
    let old = rig.begin("a");
    rig.end(&old, true).unwrap();
    rig.begin("a");
    rig.groups = load(&rig.log);
    assert_eq!(rig.end(&old, true), Ok(()));
    assert_eq!(rig.end(&old, false), Err(Code::ProducerFenced));
    assert_eq!(rig.add(&old, 1), Err(Code::ProducerFenced));
    assert_eq!(rig.init("a", Some(&old)).err(), Some(Code::ProducerFenced));
    assert_eq!(rig.state("a"), Some(State::Ongoing));
}

#[test]
fn the_last_epoch_is_followed_by_a_new_producer_id_also_on_a_retry() {
    let mut rig = Rig::new();
    let old = rig.at_last_epoch("a");
    rig.add(&old, 1).unwrap();
    let new = rig.init("a", Some(&old)).unwrap().producer;
    assert!(new.id != old.producer.id && new.epoch == 0);
    rig.groups = load(&rig.log);
    assert_eq!(rig.init("a", Some(&old)).unwrap().producer, new);
    assert_eq!(rig.add(&old, 1), Err(Code::InvalidProducerIdMapping));
}

#[test]
fn a_transaction_in_the_last_epoch_ends_under_its_own_producer_id_also_after_a_takeover() {
    let mut rig = Rig::new();
    let old = rig.at_last_epoch("a");
    rig.add(&old, 1).unwrap();
    let new = rig.groups.end_and_renew(&old, true, renewal(77), rig.now);
    assert_eq!(new, Ok(Producer { id: 77, epoch: 0 }));
    rig.write();
    rig.groups = load(&rig.log);
    let steps = rig.groups.transactions.steps.iter();
    let steps = Vec::from_iter(steps.map(|it| (it.kind, it.producer)));
    assert_eq!(steps, [(TransactionStep::Commit, old.producer)]);
    for _ in 0..2 {
        assert_eq!(rig.renew(&old, true).map(|it| it.producer), new);
    }
    assert_eq!(rig.add(&old, 1), Err(Code::InvalidProducerIdMapping));
}

#[test]
fn an_abort_lets_a_producer_go_on_after_a_timeout_but_not_after_a_replacement_or_a_restore() {
    let mut rig = Rig::new();
    let slow = rig.begin("a");
    rig.pass(Millis::from(TIMEOUT));
    assert_eq!(rig.renew(&slow, true).err(), Some(Code::ProducerFenced));
    let next = rig.renew(&slow, false).unwrap();
    assert_eq!(rig.add(&slow, 1), Err(Code::ProducerFenced));
    rig.add(&next, 1).unwrap();

    let unused = rig.renew(&next, true).unwrap();
    let replacement = rig.begin("a");
    assert_eq!(rig.renew(&next, true).unwrap().producer, next.producer);
    assert_eq!(rig.renew(&unused, false).err(), Some(Code::ProducerFenced));

    rig.groups.retire_producers(1);
    let restored = Renewal { new_id: 9, origin: 1 };
    let result = rig.run(|it, now| it.end_and_renew(&replacement, false, restored, now));
    assert_eq!(result, Err(Code::ProducerFenced));
}

#[test]
fn the_offset_that_was_sent_last_stands_whenever_its_transaction_ends() {
    for seed in 0..200 {
        let (mut rig, mut random) = (Rig::new(), fastrand::Rng::with_seed(seed));
        let senders = ["a", "b", "c"].map(|id| rig.begin(id));
        // Each step sends its own number, so the highest committed one stands.
        let (mut pending, mut expected) = ([None; 3], None);
        for number in 1..60 {
            let (at, now) = (random.usize(..3), Instant::now());
            match random.u8(..10) {
                0..3 => {
                    rig.add_offsets(&senders[at], &commits(number)).unwrap();
                    pending[at] = Some(number);
                }
                3..6 => {
                    let is_commit = random.u8(..4) > 0;
                    rig.end(&senders[at], is_commit).unwrap();
                    rig.add(&senders[at], 1).unwrap();
                    expected = expected.max(pending[at].take().filter(|_| is_commit));
                }
                6 => {
                    let result = rig.groups.commit(&None, &outsider("g"), commits(number), now);
                    expected = result.ok().and(Some(number));
                }
                7 => {
                    let deleted = match random.bool() {
                        true => rig.groups.delete("g", now),
                        false => rig.groups.delete_offsets("g", &[input()], now).map(drop),
                    };
                    if deleted.is_ok() {
                        (pending, expected) = ([None; 3], None);
                    }
                }
                _ => rig.groups = load(&rig.log),
            }
            rig.settle();
            let stored = rig.groups.offsets("g").and_then(|it| it.all().get(&input()));
            assert_eq!(stored.map(|it| it.offset), expected, "seed {seed}");
        }
    }
}

#[test]
fn an_offset_that_release_0_1_2_received_takes_effect() {
    let mut rig = Rig::new();
    let sender = rig.begin("a");
    rig.add_offsets(&sender, &commits(1)).unwrap();
    rig.end(&sender, true).unwrap();
    rig.add(&sender, 1).unwrap();
    rig.add_offsets(&sender, &commits(2)).unwrap();
    let record = String::from_utf8(rig.log.pop().unwrap()).unwrap();
    let (before, after) = record.split_once(r#","order":2"#).unwrap();
    rig.log.push([before, after].concat().into());
    rig.groups = load(&rig.log);
    rig.end(&sender, true).unwrap();
    assert_eq!(stable_offset(&rig.groups, "g"), Ok(2));
}

#[test]
fn a_timeout_survives_a_takeover_and_a_clock_that_was_ahead() {
    for skew in [0, -IDLE_LIFETIME] {
        let mut rig = Rig::new();
        let sender = rig.begin("a");
        rig.pass(skew);
        rig.pass(Millis::from(TIMEOUT) - 1);
        assert_eq!(rig.state("a"), Some(State::Ongoing));
        if skew == 0 {
            rig.groups = load(&rig.log);
        }
        rig.pass(1);
        assert_eq!(rig.state("a"), Some(State::CompleteAbort));
        assert_eq!(rig.add(&sender, 1), Err(Code::ProducerFenced));
        assert_eq!(rig.init("a", Some(&sender)).unwrap().producer.epoch, 1);
    }
}

#[test]
fn a_request_from_an_older_connection_does_not_end_the_next_transaction() {
    let mut rig = Rig::new();
    let sender = rig.begin("a");
    rig.connection = 2;
    rig.end(&sender, true).unwrap();
    rig.add(&sender, 1).unwrap();
    rig.connection = 1;
    assert_eq!(rig.end(&sender, true), Err(LATE));
    assert_eq!(rig.state("a"), Some(State::Ongoing));
}

#[test]
fn a_transaction_fits_one_record_and_all_share_a_limit_on_partitions() {
    let mut rig = Rig::new();
    let [a, b] = ["a", "b"].map(|id| rig.begin(id));
    let mut large = commits(1).remove(&input()).unwrap();
    large.metadata = "m".repeat(4096);
    let large = (0..300).map(|index| (Partition::new("t", index), large.clone()));
    let refused = rig.add_offsets(&a, &large.collect());
    assert_eq!(refused, Err(Code::InvalidCommitOffsetSize));
    assert_eq!(stable_offset(&rig.groups, "g"), Ok(0));

    rig.add(&a, TRANSACTION_COUNT_MAX - 2).unwrap();
    assert_eq!(rig.add(&b, 3), Err(WAIT));
    rig.end(&a, false).unwrap();
    assert_eq!(rig.add(&b, 3), Ok(()));
}

#[test]
fn idle_ids_expire_and_do_so_sooner_when_memory_is_short() {
    let mut rig = Rig::new();
    let old = rig.init("old", None).unwrap();
    rig.pass(IDLE_LIFETIME - 1);
    assert_eq!(rig.state("old"), Some(State::Empty));
    rig.pass(1);
    assert_eq!((rig.state("old"), rig.groups.transactions.usage.total()), (None, 0));
    assert_eq!(rig.add(&old, 1), Err(Code::InvalidProducerIdMapping));

    let open = rig.begin("open");
    rig.add_offsets(&open, &commits(7)).unwrap();
    rig.groups.usage.adjust(&None, 0, GROUP_STATE_MAX);
    let refused = rig.add_offsets(&open, &commits(8));
    assert_eq!(refused, Err(Code::InvalidCommitOffsetSize));
    assert!(rig.init("apart", None).is_ok());
    rig.groups.transactions.usage.adjust(&None, 0, GROUP_STATE_MAX);
    assert_eq!(rig.init("new", None).err(), Some(Code::PolicyViolation));
    rig.groups.transactions.usage.limit = 0;
    assert_eq!(rig.add(&open, 3), Err(Code::PolicyViolation));
    // An end needs no memory.
    assert_eq!(rig.end(&open, true), Ok(()));
    assert_eq!(stable_offset(&load(&rig.log), "g"), Ok(7));
    rig.pass(IDLE_LIFETIME_MIN);
    assert_eq!(rig.state("open"), None);
}

#[test]
fn a_forgotten_id_does_not_let_a_replaced_producer_start_again() {
    let mut rig = Rig::new();
    let [old, _] = [(); 2].map(|()| rig.init("a", None).unwrap());
    rig.pass(IDLE_LIFETIME);
    assert_eq!(rig.state("a"), None);
    assert_eq!(rig.add(&old, 1), Err(Code::InvalidProducerIdMapping));
    assert_eq!(rig.init("a", Some(&old)).err(), Some(Code::ProducerFenced));
    rig.init("a", None).unwrap();
    assert_eq!(rig.init("a", Some(&old)).err(), Some(Code::ProducerFenced));
}

#[test]
fn a_new_id_for_each_transaction_displaces_neither_a_reused_id_nor_a_group() {
    let mut rig = Rig::new();
    rig.groups.transactions.usage.limit = 1 << 20;
    let steady = rig.begin("steady");
    rig.end(&steady, true).unwrap();
    rig.add(&steady, 1).and(rig.end(&steady, true)).unwrap();
    // Within an hour, these take half of the memory.
    for number in 0..12_000 {
        let sender = rig.begin(&format!("orders-enrichment-sink-{number}"));
        rig.end(&sender, true).unwrap();
        if number % 100 == 0 {
            rig.pass(IDLE_LIFETIME_MIN / 32);
        }
    }
    assert!(rig.groups.transactions.count() < 5000 && rig.groups.size() == 0);
    assert_eq!(rig.add(&steady, 1), Ok(()));
}

#[test]
fn existing_ids_go_on_after_their_memory_is_lowered() {
    let mut rig = Rig::new();
    let steady = rig.begin("steady");
    rig.end(&steady, true).unwrap();
    let usage = &mut rig.groups.transactions.usage;
    usage.adjust(&None, 0, 2 << 20);
    usage.limit = 1 << 20;
    assert_eq!(rig.init("new", None).err(), Some(Code::PolicyViolation));
    assert_eq!(rig.add(&steady, 1).and(rig.end(&steady, true)), Ok(()));
}

#[test]
fn a_user_has_room_for_the_ids_of_64_tasks_with_a_checkpoint_each_second() {
    let (mut rig, mut init) = (Rig::new(), init(None, 1));
    init.owner = Some("flink".into());
    let id = "orders-enrichment-sink-63-3599";
    rig.run(|it, now| it.init_producer(id, &init, now)).unwrap();
    let usage = &mut rig.groups.transactions.usage;
    usage.adjust(&init.owner, 0, 64 * 3600 * usage.total());
    assert!(!usage.exceeds(&init.owner, 6));
}

#[test]
fn a_clock_that_is_ahead_neither_hastens_nor_prevents_timeouts() {
    let mut rig = Rig::new();
    let (right, wrong) = (rig.now, rig.now + 100 * IDLE_LIFETIME);
    rig.init("idle", None).unwrap();
    rig.begin("open");
    let timeout = rig.groups.transactions.get("open").unwrap().timeout as u64;
    for (uptime, state) in
        [(0, State::Ongoing), (timeout - 1, State::Ongoing), (timeout, State::CompleteAbort)]
    {
        rig.check_ages(right, wrong, uptime);
        assert_eq!((rig.state("idle"), rig.state("open")), (Some(State::Empty), Some(state)));
    }
    // The clocks agree again.
    rig.pass(0);
    rig.groups = load(&rig.log);
    rig.pass(IDLE_LIFETIME);
    assert_eq!(rig.groups.transactions.count(), 0);
}
