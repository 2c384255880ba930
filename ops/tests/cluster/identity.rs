//! Clients and nodes detect the wrong cluster or the wrong directory. Forwarded and delayed requests
//! keep their meaning.

use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Output;

use bytes::BytesMut;
use ringwood_core::frame::assembler::{Assembler, TagPolicy};
use ringwood_core::frame::client::{Append, Fetch};
use ringwood_core::frame::code::FetchOutcome;
use ringwood_core::frame::extension::Received;
use ringwood_core::frame::extension::append::Reason;
use ringwood_core::frame::greeting::Hello;
use ringwood_core::frame::header::ClusterTag;
use ringwood_core::frame::message::Message;
use ringwood_core::frame::writer::FrameWriter;
use ringwood_core::log::block::write_record;
use ringwood_testing::wire::{Wire, hello};
use ringwood_testing::{
    Fleet, HANG_TIMEOUT, Nodes, Served, command, current, eventually, exits, feed,
    skip_journal_fill, start, stderr, succeed, tempdir, unused_address,
};

/// A cluster of one node, with the log `a`.
fn single(home: &Path, name: &str) -> (Served, String) {
    let nodes = Nodes { dirs: vec![home.join(name)], addresses: vec![unused_address()] };
    let address = &nodes.addresses[0];
    let init = format!("init --cluster {name} --node s1 --voters s1={address} --logs a");
    succeed(command(current(), &init).arg(&nodes.dirs[0]), "");
    (nodes.serve_all(current(), "").remove(0), address.clone())
}

#[track_caller]
fn assert_refused(output: &Output, args: &[&str]) {
    let errors = stderr(output);
    assert_eq!(output.status.code(), Some(5), "{errors}");
    assert!(args.iter().all(|word| errors.contains(word)), "{errors}");
}

