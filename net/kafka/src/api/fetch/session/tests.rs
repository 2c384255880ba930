use ringwood_core::client::Isolation;
use ringwood_core::id::GroupId;

use super::*;

const COUNT: usize = 12;

/// A session on partitions of two topics. Each partition has a poll at its end.
struct World {
    session: Session,
    now: Instant,
    ends: [i64; COUNT],
    errors: [i16; COUNT],
    parked: Vec<(usize, Rc<Alarm>, usize)>,
    /// The partitions that the last request has read.
    read: Vec<usize>,
    size_min: usize,
    /// The partitions with records that fit in a response.
    room: usize,
}

fn topic(index: usize) -> TopicRef {
    TopicRef::Name(["even", "odd"][index % 2].into())
}

fn request(epoch: i32, moved: &[(usize, i64)], forgotten: &[usize]) -> Fetch {
    let position = |offset| Position { leader_epoch: -1, offset, fetched_epoch: -1, size_max: 1 };
    let moved = moved.iter().map(|&(at, offset)| (topic(at), vec![(at as i32, position(offset))]));
    Fetch {
        wait: Duration::from_millis(500),
        size_min: 1,
        session_epoch: epoch,
        topics: moved.collect(),
        forgotten: Vec::from_iter(forgotten.iter().map(|at| (topic(*at), vec![*at as i32]))),
        ..Fetch::default()
    }
}

impl World {
    fn new() -> Self {
        let all = Vec::from_iter((0..COUNT).map(|at| (at, 0)));
        let mut world = Self {
            session: Session::open(7, &request(0, &all, &[])),
            now: Instant::now(),
            ends: [0; COUNT],
            errors: [0; COUNT],
            parked: Vec::new(),
            read: Vec::new(),
            size_min: 1,
            room: COUNT,
        };
        assert_eq!(world.fetch(&[], &[]).len(), COUNT);
        world
    }

    /// All partitions are parked.
    fn quiet() -> Self {
        let mut world = Self::new();
        for _ in 0..2 {
            world.now += SWEEP_INTERVAL;
            assert_eq!(world.fetch(&[], &[]), []);
        }
        world
    }

    fn append(&mut self, at: usize) {
        self.ends[at] += 1;
        for (_, alarm, number) in self.parked.extract_if(.., |it| it.0 == at) {
            alarm.ring(number);
        }
    }

    /// Returns the partitions of the response, and whether each has records.
    fn fetch(&mut self, moved: &[(usize, i64)], forgotten: &[usize]) -> Vec<(usize, bool)> {
        let mut request = request(self.session.epoch, moved, forgotten);
        request.size_min = self.size_min;
        self.session.update(&request).unwrap();
        let (mut fetched, mut room) = (Fetched::default(), self.room);
        self.read.clear();
        for (topic, positions) in self.session.due(&request, self.now) {
            let mut response = FetchableTopicResponse::default().with_topic(text(topic.fields().0));
            for (index, position) in positions {
                let at = index as usize;
                let size = usize::from(position.offset < self.ends[at] && room > 0);
                room -= size;
                self.read.push(at);
                fetched.records.push(vec![0; size].into());
                fetched.sources.push(Source {
                    log: GroupId(index as u32),
                    isolation: Isolation::Uncommitted,
                    is_local: false,
                });
                let data = PartitionData::default().with_partition_index(index);
                let data = data.with_error_code(self.errors[at]);
                response.partitions.push(data.with_high_watermark(self.ends[at]));
            }
            fetched.response.responses.push(response);
        }
        self.session.filter(&mut fetched, |source, next, alarm, number| {
            let at = source.log.0 as usize;
            let is_at_end = next >= self.ends[at] as u64;
            self.parked.extend(is_at_end.then(|| (at, Rc::clone(alarm), number)));
            is_at_end
        });
        assert_eq!(fetched.response.session_id, 7);
        let told = Vec::from_iter(fetched.response.responses.iter().flat_map(|it| &it.partitions));
        assert_eq!(told.len(), fetched.records.len());
        let told = told.iter().zip(&fetched.records);
        Vec::from_iter(told.map(|(it, records)| (it.partition_index as usize, !records.is_empty())))
    }
}

#[test]
fn a_quiet_partition_is_neither_read_nor_listed_until_it_has_a_record() {
    let mut world = World::quiet();
    assert_eq!((world.fetch(&[], &[]), world.read.len()), (vec![], 0));
    world.append(5);
    // The consumer may drop a response, so only a request moves its position.
    for _ in 0..2 {
        assert_eq!(world.fetch(&[], &[]), [(5, true)]);
    }
    assert_eq!((world.fetch(&[(5, 1)], &[]), world.read), (vec![], vec![5]));
}

#[test]
fn a_sweep_finds_an_error_and_every_response_repeats_it() {
    let mut world = World::quiet();
    world.errors[3] = Code::TopicAuthorizationFailed.code();
    world.now += SWEEP_INTERVAL;
    for _ in 0..3 {
        assert_eq!(world.fetch(&[], &[]), [(3, false)]);
    }
    world.errors[3] = 0;
    assert_eq!(world.fetch(&[], &[]), [(3, false)]);
    assert_eq!(world.fetch(&[], &[]), []);
}

