//! Readers take turns: tails, replays, and wide, slow and stalled readers on a node whose link and memory are scarce.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use ringwood_core::client::Isolation;
use ringwood_core::frame::Lane;
use ringwood_core::frame::client::{Fetch, FetchReply};
use ringwood_core::frame::code::{FetchOutcome, ReadMode};
use ringwood_core::frame::extension::Received;
use ringwood_core::frame::greeting::Hello;
use ringwood_core::frame::message::{Body, Message};
use ringwood_core::frame::version;
use ringwood_core::id::ConnectionId;
use ringwood_core::log::block::blocks;
use ringwood_core::shard::{Effect, Input};

use super::rebuild::{LOG, cold};
use crate::support::wire::{assemble, encode, record};
use crate::support::{Bench, CLUSTER};

const OLD: u32 = 1;
const LIVE: u32 = 2;
const OLD_COUNT: u64 = 300;
const FETCH_SIZE: usize = 128 << 10;
const CONNECTION_ROOM: usize = 512 << 10;
const NODE_ROOM: usize = 1600 << 10;
/// The bytes that the node sends in a turn of 1 ms, and those that the slow reader takes.
const NODE_RATE: usize = 128 << 10;
const SLOW_RATE: usize = 2 << 10;
const TURN_COUNT: u64 = 1200;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Tail,
    /// A replay with a connection of its own.
    Alone,
    /// One of many replays on a connection.
    Crowded,
    /// A replay with eight fetches in flight.
    Wide,
    Slow,
    Stalled,
}

struct Reader {
    kind: Kind,
    connection: u64,
    size: usize,
    /// The turn of its last records, and its longest wait for records.
    served_at: u64,
    wait_max: u64,
}

struct Host {
    bench: Bench,
    readers: Vec<Reader>,
    /// Each fetch's reader and offset, by request id.
    fetches: Vec<(usize, u64)>,
    /// The unsent replies, oldest first: the connection, the unsent bytes and the frame.
    unsent: VecDeque<(u64, usize, Bytes)>,
    /// The turn in which each record of the live log was appended.
    appended_at: Vec<u64>,
    random: u64,
}

impl Host {
    fn below(&mut self, bound: u64) -> u64 {
        let product = self.random.wrapping_mul(6_364_136_223_846_793_005);
        self.random = product.wrapping_add(1);
        (self.random >> 33) % bound
    }

    fn add(&mut self, kind: Kind, connection: u64) {
        if self.readers.iter().all(|it| it.connection != connection) {
            let hello = Hello {
                cluster: CLUSTER.0.to_le_bytes(),
                lane: Lane::Client.code(),
                version_min: version::CURRENT,
                version_max: version::CURRENT,
                ..Hello::default()
            };
            self.bench.send(ConnectionId(connection), &hello, &[]);
            self.bench.turn();
        }
        self.readers.push(Reader { kind, connection, size: 0, served_at: 0, wait_max: 0 });
    }

    fn fetch(&mut self, reader: usize, from: u64) {
        let it = &self.readers[reader];
        let fetch = Fetch {
            request: self.fetches.len() as u64,
            from,
            group: if it.kind == Kind::Tail { LIVE } else { OLD },
            size_max: FETCH_SIZE as u32,
            wait_us: if it.kind == Kind::Tail { 1_000_000 } else { 0 },
            mode: ReadMode::Committed.code(),
        };
        let mut frame = encode(&fetch, &[]).to_vec();
        Isolation::None.write(reader as u16, &mut frame);
        self.bench.inbox.push((ConnectionId(it.connection), frame.into()));
        self.fetches.push((reader, from));
    }

    /// Replays read at random offsets, far from the end.
    fn replay(&mut self, reader: usize) {
        let from = self.below(OLD_COUNT - 100);
        self.fetch(reader, from);
    }

