//! The logs, their tails and the memory budget, and consumers whose planners' actions are performed one at a time.

use std::any::Any;
use std::collections::{BTreeMap, VecDeque};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use ringwood_core::client::Isolation;
use ringwood_core::id::GroupId;
use tokio::time::Instant;

use super::log::Log;
use crate::api::fetch::pieces::{Origin, Pages};
use crate::api::fetch::planner::{Action, Event, Finished, Outcome, Planner, Read};
use crate::api::fetch::reply::{Reply, Shed};
use crate::api::fetch::session::Resolution;
use crate::api::fetch::{HEADERS_SIZE, Target};
use crate::budget::{Charge, Owner, Pool};
use crate::cluster::found::{Found, Offsets};
use crate::cluster::racks::Replica;
use crate::cluster::tails::{News, Source};
use crate::wire::batch::Format;
use crate::wire::request::{Fetch, Header, Position, TopicRef};
use crate::wire::{self, fetch::Response};

pub(super) const BATCH_SIZE_MAX: usize = 2_000;

struct Tail {
    /// What its watchers have been told.
    offsets: Offsets,
    /// The position in the log's history of those offsets, or of older ones.
    told_at: usize,
    /// The news on its way, and the position of the latest.
    sent: VecDeque<(usize, News)>,
    sent_offsets: Offsets,
    /// Each with its consumer, and that consumer's number for the partition.
    watches: Vec<(Weak<dyn Any>, usize, usize)>,
}

/// How often the runs have met each situation.
#[derive(Debug, Default)]
pub(super) struct Counts {
    pub(super) reads: u32,
    pub(super) read_size: usize,
    pub(super) responses: u32,
    pub(super) restored: u32,
    pub(super) replanned: u32,
    pub(super) changed: u32,
    pub(super) out_of_range: u32,
    pub(super) complete: u32,
    pub(super) aborted: u32,
}

/// A request, and what was true when it began.
pub(super) struct Asked {
    pub(super) request: Fetch,
    pub(super) at: Instant,
    /// By partition: the consumer's position, and the oldest place in the log's history that the response may report.
    pub(super) positions: BTreeMap<i32, (Position, usize)>,
    /// A read was put off, or memory was short.
    pub(super) is_hindered: bool,
}

/// A response that is being sent.
pub(super) struct Sending {
    pub(super) response: Response,
    /// Where its records are in `received`.
    pub(super) positions: Vec<usize>,
    pub(super) received: Vec<u8>,
    reply: Reply,
    memory: Charge,
}

pub(super) enum Phase {
    Between,
    Planning,
    Reading(Vec<Read>),
    Sending(Box<Sending>),
}

pub(super) struct Consumer {
    pub(super) planner: Planner,
    pub(super) phase: Phase,
    pub(super) asked: Option<Asked>,
    isolation: Option<Isolation>,
}

pub(super) struct World {
    pub(super) rng: Rng,
    pub(super) now: Instant,
    pub(super) logs: Vec<Log>,
    tails: BTreeMap<Source, Tail>,
    pub(super) records: Arc<Pool>,
    pub(super) pages: Arc<Pool>,
    pub(super) consumers: Vec<Consumer>,
    /// One in this many reads is put off; 0 for none.
    pub(super) pending_odds: u32,
    pub(super) counts: Counts,
}

pub(super) fn isolation_of(request: &Fetch) -> Isolation {
    if request.is_committed_only { Isolation::Committed } else { Isolation::Uncommitted }
}

impl World {
    pub(super) fn new(seed: u64, log_count: usize, records_size: usize, pages_size: usize) -> Self {
        Self {
            rng: Rng::with_seed(seed),
            now: Instant::now(),
            logs: Vec::from_iter((0..log_count).map(|_| Log::new())),
            tails: BTreeMap::new(),
            records: Pool::new(records_size, records_size),
            pages: Pool::new(pages_size, pages_size),
            consumers: Vec::new(),
            pending_odds: 0,
            counts: Counts::default(),
        }
    }

    pub(super) fn connect(&self) -> Consumer {
        let planner = Planner::new(Arc::clone(&self.pages));
        Consumer { planner, phase: Phase::Between, asked: None, isolation: None }
    }