#[test]
fn only_a_request_that_does_not_wait_reads_all_partitions() {
    let mut world = World::quiet();
    world.size_min = 1000;
    assert_eq!((world.fetch(&[], &[]), world.read.len()), (vec![], 0));
    world.size_min = 0;
    assert_eq!((world.fetch(&[], &[]), world.read.len()), (vec![], COUNT));
}

#[test]
fn partitions_take_turns_when_the_response_is_full() {
    let mut world = World::new();
    (world.ends, world.room) = ([9; COUNT], 1);
    for turn in 0..2 * COUNT {
        let served = Vec::from_iter(world.fetch(&[], &[]).into_iter().filter(|it| it.1));
        assert_eq!(served, [(turn % COUNT, true)]);
    }
}

#[test]
fn a_request_needs_the_next_epoch_and_the_same_way_to_name_topics() {
    let mut session = Session::open(7, &request(0, &[(0, 0)], &[]));
    let by_id = Fetch { has_topic_ids: true, ..request(1, &[], &[]) };
    assert_eq!(session.update(&by_id), Err(Code::FetchSessionTopicIdError));
    let mut update = |epoch| session.update(&request(epoch, &[], &[]));
    let wrong = Err(Code::InvalidFetchSessionEpoch);
    assert_eq!([2, 1, 1, -2, 2].map(&mut update), [wrong, Ok(()), wrong, wrong, Ok(())]);
    session.epoch = i32::MAX;
    for epoch in [i32::MAX, 1] {
        assert_eq!(session.update(&request(epoch, &[], &[])), Ok(()));
    }
}

#[test]
fn every_response_has_the_records_of_exactly_the_partitions_that_lag() {
    for seed in 0..200 {
        let (mut random, mut world) = (fastrand::Rng::with_seed(seed), World::new());
        let mut positions = [Some(0); COUNT];
        for _ in 0..200 {
            let (at, mut moved, mut forgotten) = (random.usize(..COUNT), vec![], vec![]);
            match random.u8(..8) {
                0 => forgotten.extend(positions[at].take().map(|_| at)),
                1 => moved.push((at, random.i64(0..=world.ends[at]))),
                2 => world.append(at),
                3 => world.size_min = random.usize(..5),
                4 => world.now += SWEEP_INTERVAL,
                _ => moved.push((at, world.ends[at])),
            }
            for (at, offset) in &moved {
                positions[*at] = Some(*offset);
            }
            let told = world.fetch(&moved, &forgotten);
            assert!(told.iter().all(|it| positions[it.0].is_some()), "seed {seed}");
            let served = BTreeSet::from_iter(told.iter().filter(|it| it.1).map(|it| it.0));
            let lags = |at: &usize| positions[*at].is_some_and(|it| it < world.ends[*at]);
            assert_eq!(served, (0..COUNT).filter(lags).collect(), "seed {seed}");
        }
        world.fetch(&[], &Vec::from_iter(0..COUNT));
        assert_eq!(world.session.memory_size(), 0);
    }
}

#[test]
fn a_record_makes_the_next_request_read_only_its_partition() {
    let mut world = World::quiet();
    for at in 1..COUNT {
        world.append(at);
        let moved = [(at - 1, world.ends[at - 1])];
        assert_eq!(world.fetch(&moved, &[]), [(at, true)]);
        assert!(world.read.len() <= 2, "{:?}", world.read);
    }
}

#[test]
fn an_implicit_session_needs_the_same_partitions_and_lists_them_all() {
    let mut world = World::quiet();
    let all = Vec::from_iter((0..COUNT).rev().map(|at| (at, 0)));
    for other in [&all[1..], &[&all[1..], &all[1..2]].concat(), &[(COUNT, 0)]] {
        assert_eq!(world.session.compare(&request(-1, other, &[])), None);
    }
    let request = request(-1, &all, &[]);
    let told = world.session.compare(&request).unwrap();
    let news = PartitionData::default().with_partition_index(5);
    let topic = FetchableTopicResponse::default().with_topic(text("odd"));
    let mut fetched = Fetched::default();
    fetched.response.responses = vec![topic.with_partitions(vec![news.with_high_watermark(1)])];
    fetched.records = vec![vec![0].into()];
    complete(&mut fetched, &request, told);
    // The request names the topic again for each partition.
    let (topics, place) = (&fetched.response.responses, |at: usize| COUNT - 1 - at);
    assert_eq!((topics.len(), fetched.records.len()), (COUNT, 1));
    assert_eq!(topics[place(5)].partitions[0].high_watermark, 1);
    let quiet = (0..COUNT).rev().filter(|at| *at != 5).map(|at| Quiet {
        place: (place(at), 0),
        index: at as i32,
        offsets: Some([-1, -1, 0]),
    });
    assert_eq!(fetched.quiet, Vec::from_iter(quiet));
}
