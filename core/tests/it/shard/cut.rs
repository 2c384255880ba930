//! Connections that end within a block: what came of it is not sent again.

use bytes::Bytes;
use ringwood_core::frame::Lane;
use ringwood_core::frame::code::BlockOutcome;
use ringwood_core::frame::message::Body;
use ringwood_core::frame::peer::{AppendEntries, BlockReply, BlockRequest, Fragment};
use ringwood_core::frame::writer::padding;
use ringwood_core::id::{ConnectionId, NodeId};
use ringwood_core::shard::Input;

use super::forged::sum_of;
use super::pulled::{LAST, LOG, TERM, asked, follower, has, reply, turns};
use crate::support::Bench;
use crate::support::peer::{BULK, THIRD_BULK};
use crate::support::wire::{assemble, encode, record};

/// More than memory keeps.
const COUNT: u64 = 60;

/// What the leader's frame with blocks 2 to 5 says.
fn frame(skip: u32) -> AppendEntries {
    AppendEntries {
        term: TERM,
        prev_index: 1,
        prev_term: 1,
        commit: 1,
        group: LOG,
        count: 4,
        skip,
    }
}

/// Delivers a frame from the leader in receive buffers of `size` bytes.
fn send_scattered(bench: &mut Bench, body: &AppendEntries, payload: &[u8], size: usize) {
    let bytes = encode(body, payload);
    let mut chunks = bytes.chunks(size).map(|chunk| bytes.slice_ref(chunk));
    let mut assembler = assemble(chunks.next().expect("a frame has a header"));
    for chunk in chunks {
        assert!(assembler.next().expect("a valid prefix").is_none());
        assert!(assembler.keep_chunks(32) > 0, "the chunks were copied");
        assembler.push(chunk);
    }
    let frame = assembler.next().expect("a valid frame");
    let (connection, frame) = (BULK, &frame.expect("a whole frame"));
    bench.step(Input::Frame { connection, frame });
}

/// Closes a connection after `size` bytes of a frame's payload.
fn send_cut(
    bench: &mut Bench,
    connection: ConnectionId,
    body: &impl Body,
    payload: &[u8],
    size: usize,
) {
    let bytes = encode(body, payload);
    let end = bytes.len() - payload.len() - padding(payload.len()).len() + size;
    let mut assembler = assemble(bytes.slice(..end));
    assert!(assembler.next().expect("a valid prefix").is_none());
    let frame = &assembler.cut().expect("the payload has started");
    bench.step(Input::FrameCut { connection, frame });
    bench.step(Input::ConnectionClosed(connection));
}

fn blocks(bench: &Bench, first: u64, last: u64) -> Vec<Bytes> {
    (first..=last).map(|at| bench.sent(LOG, at)).collect()
}

/// A follower whose leader's connection ended 5,000 bytes into block 4, and what it says of that.
fn cut_in_fourth() -> (Bench, Fragment) {
    let mut bench = follower();
    let payload = blocks(&bench, 2, 5).concat();
    let size = payload.len() / 2 + 5_000;
    send_cut(&mut bench, BULK, &frame(0), &payload, size);
    bench.connect(BULK, 2, Lane::Bulk);
    turns(&mut bench, 1);
    let told = Fragment {
        index: 4,
        group: LOG,
        size: 5_000,
        sum: sum_of(&bench.sent(LOG, 4)),
    };
    (bench, told)
}

/// The leader sends block 4 without its beginning.
fn send_on(bench: &mut Bench, skip: u32, block: &[u8]) {
    let body = AppendEntries {
        prev_index: 3,
        count: 1,
        ..frame(skip)
    };
    bench.send(BULK, &body, &block[skip as usize..]);
    turns(bench, 1);
}

