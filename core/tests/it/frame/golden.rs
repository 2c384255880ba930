//! Compares a frame of every kind, byte for byte, with its file in `core/tests/golden/`.
//!
//! Published frames must stay readable. A change needs a new frame kind or version, not a rewritten
//! file.

use std::fmt::Write as _;
use std::path::PathBuf;

use bytes::BytesMut;
use ringwood_core::frame::assembler::{Assembler, TagPolicy};
use ringwood_core::frame::code::{
    BlockOutcome, Durability, FetchOutcome, NotCommittedReason, Outcome, ReadMode, RefusedReason,
    ReplicaState, TimeoutReason, TransferOutcome, TrimOutcome,
};
use ringwood_core::frame::message::{Body, Message, body_size_max, body_size_min};
use ringwood_core::frame::writer::{FrameWriter, PayloadClaim, padding};
use ringwood_core::frame::{Frame, Lane, client, greeting, peer};
use ringwood_core::limits::FRAME_BODY_SIZE_MAX;

use crate::golden::golden;

use super::samples::{Sample, samples, tag};

fn name(sample: &Sample) -> String {
    format!("frame_{}.hex", sample.kind)
}

/// Formats a golden file: a comment with the body's debug output, then 16 hex bytes per line.
fn hex(sample: &Sample) -> String {
    let mut text = format!("# {}\n", sample.text);
    for line in sample.bytes.chunks(16) {
        let bytes: Vec<String> = line.iter().map(|byte| format!("{byte:02x}")).collect();
        writeln!(text, "{}", bytes.join(" ")).unwrap();
    }
    text
}

fn bytes_of(text: &str) -> Vec<u8> {
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    lines
        .flat_map(str::split_whitespace)
        .map(|byte| u8::from_str_radix(byte, 16).expect("two hexadecimal digits"))
        .collect()
}

#[test]
fn golden_frames_are_written_byte_for_byte_and_read_back_the_same() {
    for sample in samples() {
        let golden = bytes_of(&golden(&name(&sample), &hex(&sample)));
        let mut assembler = Assembler::new(TagPolicy::Exact(tag()));
        assembler.push(golden.clone());
        let frame = assembler.next_frame().unwrap().expect("a golden file is a whole frame");
        assert_eq!(frame.kind(), sample.kind);
        assert_eq!(frame.payload().contiguous(), sample.payload);
        assert_eq!(written_back(&frame), golden);
        assert!(assembler.next_frame().unwrap().is_none());
    }
}

#[test]
fn the_format_document_has_every_kind_code_and_golden_hello() {
    let pages = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../docs/reference");
    let document = ["client-protocol.md", "peer-protocol.md"]
        .map(|page| std::fs::read_to_string(pages.join(page)).unwrap())
        .concat();
    for sample in samples() {
        let kind = sample.kind;
        let row = format!("| {} | {kind:?} | ", kind.code());
        let documented = document.lines().find_map(|line| line.strip_prefix(&row));
        let documented = documented.unwrap_or_else(|| panic!("{row} is missing"));
        let size = match (body_size_min(kind), body_size_max(kind)) {
            (_, FRAME_BODY_SIZE_MAX) => "≤ 4 MiB".to_owned(),
            (min, max) if min == max => min.to_string(),
            (min, max) => format!("{min}–{max}"),
        };
        assert_eq!(documented.split(" | ").nth(1), Some(&*size), "{kind:?}");
        assert!(document.contains(&format!("**{} {kind:?}**, ", kind.code())), "{kind:?}: no body");
    }
    macro_rules! assert_codes {
        ($($name:ident($width:ident)),*) => {$(
            let values: Vec<String> =
                $name::ALL.iter().map(|value| format!("{} `{value}`", value.code())).collect();
            let row = format!(
                "| {} | {} | {} |",
                stringify!($name),
                stringify!($width),
                values.join(", ")
            );
            assert!(document.contains(&row), "{row} is missing");
        )*};
    }
    assert_codes!(
        Outcome(u8),
        NotCommittedReason(u8),
        Durability(u8),
        FetchOutcome(u8),
        ReadMode(u8),
        TransferOutcome(u8),
        BlockOutcome(u8),
        TrimOutcome(u8),
        TimeoutReason(u8),
        ReplicaState(u8),
        RefusedReason(u16),
        Lane(u8)
    );
    for line in hex(&samples()[0]).lines().skip(1) {
        assert!(document.contains(line), "the document's hello is not the golden one");
    }
}

/// Decodes the frame into owned structs and encodes it again.
fn written_back(frame: &Frame<'_>) -> Vec<u8> {
    let claim = PayloadClaim { size: frame.header.payload_size, sum: frame.header.payload_sum };
    let mut out = BytesMut::new();
    let mut writer = FrameWriter::new(tag());
    macro_rules! write_back {
        ($($family:ident::$name:ident),*) => {
            match frame.message().unwrap() {
                $(Message::$name(body) => {
                    let body = <$family::$name as Body>::owned(body).unwrap();
                    writer.write_with_payload(&body, claim, &mut out);
                })*
            }
        };
    }
    write_back!(
        greeting::Hello,
        greeting::Welcome,
        greeting::Refused,
        peer::Heartbeat,
        peer::HeartbeatAck,
        peer::AppendEntries,
        peer::AppendEntriesAck,
        peer::VoteRequest,
        peer::VoteReply,
        peer::TimeoutNow,
        peer::BlockRequest,
        peer::BlockReply,
        peer::Restore,
        peer::StateReport,
        peer::BlockSums,
        peer::Referral,
        peer::ReferralEnd,
        client::Append,
        client::AppendReply,
        client::Fetch,
        client::FetchReply,
        client::StatusRequest,
        client::Status,
        client::Transfer,
        client::TransferReply,
        client::TrimRequest,
        client::TrimReply,
        client::ScrubRequest,
        client::AcceptLoss
    );
    out.extend_from_slice(&frame.payload().contiguous());
    out.extend_from_slice(padding(frame.payload().size()));
    out.to_vec()
}
