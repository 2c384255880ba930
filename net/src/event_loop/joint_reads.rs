//! Performs [joint reads](JointRead), one at a time and in rounds of requests.

use std::collections::VecDeque;

use bytes::Bytes;
use ringwood_core::id::Nanos;
use ringwood_core::shard::{Input, LoadId};
use ringwood_core::shared::{Announcements, JointRead, Span};

use super::reads::Read;
use super::{EventLoop, Job};
use crate::ring::{File, IoError, Outcome};

/// A new reader waits this long for others, such as the further partitions of its consumer.
const GATHER_TIME: Nanos = Nanos::from_millis(1);
/// A fetch waits for at most this many files. Beyond that, it reads its own blocks.
const QUEUE_COUNT_MAX: usize = 4;
/// The requests of a round, and those while the journal is being written.
const ROUND_COUNT: usize = 16;
const BUSY_ROUND_COUNT: usize = 2;

#[derive(Debug, Default)]
pub(super) struct JointReads {
    announcements: Announcements,
    /// Each with its file and the reads that it replaces. The first is running.
    queue: VecDeque<(JointRead, File, Vec<LoadId>)>,
    round: Vec<Option<Bytes>>,
}

impl EventLoop {
    /// Returns whether this read for a fetch waits for a joint read, or for other readers.
    pub(super) fn read_jointly(
        &mut self,
        now: Nanos,
        read: Read,
        spans: &[Span],
        capacity: usize,
    ) -> bool {
        let JointReads { announcements, queue, .. } = &mut self.joint_reads;
        let spans = &spans[spans.partition_point(|it| it.range().end <= read.position)..];
        let Some(span) = spans.first() else {
            return false;
        };
        if announcements.announce(now, spans, capacity) && !read.has_gathered {
            let read = Read { has_gathered: true, ..read };
            self.reads.defer_until(now.after(GATHER_TIME), read);
        } else if let Some((.., loads)) = queue.iter_mut().find(|it| it.0.has(span)) {
            loads.push(read.load);
        } else if queue.len() < QUEUE_COUNT_MAX
            && let Some(joint) = announcements.take(now, span)
            && let Ok(Some(file)) = self.files.directory.open_shared(joint.file())
        {
            queue.push_back((joint, file, vec![read.load]));
            if queue.len() == 1 {
                self.start_round();
            }
        } else {
            return false;
        }
        true
    }

    fn start_round(&mut self) {
        let JointReads { queue, round, .. } = &mut self.joint_reads;
        let Some((joint, file, _)) = queue.front() else {
            return;
        };
        let count = [BUSY_ROUND_COUNT, ROUND_COUNT][usize::from(self.writes_in_flight == 0)];
        for (at, request) in joint.requests().take(count).enumerate() {
            let memory = self.shard.read_memory(request.1);
            self.ring.read_into(Job::JointRead(at).token(), file, request, memory);
            round.push(None);
        }
    }

    /// The blocks of a failed request are left to ordinary reads, which also find out why.
    pub(super) fn on_joint_read(
        &mut self,
        now: Nanos,
        at: usize,
        result: Result<Outcome, IoError>,
    ) {
        let JointReads { queue, round, .. } = &mut self.joint_reads;
        round[at] = Some(match result {
            Ok(Outcome::Read(bytes)) => bytes,
            _ => Bytes::new(),
        });
        if round.contains(&None) {
            return;
        }
        let (joint, ..) = queue.front_mut().expect("a joint read is running");
        let reads = Vec::from_iter(round.drain(..).flatten());
        let parts = Vec::from_iter(reads.iter().flat_map(|it| joint.on_read(it)));
        let finished = queue.pop_front_if(|it| it.0.requests().next().is_none());
        self.tell(now, Input::SpansRead(&reads, &parts));
        self.start_round();
        for load in finished.into_iter().flat_map(|it| it.2) {
            self.tell(now, Input::LoadSkipped(load));
        }
    }
}
