//! TLS and access control.

pub(crate) mod acls;
mod backup;
mod certificates;
mod embedded;
mod grants;
mod kafka;
mod kafka_grants;
mod lifecycle;
mod logins;
mod namespaces;
mod nodes;
mod oauth;
mod plaintext;
mod revocation;
mod self_check;
mod stale_nodes;
mod stalled;

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;

use bytes::{Bytes, BytesMut};
use ringwood_core::frame::assembler::{Assembler, TagPolicy};
use ringwood_core::frame::extension::Received;
use ringwood_core::frame::header::ClusterTag;
use ringwood_core::frame::message::{Body, Message};
use ringwood_core::frame::writer::FrameWriter;
use ringwood_net::config::Identity;
use ringwood_net::security::{Session, Tls};
use ringwood_testing::{Fleet, HANG_TIMEOUT, eventually, skip_journal_fill, start};

/// Nodes `n1`, `n2`, ... that require TLS. Commands run as `admin`.
pub(crate) fn secure_fleet(count: usize, init_args: &str, serve_args: &str) -> Fleet {
    let mut fleet = Fleet::init(count, init_args);
    fleet.run("cert init");
    for name in fleet.addresses.clone().into_keys() {
        issue_node(&fleet, &name);
        serve(&mut fleet, &name, &format!("--tls-cert certs/{name}.crt {serve_args}"));
    }
    fleet.tls = Some("admin".into());
    fleet.await_health();
    fleet
}

pub(crate) fn issue_node(fleet: &Fleet, name: &str) {
    fleet.run(&format!("cert issue --force --node {name} --host {}", fleet.addresses[name]));
}

/// Starts or restarts a node, with its stderr in `NAME.log`.
pub(crate) fn serve(fleet: &mut Fleet, name: &str, args: &str) {
    fleet.running.remove(name).into_iter().for_each(ringwood_testing::Served::end);
    skip_journal_fill(&fleet.dir(name));
    let log = File::create(fleet.dir(&format!("{name}.log"))).unwrap();
    let served = start(fleet.command(&format!("serve {name} --spin never {args}")).stderr(log));
    fleet.running.insert(name.into(), served);
}

/// Restarts a node without a certificate, by way of the mode `allow`.
fn turn_tls_off(fleet: &mut Fleet, name: &str) {
    serve(fleet, name, &format!("--tls-cert certs/{name}.crt --tls-mode allow"));
    serve(fleet, name, "");
}

/// Makes a change that needs a node that has just started. On a busy machine, its first handshakes can
/// outlast a plan's survey.
fn change_once_reachable(fleet: &Fleet, args: &str) -> String {
    let mut printed = String::new();
    eventually("the new node answers in time", || {
        let output = fleet.output(&format!("{args} --yes --wait --timeout 120s"));
        let (is_done, error) = (output.status.success(), String::from_utf8_lossy(&output.stderr));
        assert!(is_done || error.contains("is unreachable at"), "{error}");
        printed = String::from_utf8_lossy(&output.stdout).into();
        is_done
    });
    printed
}

pub(crate) fn log_of(fleet: &Fleet, name: &str) -> String {
    fs::read_to_string(fleet.dir(&format!("{name}.log"))).unwrap()
}

#[track_caller]
pub(crate) fn await_log(fleet: &Fleet, name: &str, text: &str) {
    eventually(&format!("{name} logs {text:?}"), || log_of(fleet, name).contains(text));
}

/// A TLS connection on which a test sends arbitrary frames.
struct Raw {
    stream: TcpStream,
    tls: Session,
    writer: FrameWriter,
    assembler: Assembler<Bytes>,
}

impl Raw {
    fn connect(address: &str, tls: &Tls, node: &Identity) -> Self {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
        let (writer, assembler) =
            (FrameWriter::new(ClusterTag::of(node.cluster)), Assembler::new(TagPolicy::Learn));
        Self { stream, tls: tls.connect(address).unwrap(), writer, assembler }
    }

    /// Sends a frame, and passes the next version 1 frame to `take`.
    fn call<T>(&mut self, body: &impl Body, take: impl FnOnce(Message<'_>) -> T) -> T {
        self.send(body);
        self.receive(take)
    }

    fn send(&mut self, body: &impl Body) {
        let mut frame = BytesMut::new();
        self.writer.write(body, &mut frame);
        self.stream.write_all(&self.tls.encrypt(&[frame.freeze()])).unwrap();
    }

    fn receive<T>(&mut self, take: impl FnOnce(Message<'_>) -> T) -> T {
        let mut buffer = [0; 4096];
        loop {
            self.stream.write_all(&self.tls.encrypt(&[])).unwrap();
            while let Some(received) = self.assembler.next().unwrap() {
                if let Received::Frame(frame) = received {
                    return take(frame.message().unwrap());
                }
            }
            let size = self.stream.read(&mut buffer).unwrap();
            assert!(size > 0, "the node closed the connection");
            self.tls.decrypt(&buffer[..size], |it| self.assembler.push_copy(it)).unwrap();
        }
    }
}
