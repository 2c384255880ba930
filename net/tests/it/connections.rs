//! Invalid and misbehaving connections are refused with a reason, without affecting other clients.

use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng};
use ringwood_core::frame::client::{Append, StatusRequest};
use ringwood_core::frame::code::{FetchOutcome, NotCommittedReason, ReadMode, RefusedReason};
use ringwood_core::frame::greeting::Hello;
use ringwood_core::frame::header::ClusterTag;
use ringwood_core::frame::peer::Heartbeat;
use ringwood_core::frame::version;
use ringwood_core::frame::{Lane, extension};
use ringwood_core::id::ClusterId;
use ringwood_core::limits::{READER_PATIENCE, STRANGER_COUNT_MAX};
use ringwood_core::log::pins::Pins;
use ringwood_core::shard::directory_tag;
use ringwood_core::topology::AWAITS_LEVEL;
use ringwood_net::config::Identity;
use ringwood_net::{Cluster, ClusterOptions, Node, init};
use ringwood_testing::wire::{Answer, Wire, hello};
use ringwood_testing::{embed, eventually, layout, runtime, skip_journal_fill, tempdir, wait_for};

/// What follows a peer's hello. The zeros skip the checks of the directory and the founding logs.
fn expect(node: u64) -> extension::Message {
    extension::Message::Expect(extension::Expect {
        node,
        incarnation: 0,
        revision: 0,
        read_lease: 0,
        log_count: 0,
        logs_checksum: 0,
        shard_count: 0,
    })
}

fn refusal(wire: &mut Wire) -> RefusedReason {
    let Answer::Refused(refused) = wire.receive() else { panic!("expected a refusal") };
    assert!(matches!(wire.receive(), Answer::Closed), "the connection stayed open after a refusal");
    assert!(!refused.detail.is_empty(), "the refusal has no explanation");
    RefusedReason::from_code(refused.reason).unwrap()
}

