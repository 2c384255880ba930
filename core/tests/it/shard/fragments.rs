//! Connections that close in the middle of a block. The received fragment is not sent again.

use ringwood_core::frame::Lane;
use ringwood_core::frame::code::BlockOutcome;
use ringwood_core::frame::message::Body;
use ringwood_core::frame::peer::{AppendEntries, BlockReply, BlockRequest, Fragment};
use ringwood_core::frame::writer::padding;
use ringwood_core::id::{ConnectionId, NodeId};
use ringwood_core::shard::Input;

use super::catch_up_follower::{LAST, LOG, TERM, blocks, follower, refer, reply, turns};
use crate::support::Bench;
use crate::support::block::header_of;
use crate::support::peer::{BULK, THIRD_BULK, append_entries, block_reply};
use crate::support::wire::{assemble, encode, record};

/// More records than the cache holds.
const COUNT: u64 = 60;

/// The leader's message for `count` blocks from index `first` on, without the first `skip` bytes.
fn frame(first: u64, count: usize, skip: u32) -> AppendEntries {
    let frame = append_entries(LOG, TERM, (first - 1, 1), 1, count);
    AppendEntries { skip, ..frame }
}

/// Delivers a frame from the leader in receive buffers of `size` bytes.
fn send_scattered(bench: &mut Bench, body: &AppendEntries, payload: &[u8], size: usize) {
    let bytes = encode(body, payload);
    let mut chunks = bytes.chunks(size).map(|chunk| bytes.slice_ref(chunk));
    let mut assembler = assemble(chunks.next().expect("a frame has a header"));
    for chunk in chunks {
        assert!(assembler.next_frame().expect("a valid prefix").is_none());
        assert!(assembler.keep_chunks(32) > 0, "the chunks were copied");
        assembler.push(chunk);
    }
    let frame = assembler.next_frame().expect("a valid frame");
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
    assert!(assembler.next_frame().expect("a valid prefix").is_none());
    let frame = &assembler.cut().expect("the payload has started");
    bench.step(Input::FrameCut { connection, frame });
    bench.step(Input::ConnectionClosed(connection));
}

/// A follower whose leader's connection closed 5,000 bytes into block 4, and the fragment that it
/// should report.
fn cut_in_fourth() -> (Bench, Fragment) {
    let mut bench = follower();
    let payload = blocks(&bench, 2, 5).concat();
    let size = payload.len() / 2 + 5_000;
    send_cut(&mut bench, BULK, &frame(2, 4, 0), &payload, size);
    bench.connect(BULK, 2, Lane::Bulk);
    turns(&mut bench, 1);
    let fragment =
        Fragment { index: 4, group: LOG, size: 5_000, sum: bench.sent_header(LOG, 4).sum };
    (bench, fragment)
}

/// The leader sends block 4 without its first `skip` bytes.
fn send_rest(bench: &mut Bench, skip: u32, block: &[u8]) {
    let body = frame(4, 1, skip);
    bench.send(BULK, &body, &block[skip as usize..]);
    turns(bench, 1);
}

#[test]
fn whole_blocks_of_a_partial_frame_are_stored_and_the_fragment_is_resumed() {
    let (mut bench, fragment) = cut_in_fourth();
    assert_eq!(bench.acked(LOG), 3, "blocks 2 and 3 arrived whole");
    assert_eq!(bench.peers.reported_fragments, [fragment]);
    let block = bench.sent(LOG, 4);
    send_rest(&mut bench, fragment.size, &block);
    assert_eq!(bench.acked(LOG), 4);
    assert_eq!(bench.peers.reported_fragments, [], "the block is complete");
    assert!(bench.alarms().is_empty());
}

#[test]
fn blocks_that_span_receive_buffers_are_stored_up_to_the_first_corrupt_one() {
    let block_size = follower().sent(LOG, 2).len();
    for size in [33, 4_096, block_size + 100, 2 * block_size] {
        let mut bench = follower();
        let mut payload = blocks(&bench, 2, 5).concat();
        payload[2 * block_size + 500] ^= 1;
        send_scattered(&mut bench, &frame(2, 4, 0), &payload, size);
        turns(&mut bench, 1);
        assert_eq!(bench.acked(LOG), 3, "buffers of {size}");

        let body = frame(4, 2, 0);
        let payload = blocks(&bench, 4, 5).concat();
        send_scattered(&mut bench, &body, &payload, size);
        turns(&mut bench, 1);
        assert_eq!(bench.acked(LOG), 5, "buffers of {size}");
    }
}

#[test]
fn no_corrupt_header_of_a_block_that_spans_receive_buffers_is_stored() {
    let mut bench = follower();
    let body = frame(2, 1, 0);
    for bit in 0..96 * 8 {
        let mut block = bench.sent(LOG, 2).to_vec();
        block[bit / 8] ^= 1 << (bit % 8);
        send_scattered(&mut bench, &body, &block, 4_096);
    }
    turns(&mut bench, 1);
    assert_eq!((bench.acked(LOG), bench.malformed_count()), (1, 0));
    let block = bench.sent(LOG, 2);
    send_scattered(&mut bench, &body, &block, 4_096);
    turns(&mut bench, 1);
    assert_eq!(bench.acked(LOG), 2);
}

