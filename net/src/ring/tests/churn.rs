//! A randomised stress test that mixes all operations.

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng};

use super::*;

/// A seeded random generator, so that failures are reproducible.
struct Rng(SplitMix64);

impl Rng {
    fn below(&mut self, bound: usize) -> usize {
        self.0.next_u32() as usize % bound
    }
}

/// Runs random receives, sends, reads, writes, cancellations and closes on an undersized ring,
/// holding leases at random. Each operation must end exactly once, and all buffers and leases must
/// be released.
#[test]
fn random_operations_leak_nothing() {
    for seed in [0x5eed, 0x0b5e55ed] {
        println!("seed {seed:#x}");
        churn(seed, 50_000);
    }
}

fn churn(seed: u64, step_count: u64) {
    static ALIVE: AtomicUsize = AtomicUsize::new(0);
    const PAIR_COUNT: usize = 12;
    let setup = RingSetup { submission_count: 16, completion_count: 32, without: Vec::new() };
    let options = RingOptions { setup, buffer_count: 8, buffer_size: 512, ..Default::default() };
    let mut ring = open(&options).unwrap();
    let mut rng = Rng(SplitMix64::seed_from_u64(seed));
    let file = scratch("churn", 1 << 20);
    let mut ends: Vec<[Socket; 2]> = (0..PAIR_COUNT).map(|_| unix_pair()).collect();
    let mut open: BTreeMap<Token, OperationId> = BTreeMap::new();
    let mut ended = 0;
    let mut leases = Vec::new();
    let mut completions = Vec::new();
    for step in 0..step_count {
        let token = Token(step);
        let socket = ends[rng.below(PAIR_COUNT)][rng.below(2)].clone();
        let started = match rng.below(12) {
            0..3 => Some(ring.receive(token, &socket)),
            3..6 => {
                let count = rng.below(5) + 1;
                let sizes: Vec<usize> = (0..count).map(|_| rng.below(30_000) + 1).collect();
                let data = sizes.into_iter().map(|size| Counted::bytes(&ALIVE, size));
                Some(ring.send(token, &socket, data))
            }
            6 => Some(ring.read(token, &file, rng.below(1 << 20) as u64, rng.below(9000) + 1)),
            7 => {
                let data = [Counted::bytes(&ALIVE, rng.below(9000) + 1)];
                let position = rng.below(1 << 19) as u64;
                Some(ring.write(token, &file, position, data, WriteMode::Plain))
            }
            8 | 9 => {
                let old = Token(step.saturating_sub(rng.below(200) as u64));
                match (open.get(&old), rng.below(2)) {
                    (Some(id), 0) => assert!(ring.cancel(*id)),
                    (known, _) => assert_eq!(ring.cancel_all(old), usize::from(known.is_some())),
                }
                None
            }
            10 => {
                let pair = rng.below(PAIR_COUNT);
                for socket in std::mem::replace(&mut ends[pair], unix_pair()) {
                    if rng.below(2) == 0 {
                        ring.close(&socket);
                    }
                    // Otherwise only its in-flight operations keep the socket open.
                }
                None
            }
            _ => {
                leases.truncate(rng.below(8));
                None
            }
        };
        if let Some(id) = started {
            assert!(open.insert(token, id).is_none());
        }
        if rng.below(4) == 0 {
            ring.submit_and_wait(Some(Duration::ZERO), &mut completions).unwrap();
        }
        // Operations on sockets dropped without `close` may never end, so cancel the oldest.
        while open.len() > 600 {
            let (_, id) = open.first_key_value().unwrap();
            ring.cancel(*id);
            ring.submit_and_wait(SOON, &mut completions).unwrap();
            ended += settle(&mut open, &mut completions, &mut leases);
        }
        ended += settle(&mut open, &mut completions, &mut leases);
        assert_eq!(ring.in_flight(), open.len());
    }
    ends.iter().flatten().for_each(|socket| ring.close(socket));
    open.values().for_each(|id| assert!(ring.cancel(*id)));
    while ring.in_flight() > 0 {
        ring.submit_and_wait(SOON, &mut completions).unwrap();
        assert!(!completions.is_empty(), "{} operations never end", ring.in_flight());
        ended += settle(&mut open, &mut completions, &mut leases);
    }
    assert!(open.is_empty() && ended > step_count / 2, "{ended} ended, {} open", open.len());
    quiesce(&mut ring);
    assert_eq!(ALIVE.load(Ordering::Relaxed), 0);
    leases.clear();
    assert_eq!(ring.buffers_free(), 8);
}

/// Processes completions and returns how many operations ended.
fn settle(
    open: &mut BTreeMap<Token, OperationId>,
    completions: &mut Vec<Completion>,
    leases: &mut Vec<Lease>,
) -> u64 {
    let mut ended = 0;
    for completion in completions.drain(..) {
        assert!(open.contains_key(&completion.token), "{completion:?} has ended before");
        if !completion.more {
            open.remove(&completion.token);
            ended += 1;
        }
        match completion.result {
            Ok(Outcome::Received(lease)) => leases.push(lease),
            Ok(_) => {}
            Err(IoError::Cancelled | IoError::NoBuffers | IoError::Reset) => {}
            Err(error) => panic!("{:?}: {error}", completion.token),
        }
    }
    ended
}

fn unix_pair() -> [Socket; 2] {
    let (near, far) = std::os::unix::net::UnixStream::pair().unwrap();
    [near, far].map(|end| Socket::from(OwnedFd::from(end)))
}