#[test]
fn invalid_connections_are_refused_while_clients_are_served() {
    let dir = tempdir();
    let (_cluster, endpoint) = one_node(&dir);
    let mut valid = Wire::greet(&endpoint);

    let mut noise = Wire::connect(&endpoint);
    let mut bytes = vec![0; 64 << 10];
    SplitMix64::seed_from_u64(1).fill_bytes(&mut bytes);
    noise.send_bytes(&bytes);
    // Unread bytes may make the kernel reset the connection before the refusal arrives.
    assert!(matches!(noise.receive(), Answer::Refused(_) | Answer::Closed));

    let mut browser = Wire::connect(&endpoint);
    browser.send_bytes(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n");
    let answer = browser.receive_text();
    assert!(answer.starts_with("HTTP/1.1 400"), "{answer}");
    assert!(answer.contains("Ringwood"), "{answer}");

    let mut invalid = Wire::connect(&endpoint);
    invalid.send(&StatusRequest { request: 1 });
    assert!(matches!(
        refusal(&mut invalid),
        RefusedReason::WrongCluster | RefusedReason::HelloMisplaced
    ));

    let mut other_cluster = Wire::connect(&endpoint);
    other_cluster.send(&Hello { cluster: [9; 16], ..hello() });
    assert_eq!(refusal(&mut other_cluster), RefusedReason::WrongCluster);

    let mut too_new = Wire::connect(&endpoint);
    too_new.send(&Hello { version_min: 8, version_max: 9, ..hello() });
    assert_eq!(refusal(&mut too_new), RefusedReason::UnsupportedVersion);

    let mut unknown_peer = Wire::connect(&endpoint);
    unknown_peer.send(&Hello {
        node: 77,
        lane: Lane::Data.code(),
        version_max: version::CURRENT,
        ..hello()
    });
    unknown_peer.send_bytes(&expect(1).frame(ClusterTag::UNKNOWN));
    assert!(matches!(
        refusal(&mut unknown_peer),
        RefusedReason::WrongCluster | RefusedReason::UnknownNode
    ));

    // The well-behaved client is still served on its original connection.
    leader_of(std::slice::from_mut(&mut valid));
    valid.append(1, 3, 0, &[b"kept"]);
    let reply = valid.appended();
    assert_eq!((reply.outcome, reply.offset), (1, 0));
}

#[test]
fn invalid_appends_are_not_committed() {
    let dir = tempdir();
    let (_cluster, endpoint) = one_node(&dir);
    let mut wire = Wire::greet(&endpoint);
    leader_of(std::slice::from_mut(&mut wire));
    let mut refused = |append: Append, payload: &[u8]| {
        wire.send_with_payload(&append, payload);
        let reply = wire.appended();
        assert_eq!(reply.request, append.request);
        assert_eq!(reply.outcome, 2, "{reply:?}");
        NotCommittedReason::from_code(reply.reason).unwrap()
    };
    let one = Append {
        request: 1,
        producer: 4,
        sequence: 0,
        offset_min: 0,
        group: 1,
        record_count: 1,
        epoch: 2,
    };
    let record = b"\x03\0\0\0abc";
    // The node may have yet to learn of a log with this number.
    assert_eq!(refused(Append { group: 99, ..one }, record), NotCommittedReason::NotLeader);
    for record_count in [2, 0] {
        let append = Append { record_count, ..one };
        assert_eq!(refused(append, record), NotCommittedReason::Malformed);
    }
    assert_eq!(refused(one, b"\xff\xff\xff\xffabc"), NotCommittedReason::Malformed);
    assert_eq!(refused(Append { sequence: 5, ..one }, record), NotCommittedReason::SequenceGap);
    wire.send_with_payload(&one, record);
    let reply = wire.appended();
    assert_eq!((reply.outcome, reply.offset), (1, 0), "a refused append was stored");
    let mut refused = |append: Append| {
        wire.send_with_payload(&append, record);
        let reply = wire.appended();
        (NotCommittedReason::from_code(reply.reason).unwrap(), reply.offset)
    };
    assert_eq!(refused(Append { epoch: 1, ..one }), (NotCommittedReason::Fenced, 2));
    assert_eq!(refused(Append { sequence: 9, ..one }), (NotCommittedReason::SequenceGap, 1));
}

fn one_node(dir: &tempfile::TempDir) -> (Cluster, String) {
    let options = ClusterOptions { node_count: 1, ..ClusterOptions::default() };
    let cluster = embed(dir.path(), options);
    let endpoint = cluster.endpoints().remove(0);
    (cluster, endpoint)
}

#[test]
fn missing_handshakes_and_partial_frames_time_out() {
    let dir = tempdir();
    let (_cluster, endpoint) = one_node(&dir);
    let mut silent = Wire::connect(&endpoint);
    let mut slow = Wire::connect(&endpoint);
    let mut stuck = Wire::greet(&endpoint);
    let mut idle = Wire::greet(&endpoint);
    let started = Instant::now();
    // Send only the start of a hello, and only the start of an append.
    slow.send_bytes(b"RNGW");
    stuck.send_part(&Append::default(), 40);
    assert_eq!(refusal(&mut silent), RefusedReason::TimedOut);
    assert_eq!(refusal(&mut slow), RefusedReason::TimedOut);
    let elapsed = started.elapsed();
    assert!(elapsed >= Duration::from_millis(1_900), "{elapsed:?}");

    assert_eq!(refusal(&mut stuck), RefusedReason::TimedOut);
    let elapsed = started.elapsed();
    assert!(elapsed >= Duration::from_millis(9_900), "{elapsed:?}");
    assert_eq!(idle.status().groups.len(), 16, "an idle client must not time out");
}

#[test]
fn a_flood_of_idle_connections_does_not_lock_out_clients_or_voters() {
    let dir = tempdir();
    let mut cluster = embed(dir.path(), ClusterOptions::default());
    let endpoint = cluster.endpoints().remove(0);
    let mut flood: Vec<Wire> =
        (0..STRANGER_COUNT_MAX + 64).map(|_| Wire::connect(&endpoint)).collect();
    // The oldest connections were evicted to make room for the newest.
    assert_eq!(refusal(&mut flood[0]), RefusedReason::Overloaded);
    let mut wire = Wire::greet(&endpoint);
    assert_eq!(wire.status().groups.len(), 16);
    // Stop the real node 2 first, or it would reconnect and replace the test's connection.
    let second = dir.path().join("node-2");
    let identity = stop_second(&mut cluster, &second);
    let mut voter = as_peer(&endpoint, &second, &identity, Lane::Control);
    voter.send(&Heartbeat::default());
    // The reply goes to node 2's own address. The receipt shows that the connection was not refused.
    assert!(voter.receipt().size > 0);
}

/// Stops node 2 once it has recorded its start, and returns its identity for the test to use.
fn stop_second(cluster: &mut Cluster, dir: &Path) -> Identity {
    let identity = Identity::read(dir).unwrap();
    eventually("the recorded start", || !pins(dir, &identity).starts.is_empty());
    cluster.stop_node(1).unwrap();
    identity
}

/// Reads the pins file, in which a node records its starts.
fn pins(dir: &Path, identity: &Identity) -> Pins {
    let tag = directory_tag(identity.cluster, identity.node, identity.incarnation);
    let file = std::fs::read(dir.join("pins")).unwrap();
    Pins::newest(&file, tag).unwrap().0
}

/// Connects to the first node as the stopped node that has `identity`.
fn as_peer(endpoint: &str, dir: &Path, identity: &Identity, lane: Lane) -> Wire {
    let mut wire = Wire::connect(endpoint);
    wire.belong_to(identity.cluster);
    let pins = pins(dir, identity);
    wire.send(&Hello {
        cluster: identity.cluster.0.to_le_bytes(),
        node: identity.node.0,
        incarnation: identity.incarnation.0,
        generation: pins.generation(),
        starts: vec![pins.starts[0].number],
        lane: lane.code(),
        version_max: version::CURRENT,
        ..hello()
    });
    let (tag, node) = (ClusterTag::of(identity.cluster), identity.voters[0].id.0);
    wire.send_bytes(&expect(node).frame(tag));
    wire.expect_bytes(&extension::Message::Accept(extension::Accept { node }).frame(tag));
    // The first receipt follows at once.
    wire.receipt();
    wire
}

#[test]
fn a_frame_on_the_wrong_lane_is_refused_at_its_header() {
    let dir = tempdir();
    let mut cluster = embed(dir.path(), ClusterOptions::default());
    let second = dir.path().join("node-2");
    let identity = stop_second(&mut cluster, &second);
    let endpoint = cluster.endpoints().remove(0);

    let mut client = Wire::greet(&endpoint);
    client.send_part(&Heartbeat::default(), 32);
    assert_eq!(refusal(&mut client), RefusedReason::UnexpectedKind);

    let mut twice = Wire::greet(&endpoint);
    twice.send(&hello());
    assert_eq!(refusal(&mut twice), RefusedReason::HelloMisplaced);

    let mut control = as_peer(&endpoint, &second, &identity, Lane::Control);
    control.send_part(&Append::default(), 32);
    assert_eq!(refusal(&mut control), RefusedReason::UnexpectedKind);

    let mut data = as_peer(&endpoint, &second, &identity, Lane::Data);
    data.send_part(&Append::default(), 32);
    assert_eq!(refusal(&mut data), RefusedReason::UnexpectedKind);
}

#[test]
fn frames_after_a_refused_frame_are_not_processed() {
    let dir = tempdir();
    let (_cluster, endpoint) = one_node(&dir);
    let mut valid = Wire::greet(&endpoint);
    leader_of(std::slice::from_mut(&mut valid));
    // Send in one TCP segment: a misplaced hello, an append, another hello and another append.
    let mut invalid = Wire::greet(&endpoint);
    invalid.hold();
    invalid.send(&hello());
    invalid.append(1, 5, 0, &[b"behind"]);
    invalid.send(&hello());
    invalid.append(1, 5, 1, &[b"behind"]);
    invalid.release();
    assert_eq!(refusal(&mut invalid), RefusedReason::HelloMisplaced);
    let mut early = Wire::connect(&endpoint);
    early.belong_to(ClusterId(u128::from_le_bytes(valid.cluster())));
    early.hold();
    early.send(&StatusRequest { request: 1 });
    early.send(&hello());
    early.append(1, 6, 0, &[b"behind"]);
    early.release();
    assert_eq!(refusal(&mut early), RefusedReason::HelloMisplaced);
    valid.append(1, 3, 0, &[b"first"]);
    let reply = valid.appended();
    assert_eq!((reply.outcome, reply.offset), (1, 0), "an append after a refused frame was stored");
}

#[test]
fn a_node_refused_by_a_peer_raises_an_alarm() {
    let home = tempdir();
    let (_other, endpoint) = one_node(&home);
    let dir = home.path().join("astray");
    init(&dir, &layout(1, &["127.0.0.1:1", &endpoint], &["log-0"])).unwrap();
    skip_journal_fill(&dir);
    let node = Node::builder(&dir).listen(([127, 0, 0, 1], 0).into()).start().unwrap();
    let mut wire = Wire::greet(&node.address().to_string());
    // A new node also says that it waits for its peer.
    let is_waiting = |alarm: &String| alarm.starts_with("waiting for node-2");
    let alarm = wait_for("an alarm", || {
        let alarms = wire.status().alarms.into_iter();
        alarms.map(|it| String::from_utf8(it).unwrap()).find(|it| !is_waiting(it))
    });
    let expected = "node-2 refuses this node: wrong_cluster: frame is from cluster";
    assert!(alarm.starts_with(expected), "{alarm}");
    // All three lanes are refused repeatedly, but only one notice may be logged.
    std::thread::sleep(Duration::from_millis(500));
    let mut notices = node.take_notices();
    notices.retain(|it| !is_waiting(it));
    assert_eq!(notices, [alarm]);
}

/// Waits until one of the nodes leads group 1, and returns its position.
fn leader_of(wires: &mut [Wire]) -> usize {
    // A new cluster has an alarm until it takes writes.
    let leads = |wire: &mut Wire| {
        let status = wire.status();
        status.groups[0].state == 1 && !status.alarms.contains(&AWAITS_LEVEL.into())
    };
    wait_for("a leader", || wires.iter_mut().position(leads))
}

#[test]
fn a_stopping_node_gives_clients_definite_outcomes() {
    let dir = tempdir();
    let mut cluster = embed(dir.path(), ClusterOptions::default());
    let endpoints = cluster.endpoints();
    let mut wires: Vec<Wire> = endpoints.iter().map(|at| Wire::greet(at)).collect();
    // A commit shows that the first elections are over.
    let leader = loop {
        let leader = leader_of(&mut wires);
        wires[leader].append(1, 8, 0, &[b"record"]);
        if matches!(wires[leader].receive(), Answer::Append(reply) if reply.outcome == 1) {
            break leader;
        }
    };
    let mut idle = Wire::greet(&endpoints[leader]);
    let mut busy = wires.remove(leader);
    // The node is stopped in the middle of a stream of appends.
    let mut send = |sequences: Range<u64>| {
        for sequence in sequences {
            busy.append(1, 8, sequence, &[b"record"]);
            std::thread::sleep(Duration::from_micros(50));
        }
    };
    send(1..300);
    eventually("a commit from the stream", || idle.status().groups[0].end_offset > 1);
    let stopping = std::thread::spawn(move || {
        cluster.stop_node(leader).unwrap();
        cluster
    });
    send(300..2_000);
    let mut committed_count = 0;
    loop {
        match busy.receive() {
            Answer::Append(reply) if reply.outcome == 1 => committed_count += 1,
            Answer::Append(reply) => {
                let reason = NotCommittedReason::from_code(reply.reason);
                let is_definite = matches!(
                    reason,
                    Some(NotCommittedReason::Stopping | NotCommittedReason::NotLeader)
                );
                assert!(is_definite, "{reply:?}");
            }
            Answer::Refused(refused) => {
                assert_eq!(refused.reason, RefusedReason::Stopping.code());
                break;
            }
            other => panic!("{other:?}"),
        }
    }
    assert!(committed_count > 0);
    assert_eq!(refusal(&mut idle), RefusedReason::Stopping);
    let next = leader_of(&mut wires);
    let cluster = stopping.join().unwrap();
    wires[next].append(1, 9, 0, &[b"goes on"]);
    assert!(matches!(wires[next].receive(), Answer::Append(reply) if reply.outcome == 1));
    drop(cluster);
}

#[test]
fn no_reply_is_built_for_a_reader_that_has_no_room() {
    let dir = tempdir();
    let (cluster, endpoint) = one_node(&dir);
    let mut wires = [Wire::greet(&endpoint)];
    leader_of(&mut wires);
    let [mut wire] = wires;
    let record = vec![7; 1 << 20];
    wire.append(1, 3, 0, &[&record]);
    assert!(matches!(wire.receive(), Answer::Append(reply) if reply.outcome == 1));
    let mut slow_reader = Wire::greet(&endpoint);
    (0..30).for_each(|_| slow_reader.fetch(1, 0, ReadMode::Committed));
    std::thread::sleep(Duration::from_nanos(READER_PATIENCE.0));
    wire.fetch(1, 0, ReadMode::Committed);
    assert!(matches!(wire.receive(), Answer::Fetch(reply, _) if reply.outcome == 1));
    let is_served = |_: &u8| match slow_reader.receive() {
        Answer::Fetch(reply, _) => reply.outcome != FetchOutcome::Busy.code(),
        other => panic!("{other:?}"),
    };
    let served_count = (0..30).filter(is_served).count() as u64;
    let observer = cluster.nodes()[0].as_ref().unwrap().observer();
    let node = runtime().block_on(observer.observe()).unwrap();
    let built_count = node.shards[0].state.counters.read_bytes >> 20;
    assert!(
        served_count < 30 && built_count == served_count + 1,
        "{served_count} of {built_count}"
    );
}
