//! Where a log is cut so that each transaction is whole or absent.
//!
//! The log of groups decides. A backup holds it up to one offset, and has exactly the commits that were
//! decided there. Every other log is read later, so it has all records of those. It may also have markers
//! of later commits; their tickets give them away, and the log is cut before the first. The earlier commits
//! that then lack a marker get one from the restore.

use ringwood_core::id::GroupId;
use ringwood_core::log::transactions::{Marker, OpenTransaction};
use ringwood_kafka::Decided;

/// What the backup has read of the log of groups.
#[derive(Debug, Default)]
pub(super) struct Coordinator {
    /// Its end after each log's [`Window::start`] was read, and before its [`Window::open_early`].
    pub(super) early_end: u64,
    /// Read after those, and before each log's [`Window::end`].
    pub(super) decided: Decided,
}

/// What happened in a log while the backup read the log of groups.
#[derive(Debug, Default)]
pub(super) struct Window {
    /// The log's end at first.
    pub(super) start: u64,
    pub(super) open_early: Vec<OpenTransaction>,
    /// The markers from `start` to `end`, each with the first offset of its block.
    pub(super) markers: Vec<(u64, Marker)>,
    pub(super) end: u64,
    /// The transactions that are open at `end`.
    pub(super) open: Vec<OpenTransaction>,
}

impl Window {
    /// Whether it has a commit that cannot be placed, because release 0.1.2 wrote it.
    pub(super) fn is_uncertain(&self) -> bool {
        self.markers.iter().any(|(_, it)| it.is_commit && it.ticket.position().is_none())
    }

    /// Ends the window before the first commit that `coordinator` lacks. Returns the producers whose
    /// open transaction has committed.
    pub(super) fn cut(&mut self, log: GroupId, coordinator: &Coordinator) -> Vec<u64> {
        let Decided { end, commits } = &coordinator.decided;
        let is_late = |it: &Marker| it.is_commit && it.ticket.position() > Some(*end);
        if let Some(&(block, _)) = self.markers.iter().find(|(_, it)| is_late(it)) {
            let count = self.markers.partition_point(|(first, _)| *first < block);
            let ended = self.markers.drain(count..).map(|(_, it)| it.transaction);
            self.open.extend(ended);
            self.open.retain(|it| it.first_offset < block);
            self.end = block;
        }
        // The decided transaction may have ended here, and the open one be its producer's next.
        let is_decided = |open: &&OpenTransaction| {
            let decision = commits.get(&open.producer);
            let Some(decision) = decision.filter(|it| it.logs.contains(&log)) else {
                return false;
            };
            let ends_it = |(_, it): &(u64, Marker)| {
                it.transaction.producer == open.producer
                    && it.ticket.position().is_none_or(|it| it > decision.offset)
            };
            let ends_in_window = decision.offset >= coordinator.early_end || self.start == 0;
            self.open_early.contains(open) || ends_in_window && !self.markers.iter().any(ends_it)
        };
        let decided = self.open.iter().filter(is_decided);
        decided.map(|it| it.producer).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use ringwood_core::log::transactions::Ticket;
    use ringwood_kafka::Decision;

    use super::*;

    const LOGS: [GroupId; 2] = [GroupId(0), GroupId(1)];

    /// Three producers, whose transactions write one record to each log.
    #[derive(Default)]
    struct World {
        /// The end of the log of groups.
        position: u64,
        /// For each producer, its steps so far, and the position at which it last decided.
        producers: [(u64, u64); 3],
        decision_count: [u64; 3],
        /// The producer of each record, and the marker if it is one.
        records: [Vec<(u64, Option<Marker>)>; 2],
        open: [Vec<OpenTransaction>; 2],
    }

    impl World {
        fn run(&mut self, random: &mut fastrand::Rng) {
            for _ in 0..random.usize(..3) * random.usize(..20) {
                self.step(random.usize(..3));
            }
        }

        fn step(&mut self, number: usize) {
            let (count, decided_at) = &mut self.producers[number];
            let (producer, phase) = (number as u64, *count % 7);
            let log = (phase as usize + number) % 2;
            let offset = self.records[log].len() as u64;
            *count += 1;
            match phase {
                1 | 2 => {
                    self.open[log].push(OpenTransaction {
                        producer,
                        epoch: 0,
                        first_offset: offset,
                    });
                    self.records[log].push((producer, None));
                }
                4 | 5 => {
                    let mut ended = self.open[log].extract_if(.., |it| it.producer == producer);
                    let counter = Ticket::counter_at(self.position) + 1;
                    let marker = Marker {
                        offset,
                        transaction: ended.next().unwrap(),
                        is_commit: true,
                        ticket: Ticket { token: 1, counter },
                        stable_end: 0,
                        previous_abort: None,
                        earlier_abort: None,
                    };
                    self.records[log].push((producer, Some(marker)));
                }
                _ => {
                    if phase == 3 {
                        *decided_at = self.position;
                        self.decision_count[number] += 1;
                    }
                    self.position += 1;
                }
            }
        }

        fn decided(&self) -> Decided {
            let ending = (0..).zip(self.producers).filter(|(_, it)| it.0 % 7 > 3);
            let commits = ending.map(|(producer, (_, offset))| {
                let logs = BTreeSet::from(LOGS);
                (producer, Decision { offset, logs })
            });
            Decided { end: self.position, commits: BTreeMap::from_iter(commits) }
        }
    }

    #[test]
    fn each_log_gets_exactly_the_commits_that_were_decided() {
        for seed in 0..5000 {
            let (mut world, random) = (World::default(), &mut fastrand::Rng::with_seed(seed));
            let mut windows = [(); 2].map(|()| Window::default());
            for (log, window) in windows.iter_mut().enumerate() {
                world.run(random);
                window.start = world.records[log].len() as u64;
            }
            world.run(random);
            let early_end = world.position;
            for (log, window) in windows.iter_mut().enumerate() {
                world.run(random);
                window.open_early = world.open[log].clone();
            }
            world.run(random);
            let (decided, expected) = (world.decided(), world.decision_count);
            let acknowledged = world.records.each_ref().map(Vec::len);
            let coordinator = Coordinator { early_end, decided };
            for (log, mut window) in windows.into_iter().enumerate() {
                world.run(random);
                let records = &world.records[log];
                let markers = records[window.start as usize..].iter().flat_map(|it| it.1);
                window.markers = markers.map(|it| (it.offset, it)).collect();
                (window.end, window.open) = (records.len() as u64, world.open[log].clone());
                let committed = window.cut(LOGS[log], &coordinator);
                assert!(window.end as usize >= acknowledged[log], "seed {seed}");
                for (producer, expected) in (0..).zip(expected) {
                    let own = records[..window.end as usize].iter();
                    let own = own.filter(|it| it.0 == producer);
                    let (markers, written): (Vec<&(_, Option<_>)>, _) =
                        own.partition(|it| it.1.is_some());
                    let open = window.open.iter().filter(|it| it.producer == producer);
                    assert_eq!(markers.len() + open.count(), written.len(), "seed {seed}");
                    let count = markers.len() as u64 + u64::from(committed.contains(&producer));
                    assert_eq!(count, expected, "seed {seed}");
                }
            }
        }
    }
}
