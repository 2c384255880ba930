//! Proxies between nodes that discard the bytes of some connections, or close them.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use ringwood_core::frame::Lane;
use ringwood_core::frame::assembler::{Assembler, TagPolicy};
use ringwood_core::frame::extension::Received;
use ringwood_core::frame::message::Message;
use ringwood_testing::{Nodes, Served, current, eventually, pid_of, tempdir, unused_address};
use rustix::process::{Signal, kill_process};

#[derive(Default)]
struct Faults {
    /// The lane of each connection so far, and whether the proxy discards its bytes.
    connections: Vec<(Lane, bool)>,
    /// The callers' sockets.
    sockets: Vec<(Lane, TcpStream)>,
    /// New connections of these lanes are discarded from their first byte.
    blocked: Vec<Lane>,
}

/// Three nodes. The first leads the log `a`, and reaches the others through proxies.
struct Proxied {
    nodes: Nodes,
    faults: Arc<Mutex<Faults>>,
    served: Vec<Served>,
}

impl Proxied {
    fn start(home: &std::path::Path) -> Self {
        let nodes = Nodes::init(current(), home, 3, "--logs a --shards 1");
        let faults = Arc::default();
        let [n2, n3] = [1, 2].map(|it| proxy(nodes.addresses[it].clone(), Arc::clone(&faults)));
        let served = vec![
            nodes.serve(current(), 0, &format!("--dial n2={n2},n3={n3}")),
            nodes.serve(current(), 1, ""),
            nodes.serve(current(), 2, ""),
        ];
        nodes.await_health(current());
        nodes.run(current(), "leader transfer a n1 --yes", "");
        nodes.run(current(), "append a", "one\n");
        Self { nodes, faults, served }
    }

    fn discard(&self, lane: Lane) {
        for connection in &mut self.faults.lock().unwrap().connections {
            connection.1 |= connection.0 == lane;
        }
    }

    /// Closes the connections of these lanes, and lets no new one through.
    fn block(&self, lanes: &[Lane]) {
        let mut faults = self.faults.lock().unwrap();
        faults.blocked = lanes.to_vec();
        for (_, socket) in faults.sockets.iter().filter(|it| lanes.contains(&it.0)) {
            let _ = socket.shutdown(Shutdown::Both);
        }
    }

    fn count(&self, lane: Lane, is_discarded: bool) -> usize {
        self.faults
            .lock()
            .unwrap()
            .connections
            .iter()
            .filter(|it| **it == (lane, is_discarded))
            .count()
    }
}

pub(crate) fn lane_of(start: &[u8]) -> Lane {
    let mut assembler = Assembler::<&[u8]>::new(TagPolicy::Learn);
    assembler.push_copy(start);
    let Ok(Some(Received::Frame(frame))) = assembler.next() else { panic!("no frame") };
    let Ok(Message::Hello(hello)) = frame.message() else { panic!("no hello") };
    Lane::from_code(hello.lane).unwrap()
}

fn proxy(target: String, faults: Arc<Mutex<Faults>>) -> String {
    let address = unused_address();
    let listener = TcpListener::bind(&address).unwrap();
    thread::spawn(move || {
        for near in listener.incoming().flatten() {
            if let Ok(far) = TcpStream::connect(&target) {
                let faults = Arc::clone(&faults);
                thread::spawn(move || forward(near, far, &faults));
            }
        }
    });
    address
}

/// Once the proxy discards a connection's bytes, the caller does not learn of the callee's close either.
fn forward(mut near: TcpStream, mut far: TcpStream, faults: &Mutex<Faults>) {
    let (mut replies, mut caller) = (far.try_clone().unwrap(), near.try_clone().unwrap());
    let _ = (near.set_nodelay(true), far.set_nodelay(true));
    let (mut piece, mut place) = (vec![0; 16 << 10], None);
    thread::spawn(move || std::io::copy(&mut replies, &mut caller));
    while let Ok(size @ 1..) = near.read(&mut piece) {
        let mut faults = faults.lock().unwrap();
        let place = *place.get_or_insert_with(|| {
            let lane = lane_of(&piece[..size]);
            let is_blocked = faults.blocked.contains(&lane);
            faults.connections.push((lane, is_blocked));
            faults.sockets.push((lane, near.try_clone().unwrap()));
            faults.connections.len() - 1
        });
        let is_discarded = faults.connections[place].1;
        drop(faults);
        if !is_discarded && far.write_all(&piece[..size]).is_err() {
            break;
        }
    }
    let _ = (near.shutdown(Shutdown::Both), far.shutdown(Shutdown::Both));
}

#[test]
fn a_leader_replaces_connections_that_deliver_nothing() {
    let home = tempdir();
    let cluster = Proxied::start(home.path());
    cluster.discard(Lane::Data);
    cluster.nodes.run(current(), "append a", "two\n");
    cluster.discard(Lane::Control);
    eventually("both control connections are new", || cluster.count(Lane::Control, false) >= 2);
    cluster.nodes.await_health(current());
    assert_eq!(cluster.nodes.run(current(), "read a", ""), "one\ntwo\n");
}

/// Once the second node lacks an entry, only the first can lead.
fn append_beside_a_dead_node(blocked: &[Lane]) {
    let home = tempdir();
    let mut cluster = Proxied::start(home.path());
    cluster.served.pop().unwrap().end();
    cluster.block(blocked);
    cluster.nodes.run(current(), "append a", "two\n");

    // The third node catches up through the same proxies, and then forms the majority.
    cluster.served.push(cluster.nodes.serve(current(), 2, ""));
    cluster.nodes.await_health(current());
    cluster.served.remove(1).end();
    cluster.nodes.run(current(), "append a", "three\n");

    cluster.block(&[]);
    cluster.nodes.run(current(), "append a", "four\n");
    assert_eq!(cluster.nodes.run(current(), "read a", ""), "one\ntwo\nthree\nfour\n");
}

#[test]
fn a_frozen_peer_stays_reachable_if_no_new_connection_gets_through() {
    let home = tempdir();
    let mut cluster = Proxied::start(home.path());
    cluster.faults.lock().unwrap().blocked = vec![Lane::Control, Lane::Data, Lane::Bulk];
    let frozen = pid_of(&cluster.served[1].0);
    kill_process(frozen, Signal::STOP).unwrap();
    cluster.nodes.run(current(), "append a", "two\n");
    // The first attempt follows the timeout of the receipts, and the second that of the handshake.
    eventually("the leader dials a second time", || cluster.count(Lane::Data, true) >= 2);
    kill_process(frozen, Signal::CONT).unwrap();
    cluster.served.pop().unwrap().end();
    cluster.nodes.run(current(), "append a", "three\n");
    assert_eq!(cluster.nodes.run(current(), "read a", ""), "one\ntwo\nthree\n");
}

#[test]
fn records_reach_a_peer_whose_data_lane_fails() {
    append_beside_a_dead_node(&[Lane::Data]);
}

#[test]
fn records_reach_a_peer_that_has_only_a_control_lane() {
    append_beside_a_dead_node(&[Lane::Data, Lane::Bulk]);
}