    fn receive(&mut self, turn: u64, frame: Bytes) {
        let mut assembler = assemble(frame);
        let Some(Received::Frame(frame)) = assembler.next().unwrap() else {
            return;
        };
        let Message::FetchReply(reply) = frame.message().unwrap() else {
            return;
        };
        let reply = FetchReply::owned(reply).unwrap();
        assert_eq!(reply.outcome, FetchOutcome::Ok.code());
        let (reader, from) = self.fetches[reply.request as usize];
        let (it, payload) = (&mut self.readers[reader], frame.payload().contiguous());
        it.size += payload.len();
        if it.kind == Kind::Tail {
            let last = blocks(&payload).last().unwrap().unwrap();
            it.wait_max = it.wait_max.max(turn - self.appended_at[from as usize]);
            self.fetch(reader, last.header().next_offset().0);
        } else {
            (it.wait_max, it.served_at) = (it.wait_max.max(turn - it.served_at), turn);
            self.replay(reader);
        }
    }

    fn report_room(&mut self) {
        let mut queued = BTreeMap::from_iter(self.readers.iter().map(|it| (it.connection, 0)));
        for (connection, size, _) in &self.unsent {
            *queued.get_mut(connection).unwrap() += size;
        }
        let total: usize = queued.values().sum();
        assert!(total <= NODE_ROOM + 2 * FETCH_SIZE, "{queued:?}");
        self.bench.step(Input::ReplyRoom(None, NODE_ROOM.saturating_sub(total)));
        for (connection, size) in queued {
            assert!(size <= CONNECTION_ROOM + 2 * FETCH_SIZE, "{connection}");
            let room = CONNECTION_ROOM.saturating_sub(size);
            self.bench.step(Input::ReplyRoom(Some(ConnectionId(connection)), room));
        }
    }

    fn turn(&mut self, turn: u64) {
        if self.below(10) == 0 {
            let (sequence, size) = (self.appended_at.len() as u64, self.below(20_000));
            self.bench.send_append(LIVE, (9, 1), sequence, &record(size as usize, 1));
            self.appended_at.push(turn);
        }
        self.report_room();
        self.bench.turn();
        for (ConnectionId(connection), frames) in std::mem::take(&mut self.bench.replies) {
            let frames = frames.into_iter().filter(|_| connection >= 1000);
            self.unsent.extend(frames.map(|it| (connection, it.len(), it)));
        }
        // Connections share the link equally.
        let mut left = NODE_RATE;
        for pass in 0..NODE_RATE / SLOW_RATE / 2 {
            let mut rates = BTreeMap::from_iter(self.readers.iter().map(|it| match it.kind {
                Kind::Slow if pass == 0 => (it.connection, SLOW_RATE),
                Kind::Slow | Kind::Stalled => (it.connection, 0),
                _ => (it.connection, 2 * SLOW_RATE),
            }));
            for (connection, size, _) in &mut self.unsent {
                let rate = rates.get_mut(connection).unwrap();
                let sent = left.min(*rate).min(*size);
                (left, *rate, *size) = (left - sent, *rate - sent, *size - sent);
            }
        }
        let (sent, unsent) = self.unsent.drain(..).partition(|it| it.1 == 0);
        self.unsent = unsent;
        for (.., frame) in sent {
            self.receive(turn, frame);
        }
    }
}

