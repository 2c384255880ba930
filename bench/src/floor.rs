//! Measures the *floor*: the lowest latency that this machine allows for one durable append.
//!
//! An append needs a round trip from client to leader, another from leader to follower, and one
//! durable write. Three nodes share this machine's disk, so that write competes with two others.
//! Any latency above the sum is the cluster's own overhead. The parts are measured with a shard's
//! ring, file setup and spin policy, in interleaved rounds, so that background noise affects all of
//! them alike.
//!
//! ```text
//!   client --256 B--> leader --256 B--> follower: write 4 KiB, durable
//!          <--------         <--------            (so do the others, at the same time)
//! ```

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use bytes::Bytes;
use ringwood_core::id::Nanos;
use ringwood_net::clock;
use ringwood_net::disk::Calibration;
use ringwood_net::ring::{File, IoError, Outcome, Socket, SpinMode, Token, WriteMode};

use crate::histogram::{Latencies, Share};
pub use crate::writer::FloorError;
use crate::writer::{Writer, io, ring, scratch_files, wait};

/// Nodes that share this machine's disk.
const WRITER_COUNT: usize = 3;

/// Size of each message of a round trip, in bytes: about that of a small append or its reply.
const MESSAGE_SIZE: usize = 256;

/// Samples discarded at the start of each round, while the ring warms up and spinning adapts.
const WARM_UP_COUNT: usize = 50;

/// Options for measuring the floor.
#[derive(Clone, Debug)]
pub struct FloorOptions {
    /// A directory on the file system to measure, where nodes would store their data.
    pub dir: PathBuf,
    /// Number of rounds for each part.
    pub round_count: usize,
    /// Samples per round.
    pub sample_count: usize,
    /// The spin policy of all measuring threads.
    pub spin: SpinMode,
}

impl FloorOptions {
    /// Default options, which take about ten seconds and give enough samples for each part's p99.
    #[must_use]
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self { dir: dir.into(), round_count: 11, sample_count: 1_000, spin: SpinMode::default() }
    }
}

/// The floor and its parts.
#[derive(Clone, Debug)]
pub struct Floor {
    /// A round trip over loopback TCP to another thread's ring.
    pub round_trip: Part,
    /// A durable 4 KiB write with no other writer.
    pub one_writer: Part,
    /// A durable 4 KiB write with two concurrent writers.
    pub three_writers: Part,
    /// Twice the median of `round_trip`, plus the median of `three_writers`.
    pub floor: Nanos,
    /// The write mode that was used, and the measurements that chose it.
    pub calibration: Calibration,
}

impl Floor {
    /// The floor's p99: the write's p99 plus two median round trips. A slow round trip is unlikely
    /// to coincide with a slow write.
    #[must_use]
    pub fn p99(&self) -> Option<Nanos> {
        let write = self.three_writers.p99()?;
        Some(Nanos(2 * self.round_trip.p50().0 + write.0))
    }
}

/// One part of the floor.
#[derive(Clone, Debug)]
pub struct Part {
    /// The median of each round, in ascending order.
    pub medians: Vec<Nanos>,
    /// All samples of all rounds.
    pub all: Latencies,
}

impl Part {
    /// The median of the rounds' medians: one bad round does not move it.
    #[must_use]
    pub fn p50(&self) -> Nanos {
        self.medians[self.medians.len() / 2]
    }

    /// The p99 of all samples, if there are enough.
    #[must_use]
    pub fn p99(&self) -> Option<Nanos> {
        self.all.percentile(Share::P99)
    }

    fn of(rounds: Vec<Latencies>) -> Self {
        assert!(!rounds.is_empty(), "no rounds were measured");
        let mut all = Latencies::default();
        rounds.iter().for_each(|round| all.add(round));
        let mut medians: Vec<Nanos> =
            rounds.iter().filter_map(|round| round.at(Share::P50)).collect();
        assert_eq!(medians.len(), rounds.len(), "a round has no samples");
        medians.sort_unstable();
        Self { medians, all }
    }
}

/// Measures the floor. With default options, it needs about ten seconds and 50 MiB of disk space.
///
/// # Errors
/// `FloorError`.
pub fn measure(options: &FloorOptions) -> Result<Floor, FloorError> {
    assert!(options.round_count > 0 && options.sample_count > 0);
    let (files, calibration) = scratch_files(&options.dir, WRITER_COUNT)?;
    let mut rounds = [Vec::new(), Vec::new(), Vec::new()];
    for _ in 0..options.round_count {
        rounds[0].push(round_trips(options)?);
        rounds[1].push(durable_writes(options, &files[..1], calibration.mode)?);
        rounds[2].push(durable_writes(options, &files, calibration.mode)?);
    }
    let [round_trip, one_writer, three_writers] = rounds.map(Part::of);
    let floor = Nanos(2 * round_trip.p50().0 + three_writers.p50().0);
    Ok(Floor { round_trip, one_writer, three_writers, floor, calibration })
}

fn round_trips(options: &FloorOptions) -> Result<Latencies, FloorError> {
    let anywhere = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let listener = Socket::listen(anywhere).map_err(io("listening on loopback"))?;
    let address = listener.local_address().map_err(io("listening on loopback"))?;
    thread::scope(|scope| {
        let server = scope.spawn(|| echo(options, &listener));
        let client = ping(options, address);
        // When one side fails, the other sees only a timeout or a reset. Report the cause.
        match server.join().expect("the echo thread does not panic") {
            Ok(()) | Err(FloorError::Silent { .. }) => client,
            Err(cause) => Err(cause),
        }
    })
}

