//! Tests of polled mode.

use std::os::unix::net::UnixStream;

use rustix::fs::{FlockOperation, flock};

use super::*;
use crate::threading::Worker;

/// More than a receiver's initial window, and less than a sender's buffer on loopback.
const LARGE: usize = 256 << 10;

/// A polled ring in which `part` is active, or `None` after a skip.
fn polled_with(part: &str) -> Option<Ring> {
    let ring = Ring::polled(&RingOptions::default(), IoBackend::Auto, None).unwrap();
    if let Some(why) = ring.poll_report().unwrap().inactive.get(part) {
        ringwood_testing::skip(why.trim_start_matches("it "));
        return None;
    }
    Some(ring)
}

/// A connection whose receiver has room for less than `LARGE`.
fn narrow_pair() -> (Socket, TcpStream) {
    let listener = std::net::TcpListener::bind(ANYWHERE).unwrap();
    rustix::net::sockopt::set_socket_recv_buffer_size(&listener, 32 << 10).unwrap();
    let near = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    (OwnedFd::from(near).into(), listener.accept().unwrap().0)
}

#[test]
fn zero_copy_buffers_live_until_the_notification_and_a_copying_route_is_not_tried_again() {
    static ALIVE: AtomicUsize = AtomicUsize::new(0);
    let alive = || ALIVE.load(Ordering::Relaxed);
    let Some(mut ring) = polled_with("zero_copy") else {
        return;
    };
    let (near, mut far) = narrow_pair();
    let send = |ring: &mut Ring| {
        let id = ring.send(Token(1), &near, [Counted::bytes(&ALIVE, LARGE)]);
        assert!(matches!(next(ring).result, Ok(Outcome::Sent(size)) if size == LARGE as u64));
        assert!(ring.in_flight() == 0 && !ring.cancel(id));
    };
    // The receiver reads nothing, so the bytes stay in the send queue. The third send is copied.
    for expected in [1, 2, 2] {
        send(&mut ring);
        assert_eq!(alive(), expected);
    }
    let mut received = vec![0; 3 * LARGE];
    far.read_exact(&mut received).unwrap();
    assert!(received.iter().all(|byte| *byte == 7));
    turn_until(&mut ring, |_| alive() == 0);
    // Loopback has reported that it copied.
    send(&mut ring);
    assert_eq!((alive(), ring.take_notice()), (0, None));
}

#[test]
fn a_dropped_ring_takes_its_buffers_back_from_a_peer_that_does_not_read() {
    static ALIVE: AtomicUsize = AtomicUsize::new(0);
    let Some(mut ring) = polled_with("zero_copy") else {
        return;
    };
    let (near, _far) = narrow_pair();
    ring.send(Token(1), &near, [Counted::bytes(&ALIVE, LARGE)]);
    assert!(matches!(next(&mut ring).result, Ok(Outcome::Sent(_))));
    assert_eq!(ALIVE.load(Ordering::Relaxed), 1);
    drop(ring);
    assert_eq!(ALIVE.load(Ordering::Relaxed), 0);
}

#[test]
fn a_refused_zero_copy_send_is_copied_and_reported_once() {
    let Some(mut ring) = polled_with("zero_copy") else {
        return;
    };
    for is_first in [true, false] {
        // Unix sockets have no zero-copy send.
        let (near, mut far) = UnixStream::pair().unwrap();
        let sent: Bytes = (0..40_000u32).map(|at| (at / 7) as u8).collect();
        ring.send(Token(1), &OwnedFd::from(near).into(), [sent.clone()]);
        assert!(matches!(next(&mut ring).result, Ok(Outcome::Sent(40_000))));
        let mut received = vec![0; sent.len()];
        far.read_exact(&mut received).unwrap();
        assert!(received == sent);
        let notice = ring.take_notice().unwrap_or_default();
        assert_eq!(notice.contains("refused zero_copy"), is_first, "{notice}");
    }
}

#[test]
fn a_registered_file_is_released_with_its_last_handle_and_its_slot_is_reused() {
    let Some(mut ring) = polled_with("registered_files") else {
        return;
    };
    for number in 0..3u8 {
        let mut other = tempfile::NamedTempFile::new().unwrap();
        let file = File::from(OwnedFd::from(other.reopen().unwrap()));
        flock(&file, FlockOperation::LockExclusive).unwrap();
        // The first write registers the file, and the second uses the slot.
        for position in 0..2 {
            let byte = Bytes::from(vec![number]);
            ring.write(Token(1), &file, position, [byte], WriteMode::DurableBySync);
            assert!(matches!(next(&mut ring).result, Ok(Outcome::Written(1))));
            quiesce(&mut ring);
            assert_eq!(ring.slot_of(&file), Some(0));
        }
        drop(file);
        turn_until(&mut ring, |ring| {
            ring.flights.count() == 1
                && flock(&other, FlockOperation::NonBlockingLockExclusive).is_ok()
        });
        let mut written = Vec::new();
        other.read_to_end(&mut written).unwrap();
        assert_eq!(written, [number; 2]);
    }
}

#[test]
fn the_ring_wakes_a_worker() {
    let Some(mut ring) = polled_with("futex_wake") else {
        return;
    };
    let worker = Worker::start("double", 1, ring.waker(), |number: u32| 2 * number).unwrap();
    for number in 0..10 {
        // Lets the worker fall asleep.
        thread::sleep(Duration::from_millis(2));
        worker.submit(number);
        assert!(matches!(next(&mut ring).result, Ok(Outcome::Woken)));
        assert_eq!(worker.take(), Some(2 * number));
    }
}

#[test]
fn the_other_parts_work_if_sqpoll_is_refused() {
    let Some(mut expected) = polled_with("sqpoll").and_then(|ring| ring.poll_report().cloned())
    else {
        return;
    };
    let missing_cpu = Some(1 << 20);
    let mut ring = Ring::polled(&RingOptions::default(), IoBackend::Auto, missing_cpu).unwrap();
    let why = "Invalid argument (os error 22)".to_owned();
    expected.inactive.insert(expected.active.remove(0), why);
    assert_eq!(ring.poll_report(), Some(&expected));
    assert!(ring.probe().uses(Lever::DeferTaskrun));
    ring.note_load();
    echo_once(&mut ring);
}
