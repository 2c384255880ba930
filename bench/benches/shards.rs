//! Throughput and CPU time of one node with one shard and with two, when the node is CPU-bound.
//!
//! On a small machine the regular client takes more CPU than the node, and the disk limits both. So
//! this sends pre-encoded appends of one 16-byte record each, and keeps the data in `/dev/shm`.
//!
//! `cargo bench -p ringwood-bench --bench shards` measures; as a test it runs one short round.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use ringwood_core::frame::Lane;
use ringwood_core::frame::assembler::{Assembler, TagPolicy};
use ringwood_core::frame::client::{Append, ArchivedAppendReply};
use ringwood_core::frame::code::Outcome;
use ringwood_core::frame::extension::Received;
use ringwood_core::frame::greeting::Hello;
use ringwood_core::frame::header::{ClusterTag, HEADER_SIZE, padded};
use ringwood_core::frame::sum::crc32c;
use ringwood_core::frame::version;
use ringwood_core::frame::writer::{FrameWriter, PayloadClaim, padding};
use ringwood_core::log::block::write_record;
use ringwood_net::client::Client;
use ringwood_net::{Cluster, ClusterOptions};
use rustix::time::{ClockId, clock_gettime};

/// Each of the two connections appends to this many of the 16 logs.
const LOG_COUNT: usize = 8;

/// Appends per write to a socket.
const BATCH_COUNT: usize = 512;

/// Batches in flight on one connection.
const WINDOW: usize = 4;

const REPLY_SIZE: usize = HEADER_SIZE + padded(size_of::<ArchivedAppendReply>());
const OUTCOME_AT: usize = HEADER_SIZE + std::mem::offset_of!(ArchivedAppendReply, outcome);

fn cpu_seconds(clock: ClockId) -> f64 {
    Duration::try_from(clock_gettime(clock)).expect("a positive time").as_secs_f64()
}

/// Connects to a shard, and encodes appends for the logs that it holds in a node with two shards.
fn prepare(address: &str, shard: u16, append_count: usize) -> (TcpStream, Vec<BytesMut>) {
    let mut socket = TcpStream::connect(address).expect("the node listens");
    socket.set_nodelay(true).expect("a TCP socket");
    let hello = Hello {
        shard,
        lane: Lane::Client.code(),
        version_min: 1,
        version_max: version::CURRENT,
        ..Hello::default()
    };
    let mut bytes = BytesMut::new();
    FrameWriter::new(ClusterTag::UNKNOWN).write(&hello, &mut bytes);
    socket.write_all(&bytes).expect("the node reads");
    let mut assembler = Assembler::new(TagPolicy::Learn);
    let mut writer = loop {
        let mut byte = [0];
        socket.read_exact(&mut byte).expect("a welcome");
        assembler.push(byte);
        if let Some(Received::Frame(welcome)) = assembler.next().expect("valid frames") {
            break FrameWriter::new(welcome.header.cluster_tag);
        }
    };
    let mut payload = Vec::new();
    write_record(&mut payload, &[7; 16]);
    let claim = PayloadClaim { size: payload.len() as u32, sum: crc32c(&payload) };
    let mut batches = vec![BytesMut::new(); append_count / BATCH_COUNT];
    for number in 0..append_count {
        let append = Append {
            producer: 1,
            epoch: 1,
            sequence: (number / LOG_COUNT) as u64,
            group: 1 + u32::from(shard) + 2 * (number % LOG_COUNT) as u32,
            record_count: 1,
            ..Append::default()
        };
        let batch = &mut batches[number / BATCH_COUNT];
        writer.write_with_payload(&append, claim, batch);
        batch.extend_from_slice(&payload);
        batch.extend_from_slice(padding(payload.len()));
    }
    (socket, batches)
}

/// Sends all batches and checks every reply. Returns the CPU seconds of the calling thread.
fn drive(mut socket: &TcpStream, batches: &[BytesMut]) -> f64 {
    let mut replies = vec![0; BATCH_COUNT * REPLY_SIZE];
    for step in 0..batches.len() + WINDOW {
        if step >= WINDOW {
            socket.read_exact(&mut replies).expect("a reply to every append");
            assert!(
                replies
                    .chunks(REPLY_SIZE)
                    .all(|reply| reply[OUTCOME_AT] == Outcome::Committed.code())
            );
        }
        if let Some(batch) = batches.get(step) {
            socket.write_all(batch).expect("the node reads");
        }
    }
    cpu_seconds(ClockId::ThreadCPUTime)
}

/// Appends per second, and the node's CPU nanoseconds per append.
fn measure(dir: &Path, shard_count: usize, append_count: usize) -> [f64; 2] {
    let options = ClusterOptions { node_count: 1, buffered_io: true, ..ClusterOptions::default() };
    let cluster =
        Cluster::start_sharded(dir, options.clone(), shard_count).expect("the node starts");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(async {
        let client = Client::builder()
            .endpoints(cluster.endpoints())
            .connect()
            .await
            .expect("the node answers");
        for log in &options.logs {
            client.end_offset(log).await.expect("the log has a leader");
        }
    });
    let loads = [0, 1].map(|shard| prepare(&cluster.endpoints()[0], shard, append_count / 2));
    let (started, cpu_before) = (Instant::now(), cpu_seconds(ClockId::ProcessCPUTime));
    let generator_cpu: f64 = std::thread::scope(|scope| {
        let threads =
            loads.each_ref().map(|(socket, batches)| scope.spawn(|| drive(socket, batches)));
        threads.map(|thread| thread.join().expect("all appends commit")).iter().sum()
    });
    let node_cpu = cpu_seconds(ClockId::ProcessCPUTime) - cpu_before - generator_cpu;
    let count = append_count as f64;
    let result = [count / started.elapsed().as_secs_f64(), node_cpu * 1e9 / count];
    cluster.stop().expect("a clean stop");
    std::fs::remove_dir_all(dir).expect("the directory can be removed");
    result
}

fn main() {
    let (base, round_count, append_count) =
        if std::env::args().any(|argument| argument == "--bench") {
            ("/dev/shm", 3, 3 << 22)
        } else {
            (env!("CARGO_TARGET_TMPDIR"), 1, 1 << 13)
        };
    let dir = Path::new(base).join(format!("ringwood-shards-{}", std::process::id()));
    let round = |_| [1, 2].map(|shard_count| measure(&dir, shard_count, append_count));
    let mut rounds: Vec<[[f64; 2]; 2]> = (0..round_count).map(round).collect();
    for (figure, name) in ["appends/s", "CPU ns/append"].into_iter().enumerate() {
        let ratio = |[one, two]: &[[f64; 2]; 2]| two[figure] / one[figure];
        rounds.sort_by(|a, b| ratio(a).total_cmp(&ratio(b)));
        let [low, median, high] =
            [0, round_count / 2, round_count - 1].map(|at| ratio(&rounds[at]));
        let [one, two] = rounds[round_count / 2].map(|result| result[figure]);
        println!(
            "{name}: {one:.0} with one shard, {two:.0} with two; ratio {median:.2} ({low:.2} to {high:.2})"
        );
    }
}
