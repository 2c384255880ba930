//! Version 1 clients on plain sockets: forwarding between shards, and the limits on clients.

use ringwood_core::frame::client::{Append, Fetch};
use ringwood_core::frame::code::{NotCommittedReason, Outcome};
use ringwood_core::log::block::write_record;
use ringwood_testing::wire::Wire;
use ringwood_testing::{Fleet, eventually, feed, pid_of, stderr};
use rustix::process::{Resource, Rlimit, prlimit};

const RECORD_SIZE: usize = 1_000_000;

fn append_frame(wire: &mut Wire, group: u32, producer: u64) -> Vec<u8> {
    let mut payload = Vec::new();
    write_record(&mut payload, &vec![producer as u8; RECORD_SIZE]);
    let append = Append {
        request: producer,
        producer,
        group,
        record_count: 1,
        epoch: 1,
        ..Append::default()
    };
    wire.frame(&append, &payload)
}

fn fetch(group: u32, from: u64) -> Fetch {
    Fetch { group, from, size_max: 1 << 20, ..Fetch::default() }
}

#[test]
fn one_connection_reaches_every_shard_even_with_more_in_flight_than_the_queues_hold() {
    let fleet = Fleet::start(1, "--shards 3 --logs a,b");
    let mut wire = Wire::greet(&fleet.addresses["n1"]);
    let frames: Vec<_> = (1..=40).map(|producer| append_frame(&mut wire, 2, producer)).collect();
    frames.iter().for_each(|frame| wire.send_bytes(frame));
    let mut committed = Vec::new();
    for _ in &frames {
        let reply = wire.appended();
        if reply.outcome == Outcome::Committed.code() {
            committed.push((reply.offset, reply.request as u8));
        } else {
            assert_eq!(reply.reason, NotCommittedReason::Overloaded.code());
        }
    }
    assert!(committed.len() >= 10 && committed.is_sorted_by_key(|(_, producer)| producer));
    for (offset, byte) in &committed {
        wire.send(&fetch(2, *offset));
        let (_, found) = wire.fetched();
        assert!(found.records[0] == (*offset, vec![*byte; RECORD_SIZE]));
    }
    let status = wire.status();
    let ends = status.groups.iter().map(|log| (log.group, log.end_offset));
    assert!(ends.eq([(1, 0), (2, committed.len() as u64)]));
}

#[test]
fn stalled_writers_and_readers_stay_within_the_budget_while_others_work() {
    let mut fleet = Fleet::init(1, "--logs a");
    fleet.serve("n1", "--client-memory 32MiB");
    fleet.await_health();
    let record = format!("{}\n", "x".repeat(RECORD_SIZE));
    fleet.feed("append a", &record.repeat(3));
    let peak_mib = || fleet.running["n1"].memory_kib("VmHWM:") >> 10;
    let before = peak_mib();
    let frame = append_frame(&mut Wire::greet(&fleet.addresses["n1"]), 1, 7);
    let connect = || Wire::greet(&fleet.addresses["n1"]);

    let mut writers: Vec<Wire> = (0..200).map(|_| connect()).collect();
    std::thread::scope(|scope| {
        for writer in &mut writers {
            scope.spawn(|| writer.send_bytes(&frame[..RECORD_SIZE]));
        }
        fleet.feed("append a", &record);
    });
    let mut readers: Vec<Wire> = (0..40).map(|_| connect()).collect();
    for _ in 0..12 {
        for reader in &mut readers {
            reader.send(&fetch(1, 0));
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
    }
    fleet.feed("append a", &record);
    assert!(fleet.run("read a --timeout 60s") == record.repeat(5));
    // Without the budget, either group takes 200 MiB. The margin covers one turn's fetches and
    // the journal's buffers.
    let grown = peak_mib() - before;
    assert!(grown < 100, "{grown} MiB");
}

#[test]
fn a_node_at_its_limit_of_clients_is_not_reported_as_down() {
    let fleet = Fleet::start(3, "--logs a");
    fleet.await_health();
    fleet.run("leader transfer a n1 --yes");
    let (address, pid) = (&fleet.addresses["n1"], pid_of(&fleet.running["n1"].0));
    let limit = Rlimit { current: Some(200), maximum: Some(200) };
    prlimit(Some(pid), Resource::Nofile, limit).unwrap();
    let clients = Vec::from_iter((0..200).map_while(|_| Wire::try_greet(address)));
    assert!(clients.len() <= 100);
    let limit = "too many clients for this node's limit on open files";
    for verb in ["append a --count 1", "read a", "log create b", "lease list"] {
        let args = format!("{verb} --endpoints {address}");
        fleet.fails(3, &args, &format!("{limit}\n  fix: the node is running"));
    }
    // The other nodes answer, and name the leader.
    let mut append = fleet.command("append a --timeout 1s");
    eventually("the writer is told", || stderr(&feed(&mut append, b"x\n")).contains(limit));
}
