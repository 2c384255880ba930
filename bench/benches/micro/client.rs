//! The real client on a tokio runtime, against three scripted nodes on loopback sockets.
//!
//! The nodes run on the client's thread whenever the runtime is about to sleep, and are not counted.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Mutex;

use bytes::{Bytes, BytesMut};
use ringwood_core::frame::assembler::{Assembler, TagPolicy};
use ringwood_core::frame::client::{AppendReply, FetchReply};
use ringwood_core::frame::code::{Durability, FetchOutcome, Outcome};
use ringwood_core::frame::extension::{self, Received, batch::Packer};
use ringwood_core::frame::greeting::{LogName, NodeAddress, Welcome};
use ringwood_core::frame::header::ClusterTag;
use ringwood_core::frame::message::Message;
use ringwood_core::frame::writer::FrameWriter;
use ringwood_core::id::ClusterId;
use ringwood_net::Client;

const CLUSTER: ClusterId = ClusterId(1);

/// A node answers at most this many requests at a time.
const REPLY_COUNT_MAX: usize = 32;

thread_local!(static IS_COUNTING: Cell<bool> = const { Cell::new(false) });

struct Node {
    welcome: Welcome,
    listener: TcpListener,
    stream: Option<TcpStream>,
    assembler: Assembler<Vec<u8>>,
}

impl Node {
    fn serve(&mut self) -> Option<()> {
        if let Ok((stream, _)) = self.listener.accept() {
            stream.set_nonblocking(true).and(stream.set_nodelay(true)).expect("a socket");
            self.stream = Some(stream);
        }
        let (mut stream, mut received) = (self.stream.as_ref()?, Vec::new());
        let _ = stream.read_to_end(&mut received);
        self.assembler.hold(received);
        let (mut packer, mut out, mut head) = (Packer::default(), Vec::new(), BytesMut::new());
        let mut writer = FrameWriter::new(ClusterTag::of(CLUSTER));
        for _ in 0..REPLY_COUNT_MAX {
            let Some(Received::Frame(frame)) = self.assembler.next().expect("a frame") else {
                break;
            };
            match frame.message().expect("a valid body") {
                Message::Append(append) => {
                    let reply = AppendReply {
                        request: append.request.to_native(),
                        outcome: Outcome::Committed.code(),
                        durability: Durability::Quorum.code(),
                        ..AppendReply::default()
                    };
                    writer.write(&reply, &mut head);
                }
                Message::Fetch(probe) => {
                    let leader = u64::from(probe.group.to_native()) % 3 + 1;
                    let reply = FetchReply {
                        request: probe.request.to_native(),
                        term: 1,
                        leader,
                        outcome: match leader == self.welcome.node {
                            true => FetchOutcome::BeyondEnd.code(),
                            false => FetchOutcome::NotLeader.code(),
                        },
                        ..FetchReply::default()
                    };
                    writer.write(&reply, &mut head);
                }
                _ => {
                    let settings = extension::Settings {
                        shard_count: 1,
                        revision: 0,
                        log_shards: vec![0; self.welcome.logs.len()],
                        retention: Vec::new(),
                        next_group: u32::MAX,
                    };
                    out.push(extension::Message::Settings(settings).frame(ClusterTag::of(CLUSTER)));
                    writer.write(&self.welcome, &mut head);
                    // This makes appends report a wait in the client. A lone one has that only under Valgrind.
                    if self.welcome.logs.len() > 1 {
                        let state = extension::Message::ClusterState(<_>::default());
                        head.extend(state.frame(ClusterTag::of(CLUSTER)));
                    }
                }
            }
            packer.push(head.split().freeze(), [], &mut out);
        }
        self.assembler.take_released().for_each(drop);
        packer.finish(&mut out);
        stream.write_all(&out.concat()).ok()
    }
}

/// Callgrind counts within this function.
#[inline(never)]
fn counted_turn(run: &mut dyn FnMut()) {
    IS_COUNTING.set(true);
    run();
    IS_COUNTING.set(false);
}

/// Within `counted_turn`, it stops counting for this function.
#[inline(never)]
fn uncounted_turn(run: &dyn Fn()) {
    allocation_counter::opt_out(run);
    std::hint::black_box(run);
}

/// Appends to the logs in turn, and returns the allocations per append.
pub(crate) fn append((log_count, in_flight, count): (u32, usize, usize)) -> f64 {
    let listeners = [1, 2, 3].map(|id| (id, TcpListener::bind("127.0.0.1:0").expect("a port")));
    let address = |it: &TcpListener| it.local_addr().expect("it is bound").to_string();
    let endpoints = listeners.each_ref().map(|it| address(&it.1));
    let name = |group| format!("log-{group}");
    let nodes = Mutex::new(listeners.map(|(node, listener)| {
        listener.set_nonblocking(true).expect("a socket");
        let nodes = endpoints.iter().zip(1..).map(|(address, id)| NodeAddress {
            id,
            name: format!("node-{id}").into(),
            address: address.clone().into(),
        });
        let logs = (1..=log_count).map(|group| LogName { group, name: name(group).into() });
        Node {
            welcome: Welcome {
                cluster: CLUSTER.0.to_le_bytes(),
                node,
                cluster_name: "bench".into(),
                nodes: nodes.collect(),
                logs: logs.collect(),
                version: 1,
            },
            listener,
            stream: None,
            assembler: Assembler::new(TagPolicy::ExactOrHello(ClusterTag::of(CLUSTER))),
        }
    }));
    let serve = move || nodes.lock().unwrap().iter_mut().for_each(|it| _ = it.serve());
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().on_thread_park(move || match IS_COUNTING.get() {
        true => uncounted_turn(&serve),
        false => serve(),
    });
    let runtime = builder.build().expect("a runtime");
    let client = runtime.block_on(Client::builder().endpoints(endpoints).connect());
    let client = client.expect("the nodes answer");
    let logs: Vec<_> = (1..=log_count).map(|it| client.log(&name(it))).collect();
    let mut pending = VecDeque::new();
    let mut run = || {
        runtime.block_on(async {
            for log in logs.iter().cycle().take(count) {
                let record = Bytes::from_static(&[7; crate::RECORD_SIZE]);
                pending.push_back(log.enqueue(record).await);
                if pending.len() == in_flight {
                    pending.pop_front().unwrap().await.expect("it is committed");
                }
            }
        });
    };
    run();
    let allocations = allocation_counter::measure(|| counted_turn(&mut run));
    allocations.count_total as f64 / count as f64
}
