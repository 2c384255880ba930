//! Catalog requests that reach a node late, after their caller has moved on.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Stdio;
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

use ringwood_net::client::lease::Owner;
use ringwood_testing::{Fleet, HANG_TIMEOUT, Served, command, current, eventually, unused_address};
use rustix::process::Signal;
use tokio::task::JoinSet;

/// A command whose first catalog write is held back by a proxy in front of `n1`.
struct Delayed {
    command: Served,
    write: Vec<u8>,
    node: TcpStream,
    /// The bytes that the node sends on that connection.
    replies: Receiver<Vec<u8>>,
}

fn contains(bytes: &[u8], text: &str) -> bool {
    bytes.windows(text.len()).any(|it| it == text.as_bytes())
}

/// Copies between a client and a node, until the client sends a write, which is returned.
fn relay(mut client: TcpStream, address: &str) -> Option<(Vec<u8>, TcpStream, Receiver<Vec<u8>>)> {
    let mut node = TcpStream::connect(address).ok()?;
    let (mut from, mut to) = (node.try_clone().ok()?, client.try_clone().ok()?);
    let (sender, replies) = channel();
    thread::spawn(move || {
        let mut buffer = [0; 1 << 16];
        while let Ok(size @ 1..) = from.read(&mut buffer) {
            let _ = sender.send(buffer[..size].to_vec());
            let _ = to.write_all(&buffer[..size]);
        }
    });
    let mut buffer = [0; 1 << 16];
    while let Ok(size @ 1..) = client.read(&mut buffer) {
        let bytes = &buffer[..size];
        if contains(bytes, r#"{"apply":"#) || contains(bytes, r#"{"lease":"#) {
            replies.try_iter().for_each(drop);
            return Some((bytes.to_vec(), node, replies));
        }
        node.write_all(bytes).ok()?;
    }
    None
}

impl Delayed {
    fn start(fleet: &Fleet, binary: &str, args: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        // With a long timeout, the node cannot reject the request merely because its deadline passed.
        let args = format!("{args} --timeout 10min --endpoints {}", listener.local_addr().unwrap());
        let (address, (sender, held)) = (fleet.addresses["n1"].clone(), channel());
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let (address, sender) = (address.clone(), sender.clone());
                thread::spawn(move || relay(client, &address).map(|it| sender.send(it).is_ok()));
            }
        });
        let command = Served(command(binary, &args).stdout(Stdio::null()).spawn().unwrap());
        let (write, node, replies) =
            held.recv_timeout(HANG_TIMEOUT).expect("the command sends a write");
        Self { command, write, node, replies }
    }

    /// Waits until another node has answered the command.
    fn ends_with(&mut self, code: i32) {
        assert_eq!(self.command.0.wait().unwrap().code(), Some(code));
    }

    fn interrupt(&mut self) {
        self.command.0.kill().unwrap();
    }

    /// Lets the write arrive, and waits until the node has answered it.
    fn deliver(mut self) {
        self.node.write_all(&self.write).unwrap();
        let is_reply = |bytes: &[u8]| contains(bytes, r#"{"Ok":"#) || contains(bytes, r#"{"Err":"#);
        while !is_reply(&self.replies.recv_timeout(HANG_TIMEOUT).expect("the node replies")) {}
    }
}

/// Acquires and releases many leases at once.
async fn unrelated_requests(fleet: &Fleet, count: usize) {
    let client = fleet.client().await;
    let tenure = |number| {
        let (client, name) = (client.clone(), format!("other-{number}"));
        async move {
            let lease = client.acquire_unmanaged_lease(&name, "h", Duration::from_secs(600)).await;
            client.release_lease(&name, Owner::Token(lease.unwrap().token)).await.unwrap();
        }
    };
    (0..count).map(tenure).collect::<JoinSet<_>>().join_all().await;
}

/// `client` sends the delayed requests, and `other_count` other leases come and go before they arrive.
async fn late_requests_have_no_effect(client: &str, other_count: usize) {
    let fleet = Fleet::start(3, "--logs deleted,abandoned,altered");
    let delay = |args| Delayed::start(&fleet, client, args);
    for name in ["released", "taken"] {
        fleet.run(&format!("lease acquire {name} --holder a --ttl 1h"));
    }

    let mut answered = [
        (delay("log delete deleted --yes"), 0),
        (delay("lease release released --holder a"), 0),
        (delay("lease acquire once --holder a --ttl 1h"), 0),
        (delay("lease acquire taken --holder b --ttl 1h"), 5),
    ];
    answered.iter_mut().for_each(|(it, code)| it.ends_with(*code));
    // These commands are killed before any node executes them.
    let interrupted = [
        "log delete abandoned --yes",
        "log alter altered --retain-size 1MiB --yes",
        "node drain n2 --yes",
    ];
    let interrupted = interrupted.map(|args| {
        let mut delayed = delay(args);
        delayed.interrupt();
        delayed
    });

    for args in [
        "log delete abandoned --yes",
        "log create deleted abandoned",
        "log alter altered --retain-size off",
        "node drain n2 --yes",
        "node undrain n2 --yes",
        "lease acquire released --holder a --ttl 1h",
        "lease release once --holder a",
        "lease release taken --holder a",
    ] {
        fleet.run(args);
    }
    let state = || (fleet.json("log list"), fleet.members("state"), fleet.json("lease list"));
    let settings = |(logs, members, leases): (serde_json::Value, _, _)| {
        let logs = logs["logs"].as_array().unwrap().iter();
        let logs: Vec<_> = logs.map(|it| (it["name"].clone(), it["retention"].clone())).collect();
        (logs, members, leases)
    };
    let expected = settings(state());
    unrelated_requests(&fleet, other_count).await;

    let delayed = answered.into_iter().map(|(it, _)| it).chain(interrupted);
    delayed.for_each(Delayed::deliver);
    assert_eq!(settings(state()), expected);
}

#[tokio::test]
async fn late_requests_are_recognised_as_repeated_or_superseded() {
    late_requests_have_no_effect(current(), 300).await;
}

#[tokio::test]
async fn late_requests_are_refused_once_their_results_are_forgotten() {
    late_requests_have_no_effect(current(), 1_500).await;
}

#[test]
fn a_paused_broker_drops_a_deletion_whose_kafka_client_has_gone() {
    // DeleteTopics version 1 for topic "t", with a timeout of 10 s.
    const REQUEST: &[u8] = b"\0\0\0\x15\0\x14\0\x01\0\0\0\x07\0\0\0\0\0\x01\0\x01t\0\0\x27\x10";
    let (mut fleet, address) = (Fleet::init(1, "--logs t-0"), unused_address());
    fleet.serve("n1", &format!("--kafka {address}"));
    fleet.await_health();
    let mut gone = None;
    eventually("the listener accepts", || {
        gone = TcpStream::connect(&address).ok();
        gone.is_some()
    });
    let mut gone = gone.unwrap();
    fleet.signal("n1", Signal::STOP);
    gone.write_all(REQUEST).unwrap();
    gone.shutdown(Shutdown::Write).unwrap();
    fleet.signal("n1", Signal::CONT);
    let _ = gone.read_to_end(&mut Vec::new());
    fleet.run("log describe t-0");

    let mut waiting = TcpStream::connect(&address).unwrap();
    waiting.write_all(REQUEST).unwrap();
    waiting.read_exact(&mut [0; 4]).unwrap();
    fleet.fails(5, "log describe t-0", "t-0");
}
