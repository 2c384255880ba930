//! Tests that the reader's checks reject minimally wrong replies.

use bytes::BytesMut;

use super::*;
use crate::sim::check::fixtures::{Court, LOG, append, assert_breaks, block, trim};

const REQUEST: u64 = 7;

/// An answer to a linearizable read, with what the reader knew before.
struct Told {
    reader: Reader,
    asked: Asked,
    outcome: FetchOutcome,
    first: u64,
    end: u64,
    payload: Vec<u8>,
}

/// A log of three records, which was trimmed to begin at the second.
fn log() -> [BytesMut; 3] {
    [
        block(1, 0, &[append(1, 0, 1)]),
        block(2, 1, &[append(1, 1, 2)]),
        trim(3, 3, 1),
    ]
}

impl Told {
    /// A correct reply with all records from the second on.
    fn new(asked_at: u64) -> Self {
        Self {
            reader: Reader::new(LOG, 0),
            asked: Asked {
                request: REQUEST,
                from: 1,
                mode: ReadMode::Linearizable,
                sent_at: Nanos(0),
                wait: Nanos(0),
                known_end: 3,
                asked_at,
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
    fn nothing(&mut self, outcome: FetchOutcome, from: u64) {
        (self.outcome, self.asked.from) = (outcome, from);
        self.payload.clear();
    }
}

/// Delivers the correct reply to a reader, after `change` has modified it.
fn tell(change: impl FnOnce(&mut Told)) -> Reader {
    let mut court = Court::new(&log());
    let mut told = Told::new(court.history.moment());
    change(&mut told);
    let reply = ArchivedFetchReply {
        request: REQUEST.into(),
        end_offset: told.end.into(),
        first_offset: told.first.into(),
        term: 1.into(),
        leader: 0.into(),
        retry_after_us: 0.into(),
        outcome: told.outcome.code(),
    };
    let (line, mut context) = court.open();
    told.reader.asked = Some(told.asked);
    let payload = &told.payload;
    told.reader
        .on_reply(&reply, payload, false, line, &mut context);
    told.reader
}

#[test]
fn what_is_true_of_a_log_is_accepted() {
    assert_eq!(tell(|_| {}).cursor, 3);
    assert_eq!(tell(|told| told.nothing(FetchOutcome::Ok, 3)).cursor, 3);
    assert_eq!(
        tell(|told| told.nothing(FetchOutcome::BeyondEnd, 4)).cursor,
        0
    );
    assert_eq!(
        tell(|told| told.nothing(FetchOutcome::Trimmed, 0)).cursor,
        1
    );
}

#[test]
fn a_lie_about_a_log_is_found() {
    type Lie = fn(&mut Told);
    let lies: [(&str, Lie); 14] = [
        ("blocks behind the end are given", |told| told.end = 2),
        ("nothing is given before the end", |told| {
            told.nothing(FetchOutcome::Ok, 1);
        }),
        ("what was gone at 2 is there again at 1", |told| {
            told.reader.start_seen = 2;
        }),
        (
            "a linearizable read is given what was gone before",
            |told| {
                told.asked.known_start = 2;
            },
        ),
        ("the end goes back for a reader: 3 after 4", |told| {
            told.reader.end_seen = 4;
        }),
        ("a reader is told of 4, committed is 3", |told| told.end = 4),
        (
            "a linearizable read sees 3, and 4 was known before",
            |told| told.asked.known_end = 4,
        ),
        ("3 is not beyond 3", |told| {
            told.nothing(FetchOutcome::BeyondEnd, 3);
        }),
        ("1 is not below 1", |told| {
            told.nothing(FetchOutcome::Trimmed, 1);
        }),
        ("a log's start goes back", |told| {
            told.nothing(FetchOutcome::Trimmed, 0);
            told.reader.start_seen = 2;
        }),
        ("nobody decided to begin at 2", |told| {
            told.nothing(FetchOutcome::Trimmed, 0);
            told.first = 2;
        }),
        ("a read of 1 from 1 ends: damaged", |told| {
            told.nothing(FetchOutcome::Damaged, 1);
        }),
        ("a read of 1 from 1 ends: unknown_log", |told| {
            told.nothing(FetchOutcome::UnknownLog, 1);
        }),
        ("the first block begins behind what was asked", |told| {
            told.asked.from = 0;
        }),
    ];
    for (sentence, lie) in lies {
        assert_breaks(sentence, || {
            tell(lie);
        });
    }
}
