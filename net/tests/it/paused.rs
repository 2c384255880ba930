//! Pauses a real node process, as SIGSTOP or a VM migration would. The pause must not count against
//! the timeouts of clients that sent their data in time.

use std::process::Command;
use std::time::{Duration, Instant};

use ringwood_core::frame::Lane;
use ringwood_core::frame::client::Append;
use ringwood_core::frame::greeting::Hello;
use ringwood_core::log::block::write_record;
use ringwood_net::{Layout, VoterAddress, init};

use crate::processes::{Processes, free_addresses};
use crate::wire::{Answer, Wire};

/// Longer than the timeout for receiving one frame.
const FREEZE: Duration = Duration::from_secs(12);
/// Size of the record that the pause interrupts. It exceeds the socket buffers.
const RECORD_SIZE: usize = 1 << 20;
/// Bytes of the append sent before the pause. The rest follows in pieces, `PIECE_PAUSE` apart.
const BEFORE_SIZE: usize = 64 << 10;
const PIECE_SIZE: usize = 128 << 10;
const PIECE_PAUSE: Duration = Duration::from_millis(50);
const STRANGER_COUNT: usize = 400;
/// Fits in the listen backlog, but twice this exceeds the limit on connections awaiting a
/// handshake.
const CROWD_COUNT: usize = 900;

fn signal(process: u32, name: &str) {
    let status = Command::new("kill")
        .args([name, &process.to_string()])
        .status()
        .expect("a signal is sent");
    assert!(status.success());
}

fn hello() -> Hello {
    Hello {
        lane: Lane::Client.code(),
        version_min: 1,
        version_max: 1,
        ..Hello::default()
    }
}

/// One node in a process of its own.
struct Frozen {
    processes: Processes,
    address: String,
    _home: tempfile::TempDir,
}

impl Frozen {
    fn start() -> Self {
        let home = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
        let address = free_addresses(1).remove(0).to_string();
        let layout = Layout {
            cluster: "frozen".into(),
            node: "node-1".into(),
            voters: vec![VoterAddress {
                name: "node-1".into(),
                address: address.clone(),
            }],
            logs: vec!["log-0".into()],
        };
        let dir = home.path().join("node-1");
        init(&dir, &layout).expect("a new directory");
        Self {
            processes: Processes::start(vec![dir]),
            address,
            _home: home,
        }
    }

    fn process(&self) -> u32 {
        self.processes.children[0].id()
    }

    /// Waits until the node listens and leads, and returns a client connection.
    fn leader(&self) -> Wire {
        let begun = Instant::now();
        while std::net::TcpStream::connect(&self.address).is_err() {
            assert!(begun.elapsed() < Duration::from_secs(20), "it starts");
            std::thread::sleep(Duration::from_millis(20));
        }
        let mut wire = Wire::greet(&self.address);
        while wire.status().groups[0].state != 1 {
            assert!(begun.elapsed() < Duration::from_secs(20), "it leads");
            std::thread::sleep(Duration::from_millis(5));
        }
        wire
    }
}

/// Opens `count` connections without sending a handshake.
fn strangers(address: &str, count: usize) -> Vec<Wire> {
    (0..count).map(|_| Wire::connect(address)).collect()
}

fn assert_welcome(strangers: Vec<Wire>) {
    for mut stranger in strangers {
        let answer = stranger.receive();
        assert!(matches!(answer, Answer::Welcome(_)), "{answer:?}");
    }
}

#[test]
fn a_process_pause_does_not_time_out_clients() {
    let frozen = Frozen::start();
    let (process, address) = (frozen.process(), &frozen.address);
    let mut writer = frozen.leader();
    let mut strangers = strangers(address, STRANGER_COUNT);
    let mut payload = Vec::new();
    write_record(&mut payload, &vec![7; RECORD_SIZE]);
    let append = Append {
        producer: 5,
        group: 1,
        record_count: 1,
        epoch: 1,
        ..Append::default()
    };
    let frame = writer.frame(&append, &payload);
    writer.send_bytes(&frame[..BEFORE_SIZE]);
    std::thread::sleep(Duration::from_millis(200));

    signal(process, "-STOP");
    for stranger in &mut strangers {
        stranger.send(&hello());
    }
    std::thread::sleep(FREEZE);
    signal(process, "-CONT");
    for piece in frame[BEFORE_SIZE..].chunks(PIECE_SIZE) {
        writer.send_bytes(piece);
        std::thread::sleep(PIECE_PAUSE);
    }
    let answer = writer.receive();
    let Answer::Append(reply) = answer else {
        panic!("the append is whole by now")
    };
    assert_eq!((reply.outcome, reply.offset), (1, 0));
    assert_welcome(strangers);
}

/// Models all clients of a dead node failing over to this one while it is paused.
#[test]
fn a_burst_of_connections_during_a_pause_is_accepted() {
    let frozen = Frozen::start();
    let (process, address) = (frozen.process(), &frozen.address);
    let _leader = frozen.leader();
    let mut first = strangers(address, CROWD_COUNT);
    signal(process, "-STOP");
    // Connect before the others send, so that the node handles its listener first when it resumes.
    let _silent = strangers(address, 1);
    first.iter_mut().for_each(|wire| wire.send(&hello()));
    let mut second = strangers(address, CROWD_COUNT);
    second.iter_mut().for_each(|wire| wire.send(&hello()));
    std::thread::sleep(Duration::from_millis(200));
    signal(process, "-CONT");
    assert_welcome(first);
    assert_welcome(second);
}
