//! A slow tunnel between nodes. Like a router, it has one short queue for all connections.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use ringwood_core::frame::Lane;
use ringwood_testing::{Nodes, Served, current, tempdir, unused_address};

use crate::proxies::lane_of;

#[derive(Default)]
struct State {
    /// Zero while the tunnel is fast.
    time_per_byte: Duration,
    /// The tunnel closes new connections of this lane.
    refused: Option<Lane>,
    /// The tunnel passes nothing back on the data and bulk lanes, so no receipt arrives.
    holds_receipts: bool,
    forwarded_size: usize,
}

/// The next bytes for a callee. Without bytes, the caller has closed the connection.
struct Piece {
    callee: Arc<TcpStream>,
    bytes: Vec<u8>,
}

/// Returns the tunnel's address.
fn tunnel(target: String, state: &Arc<Mutex<State>>) -> String {
    let address = unused_address();
    let listener = TcpListener::bind(&address).unwrap();
    rustix::net::sockopt::set_socket_recv_buffer_size(&listener, 16 << 10).unwrap();
    let (queue, pieces) = sync_channel(4);
    let shared = Arc::clone(state);
    thread::spawn(move || transmit(&pieces, &shared));
    let state = Arc::clone(state);
    thread::spawn(move || {
        for caller in listener.incoming().flatten() {
            if let Ok(callee) = TcpStream::connect(&target) {
                let (queue, state) = (queue.clone(), Arc::clone(&state));
                thread::spawn(move || enqueue(caller, callee, &queue, &state));
            }
        }
    });
    address
}

fn enqueue(
    mut caller: TcpStream,
    callee: TcpStream,
    queue: &SyncSender<Piece>,
    state: &Arc<Mutex<State>>,
) {
    let _ = (caller.set_nodelay(true), callee.set_nodelay(true));
    let (mut replies, mut back) = (callee.try_clone().unwrap(), caller.try_clone().unwrap());
    let mut buffer = [0; 4 << 10];
    let Ok(size @ 1..) = caller.peek(&mut buffer) else { return };
    let lane = lane_of(&buffer[..size]);
    let shared = Arc::clone(state);
    thread::spawn(move || {
        while let Ok(size @ 1..) = replies.read(&mut buffer) {
            while lane != Lane::Control && shared.lock().unwrap().holds_receipts {
                thread::sleep(Duration::from_millis(10));
            }
            let _ = back.write_all(&buffer[..size]);
        }
        back.shutdown(Shutdown::Both)
    });
    let callee = Arc::new(callee);
    while let Ok(size @ 1..) = caller.read(&mut buffer) {
        if state.lock().unwrap().refused == Some(lane) {
            break;
        }
        queue.send(Piece { callee: Arc::clone(&callee), bytes: buffer[..size].to_vec() }).unwrap();
    }
    queue.send(Piece { callee, bytes: Vec::new() }).unwrap();
}

fn transmit(pieces: &Receiver<Piece>, state: &Mutex<State>) {
    let mut free_at = Instant::now();
    for Piece { callee, bytes } in pieces {
        let span = state.lock().unwrap().time_per_byte * bytes.len() as u32;
        free_at = free_at.max(Instant::now()) + span;
        thread::sleep(free_at.saturating_duration_since(Instant::now()));
        if bytes.is_empty() || (&*callee).write_all(&bytes).is_err() {
            let _ = callee.shutdown(Shutdown::Both);
        }
        state.lock().unwrap().forwarded_size += bytes.len();
    }
}

/// The first and the third node run. The first leads the logs `a` and `b`, and dials the second through a tunnel.
struct Tunnelled {
    nodes: Nodes,
    state: Arc<Mutex<State>>,
    served: Vec<Served>,
}

impl Tunnelled {
    fn start(home: &Path) -> Self {
        let nodes = Nodes::init(current(), home, 3, "--logs a,b --shards 1");
        let state = Arc::default();
        let address = tunnel(nodes.addresses[1].clone(), &state);
        let mut served = vec![
            nodes.serve(current(), 0, &format!("--dial n2={address}")),
            nodes.serve(current(), 2, ""),
            nodes.serve(current(), 1, ""),
        ];
        nodes.await_health(current());
        for log in ["a", "b"] {
            nodes.run(current(), &format!("leader transfer {log} n1 --yes"), "");
        }
        served.pop().unwrap().end();
        // The second node lacks these records, so it cannot be elected.
        for log in ["a", "b"] {
            nodes.run(current(), &format!("append {log}"), "first\n");
        }
        Self { nodes, state, served }
    }

    /// Replaces the third node by the second, so that every commit needs the tunnel.
    fn depend_on_tunnel(&mut self, bytes_per_second: u32, refused: Option<Lane>) {
        self.served.pop().unwrap().end();
        let time_per_byte = Duration::from_secs(1) / bytes_per_second;
        let mut state = self.state.lock().unwrap();
        (state.time_per_byte, state.refused) = (time_per_byte, refused);
        state.forwarded_size = 0;
        drop(state);
        self.served.push(self.nodes.serve(current(), 1, ""));
    }
}

#[test]
fn a_record_commits_although_the_tunnel_takes_longer_than_any_election_timeout() {
    let home = tempdir();
    let mut cluster = Tunnelled::start(home.path());
    cluster.depend_on_tunnel(150_000, None);
    cluster.nodes.run(current(), "append b", "second\n");

    let record = "x".repeat(1_000_000) + "\n";
    cluster.nodes.run(current(), "append a", &record);
    assert!(cluster.nodes.run(current(), "read a", "") == format!("first\n{record}"));
}

/// On a far link, the first receipts take a round trip each.
#[test]
fn records_do_not_wait_for_receipts() {
    let home = tempdir();
    let mut cluster = Tunnelled::start(home.path());
    cluster.depend_on_tunnel(u32::MAX, None);
    cluster.nodes.run(current(), "append a", "second\n");

    cluster.state.lock().unwrap().holds_receipts = true;
    cluster.nodes.run(current(), "append a --count 20 --size 100000 --timeout 4s", "");
}

fn append_beside_a_catch_up(refused: Option<Lane>) {
    const BACKLOG_SIZE: usize = 6_000_000;
    let home = tempdir();
    let mut cluster = Tunnelled::start(home.path());
    let records = ("x".repeat(9_999) + "\n").repeat(20);
    for _ in 0..BACKLOG_SIZE / records.len() {
        cluster.nodes.run(current(), "append a", &records);
    }
    cluster.depend_on_tunnel(200_000, refused);

    for record in ["second\n", "third\n", "fourth\n"] {
        cluster.nodes.run(current(), "append b", record);
    }
    let forwarded_size = cluster.state.lock().unwrap().forwarded_size;
    assert!(forwarded_size < BACKLOG_SIZE * 3 / 4, "the appends took {forwarded_size} bytes");

    cluster.state.lock().unwrap().time_per_byte = Duration::ZERO;
    cluster.nodes.run(current(), "append a", "last\n");
    assert_eq!(cluster.nodes.run(current(), "read a", "").len(), BACKLOG_SIZE + 11);
}

#[test]
fn a_quiet_log_does_not_wait_for_the_catch_up_of_another() {
    append_beside_a_catch_up(None);
}

#[test]
fn a_quiet_log_does_not_wait_for_a_catch_up_that_takes_a_detour() {
    append_beside_a_catch_up(Some(Lane::Bulk));
}