    /// Sends news of each log that has changed. A page has at most `size` bytes.
    pub(super) fn send_news(&mut self, size: usize) {
        for (source, tail) in &mut self.tails {
            let log = &self.logs[source.log.0 as usize];
            if tail.sent_offsets != log.offsets() {
                let from = tail.sent_offsets.readable_end(source.isolation);
                tail.sent_offsets = log.offsets();
                let page =
                    log.read(from, size, true, source.isolation).ok().filter(Found::has_records);
                let page = page.filter(|page| page.charge(&self.pages, &Owner::Anonymous));
                let news = News::Offsets(log.offsets(), page.map(Rc::new));
                tail.sent.push_back((log.history.len() - 1, news));
            }
        }
    }

    /// Delivers all news, except to the tails that `is_late` picks.
    pub(super) fn deliver_news(&mut self, mut is_late: impl FnMut(&mut Rng) -> bool) {
        for tail in self.tails.values_mut().filter(|_| !is_late(&mut self.rng)) {
            while let Some((told_at, news)) = tail.sent.pop_front() {
                if let News::Offsets(offsets, _) = news {
                    tail.offsets = offsets;
                    tail.told_at = told_at;
                }
                for (watch, consumer, number) in &tail.watches {
                    if watch.strong_count() > 0 {
                        let event = Event::News(*number, news.clone());
                        self.consumers[*consumer].planner.on(self.now, event);
                    }
                }
            }
        }
    }

    /// A new leader ends the log's tails.
    pub(super) fn elect(&mut self, log: usize) {
        for (_, tail) in self.tails.extract_if(.., |source, _| source.log.0 as usize == log) {
            for (_, consumer, number) in tail.watches.iter().filter(|it| it.0.strong_count() > 0) {
                self.consumers[*consumer].planner.on(self.now, Event::News(*number, News::Ended));
            }
        }
    }

    /// `positions` has all of the consumer's partitions, also those that an incremental request does not name.
    pub(super) fn ask(&mut self, at: usize, request: Fetch, positions: &BTreeMap<i32, Position>) {
        let isolation = isolation_of(&request);
        let waits = request.size_min > 0 && !request.wait.is_zero();
        let oldest = |index: i32| {
            let source = Source { log: GroupId(index as u32), isolation, is_local: false };
            let tail = self.tails.get(&source).filter(|_| waits);
            tail.map_or(self.logs[index as usize].history.len() - 1, |tail| tail.told_at)
        };
        let positions =
            positions.iter().map(|(index, position)| (*index, (*position, oldest(*index))));
        let positions = positions.collect();
        let consumer = &mut self.consumers[at];
        consumer.planner.session.apply(&request, 7).unwrap();
        let has_changed = consumer.isolation.replace(isolation) != Some(isolation);
        let memory = self.records.charge(&Owner::Anonymous, 0);
        consumer.planner.begin(self.now, &request, memory, has_changed);
        consumer.phase = Phase::Planning;
        consumer.asked = Some(Asked { request, at: self.now, positions, is_hindered: false });
    }

    /// Performs one action of a consumer's planner, or one of its reads. Returns the end of a wait.
    pub(super) fn plan(&mut self, at: usize) -> Option<Instant> {
        if let Phase::Reading(reads) = &mut self.consumers[at].phase {
            let in_flight: usize = reads.iter().map(|read| read.size).sum();
            assert!(self.records.used_size() >= in_flight, "the reads in flight are not charged");
            let read = reads.swap_remove(self.rng.usize(..reads.len()));
            if reads.is_empty() {
                self.consumers[at].phase = Phase::Planning;
            }
            let outcome = self.read(at, &read);
            self.consumers[at].planner.on(self.now, Event::Read(read, outcome));
            return None;
        }
        match self.consumers[at].planner.next(self.now) {
            Action::Resolve(partitions) => {
                partitions.into_iter().for_each(|it| self.resolve(at, it.number, it.index));
            }
            Action::Watch(partitions) => {
                for (number, target, offsets) in partitions {
                    self.watch(at, number, target.source, offsets);
                }
            }
            Action::Admit { size, .. } => {
                let admission = self.records.try_admission(&Owner::Anonymous, size);
                let Consumer { planner, asked, .. } = &mut self.consumers[at];
                if admission.is_none() {
                    planner.on(self.now, Event::MemoryWanted);
                }
                let is_short =
                    admission.as_ref().is_none_or(|admission| admission.allowance < 4 << 20);
                asked.as_mut().unwrap().is_hindered |= is_short;
                planner.on(self.now, Event::Admitted(admission));
            }
            Action::Read(reads) => self.consumers[at].phase = Phase::Reading(reads),
            Action::Wait(until) => {
                assert!(until > self.now, "a wait ends in the future");
                return Some(until);
            }
            Action::Respond => {
                // The check for revoked grants can take a while.
                if self.pending_odds > 0 && self.rng.u8(..4) == 0 {
                    self.consumers[at].asked.as_mut().unwrap().is_hindered = true;
                    self.deliver_news(|_| false);
                    let log = self.rng.usize(..self.logs.len());
                    self.elect(log);
                }
                self.finish(at);
            }
        }
        None
    }

