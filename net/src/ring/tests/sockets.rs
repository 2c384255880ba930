//! Tests of connecting, transferring and closing over loopback TCP.

use super::*;

/// Sends more than the socket buffers hold, in uneven pieces, to force short sends. The other end
/// echoes the data, and every byte is compared.
#[test]
fn large_sends_are_whole_through_multishot_receives() {
    let mut ring = ring_with(64, 4096);
    let listener = Socket::listen(ANYWHERE).unwrap();
    let address = listener.local_address().unwrap();
    const ACCEPT: Token = Token(1);
    const NEAR: Token = Token(2);
    const FAR: Token = Token(3);
    const NEAR_SEND: Token = Token(4);
    const FAR_SEND: Token = Token(5);
    let accept = ring.accept(ACCEPT, &listener);
    let near = Socket::stream(address).unwrap();
    ring.connect(NEAR, &near, address);
    let size = 24 << 20;
    let sent: Bytes = (0..size).map(|at: u32| (at / 3) as u8 ^ (at >> 13) as u8).collect();
    let mut pieces = Vec::new();
    let mut left = sent.clone();
    while !left.is_empty() {
        let piece = (pieces.len() * 37 % 20_000 + 1).min(left.len());
        pieces.push(left.split_to(piece));
    }
    assert!(pieces.len() > 1024, "more pieces than the kernel takes at once");
    let mut far = None;
    let mut echo: Vec<Bytes> = Vec::new();
    let mut echoing = false;
    let mut got = Vec::new();
    while got.len() < sent.len() {
        for completion in all(&mut ring) {
            match (completion.token, completion.result) {
                (ACCEPT, Ok(Outcome::Accepted(socket))) => {
                    assert!(completion.more);
                    ring.receive(FAR, &socket);
                    far = Some(socket);
                }
                (NEAR, Ok(Outcome::Connected)) => {
                    assert_eq!(near.peer_address().unwrap(), address);
                    ring.receive(NEAR, &near);
                    ring.send(NEAR_SEND, &near, pieces.drain(..));
                }
                (token @ (NEAR | FAR), Ok(Outcome::Received(lease))) => {
                    if token == NEAR {
                        got.extend_from_slice(&lease);
                    } else {
                        echo.push(Bytes::copy_from_slice(&lease));
                    }
                    if !completion.more {
                        let socket = if token == NEAR { &near } else { far.as_ref().unwrap() };
                        ring.receive(token, socket);
                    }
                }
                (token @ (NEAR | FAR), Err(IoError::NoBuffers)) => {
                    assert!(!completion.more);
                    let socket = if token == NEAR { &near } else { far.as_ref().unwrap() };
                    ring.receive(token, socket);
                }
                (NEAR_SEND, Ok(Outcome::Sent(count))) => assert_eq!(count, u64::from(size)),
                (FAR_SEND, Ok(Outcome::Sent(_))) => echoing = false,
                other => panic!("{other:?}"),
            }
        }
        if !echoing && !echo.is_empty() {
            ring.send(FAR_SEND, far.as_ref().unwrap(), echo.drain(..));
            echoing = true;
        }
    }
    assert!(got == sent, "the echo differs");
    assert!(ring.cancel(accept));
}

#[test]
fn running_out_of_buffers_loses_no_data() {
    let mut ring = ring_with(4, 64);
    let (near, far) = pair();
    let sent: Vec<u8> = (0..1000u32).map(|at| at as u8).collect();
    ring.send(Token(1), &near, [Bytes::from(sent.clone())]);
    ring.receive(Token(2), &far);
    let mut leases = Vec::new();
    let mut got = Vec::new();
    let mut dry = 0;
    while got.len() < sent.len() {
        for completion in all(&mut ring) {
            match completion.result {
                Ok(Outcome::Received(lease)) => leases.push(lease),
                Ok(Outcome::Sent(1000)) => {}
                Err(IoError::NoBuffers) => {
                    assert!(!completion.more && ring.buffers_free() == 0);
                    dry += 1;
                    leases.drain(..).for_each(|lease| got.extend_from_slice(&lease));
                    assert_eq!(ring.buffers_free(), 4);
                    ring.receive(Token(2), &far);
                }
                other => panic!("{other:?}"),
            }
        }
        if got.len() + leases.iter().map(|lease| lease.len()).sum::<usize>() == sent.len() {
            leases.drain(..).for_each(|lease| got.extend_from_slice(&lease));
        }
    }
    assert!(dry >= 3, "ran out of buffers {dry} times");
    assert_eq!(got, sent);
}

