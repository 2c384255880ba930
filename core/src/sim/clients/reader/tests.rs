//! Tests that the reader's checks reject minimally wrong replies.

use bytes::BytesMut;

use super::*;
use crate::sim::check::fixtures::{Fixture, LOG, append, assert_violates, block, trim};

const REQUEST: u64 = 7;

/// An answer to a linearizable read, with what the reader knew before.
struct Case {
    reader: Reader,
    pending: Request,
    outcome: FetchOutcome,
    first: u64,
    end: u64,
    payload: Vec<u8>,
}

/// A log of three records, which was trimmed to begin at the second.
fn log() -> [BytesMut; 3] {
    [block(1, 0, &[append(1, 0, 1)]), block(2, 1, &[append(1, 1, 2)]), trim(3, 3, 1)]
}

impl Case {
    /// A correct reply with all records from the second on.
    fn new(requested_at: u64) -> Self {
        Self {
            reader: Reader::new(LOG, 0),
            pending: Request {
                request: REQUEST,
                from: 1,
                mode: ReadMode::Linearizable,
                sent_at: Nanos(0),
                wait: Nanos(0),
                known_end: 3,
                requested_at,
                known_start: 1,
                trim: None,
            },
            outcome: FetchOutcome::Ok,
            first: 1,
            end: 3,
            payload: log()[1].to_vec(),
        }
    }

    /// Turns this into an empty reply with `outcome`, to a read at `from`.
    fn empty(&mut self, outcome: FetchOutcome, from: u64) {
        (self.outcome, self.pending.from) = (outcome, from);
        self.payload.clear();
    }
}

/// Delivers the correct reply to a reader, after `change` has modified it.
fn deliver(change: impl FnOnce(&mut Case)) -> Reader {
    let mut fixture = Fixture::new(&log());
    let mut case = Case::new(fixture.history.tick());
    change(&mut case);
    let reply = ArchivedFetchReply {
        request: REQUEST.into(),
        end_offset: case.end.into(),
        first_offset: case.first.into(),
        term: 1.into(),
        leader: 0.into(),
        retry_after_us: 0.into(),
        outcome: case.outcome.code(),
    };
    let (connection, mut context) = fixture.open();
    case.reader.pending = Some(case.pending);
    let payload = &case.payload;
    case.reader.on_reply(&reply, payload, false, connection, &mut context);
    case.reader
}

#[test]
fn valid_fetch_replies_are_accepted() {
    assert_eq!(deliver(|_| {}).cursor, 3);
    assert_eq!(deliver(|case| case.empty(FetchOutcome::Ok, 3)).cursor, 3);
    assert_eq!(deliver(|case| case.empty(FetchOutcome::BeyondEnd, 4)).cursor, 0);
    assert_eq!(deliver(|case| case.empty(FetchOutcome::Trimmed, 0)).cursor, 1);
}

#[test]
fn wrong_fetch_replies_are_detected() {
    type Mutation = fn(&mut Case);
    let cases: [(&str, Mutation); 14] = [
        ("a read returns blocks beyond the end", |case| case.end = 2),
        ("a read below the end returns no blocks", |case| {
            case.empty(FetchOutcome::Ok, 1);
        }),
        ("a log trimmed to 2 returns offset 1", |case| {
            case.reader.start_seen = 2;
        }),
        ("a linearizable read returns trimmed records", |case| {
            case.pending.known_start = 2;
        }),
        ("a connection's end offset decreases: 3 after 4", |case| {
            case.reader.end_seen = 4;
        }),
        ("a read returns end 4 beyond the committed end 3", |case| case.end = 4),
        ("a linearizable read returns end 3 after 4 was known", |case| case.pending.known_end = 4),
        ("3 is not beyond 3", |case| {
            case.empty(FetchOutcome::BeyondEnd, 3);
        }),
        ("1 is not below 1", |case| {
            case.empty(FetchOutcome::Trimmed, 1);
        }),
        ("a log's start offset decreases", |case| {
            case.empty(FetchOutcome::Trimmed, 0);
            case.reader.start_seen = 2;
        }),
        ("no committed trim starts the log at 2", |case| {
            case.empty(FetchOutcome::Trimmed, 0);
            case.first = 2;
        }),
        ("a read of log 1 from 1 fails: damaged", |case| {
            case.empty(FetchOutcome::Damaged, 1);
        }),
        ("a read of log 1 from 1 fails: unknown_log", |case| {
            case.empty(FetchOutcome::UnknownLog, 1);
        }),
        ("the first block starts after the requested offset", |case| {
            case.pending.from = 0;
        }),
    ];
    for (message, mutate) in cases {
        assert_violates(message, || {
            deliver(mutate);
        });
    }
}
