//! Consumers of all habits under seeded appends, transactions, cleaning, trims, new leaders and late news.

use std::collections::BTreeMap;
use std::panic::catch_unwind;
use std::time::Duration;

use ringwood_core::bugs::{Bug, inject};
use ringwood_core::client::Isolation;

use super::check;
use super::world::{Counts, Phase, Sending, World, isolation_of};
use crate::api::fetch::planner::Event;
use crate::api::fetch::reply::Shed;
use crate::wire::Code;
use crate::wire::fetch::Bounds;
use crate::wire::request::{Fetch, Position, TopicRef};

const LOG_COUNT: usize = 5;
const STEP_COUNT: usize = 6_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Habit {
    /// It asks again at once.
    Tails,
    /// It goes back to the start whenever it reaches an end.
    Replays,
    /// It moves to any offset, also to a wrong one, and changes its partitions and its isolation.
    Seeks,
    /// It reads a few bytes at a time.
    Slow,
    /// It stops for long, in a reply or between requests.
    Stalls,
}

/// The client's side of a connection.
struct Client {
    habit: Habit,
    /// The settings of its requests.
    template: Fetch,
    partition_size_max: usize,
    positions: BTreeMap<i32, Position>,
    /// What its session has. The epoch is -1 if it uses no sessions.
    sent: BTreeMap<i32, Position>,
    epoch: i32,
    /// The bounds that it has last been told.
    bounds: BTreeMap<i32, Bounds>,
    stalled_steps: usize,
}

impl Client {
    fn new(world: &mut World, habit: Habit) -> Self {
        let rng = &mut world.rng;
        let mut size = || [0, 1, 300, 3_000, 1 << 20, 50 << 20][rng.usize(..6)];
        let size_max = size().max(size());
        let partition_size_max = size();
        let template = Fetch {
            wait: Duration::from_millis([0, 20, 20, 900][rng.usize(..4)]),
            size_min: [0, 1, 1, 1, 2_000][rng.usize(..5)],
            size_max,
            is_committed_only: rng.bool(),
            ..Fetch::default()
        };
        let mut client = Self {
            habit,
            template,
            partition_size_max,
            positions: BTreeMap::new(),
            sent: BTreeMap::new(),
            epoch: if rng.bool() { 0 } else { -1 },
            bounds: BTreeMap::new(),
            stalled_steps: 0,
        };
        (0..LOG_COUNT as i32).for_each(|index| client.seek(index, 0));
        client
    }

    fn seek(&mut self, index: i32, offset: i64) {
        let size_max =
            if index == 2 { self.partition_size_max / 3_000 } else { self.partition_size_max };
        self.positions
            .insert(index, Position { leader_epoch: -1, offset, fetched_epoch: -1, size_max });
    }

    fn wander(&mut self, world: &mut World) {
        let index = world.rng.i32(0..LOG_COUNT as i32);
        let offsets = world.logs[index as usize].offsets();
        let offset = self.positions.get(&index).map_or(0, |position| position.offset);
        match (self.habit, world.rng.u8(..12)) {
            (Habit::Replays, _) if offset.cast_unsigned() >= offsets.stable_end => {
                self.seek(index, offsets.first.unwrap().cast_signed());
            }
            (Habit::Seeks, 0) => self.seek(index, world.rng.i64(-1..offsets.end.cast_signed() + 3)),
            (Habit::Seeks, 1..4) => self.seek(index, offset - world.rng.i64(1..12)),
            (Habit::Seeks, 4..6) => self.seek(index, offsets.end.cast_signed()),
            (Habit::Seeks, 6) if self.positions.len() > 1 => _ = self.positions.remove(&index),
            (Habit::Seeks, 7) => self.template.is_committed_only ^= world.rng.u8(..4) == 0,
            _ => {}
        }
    }

    fn ask(&mut self, world: &mut World, at: usize) {
        let topic = TopicRef::Name("t".into());
        let mut named = Vec::from_iter(self.positions.iter().map(|(index, it)| (*index, *it)));
        world.rng.shuffle(&mut named);
        let mut request =
            Fetch { session_id: 7, session_epoch: self.epoch, ..self.template.clone() };
        if self.epoch > 0 {
            named.retain(|(index, position)| self.sent.get(index) != Some(position));
            let gone =
                self.sent.keys().copied().filter(|index| !self.positions.contains_key(index));
            request.forgotten = vec![(topic.clone(), gone.collect())];
        }
        self.bounds.retain(|index, _| self.positions.contains_key(index));
        request.topics = vec![(topic, named)];
        self.sent.clone_from(&self.positions);
        self.epoch += i32::from(self.epoch >= 0);
        world.ask(at, request, &self.positions);
    }