#[test]
fn a_block_is_completed_across_many_broken_connections() {
    let mut bench = follower();
    let block = bench.sent(LOG, 2);
    let mut received = 0;
    while received + 3_000 < block.len() {
        let body = frame(2, 1, received as u32);
        send_cut(&mut bench, BULK, &body, &block[received..], 3_000);
        bench.connect(BULK, 2, Lane::Bulk);
        turns(&mut bench, 1);
        received += 3_000;
        assert_eq!(bench.peers.reported_fragments[0].size as usize, received);
    }
    // A shorter fragment of the same block does not replace the longer one.
    send_cut(&mut bench, BULK, &frame(2, 4, 0), &block, 100);
    turns(&mut bench, 1);
    assert_eq!(bench.peers.reported_fragments[0].size as usize, received);
    assert_eq!(bench.acked(LOG), 1);
    let rest = frame(2, 1, received as u32);
    bench.connect(BULK, 2, Lane::Bulk);
    bench.send(BULK, &rest, &block[received..]);
    turns(&mut bench, 1);
    assert_eq!(bench.acked(LOG), 2);
}

#[test]
fn a_continuation_that_does_not_fit_the_fragment_is_dropped() {
    let (mut bench, fragment) = cut_in_fourth();
    let block = bench.sent(LOG, 4);
    // The continuation starts after the end of the fragment.
    send_rest(&mut bench, fragment.size + 16, &block);
    assert_eq!((bench.acked(LOG), &bench.peers.reported_fragments[..]), (3, &[fragment][..]));
    // The continuation belongs to another block.
    let other = bench.sent(LOG, 5);
    send_rest(&mut bench, fragment.size, &other);
    assert_eq!((bench.acked(LOG), bench.peers.reported_fragments.len()), (3, 0));
    send_rest(&mut bench, 0, &block);
    assert_eq!(bench.acked(LOG), 4);
    assert!(bench.alarms().is_empty(), "a mismatch should not raise an alarm");
}

#[test]
fn a_corrupt_block_in_a_partial_frame_is_not_kept_as_a_fragment() {
    let mut bench = follower();
    let mut payload = blocks(&bench, 2, 5).concat();
    payload[9_000] ^= 1;
    let size = payload.len() / 2;
    send_cut(&mut bench, BULK, &frame(2, 4, 0), &payload, size);
    turns(&mut bench, 1);
    assert_eq!((bench.acked(LOG), &bench.peers.reported_fragments[..]), (1, &[][..]));
}

#[test]
fn catch_up_from_a_follower_resumes_at_the_fragment() {
    let mut bench = follower();
    let request = refer(&mut bench);
    let payload = blocks(&bench, 2, 3).concat();
    let body = block_reply(&request, 2);
    // The connection closes within the first block, and the node requests the rest at once.
    send_cut(&mut bench, THIRD_BULK, &body, &payload, 7_000);
    let (node, again) = *bench.peers.block_requests.last().expect("a block request");
    let sum = bench.sent_header(LOG, 2).sum;
    let reported = (again.fragment_size, again.fragment_sum);
    assert_eq!((node, again.first, reported), (NodeId(3), 2, (7_000, sum)));
    assert_ne!(again.number, request.number);
    bench.connect(THIRD_BULK, 3, Lane::Bulk);
    let body = BlockReply { number: again.number, skip: 7_000, ..body };
    bench.send(THIRD_BULK, &body, &payload[7_000..]);
    bench.turns(3);
    assert_eq!(bench.acked(LOG), 3);
    let (_, next) = *bench.peers.block_requests.last().expect("a block request");
    assert_eq!((next.first, next.fragment_size), (4, 0));
    let rest = blocks(&bench, 4, LAST);
    reply(&mut bench, &next, &rest);
    assert_eq!(bench.acked(LOG), LAST);
}

/// A leader whose follower has only the no-op and a fragment of block 2. `sum` maps the block's
/// checksum to the one that the follower reports.
fn leader_with_fragment(size: u32, sum: impl Fn(u32) -> u32) -> Bench {
    let mut bench = Bench::new();
    bench.fill(LOG, 0..COUNT, 40_000);
    let sum = sum(bench.sent_header(LOG, 2).sum);
    bench.peers.fragments = vec![Fragment { index: 2, group: LOG, size, sum }];
    bench.peers.matched.insert((NodeId(2), LOG), 1);
    bench.restart();
    bench
}

#[test]
fn a_leader_skips_the_fragment_that_a_follower_has() {
    let bench = leader_with_fragment(9_008, |sum| sum);
    assert_eq!(bench.peers.skipped_size, 9_008, "the fragment is skipped once");
    assert_eq!(bench.matched(LOG), COUNT + 2);
    // If the fragment is of another block, or longer than the block, everything is sent.
    for bench in
        [leader_with_fragment(9_008, |sum| sum ^ 1), leader_with_fragment(50_000, |sum| sum)]
    {
        assert_eq!(bench.peers.skipped_size, 0);
        assert_eq!(bench.matched(LOG), COUNT + 2);
    }
}

#[test]
fn a_block_reply_skips_the_fragment_that_the_requester_has() {
    let mut bench = Bench::new();
    assert!(bench.commits(LOG, 0, &record(40_000, 1)));
    let block = bench.sent(LOG, 2);
    for (sum, skip) in [(header_of(&block).sum, 9_008), (1, 0)] {
        let (outcome, payload) = bench.request_blocks(&BlockRequest {
            number: 1,
            first: 2,
            last: 2,
            group: LOG,
            sum: header_of(&block).sum,
            fragment_size: 9_008,
            fragment_sum: sum,
        });
        assert_eq!(outcome, BlockOutcome::Found);
        assert!(payload == block[skip..], "{} bytes", payload.len());
    }
}
