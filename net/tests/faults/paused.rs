//! Pauses a real node process, as SIGSTOP or a VM migration would. The pause must not count against
//! the timeouts of clients that sent their data in time.

use std::time::{Duration, Instant};

use ringwood_core::frame::client::Append;
use ringwood_core::log::block::write_record;
use ringwood_testing::wire::{Answer, Wire, hello};
use ringwood_testing::{eventually, skip_journal_fill, tempdir, wait_for};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};

use crate::processes::{Processes, init_cluster};

/// Longer than the timeout for receiving one frame.
const PAUSE: Duration = Duration::from_secs(12);
/// Size of the record that the pause interrupts. It exceeds the socket buffers.
const RECORD_SIZE: usize = 1 << 20;
/// Bytes of the append sent before the pause. The rest follows in pieces, `PIECE_PAUSE` apart.
const BEFORE_SIZE: usize = 64 << 10;
const PIECE_SIZE: usize = 128 << 10;
const PIECE_PAUSE: Duration = Duration::from_millis(50);
/// Connections that send their handshake during the pause.
const WAITING_COUNT: usize = 400;
/// Fits in the listen backlog, but twice this exceeds the limit on connections awaiting a
/// handshake.
const BURST_COUNT: usize = 900;

/// One node in a process of its own.
struct SingleNode {
    processes: Processes,
    address: String,
    _home: tempfile::TempDir,
}

impl SingleNode {
    fn start() -> Self {
        let home = tempdir();
        let dir = home.path().join("node-1");
        let address = init_cluster(std::slice::from_ref(&dir)).remove(0);
        skip_journal_fill(&dir);
        Self { processes: Processes::start(vec![dir]), address, _home: home }
    }

    fn pid(&self) -> Pid {
        Pid::from_child(&self.processes.children[0])
    }

    /// Opens connections, and stops the process. On a busy machine, that can use up the time for a
    /// handshake, and is then repeated.
    fn pause_with_connections(&self, count: usize) -> Vec<Wire> {
        wait_for("a quick set-up", || {
            self.resume();
            let started = Instant::now();
            let wires = open_connections(&self.address, count);
            // After this round trip, the node has emptied its listen backlog, and read what was sent.
            Wire::greet(&self.address).status();
            kill_process(self.pid(), Signal::STOP).unwrap();
            waitpid(Some(self.pid()), WaitOptions::UNTRACED).unwrap();
            (started.elapsed() < Duration::from_secs(1)).then_some(wires)
        })
    }

    fn resume(&self) {
        kill_process(self.pid(), Signal::CONT).unwrap();
    }

    /// Waits until the node listens and leads, and returns a client connection.
    fn leader(&self) -> Wire {
        let mut wire = wait_for("a handshake", || Wire::try_greet(&self.address));
        eventually("a leader", || wire.status().groups[0].state == 1);
        wire
    }
}

/// Opens `count` connections without sending a handshake.
fn open_connections(address: &str, count: usize) -> Vec<Wire> {
    (0..count).map(|_| Wire::connect(address)).collect()
}

fn assert_welcome(wires: Vec<Wire>) {
    for mut wire in wires {
        let answer = wire.receive();
        assert!(matches!(answer, Answer::Welcome(_)), "{answer:?}");
    }
}

#[test]
fn a_process_pause_does_not_time_out_clients() {
    let node = SingleNode::start();
    let mut writer = node.leader();
    let mut payload = Vec::new();
    write_record(&mut payload, &vec![7; RECORD_SIZE]);
    let append = Append { producer: 5, group: 1, record_count: 1, epoch: 1, ..Append::default() };
    let frame = writer.frame(&append, &payload);
    writer.send_bytes(&frame[..BEFORE_SIZE]);
    let mut waiting = node.pause_with_connections(WAITING_COUNT);
    for wire in &mut waiting {
        wire.send(&hello());
    }
    std::thread::sleep(PAUSE);
    node.resume();
    for piece in frame[BEFORE_SIZE..].chunks(PIECE_SIZE) {
        writer.send_bytes(piece);
        std::thread::sleep(PIECE_PAUSE);
    }
    let reply = writer.appended();
    assert_eq!((reply.outcome, reply.offset), (1, 0));
    assert_welcome(waiting);
}

/// Models all clients of a dead node failing over to this one while it is paused.
#[test]
fn a_burst_of_connections_during_a_pause_is_accepted() {
    let node = SingleNode::start();
    let address = &node.address;
    let _leader = node.leader();
    let mut first = node.pause_with_connections(BURST_COUNT);
    // Connect before the others send, so that the node handles its listener first when it resumes.
    let _silent = open_connections(address, 1);
    first.iter_mut().for_each(|wire| wire.send(&hello()));
    let mut second = open_connections(address, BURST_COUNT);
    second.iter_mut().for_each(|wire| wire.send(&hello()));

    node.resume();
    assert_welcome(first);
    assert_welcome(second);
}