/// Sends bytes on a new connection, and returns the first reply that `pick` takes.
fn exchange<T>(address: &str, bytes: &[u8], pick: impl Fn(Message<'_>) -> Option<T>) -> T {
    let mut socket = TcpStream::connect(address).unwrap();
    socket.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
    socket.write_all(bytes).unwrap();
    let mut assembler = Assembler::<Vec<u8>>::new(TagPolicy::Learn);
    loop {
        while let Some(received) = assembler.next().unwrap() {
            if let Received::Frame(frame) = received
                && let Some(picked) = pick(frame.message().unwrap())
            {
                return picked;
            }
        }
        let mut chunk = [0; 4096];
        let size = socket.read(&mut chunk).unwrap();
        assert!(size > 0, "the node closed the connection");
        assembler.take_released().for_each(drop);
        assembler.push(chunk[..size].to_vec());
    }
}

#[test]
fn endpoints_of_two_clusters_are_resolved_by_majority_or_name_or_refused() {
    let fleet = Fleet::start(2, "--logs a");
    let (_staging, staging) = single(&fleet.dir(""), "staging");
    let (_namesake, namesake) = single(&fleet.dir(""), "c");
    let (n1, n2) = (&fleet.addresses["n1"], &fleet.addresses["n2"]);
    let client = |args: &str, endpoints: &[&String]| {
        let mut client = command(current(), args);
        let endpoints: Vec<&str> = endpoints.iter().map(|it| it.as_str()).collect();
        client.env("RINGWOOD_ENDPOINTS", endpoints.join(","));
        client
    };

    for verb in ["append a", "status", "gossip members", "lease list", "bench --log a"] {
        let tie = feed(&mut client(verb, &[&staging, n1]), b"lost\n");
        assert_refused(&tie, &["different clusters", "staging (", "c (", &staging, n1]);
    }
    let join = format!("init n3 --node n3 --address {} --join {staging},{n1}", unused_address());
    fleet.fails(5, &join, "different clusters");
    let mut tie = client("append a --cluster c", &[&namesake, n1]);
    exits(&mut tie, "lost\n", 5, "different clusters");
    let alone = feed(&mut client("append a --cluster c", &[&staging]), b"lost\n");
    assert_refused(&alone, &["belongs to cluster staging, not c"]);

    succeed(&mut client("append a", &[&staging, n1, n2]), "1\n");
    succeed(&mut client("append a", &[&namesake, n1, n2]), "2\n");
    succeed(&mut client("append a --cluster c", &[&staging, n1]), "3\n");
    succeed(client("append a", &[&staging, n1]).env("RINGWOOD_CLUSTER", "c"), "4\n");
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = silent.local_addr().unwrap().to_string();
    succeed(&mut client("append a", &[&silent, n1]), "5\n");
    assert_eq!(fleet.run("read a"), "1\n2\n3\n4\n5\n");
    for other in [&staging, &namesake] {
        assert_eq!(succeed(&mut client("read a", &[other]), ""), "");
    }
}

#[test]
fn emptied_nodes_stop_permanently_and_the_survivor_keeps_running() {
    let home = tempdir();
    let nodes = Nodes::init(current(), home.path(), 3, "--logs a --shards 2");
    let mut served = nodes.serve_all(current(), "");
    nodes.run(current(), "append a", "kept\n");
    let survivor = served.pop().unwrap();
    drop(served);
    let voters = nodes.addresses.iter().zip(1..).map(|(at, number)| format!("n{number}={at}"));
    let voters = voters.collect::<Vec<_>>().join(",");
    let serve = |position: usize| {
        let mut serve = command(current(), "serve");
        serve.arg(&nodes.dirs[position]);
        serve
    };
    let emptied = [0, 1].map(|position| {
        let (dir, number) = (&nodes.dirs[position], position + 1);
        fs::rename(dir, dir.with_extension("aside")).unwrap();
        let init =
            format!("init --cluster c --node n{number} --voters {voters} --logs a --shards 2");
        succeed(command(current(), &init).arg(dir), "");
        skip_journal_fill(dir);
        Served(serve(position).spawn().unwrap())
    });
    for mut node in emptied {
        assert_eq!(node.await_exit(), Some(5));
    }
    survivor.end();
    assert_refused(&feed(&mut serve(0), b""), &["n3 knows n1", "member replace n1 n1"]);

    for dir in &nodes.dirs[..2] {
        fs::remove_dir_all(dir).unwrap();
        fs::rename(dir.with_extension("aside"), dir).unwrap();
    }
    let _served = nodes.serve_all(current(), "");
    assert_eq!(nodes.run(current(), "read a", ""), "kept\n");
}

#[test]
fn a_started_backup_raises_an_alarm_only_while_it_runs() {
    let mut fleet = Fleet::start(2, "--logs a");
    fleet.running.remove("n1").unwrap().end();
    let mut copy = command("cp", "-a --sparse=always n1 backup");
    succeed(copy.current_dir(fleet.dir("")), "");
    fleet.serve("n1", "");
    fleet.await_health();
    let drill = format!("serve backup --listen {}", unused_address());
    let drill = start(&mut fleet.command(&drill));
    eventually("n2 refuses the copy", || {
        crate::status::unwrapped(&fleet.output("status")).contains("this node refuses n1")
    });
    drop(drill);
    fleet.await_health();
}

#[test]
fn a_forwarded_request_gets_the_reply_of_its_clients_version() {
    let fleet = Fleet::start(1, "--logs a,b --shards 2");
    fleet.run("log fence a 9");
    fleet.run("log fence b 9");
    let address = &fleet.addresses["n1"];
    let mut wire = Wire::greet(address);
    let mut record = Vec::new();
    write_record(&mut record, b"x");
    let stale = (Reason::StaleToken.code(), 9);
    for shard in [0, 1] {
        let hello = Hello { shard, ..hello() };
        let mut greeting = BytesMut::new();
        FrameWriter::new(ClusterTag::UNKNOWN).write(&hello, &mut greeting);
        let after_hello = |frame: Vec<u8>| [&greeting[..], &frame[..]].concat();
        for group in [1, 2] {
            let append = Append { producer: 7, group, record_count: 1, ..Append::default() };
            let bytes = after_hello(wire.frame(&append, &record));
            let reply = exchange(address, &bytes, |message| match message {
                Message::AppendReply(it) => Some((it.reason, it.offset.to_native())),
                _ => None,
            });
            assert_eq!(reply, stale, "shard {shard}, log {group}");
        }
        let fetch = Fetch { group: 77, ..Fetch::default() };
        let bytes = after_hello(wire.frame(&fetch, &[]));
        let reply = exchange(address, &bytes, |message| match message {
            Message::FetchReply(it) => Some(it.outcome),
            _ => None,
        });
        // The client may know a log before the node does.
        assert_eq!(reply, FetchOutcome::NotLeader.code(), "shard {shard}");
    }
}

#[test]
fn a_late_copy_of_a_refused_trim_deletes_nothing() {
    let fleet = Fleet::start(1, "--logs a");
    fleet.feed("append a", "1\n");
    let address = fleet.addresses["n1"].clone();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let trim =
        format!("log trim a --before 3 --endpoints {} --yes", listener.local_addr().unwrap());
    let recorder = std::thread::spawn(move || {
        let (mut near, mut far) =
            (listener.accept().unwrap().0, TcpStream::connect(address).unwrap());
        let (mut from, mut to) = (far.try_clone().unwrap(), near.try_clone().unwrap());
        std::thread::spawn(move || std::io::copy(&mut from, &mut to));
        let (mut sent, mut chunk) = (Vec::new(), [0; 4096]);
        while let Ok(size @ 1..) = near.read(&mut chunk) {
            far.write_all(&chunk[..size]).unwrap();
            sent.extend_from_slice(&chunk[..size]);
        }
        sent
    });
    fleet.fails(5, &trim, "nothing was trimmed");
    fleet.feed("append a", "2\n3\n4\n");
    let first_offset =
        exchange(&fleet.addresses["n1"], &recorder.join().unwrap(), |message| match message {
            Message::TrimReply(it) => Some(it.first_offset.to_native()),
            _ => None,
        });
    assert_eq!(first_offset, 0);
    assert_eq!(fleet.run("read a"), "1\n2\n3\n4\n");
}
