//! Measures the CPU time per turn that each io_uring optimisation saves. A turn sends and receives
//! a few frames and writes one page, on one thread that never sleeps, so it shows gains that a
//! cluster's noise would hide. Rings with and without the optimisation alternate, because the
//! machine's speed drifts.
//!
//! `cargo bench -p ringwood-bench --bench rings` measures; as a test it only runs each once.

use std::net::{TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use ringwood_core::log::arena::Arenas;
use ringwood_net::ring::{
    File, Lever, Outcome, Ring, RingOptions, Socket, SpinMode, Token, WriteMode,
};
use rustix::time::{ClockId, clock_gettime};

/// Number of connections that are active in each turn.
const STREAM_COUNT: usize = 8;

/// Size of a frame, in bytes.
const FRAME_SIZE: usize = 256;

const PAGE_SIZE: usize = 4096;

/// Consecutive turns of one ring before switching to the other.
const TURN_COUNT: u32 = 100;

const ROUND_COUNT: usize = 200;

/// A ring that owns both ends of its connections.
struct Fixture {
    ring: Ring,
    senders: Vec<Socket>,
    receivers: Vec<Socket>,
    file: File,
    is_multishot: bool,
}

impl Fixture {
    /// Creates a ring without the given lever, and registers `memory` as the source of its writes.
    fn new(without: Option<Lever>, memory: &Arenas) -> Self {
        let mut options = RingOptions {
            spin: SpinMode::Never,
            ..RingOptions::default()
        };
        options.setup.without.extend(without);
        let mut ring = Ring::new(&options).expect("io_uring");
        ring.register(memory.regions().iter().copied());
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("the listener is bound");
        let pair = |_| {
            let sender = TcpStream::connect(address).expect("connect to loopback");
            let (receiver, _) = listener.accept().expect("accept the connection");
            sender.set_nodelay(true).expect("a stream");
            let socket = |stream: TcpStream| Socket::from(OwnedFd::from(stream));
            (socket(sender), socket(receiver))
        };
        let (senders, receivers) = (0..STREAM_COUNT).map(pair).unzip();
        let file = tempfile::tempfile().expect("a temporary file");
        let file = File::from(OwnedFd::from(file));
        let is_multishot = ring.probe().uses(Lever::MultishotReceive);
        let mut fixture = Self {
            ring,
            senders,
            receivers,
            file,
            is_multishot,
        };
        if is_multishot {
            fixture.receive();
        }
        fixture
    }

    fn receive(&mut self) {
        for socket in &self.receivers {
            self.ring.receive(Token(0), socket);
        }
    }

    fn turn(&mut self, frame: &Bytes, page: &Bytes) {
        if !self.is_multishot {
            self.receive();
        }
        for socket in &self.senders {
            self.ring.send(Token(1), socket, [frame.clone()]);
        }
        let mode = WriteMode::Plain;
        self.ring
            .write(Token(2), &self.file, 0, [page.clone()], mode);
        let mut left = STREAM_COUNT * (FRAME_SIZE + 1) + 1;
        let mut completions = Vec::new();
        while left > 0 {
            let waited = self.ring.submit_and_wait(None, &mut completions);
            waited.expect("the ring works");
            for completion in completions.drain(..) {
                left -= match completion.result.expect("the operation succeeds") {
                    Outcome::Received(lease) => lease.len(),
                    Outcome::Sent(_) | Outcome::Written(_) => 1,
                    other => panic!("unexpected completion: {other:?}"),
                };
            }
        }
    }
}

fn cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Mean CPU time of `count` turns.
fn mean_turn_cpu(fixture: &mut Fixture, frame: &Bytes, page: &Bytes, count: u32) -> Duration {
    let started = cpu_time();
    for _ in 0..count {
        fixture.turn(frame, page);
    }
    (cpu_time() - started) / count
}

fn main() {
    let is_measured = std::env::args().any(|argument| argument == "--bench");
    let (round_count, turn_count) = match is_measured {
        true => (ROUND_COUNT, TURN_COUNT),
        false => (1, 1),
    };
    let frame = Bytes::from(vec![7; FRAME_SIZE]);
    let mut memory = Arenas::new(PAGE_SIZE, 1);
    assert!(
        memory.make_room(PAGE_SIZE),
        "an empty arena has space for a page"
    );
    memory.current().put_bytes(7, PAGE_SIZE);
    let page = memory.cut().freeze();
    // Skip CoopTaskrun: DeferTaskrun supersedes it, so disabling it changes nothing.
    let levers = Lever::ALL
        .into_iter()
        .filter(|lever| *lever != Lever::CoopTaskrun);
    let mut baseline = Fixture::new(None, &memory);
    println!(
        "CPU time per turn without each optimisation, relative to all enabled: median (quartiles)"
    );
    for lever in levers {
        let mut other = Fixture::new(Some(lever), &memory);
        let mut ratios: Vec<f64> = (0..round_count)
            .map(|_| {
                let with = mean_turn_cpu(&mut baseline, &frame, &page, turn_count);
                let without = mean_turn_cpu(&mut other, &frame, &page, turn_count);
                without.as_secs_f64() / with.as_secs_f64()
            })
            .collect();
        ratios.sort_by(f64::total_cmp);
        let [low, median, high] = [1, 2, 3].map(|part| ratios[(ratios.len() - 1) * part / 4]);
        println!("{lever:?}: {median:.3} ({low:.3} to {high:.3})");
    }
}