    fn resolve(&mut self, at: usize, number: usize, index: i32) {
        let consumer = &mut self.consumers[at];
        let isolation = consumer.isolation.unwrap();
        let source = Source { log: GroupId(index as u32), isolation, is_local: false };
        let target = Target {
            topic: "t".into(),
            log: String::new(),
            source,
            replica: Replica::Leader,
            format: Format { batch_size_max: BATCH_SIZE_MAX, ..Format::default() },
            is_view: false,
            is_costly: index % 4 == 3,
        };
        let resolution =
            Resolution::Log { target: Rc::new(target), cut: None, is_lasting: index % 3 != 1 };
        let offsets = self.tails.get(&source).map(|tail| tail.offsets);
        self.note_tail(at, source);
        self.consumers[at].planner.on(self.now, Event::Resolved(number, resolution, offsets));
    }

    /// A response may report what a tail knows, also if another consumer has started that tail meanwhile.
    fn note_tail(&mut self, at: usize, source: Source) {
        let asked = self.consumers[at].asked.as_mut().unwrap();
        let waits = asked.request.size_min > 0 && !asked.request.wait.is_zero();
        if let Some(tail) = self.tails.get(&source).filter(|_| waits) {
            let (_, oldest) = asked.positions.get_mut(&(source.log.0 as i32)).unwrap();
            *oldest = tail.told_at.min(*oldest);
        }
    }

    fn watch(&mut self, at: usize, number: usize, source: Source, offsets: Offsets) {
        let history = &self.logs[source.log.0 as usize].history;
        let is_reached = |it: &Offsets| {
            it.first <= offsets.first
                && it.stable_end <= offsets.stable_end
                && it.end <= offsets.end
        };
        let tail = self.tails.entry(source).or_insert_with(|| Tail {
            offsets,
            told_at: history.iter().rposition(is_reached).unwrap(),
            sent: VecDeque::new(),
            sent_offsets: offsets,
            watches: Vec::new(),
        });
        let watch: Rc<dyn Any> = Rc::new(());
        tail.watches.retain(|(watch, ..)| watch.strong_count() > 0);
        tail.watches.push((Rc::downgrade(&watch), at, number));
        self.consumers[at].planner.on(self.now, Event::Watched(number, watch, tail.offsets));
    }

    fn read(&mut self, at: usize, read: &Read) -> Outcome {
        let Source { log, isolation, .. } = read.target.source;
        let log = &mut self.logs[log.0 as usize];
        if self.pending_odds > 0 && self.rng.u32(..self.pending_odds) == 0 {
            self.consumers[at].asked.as_mut().unwrap().is_hindered = true;
            let offsets = Offsets { first: None, ..log.offsets() };
            return Outcome::Pending(self.rng.bool().then_some(offsets));
        }
        let size = if read.size == 0 { 0 } else { read.size + HEADERS_SIZE };
        let found = log.read(read.from, size, read.is_strict, isolation);
        if let Ok(page) = &found {
            log.race(&mut self.rng, page);
        }
        self.counts.reads += 1;
        self.counts.read_size += found.as_ref().map_or(0, |found| found.stored_size);
        found.map_or_else(Outcome::Failed, Outcome::Found)
    }