    fn on_response(&mut self, world: &mut World, at: usize, sending: &Sending) {
        let received = check::records(world, at, sending);
        for (partition, (index, offsets)) in sending.response.partitions.iter().zip(received) {
            self.bounds.remove(&index);
            self.bounds.extend(partition.bounds.map(|bounds| (index, bounds)));
            if let Some(last) = offsets.last() {
                self.seek(index, last.cast_signed() + 1);
            } else if partition.error == Some(Code::OffsetOutOfRange) {
                self.seek(index, world.logs[index as usize].offsets().first.unwrap().cast_signed());
            }
        }
        // A partition that an incremental response leaves out still has the bounds that it was last given.
        for (index, (_, oldest)) in &world.consumers[at].asked.as_ref().unwrap().positions {
            let is_listed = sending.response.partitions.iter().any(|it| it.index == *index);
            let states = &world.logs[*index as usize].history[*oldest..];
            let is_true = |told: &Bounds| {
                states.iter().any(|it| it.end == told.end)
                    && states.iter().any(|it| it.stable_end == told.stable_end)
                    && states.iter().any(|it| told.start.is_none() || it.first == told.start)
            };
            let told = self.bounds.get(index);
            assert!(
                is_listed || told.is_some_and(is_true),
                "news is left out: {told:?} is none of {states:?}"
            );
        }
    }

    fn step(&mut self, world: &mut World, at: usize, is_calm: bool) {
        if self.stalled_steps > 0 && !is_calm {
            self.stalled_steps -= 1;
            return;
        }
        let stalls = self.habit == Habit::Stalls && !is_calm && world.rng.u8(..6) == 0;
        match world.consumers[at].phase {
            Phase::Between | Phase::Sending(_) if stalls => {
                self.stalled_steps = world.rng.usize(..40);
                world.shed(at, Shed::All);
                world.consumers[at].planner.on(world.now, Event::Idle);
            }
            Phase::Between => {
                if !is_calm {
                    self.wander(world);
                }
                self.ask(world, at);
            }
            Phase::Planning | Phase::Reading(_) => {
                if world.plan(at).is_some() && !is_calm && world.rng.u8(..20) == 0 {
                    world.consumers[at].planner.on(world.now, Event::MemoryWanted);
                }
            }
            Phase::Sending(_) => {
                let mut size = 1 << 30;
                if matches!(self.habit, Habit::Slow | Habit::Stalls) && !is_calm {
                    size = world.rng.usize(1..3_000);
                    let step =
                        [Shed::Slices, Shed::Cheap, Shed::Later, Shed::All][world.rng.usize(..4)];
                    world.shed(at, step);
                }
                match world.receive(at, size) {
                    Ok(Some(sending)) => self.on_response(world, at, &sending),
                    Ok(None) => {}
                    Err(()) => {
                        let is_prompt = !matches!(self.habit, Habit::Slow | Habit::Stalls);
                        assert!(!is_prompt || is_calm, "a consumer that reads promptly is cut off");
                        world.consumers[at] = world.connect();
                        self.epoch = self.epoch.min(0);
                    }
                }
            }
        }
    }

    fn is_at_end(&self, world: &World) -> bool {
        let isolation: Isolation = isolation_of(&self.template);
        self.positions.iter().all(|(index, position)| {
            let end = world.logs[*index as usize].offsets().readable_end(isolation);
            position.offset == end.cast_signed()
        })
    }
}

fn disturb(world: &mut World, record_size_max: usize) {
    let index = world.rng.usize(..LOG_COUNT);
    let log = &mut world.logs[index];
    match world.rng.u32(..1_000) {
        0..30 => log.append(&mut world.rng, record_size_max),
        30..40 => log.transact(world.rng.bool()),
        40..42 => log.trim(&mut world.rng),
        42..48 if index < 2 => log.clean(&mut world.rng),
        48..52 => world.elect(index),
        _ => {}
    }
    let size = [0, 2_000, 1 << 20, 1 << 20][world.rng.usize(..4)];
    world.send_news(size);
    world.deliver_news(|rng| rng.u8(..4) > 0);
}

