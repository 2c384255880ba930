//! Tests against the real kernel, with loopback sockets and temporary files.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use bytes::Bytes;

use super::*;

mod churn;
mod files;
mod polled;
mod sockets;

const ANYWHERE: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
const SOON: Option<Duration> = Some(Duration::from_secs(10));

/// CI runs these tests a second time with io_uring denied, and a third time in polled mode.
fn open(options: &RingOptions) -> Result<Ring, RingError> {
    match std::env::var_os("RINGWOOD_TEST_POLL") {
        Some(_) => Ring::polled(options, IoBackend::Auto, None),
        None => Ring::with_backend(options, IoBackend::Auto),
    }
}

fn ring() -> Ring {
    ring_with(16, 4096)
}

fn ring_with(buffer_count: u16, buffer_size: u32) -> Ring {
    open(&RingOptions { buffer_count, buffer_size, ..RingOptions::default() }).unwrap()
}

/// Two ends of one loopback connection.
fn pair() -> (Socket, Socket) {
    let listener = std::net::TcpListener::bind(ANYWHERE).unwrap();
    let near = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let far = listener.accept().unwrap().0;
    (Socket::from(OwnedFd::from(near)), Socket::from(OwnedFd::from(far)))
}

/// Waits for exactly one completion.
fn next(ring: &mut Ring) -> Completion {
    let mut all = all(ring);
    assert_eq!(all.len(), 1, "{all:?}");
    all.remove(0)
}

fn all(ring: &mut Ring) -> Vec<Completion> {
    let mut completions = Vec::new();
    let count = ring.submit_and_wait(SOON, &mut completions).unwrap();
    assert!(count > 0, "nothing completes");
    completions
}

/// Turns the ring until `is_done`. No completion may arrive.
fn turn_until(ring: &mut Ring, mut is_done: impl FnMut(&mut Ring) -> bool) {
    let started = clock::now();
    while !is_done(ring) {
        assert!(Some(span(started, clock::now())) < SOON, "it never happens");
        let count = ring.submit_and_wait(Some(Duration::from_millis(1)), &mut Vec::new());
        assert_eq!(count, Ok(0));
    }
}

/// Waits for the ring's own operations, such as the notifications of zero-copy sends.
fn quiesce(ring: &mut Ring) {
    // The waker's poll never ends.
    turn_until(ring, |ring| ring.flights.count() == 1);
}

/// A buffer that counts its live instances, to detect leaks.
struct Counted(&'static AtomicUsize, Vec<u8>);

impl Counted {
    fn bytes(alive: &'static AtomicUsize, size: usize) -> Bytes {
        alive.fetch_add(1, Ordering::Relaxed);
        Bytes::from_owner(Self(alive, vec![7; size]))
    }
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.1
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[test]
fn the_probe_explains_unused_optimisations() {
    let ring = ring();
    if let Some(cause) = ring.probe().fallback_cause() {
        return ringwood_testing::skip(format!("needs io_uring: {cause}"));
    }
    let text = ring.probe().to_string();
    assert_eq!(ring.probe().levers().count(), Lever::ALL.len(), "{text}");
    println!("{text}");
    let lost = |ring: &Ring| -> Vec<Lever> {
        let levers = Lever::ALL.into_iter();
        levers.filter(|at| !ring.probe().uses(*at)).collect()
    };
    let lost_before = lost(&ring);
    for lever in Lever::ALL {
        let options = RingOptions {
            setup: RingSetup { without: vec![lever], ..RingOptions::default().setup },
            ..RingOptions::default()
        };
        let mut ring = open(&options).unwrap();
        // Disabling a lever disables only the levers that depend on it.
        let needs_it = match lever {
            Lever::SingleIssuer => Some(Lever::DeferTaskrun),
            Lever::SharedReceiveBuffers => Some(Lever::MultishotReceive),
            _ => None,
        };
        let is_expected = |at: &Lever| *at == lever || Some(*at) == needs_it;
        let mut lost = lost(&ring);
        assert!(lost.contains(&lever), "{}", ring.probe());
        lost.retain(|at| !lost_before.contains(at) && !is_expected(at));
        assert_eq!(lost, [], "{}", ring.probe());
        echo_once(&mut ring);
    }
}

#[test]
fn a_ring_works_without_optimisations() {
    let setup = RingSetup { without: Lever::ALL.to_vec(), ..RingOptions::default().setup };
    let mut ring = open(&RingOptions { setup, ..RingOptions::default() }).unwrap();
    echo_once(&mut ring);
}

fn echo_once(ring: &mut Ring) {
    let (near, far) = pair();
    ring.send(Token(1), &near, [Bytes::from_static(b"hello"), Bytes::from_static(b" ring")]);
    ring.receive(Token(2), &far);
    let mut got = Vec::new();
    while got.len() < 10 || ring.in_flight() > 1 {
        for completion in all(ring) {
            match completion.result.unwrap() {
                Outcome::Sent(size) => assert_eq!((completion.token, size), (Token(1), 10)),
                Outcome::Received(lease) => {
                    got.extend_from_slice(&lease);
                    if !completion.more {
                        ring.receive(Token(2), &far);
                    }
                }
                other => panic!("{other:?}"),
            }
        }
    }
    assert_eq!(got, b"hello ring");
}

#[test]
fn a_waker_ends_a_sleep_from_another_thread() {
    for spin in [SpinMode::Never, SpinMode::default(), SpinMode::Always] {
        let mut ring = open(&RingOptions { spin, ..RingOptions::default() }).unwrap();
        for round in 0..20 {
            let waker = ring.waker();
            let other = thread::spawn(move || {
                thread::sleep(Duration::from_millis(round % 4));
                waker.wake();
            });
            let completion = next(&mut ring);
            assert!(matches!(completion.result, Ok(Outcome::Woken)));
            assert_eq!(completion.token, Token::WAKER);
            other.join().unwrap();
        }
    }
}

#[test]
fn an_idle_wait_times_out() {
    for spin in [SpinMode::Never, SpinMode::default(), SpinMode::Always] {
        let mut ring = open(&RingOptions { spin, ..RingOptions::default() }).unwrap();
        for timeout in [Duration::ZERO, Duration::from_millis(5)] {
            let started = clock::now();
            let mut none = Vec::new();
            assert_eq!(ring.submit_and_wait(Some(timeout), &mut none).unwrap(), 0);
            assert!(span(started, clock::now()) >= timeout);
        }
    }
}

#[test]
fn more_operations_than_the_queues_hold_all_complete() {
    let setup = RingSetup { submission_count: 4, completion_count: 8, without: Vec::new() };
    let mut ring = open(&RingOptions { setup, ..RingOptions::default() }).unwrap();
    let file = scratch("queues", 4096);
    for token in 0..500 {
        ring.read(Token(token), &file, 0, 100);
    }
    let mut seen = vec![0; 500];
    while ring.in_flight() > 0 {
        for completion in all(&mut ring) {
            assert!(matches!(completion.result, Ok(Outcome::Read(bytes)) if bytes.len() == 100));
            seen[completion.token.0 as usize] += 1;
        }
    }
    assert!(seen.iter().all(|count| *count == 1));
}

/// Creates an unlinked temporary file of `size` zero bytes.
fn scratch(name: &str, size: u64) -> File {
    let path = std::env::temp_dir().join(format!("ringwood-{name}-{}", std::process::id()));
    let mut file =
        std::fs::File::options().read(true).write(true).create_new(true).open(&path).unwrap();
    file.write_all(&vec![0; usize::try_from(size).unwrap()]).unwrap();
    std::fs::remove_file(path).unwrap();
    File::from(OwnedFd::from(file))
}