#[test]
fn whole_blocks_of_a_cut_frame_count_and_the_rest_is_sent_on() {
    let (mut bench, told) = cut_in_fourth();
    assert_eq!(has(&bench), 3, "two came whole");
    assert_eq!(bench.peers.reported_fragments, [told]);
    let block = bench.sent(LOG, 4);
    send_on(&mut bench, told.size, &block);
    assert_eq!(has(&bench), 4);
    assert_eq!(bench.peers.reported_fragments, [], "it is whole");
    assert!(bench.alarms().is_empty());
}

#[test]
fn blocks_that_span_receive_buffers_are_stored_up_to_the_first_corrupt_one() {
    let block_size = follower().sent(LOG, 2).len();
    for size in [33, 4_096, block_size + 100, 2 * block_size] {
        let mut bench = follower();
        let mut payload = blocks(&bench, 2, 5).concat();
        payload[2 * block_size + 500] ^= 1;
        send_scattered(&mut bench, &frame(0), &payload, size);
        turns(&mut bench, 1);
        assert_eq!(has(&bench), 3, "buffers of {size}");

        let body = AppendEntries {
            prev_index: 3,
            count: 2,
            ..frame(0)
        };
        let payload = blocks(&bench, 4, 5).concat();
        send_scattered(&mut bench, &body, &payload, size);
        turns(&mut bench, 1);
        assert_eq!(has(&bench), 5, "buffers of {size}");
    }
}

#[test]
fn no_corrupt_header_of_a_block_that_spans_receive_buffers_is_stored() {
    let mut bench = follower();
    let body = AppendEntries {
        count: 1,
        ..frame(0)
    };
    for bit in 0..96 * 8 {
        let mut block = bench.sent(LOG, 2).to_vec();
        block[bit / 8] ^= 1 << (bit % 8);
        send_scattered(&mut bench, &body, &block, 4_096);
    }
    turns(&mut bench, 1);
    assert_eq!(has(&bench), 1);
    let block = bench.sent(LOG, 2);
    send_scattered(&mut bench, &body, &block, 4_096);
    turns(&mut bench, 1);
    assert_eq!(has(&bench), 2);
}

#[test]
fn a_block_comes_through_however_often_it_is_cut() {
    let mut bench = follower();
    let block = bench.sent(LOG, 2);
    let mut here = 0;
    while here + 3_000 < block.len() {
        let body = AppendEntries {
            count: 1,
            ..frame(here as u32)
        };
        send_cut(&mut bench, BULK, &body, &block[here..], 3_000);
        bench.connect(BULK, 2, Lane::Bulk);
        turns(&mut bench, 1);
        here += 3_000;
        assert_eq!(bench.peers.reported_fragments[0].size as usize, here);
    }
    // Less of it again, from the beginning, takes nothing away.
    send_cut(&mut bench, BULK, &frame(0), &block, 100);
    turns(&mut bench, 1);
    assert_eq!(bench.peers.reported_fragments[0].size as usize, here);
    assert_eq!(has(&bench), 1);
    let rest = AppendEntries {
        count: 1,
        ..frame(here as u32)
    };
    bench.connect(BULK, 2, Lane::Bulk);
    bench.send(BULK, &rest, &block[here..]);
    turns(&mut bench, 1);
    assert_eq!(has(&bench), 2);
}

#[test]
fn what_does_not_go_together_is_dropped_and_sent_whole() {
    let (mut bench, told) = cut_in_fourth();
    let block = bench.sent(LOG, 4);
    // Bytes that are not here are not made up.
    send_on(&mut bench, told.size + 16, &block);
    assert_eq!(
        (has(&bench), &bench.peers.reported_fragments[..]),
        (3, &[told][..])
    );
    // Another block's end.
    let other = bench.sent(LOG, 5);
    send_on(&mut bench, told.size, &other);
    assert_eq!((has(&bench), bench.peers.reported_fragments.len()), (3, 0));
    send_on(&mut bench, 0, &block);
    assert_eq!(has(&bench), 4);
    assert!(bench.alarms().is_empty(), "nobody is to blame");
}