    fn finish(&mut self, at: usize) {
        let Finished { response, records, memory, was_planned_again } =
            self.consumers[at].planner.finish(|_| None);
        self.counts.replanned += u32::from(was_planned_again);
        let header = Header {
            error: Default::default(),
            key: kafka_protocol::messages::ApiKey::Fetch,
            version: 12,
            correlation: 0,
            client: String::new(),
        };
        let frame = wire::fetch::encode(&header, &response).unwrap();
        let positions = frame.positions.clone();
        let reply = Reply::new(frame, records);
        assert_eq!(memory.size(), reply.records_size(), "the records are charged");
        super::check::bounds(self, at, &response);
        let sending = Sending { response, positions, received: Vec::new(), reply, memory };
        self.consumers[at].phase = Phase::Sending(Box::new(sending));
        self.counts.responses += 1;
    }

    pub(super) fn shed(&mut self, at: usize, step: Shed) {
        if let Phase::Sending(sending) = &mut self.consumers[at].phase {
            sending.reply.shed(step);
            sending.memory.set(sending.reply.records_size());
            assert!(
                step != Shed::All || sending.memory.size() == 0,
                "a stalled reply holds records"
            );
        }
    }

    /// The consumer reads up to `size` bytes. Returns the whole reply at its end, or an error if the connection closes.
    pub(super) fn receive(&mut self, at: usize, size: usize) -> Result<Option<Box<Sending>>, ()> {
        let Phase::Sending(sending) = &mut self.consumers[at].phase else { unreachable!() };
        if sending.reply.io_slices().is_empty() {
            let mut pages = Pages::default();
            for piece in sending.reply.released(self.rng.usize(..20_000)) {
                let Origin::Records(offsets) = piece.origin.clone() else { unreachable!() };
                let log = &self.logs[piece.target.source.log.0 as usize];
                pages.begin(&piece.target, offsets.start);
                while let Some(missing) = pages.missing(&offsets)
                    && let size = self.rng.usize(..5_000)
                    && let Ok(page) = log.read(missing.start, size, false, Isolation::Uncommitted)
                {
                    pages.add(page);
                }
                let is_intact =
                    !log.is_cleaned(offsets.start) && Some(offsets.start) >= log.offsets().first;
                if !piece.restore(pages.encode(offsets, piece.target.format)) {
                    assert!(!is_intact, "unchanged records were encoded differently");
                    self.counts.changed += 1;
                    return Err(());
                }
                self.counts.restored += 1;
            }
            sending.memory.set(sending.reply.records_size());
        }
        let size_before = sending.received.len();
        for slice in sending.reply.io_slices() {
            let room = size - (sending.received.len() - size_before);
            sending.received.extend_from_slice(&slice[..room.min(slice.len())]);
        }
        sending.reply.advance(sending.received.len() - size_before);
        if sending.reply.unsent_size() > 0 {
            return Ok(None);
        }
        let Phase::Sending(sending) =
            std::mem::replace(&mut self.consumers[at].phase, Phase::Between)
        else {
            unreachable!()
        };
        Ok(Some(sending))
    }

    /// Answers a full request at once, and returns each partition's offsets in the response.
    pub(super) fn fetch(&mut self, at: usize, request: Fetch) -> Vec<Vec<u64>> {
        let positions = request.topics.iter().flat_map(|it| it.1.iter().copied()).collect();
        self.ask(at, request, &positions);
        self.answer(at)
    }

    /// Finishes a consumer's request, without further changes to the logs.
    pub(super) fn answer(&mut self, at: usize) -> Vec<Vec<u64>> {
        while !matches!(self.consumers[at].phase, Phase::Sending(_)) {
            self.now = self.plan(at).unwrap_or(self.now);
        }
        loop {
            if let Some(sending) = self.receive(at, 1 << 30).unwrap() {
                let received = super::check::records(self, at, &sending);
                return received.into_iter().map(|(_, offsets)| offsets).collect();
            }
        }
    }
}

/// A request without a session that waits for a record, for a second.
pub(super) fn request(offsets: &[u64], partition_size_max: usize, size_max: usize) -> Fetch {
    let position = |offset: &u64| Position {
        leader_epoch: -1,
        offset: offset.cast_signed(),
        fetched_epoch: -1,
        size_max: partition_size_max,
    };
    Fetch {
        wait: Duration::from_secs(1),
        size_min: 1,
        size_max,
        session_epoch: -1,
        topics: vec![(
            TopicRef::Name("t".into()),
            (0..).zip(offsets.iter().map(position)).collect(),
        )],
        ..Fetch::default()
    }
}