fn play(seed: u64) -> Counts {
    let records_size = [20_000, 64 << 20, 64 << 20][seed as usize % 3];
    let pages_size = [0, 10_000, 24 << 20, 24 << 20][seed as usize % 4];
    let mut world = World::new(seed, LOG_COUNT, records_size, pages_size);
    world.pending_odds = [0, 0, 0, 0, 30][seed as usize % 5];
    for log in &mut world.logs {
        log.has_racing_cleaner = seed % 6 == 2;
    }
    let record_size_max = [20, 200, 1_500][world.rng.usize(..3)];
    let habits = [
        Habit::Tails,
        Habit::Tails,
        Habit::Replays,
        Habit::Seeks,
        Habit::Seeks,
        Habit::Slow,
        Habit::Stalls,
    ];
    let mut clients = habits.map(|habit| Client::new(&mut world, habit));
    world.consumers = Vec::from_iter(habits.iter().map(|_| world.connect()));
    for _ in 0..STEP_COUNT {
        world.now += Duration::from_millis(1);
        disturb(&mut world, record_size_max);
        let at = world.rng.usize(..clients.len());
        for _ in 0..world.rng.usize(1..4) {
            clients[at].step(&mut world, at, false);
        }
    }

    // Every consumer reaches every end.
    world.logs.iter_mut().for_each(|log| log.end_transaction());
    world.pending_odds = 0;
    for (at, client) in clients.iter_mut().enumerate() {
        world.shed(at, Shed::All);
        client.stalled_steps = 0;
    }
    for step in 0.. {
        if clients.iter().all(|client| client.is_at_end(&world)) {
            break;
        }
        assert!(step < 50_000, "a consumer is stuck");
        world.now += Duration::from_millis(10);
        world.send_news(1 << 20);
        world.deliver_news(|_| false);
        for (at, client) in clients.iter_mut().enumerate() {
            if !client.is_at_end(&world) {
                client.step(&mut world, at, true);
            }
        }
    }
    world.deliver_news(|_| false);
    world.consumers.clear();
    assert_eq!([world.records.used_size(), world.pages.used_size()], [0, 0], "memory is lost");
    world.counts
}

/// `KAFKA_FETCH_SEEDS` sets the number of runs, and `RINGWOOD_SEED` the first seed.
#[test]
fn every_response_matches_the_logs() {
    let count = std::env::var("KAFKA_FETCH_SEEDS").map_or(60, |it| it.parse().unwrap());
    let first: u64 = std::env::var("RINGWOOD_SEED").map_or(0, |it| it.parse().unwrap());
    let mut runs = Vec::new();
    // In the further seeds, older offsets of a partition arrive after newer ones.
    for seed in (first..first + count).chain([1_139, 1_927]) {
        println!("seed {seed}");
        runs.push(play(seed));
    }
    let situations: [fn(&Counts) -> u32; 7] = [
        |run| run.responses,
        |run| run.restored,
        |run| run.replanned,
        |run| run.changed,
        |run| run.out_of_range,
        |run| run.complete,
        |run| run.aborted,
    ];
    let totals = situations.map(|count| runs.iter().map(count).sum::<u32>());
    assert!(count < 10 || !totals.contains(&0), "{totals:?}");
}

#[test]
fn the_checks_catch_planted_bugs() {
    // `every_response_matches_the_logs` runs the same seeds without a bug.
    for bug in [
        Bug::FetchKeepsPagesAfterSeek,
        Bug::FetchIgnoresPosition,
        Bug::FetchReadsUncharged,
        Bug::FetchOffsetsGoBack,
        Bug::FetchSkipsBatch,
        Bug::FetchOmitsEarlierAbort,
        Bug::FetchPassesCleanedMarker,
    ] {
        inject(Some(bug));
        let is_caught = (0..60).any(|seed| catch_unwind(|| play(seed)).is_err());
        inject(None);
        assert!(is_caught, "{bug:?}");
    }
}