fn run(seed: u64) -> Vec<Reader> {
    let mut bench = Bench::new();
    // With the smaller cache, most replays need the disk.
    bench.set_read_cache_size([64 << 20, 2 << 20][seed as usize % 2]);
    bench.fill(OLD, 0..OLD_COUNT, 30_000);
    let mut host = Host {
        bench,
        readers: Vec::new(),
        fetches: Vec::new(),
        unsent: VecDeque::new(),
        appended_at: Vec::new(),
        random: seed,
    };
    (0..16 + host.below(16)).for_each(|_| host.add(Kind::Crowded, 1000));
    (0..4 + host.below(6)).for_each(|at| host.add(Kind::Alone, 1010 + at));
    host.add(Kind::Tail, 1000);
    for (kind, connection) in
        [Kind::Tail, Kind::Wide, Kind::Slow, Kind::Stalled].into_iter().zip(1001..)
    {
        host.add(kind, connection);
    }
    for reader in 0..host.readers.len() {
        match host.readers[reader].kind {
            Kind::Tail => host.fetch(reader, 0),
            Kind::Wide => (0..8).for_each(|_| host.replay(reader)),
            Kind::Stalled => (0..32).for_each(|_| host.replay(reader)),
            _ => host.replay(reader),
        }
    }
    (0..TURN_COUNT).for_each(|turn| host.turn(turn));
    let counters = host.bench.observe().counters;
    let received: usize = host.readers.iter().map(|it| it.size).sum();
    let unsent: usize = host.unsent.iter().map(|it| it.2.len()).sum();
    assert!(counters.read_bytes <= (received + unsent) as u64);
    // The link stays busy, and only the stalled reader's fetches are put off.
    assert!(received > NODE_RATE * TURN_COUNT as usize * 9 / 10);
    assert!((1..32).contains(&counters.read_retries), "{counters:?}");
    host.readers
}

#[test]
fn each_reader_waits_a_bounded_time_and_equal_ones_get_equal_shares() {
    for seed in 0..4 {
        let readers = run(seed);
        for it in &readers {
            let (kind, wait) = (it.kind, it.wait_max);
            let (bound, since) = match kind {
                // The first waits for the replies that its connection has queued.
                Kind::Tail if it.connection == 1000 => (90, 0),
                Kind::Tail => (10, 0),
                Kind::Alone | Kind::Wide => (30, TURN_COUNT - it.served_at),
                Kind::Crowded | Kind::Slow => (300, TURN_COUNT - it.served_at),
                Kind::Stalled => continue,
            };
            assert!(
                it.size > 0 && wait.max(since) <= bound,
                "seed {seed}: {kind:?} waited {wait} ms"
            );
        }
        for kinds in [&[Kind::Crowded][..], &[Kind::Alone, Kind::Wide]] {
            let equals = readers.iter().filter(|it| kinds.contains(&it.kind));
            let sizes = Vec::from_iter(equals.map(|it| it.size));
            let (least, most) = (sizes.iter().min().unwrap(), sizes.iter().max().unwrap());
            assert!(10 * least >= 7 * most, "seed {seed}: {kinds:?} got {sizes:?}");
        }
    }
}

#[test]
fn a_hung_disk_holds_up_no_read_at_the_end_and_does_not_count_as_load() {
    let (mut bench, count) = cold();
    bench.fill(LOG, count..count + 1, 100);
    bench.delay(|effect| matches!(effect, Effect::Load { .. }));
    // Only the first delay tells clients that the node is making progress.
    for expected in [1, 5000] {
        (0..20).for_each(|_| _ = bench.send_fetch(LOG, 0, ReadMode::Committed, 0));
        let at_end = bench.send_fetch(LOG, count, ReadMode::Committed, 0);
        bench.turn();
        assert!(!bench.client.fetches[&at_end].1.is_empty());
        bench.turns(900);
        let reply = bench.client.last_fetch;
        assert_eq!((reply.outcome, reply.retry_after_us), (FetchOutcome::Busy.code(), expected));
        bench.turns(1000);
    }
}

#[test]
fn the_rounds_of_a_slow_joint_read_count_as_progress() {
    let (mut bench, _) = cold();
    bench.delay(|effect| matches!(effect, Effect::Load { .. }));
    for _ in 0..3 {
        bench.step(Input::SpansRead(&[vec![0; 4096].into()], &[]));
        (0..20).for_each(|_| _ = bench.send_fetch(LOG, 0, ReadMode::Committed, 0));
        bench.turns(900);
        let reply = bench.client.last_fetch;
        assert_eq!((reply.outcome, reply.retry_after_us), (FetchOutcome::Busy.code(), 1));
    }
}