/// The client side: times each message until its echo has fully arrived.
fn ping(options: &FloorOptions, address: SocketAddr) -> Result<Latencies, FloorError> {
    let doing = "a round trip over loopback";
    let mut ring = ring(options.spin)?;
    let mut completions = Vec::new();
    let socket = Socket::stream(address).map_err(io(doing))?;
    ring.connect(Token(0), &socket, address);
    wait(&mut ring, &mut completions, doing)?;
    for completion in completions.drain(..) {
        completion.result.map_err(io(doing))?;
    }
    ring.receive(Token(0), &socket);
    let message = Bytes::from(vec![7; MESSAGE_SIZE]);
    let mut latencies = Latencies::default();
    for number in 0..WARM_UP_COUNT + options.sample_count {
        let started = clock::now();
        ring.send(Token(0), &socket, [message.clone()]);
        let (mut sent, mut received_size) = (false, 0);
        while !sent || received_size < MESSAGE_SIZE {
            wait(&mut ring, &mut completions, doing)?;
            for completion in completions.drain(..) {
                match completion.result.map_err(io(doing))? {
                    Outcome::Sent(_) => sent = true,
                    Outcome::Received(lease) => received_size += lease.len(),
                    outcome => unreachable!("unexpected {outcome:?} on an open connection"),
                }
            }
        }
        if number >= WARM_UP_COUNT {
            latencies.record(clock::now().since(started));
        }
    }
    Ok(latencies)
}

/// The server side: echoes until the client disconnects.
fn echo(options: &FloorOptions, listener: &Socket) -> Result<(), FloorError> {
    let doing = "an echo over loopback";
    let mut ring = ring(options.spin)?;
    let mut completions = Vec::new();
    let mut peer: Option<Socket> = None;
    ring.accept(Token(0), listener);
    loop {
        wait(&mut ring, &mut completions, doing)?;
        for completion in completions.drain(..) {
            match completion.result {
                Ok(Outcome::Accepted(socket)) => {
                    ring.receive(Token(0), &socket);
                    peer = Some(socket);
                }
                Ok(Outcome::Received(lease)) => {
                    let peer = peer.as_ref().expect("data arrives only after the accept");
                    ring.send(Token(0), peer, [Bytes::copy_from_slice(&lease)]);
                }
                Ok(Outcome::Ended) | Err(IoError::Reset) => return Ok(()),
                Ok(_) => {}
                Err(error) => return Err(io(doing)(error)),
            }
        }
    }
}

/// Runs one concurrent writer per file. All stop as soon as the first has enough samples.
fn durable_writes(
    options: &FloorOptions,
    files: &[File],
    mode: WriteMode,
) -> Result<Latencies, FloorError> {
    let start = Barrier::new(files.len());
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let write = |file| {
            let (start, is_done) = (&start, &is_done);
            scope.spawn(move || {
                let writer = Writer::new(file, mode, options.spin);
                // Reach the barrier even if setup failed, or the other writers would wait forever.
                start.wait();
                let written = writer
                    .and_then(|writer| write_until_done(writer, options.sample_count, is_done));
                is_done.store(true, Ordering::Relaxed);
                written
            })
        };
        let writers: Vec<_> = files.iter().map(write).collect();
        let mut all = Latencies::default();
        for writer in writers {
            all.add(&writer.join().expect("a writer does not panic")?);
        }
        Ok(all)
    })
}

fn write_until_done(
    mut writer: Writer,
    sample_count: usize,
    is_done: &AtomicBool,
) -> Result<Latencies, FloorError> {
    let mut latencies = Latencies::default();
    for number in 0..WARM_UP_COUNT + sample_count {
        let span = writer.write()?;
        if number >= WARM_UP_COUNT {
            latencies.record(span);
            if is_done.load(Ordering::Relaxed) {
                break;
            }
        }
    }
    Ok(latencies)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::writer::{ScratchDir, unless_skipped};

    fn spans(spans: &[u64]) -> Latencies {
        let mut latencies = Latencies::default();
        spans.iter().for_each(|span| latencies.record(Nanos(*span)));
        latencies
    }

    #[test]
    fn one_slow_round_does_not_change_the_median() {
        let part =
            Part::of(vec![spans(&[10, 11, 12]), spans(&[900, 901, 902]), spans(&[12, 13, 14])]);
        assert_eq!(part.p50(), Nanos(13));
        assert_eq!((part.all.count(), part.p99()), (9, None));
    }

    #[test]
    fn floor_is_two_round_trips_and_a_write_and_leaves_no_files() {
        let home = ScratchDir::of_test("floor");
        let dir = &home.0;
        let mut options = FloorOptions::new(dir);
        (options.round_count, options.sample_count) = (3, 20);
        let Some(floor) = unless_skipped(measure(&options)) else {
            return;
        };
        let parts = [&floor.round_trip, &floor.one_writer, &floor.three_writers];
        assert!(parts.iter().all(|part| part.medians.len() == 3 && part.p50() > Nanos(0)));
        assert_eq!((parts[0].all.count(), parts[1].all.count()), (60, 60));
        assert!(parts[2].all.count() >= 60 && parts[2].all.count() <= 180);
        let sum = 2 * floor.round_trip.p50().0 + floor.three_writers.p50().0;
        assert_eq!(floor.floor, Nanos(sum));
        assert_eq!(std::fs::read_dir(dir).unwrap().count(), 0);
    }

    #[test]
    fn missing_directory_is_refused() {
        let missing = FloorOptions::new("/nowhere/at/all");
        assert!(matches!(measure(&missing), Err(FloorError::NoDirectory(_))));
    }
}