#[test]
fn a_half_close_ends_the_receive() {
    let mut ring = ring();
    let (near, far) = pair();
    ring.receive(Token(2), &far);
    near.finish().unwrap();
    let completion = next(&mut ring);
    assert!(matches!(completion.result, Ok(Outcome::Ended)) && !completion.more);
    assert_eq!(ring.in_flight(), 0);
}

#[test]
fn connecting_to_a_closed_port_is_refused() {
    let mut ring = ring();
    let address = Socket::listen(ANYWHERE).unwrap().local_address().unwrap();
    let socket = Socket::stream(address).unwrap();
    ring.connect(Token(1), &socket, address);
    let error = next(&mut ring).result.unwrap_err();
    assert_eq!(error, IoError::Refused);
    assert!(error.is_peers());
}

#[test]
fn a_reset_connection_fails_receive_and_send() {
    let mut ring = ring();
    let (near, far) = pair();
    rustix::net::sockopt::set_socket_linger(&far, Some(Duration::ZERO)).unwrap();
    ring.receive(Token(1), &near);
    ring.submit().unwrap();
    drop(far);
    assert_eq!(next(&mut ring).result.unwrap_err(), IoError::Reset);
    ring.send(Token(2), &near, [Bytes::from_static(b"x")]);
    assert_eq!(next(&mut ring).result.unwrap_err(), IoError::Reset);
}

#[test]
fn a_receive_in_flight_can_be_cancelled_once() {
    let mut ring = ring();
    let (near, far) = pair();
    let id = ring.receive(Token(2), &far);
    ring.submit().unwrap();
    assert!(ring.cancel(id) && ring.cancel(id));
    let completion = next(&mut ring);
    assert_eq!(completion.token, Token(2));
    assert_eq!(completion.result.unwrap_err(), IoError::Cancelled);
    assert!(!completion.more && !ring.cancel(id));
    // The socket is still usable.
    ring.receive(Token(3), &far);
    ring.send(Token(4), &near, [Bytes::from_static(b"still here")]);
    let mut tokens: Vec<Token> = all(&mut ring).iter().map(|at| at.token).collect();
    if tokens.len() < 2 {
        tokens.extend(all(&mut ring).iter().map(|at| at.token));
    }
    assert!(tokens.contains(&Token(3)) && tokens.contains(&Token(4)));
}

#[test]
fn closing_a_socket_ends_its_operations_and_frees_their_buffers() {
    static ALIVE: AtomicUsize = AtomicUsize::new(0);
    let mut ring = ring();
    let (near, far) = pair();
    ring.receive(Token(1), &near);
    // The peer does not read and this exceeds the socket buffers, so the send stays in flight.
    ring.send(Token(2), &near, (0..64).map(|_| Counted::bytes(&ALIVE, 1 << 20)));
    let mut none = Vec::new();
    ring.submit_and_wait(Some(Duration::from_millis(50)), &mut none).unwrap();
    assert!(none.is_empty() && ALIVE.load(Ordering::Relaxed) == 64, "{none:?}");
    ring.close(&near);
    let mut ended = BTreeMap::new();
    while ring.in_flight() > 0 {
        for completion in all(&mut ring) {
            assert!(!completion.more);
            ended.insert(completion.token, completion.result.is_ok());
        }
    }
    // The receive sees the end of the stream or the cancellation, whichever is first.
    assert_eq!(ended.keys().copied().collect::<Vec<_>>(), [Token(1), Token(2)]);
    assert!(!ended[&Token(2)], "the send cannot have completed");
    quiesce(&mut ring);
    assert_eq!(ALIVE.load(Ordering::Relaxed), 0);
    drop(near);
    let mut rest = Vec::new();
    let mut far = TcpStream::from(std::os::fd::AsFd::as_fd(&far).try_clone_to_owned().unwrap());
    // The descriptor is closed, so the peer's read ends.
    let _ = far.read_to_end(&mut rest);
    assert!(rest.len() < 64 << 20);
}

