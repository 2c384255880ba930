//! Serves the connections of clients in this process. A pipe has no completions; its client wakes the ring.

use ringwood_core::id::{ConnectionId, Nanos};

use super::EventLoop;
use crate::pipe::ShardEnd;
use crate::transport::conn::{Chunk, Connections};

fn pipe_of(connections: &mut Connections, id: ConnectionId) -> Option<&ShardEnd> {
    connections.find(id)?.carrier.pipe()
}

impl EventLoop {
    /// Handles what the pipes held before this turn's time was read.
    pub(super) fn read_pipes(&mut self, now: Nanos) {
        let mut ready = std::mem::take(&mut self.ready_pipes);
        for (id, count) in ready.drain(..) {
            for _ in 0..count {
                let pipe = pipe_of(&mut self.connections, id);
                let slice = pipe.and_then(|it| it.receive(&self.ring));
                self.step_frames(now, id, slice.map(Chunk::Shared));
            }
            if count > 0 {
                self.ring.note_load();
                self.keep_reading(id, false);
            }
            self.complete_pipe_send(now, id);
            if pipe_of(&mut self.connections, id).is_some_and(ShardEnd::has_ended) {
                self.end_connection(now, id);
            }
        }
        self.ready_pipes = ready;
    }

    /// Completes this turn's sends to the pipes that still have room.
    pub(super) fn complete_pipe_sends(&mut self, now: Nanos) {
        while let Some(id) = self.sent_pipes.pop() {
            if self.complete_pipe_send(now, id) {
                self.ring.waker().wake();
            }
        }
    }

    /// Returns whether a turn is needed.
    fn complete_pipe_send(&mut self, now: Nanos, id: ConnectionId) -> bool {
        let is_complete = self.connections.find(id).is_some_and(|it| {
            it.outbox.is_sending() && it.carrier.pipe().is_some_and(ShardEnd::has_room)
        });
        is_complete && self.on_sent(now, id, true)
    }
}