#[test]
fn a_block_that_a_link_has_spoilt_is_no_beginning() {
    let mut bench = follower();
    let mut payload = blocks(&bench, 2, 5).concat();
    payload[9_000] ^= 1;
    let size = payload.len() / 2;
    send_cut(&mut bench, BULK, &frame(0), &payload, size);
    turns(&mut bench, 1);
    assert_eq!(
        (has(&bench), &bench.peers.reported_fragments[..]),
        (1, &[][..])
    );
}

#[test]
fn a_replica_that_gives_blocks_goes_on_where_it_was_cut() {
    let mut bench = follower();
    let request = asked(&mut bench);
    let payload = blocks(&bench, 2, 3).concat();
    let body = BlockReply {
        number: request.number,
        first: 2,
        group: LOG,
        count: 2,
        skip: 0,
        outcome: BlockOutcome::Found.code(),
    };
    // Within the first block: it is asked again at once, for the rest.
    send_cut(&mut bench, THIRD_BULK, &body, &payload, 7_000);
    let (node, again) = *bench.peers.block_requests.last().expect("it was asked");
    let sum = sum_of(&bench.sent(LOG, 2));
    let fragment = (again.fragment_size, again.fragment_sum);
    assert_eq!((node, again.first, fragment), (NodeId(3), 2, (7_000, sum)));
    assert_ne!(again.number, request.number);
    bench.connect(THIRD_BULK, 3, Lane::Bulk);
    let body = BlockReply {
        number: again.number,
        skip: 7_000,
        ..body
    };
    bench.send(THIRD_BULK, &body, &payload[7_000..]);
    bench.turns(3);
    assert_eq!(has(&bench), 3);
    let (_, next) = *bench.peers.block_requests.last().expect("it was asked");
    assert_eq!((next.first, next.fragment_size), (4, 0));
    let rest = blocks(&bench, 4, LAST);
    reply(&mut bench, &next, &rest);
    assert_eq!(has(&bench), LAST);
}

/// A leader whose peer lacks all, and has this of the first block of records.
fn leader_of_fragment(size: u32, sum: impl Fn(u32) -> u32) -> Bench {
    let mut bench = Bench::new();
    for at in 0..COUNT {
        assert!(bench.commits(LOG, at, &record(40_000, at as u8)));
    }
    let sum = sum(sum_of(&bench.sent(LOG, 2)));
    bench.peers.fragments = vec![Fragment {
        index: 2,
        group: LOG,
        size,
        sum,
    }];
    bench.peers.matched.insert((NodeId(2), LOG), 1);
    bench.restart();
    bench
}

#[test]
fn a_leader_leaves_out_what_a_follower_has_of_the_same_block() {
    let bench = leader_of_fragment(9_008, |sum| sum);
    assert_eq!(bench.peers.skipped_size, 9_008, "once");
    assert_eq!(bench.matched(LOG), COUNT + 2);
    // Another block, or more than there is of it: all is sent.
    for bench in [
        leader_of_fragment(9_008, |sum| sum ^ 1),
        leader_of_fragment(50_000, |sum| sum),
    ] {
        assert_eq!(bench.peers.skipped_size, 0);
        assert_eq!(bench.matched(LOG), COUNT + 2);
    }
}

#[test]
fn whoever_gives_blocks_leaves_out_what_the_asker_has() {
    let mut bench = Bench::new();
    assert!(bench.commits(LOG, 0, &record(40_000, 1)));
    let block = bench.sent(LOG, 2);
    for (sum, skip) in [(sum_of(&block), 9_008), (1, 0)] {
        let (outcome, payload) = bench.request_blocks(&BlockRequest {
            number: 1,
            first: 2,
            last: 2,
            group: LOG,
            sum: sum_of(&block),
            fragment_size: 9_008,
            fragment_sum: sum,
        });
        assert_eq!(outcome, BlockOutcome::Found);
        assert!(payload == block[skip..], "{} bytes", payload.len());
    }
}