#[test]
fn dropping_a_ring_frees_operations_in_flight() {
    static ALIVE: AtomicUsize = AtomicUsize::new(0);
    let mut ring = ring();
    let listener = Socket::listen(ANYWHERE).unwrap();
    ring.accept(Token(0), &listener);
    let pairs: Vec<_> = (0..8).map(|_| pair()).collect();
    let mut leases = Vec::new();
    for (near, far) in &pairs {
        ring.receive(Token(1), near);
        ring.receive(Token(1), far);
        ring.send(Token(2), near, (0..32).map(|_| Counted::bytes(&ALIVE, 1 << 20)));
    }
    for completion in all(&mut ring) {
        if let Ok(Outcome::Received(lease)) = completion.result {
            leases.push(lease);
        }
    }
    assert!(ring.in_flight() > 0 && ALIVE.load(Ordering::Relaxed) > 0 && !leases.is_empty());
    drop(ring);
    assert_eq!(ALIVE.load(Ordering::Relaxed), 0);
    // A lease outlives its ring.
    assert!(leases.iter().all(|lease| lease.iter().all(|byte| *byte == 7)));
}

#[test]
fn a_stalled_send_releases_its_buffers_and_continues_from_a_copy() {
    let (mut ring, (near, far)) = (ring(), pair());
    near.stop_zero_copy();
    let sent: Bytes = (0..16 << 20).map(|at: u32| (at % 251) as u8).collect();
    let send = ring.send(Token(1), &near, sent.chunks(30_000).map(|it| sent.slice_ref(it)));
    turn_until(&mut ring, |_| far.has_unread());
    assert!(!sent.is_unique());
    ring.copy_unsent(send);
    turn_until(&mut ring, |_| sent.is_unique());
    let (mut received, mut is_sent) = (Vec::new(), false);
    ring.receive_once(Token(2), &far);
    while received.len() < sent.len() || !is_sent {
        for completion in all(&mut ring) {
            match completion.result.unwrap() {
                Outcome::Received(lease) => received.extend_from_slice(&lease),
                outcome => {
                    assert!(matches!(outcome, Outcome::Sent(size) if size == 16 << 20));
                    is_sent = true;
                    continue;
                }
            }
            ring.receive_once(Token(2), &far);
        }
    }
    assert!(received == sent);
}

/// Epoll completes a send in parts.
#[test]
fn a_stalled_send_is_copied_only_once() {
    let mut ring = Ring::with_backend(&RingOptions::default(), IoBackend::Epoll).unwrap();
    let (near, far) = pair();
    let sent = Bytes::from(vec![7; 32 << 20]);
    let send = ring.send(Token(1), &near, [sent.clone()]);
    turn_until(&mut ring, |_| far.has_unread());
    ring.copy_unsent(send);
    turn_until(&mut ring, |_| sent.is_unique());
    let buffer_size = |ring: &mut Ring| match &ring.flights.find(send).unwrap().operation {
        Operation::Send { data, .. } => data.buffer_size(),
        _ => unreachable!("the operation is a send"),
    };
    let copied_size = buffer_size(&mut ring);
    let mut received_size = 0;
    while received_size < 16 << 20 {
        ring.receive_once(Token(2), &far);
        match next(&mut ring).result.unwrap() {
            Outcome::Received(lease) => received_size += lease.len(),
            outcome => panic!("the send cannot have ended: {outcome:?}"),
        }
    }
    assert_eq!(buffer_size(&mut ring), copied_size);
}
