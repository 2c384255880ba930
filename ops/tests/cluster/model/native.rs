//! Programs that use the Rust client: a writer, readers, and the holders of a lease.

use std::sync::Arc;
use std::time::{Duration, Instant};

use fastrand::Rng;
use futures_util::future::join_all;
use ringwood_core::client::Isolation;
use ringwood_net::client::lease::Owner;
use ringwood_net::client::{
    AppendError, Batch, Client, Cursor, FetchError, Message, StoredMessage,
};
use tokio::runtime::Runtime;

use super::coverage::{BATCH_COUNT_MIN, Count, Reader};
use super::data::{Record, Shape, pick};
use super::producers::rest_after;
use super::reference::{self, Read, Reference};
use super::{Era, LOGS, TIMEOUT, WHOLE_LOG, World, lock};

/// The batches that the writer sends at once in the end.
const BURST_COUNT: usize = 50;

/// A client that runs only while its thread waits for it, as in a program that is often busy.
pub(super) struct Session {
    pub(super) client: Client,
    /// When it connected.
    era: Era,
    pub(super) runtime: Runtime,
}

impl Session {
    pub(super) fn connect(endpoints: Vec<String>, era: Era) -> Result<Self, String> {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build().unwrap();
        let builder = Client::builder().endpoints(endpoints);
        let client =
            runtime.block_on(builder.append_timeout(TIMEOUT).request_timeout(TIMEOUT).connect());
        let client = client.map_err(|it| it.to_string())?;
        runtime.block_on(client.refresh()).map_err(|it| it.to_string())?;
        Ok(Self { client, era, runtime })
    }

    fn new(world: &World) -> Self {
        world.persist("connecting", |era| Self::connect(lock(&world.endpoints).clone(), era))
    }

    /// After a failure that a restore or a deleted topic explains, the program starts again.
    fn renew(&mut self, world: &World, era: Era) -> Result<(), String> {
        if self.era != era {
            *self = Self::connect(lock(&world.endpoints).clone(), era)?;
        }
        Ok(())
    }

    /// Appends a batch once, however many attempts that takes.
    pub(super) fn append(
        &mut self,
        world: &World,
        log: &str,
        records: Vec<Record>,
    ) -> Arc<reference::Batch> {
        self.append_all(world, log, vec![records]).remove(0)
    }

    /// The same for several batches at once.
    fn append_all(
        &mut self,
        world: &World,
        log: &str,
        batches: Vec<Vec<Record>>,
    ) -> Vec<Arc<reference::Batch>> {
        let batches = batches.into_iter().map(|it| world.reference().send(log, it, None));
        let batches = Vec::from_iter(batches);
        let mut pending = Vec::from_iter(batches.iter().map(|it| (it, request_for(it))));
        world.persist("an append", |era| {
            let appends = pending.iter().map(|it| self.client.append_batch(log, it.1.clone()));
            let results = self.runtime.block_on(async { join_all(appends).await });
            let mut failure = None;
            for ((batch, request), result) in std::mem::take(&mut pending).into_iter().zip(results)
            {
                match result {
                    Ok(it) => {
                        assert_eq!(
                            self.era.restores, era.restores,
                            "a client of the lost cluster has appended"
                        );
                        world.reference().acknowledge(batch, it.offset);
                    }
                    Err(error) => {
                        failure = Some(error.to_string());
                        pending.push((batch, request));
                    }
                }
            }
            failure.map_or(Ok(()), |it| self.renew(world, era).and(Err(it)))
        });
        batches
    }

    /// Reads once, and checks the result. Returns the records' offsets.
    pub(super) fn read(
        &self,
        reader: Reader,
        reference: &std::sync::Mutex<Reference>,
        log: &str,
        tail: &mut Cursor,
    ) -> Result<Vec<u64>, FetchError> {
        // A reply may have been read ahead, so the time says only that it is not new.
        let (from, began) = (tail.offset(), Instant::now() - TIMEOUT);
        let records = match self.runtime.block_on(tail.step::<StoredMessage>()) {
            Err(FetchError::Trimmed { first_offset }) => {
                lock(reference).check_start(log, first_offset);
                *tail = self.client.cursor(log, first_offset, Isolation::Committed);
                return Ok(Vec::new());
            }
            records => records?,
        };
        let read = records.into_iter().map(|it| Read {
            offset: it.offset,
            timestamp: it.message.timestamp.unwrap(),
            key: it.message.key,
            value: it.message.value,
        });
        let read = Vec::from_iter(read);
        lock(reference).check_read(reader, log, from..tail.offset(), &read, began);
        Ok(read.iter().map(|it| it.offset).collect())
    }
}

fn request_for(batch: &reference::Batch) -> Batch {
    let messages = batch.records.iter().enumerate().map(|(at, it)| {
        let mut message = Message::default().with_key(it.key()).with_timestamp(batch.timestamp(at));
        message.value = it.value();
        message
    });
    // With a producer of its own, any client can repeat it.
    Batch::new(messages).sequenced((1 << 62) + batch.number as u64, 0, 0)
}

pub(super) fn write(world: &World, mut rng: Rng) {
    let (mut session, mut shape, mut log) = (Session::new(world), Shape::draw(&mut rng), LOGS[3]);
    while world.writes() {
        if rng.u8(..12) == 0 {
            log = pick(&mut rng, &LOGS);
        }
        rest_after(world, &session.append(world, log, shape.batch(&mut rng, world.mix.large)));
    }
    // However little a slow machine has written so far, the readers get enough to check.
    for _ in 0..BATCH_COUNT_MIN.div_ceil(BURST_COUNT) {
        session.append_all(world, WHOLE_LOG, vec![vec![Record::small(0)]; BURST_COUNT]);
    }
    if world.mix.large {
        session.append(world, WHOLE_LOG, vec![Record::large(0)]);
    }
}

/// Reads once, and returns the next offset. Without a `tail`, it begins at the log's start.
fn step(world: &World, session: &mut Session, log: &str, tail: &mut Option<(Cursor, Era)>) -> u64 {
    world.persist("a read", |era| {
        if tail.is_none() {
            session.renew(world, era)?;
        }
        let (it, opened) =
            tail.get_or_insert_with(|| (session.client.cursor(log, 0, Isolation::Committed), era));
        if *opened != era {
            // It may still return what it has read ahead, but nothing of another log or cluster.
            let mut reads = (0..3).map(|_| session.runtime.block_on(it.step::<StoredMessage>()));
            let is_same_log = opened.restores == era.restores;
            assert!(
                is_same_log || reads.any(|it| it.is_err()),
                "a tail continues in the restored cluster"
            );
            *tail = None;
            return Ok(0);
        }
        match session.read(Reader::Native, &world.reference, log, it) {
            Ok(_) => Ok(it.offset()),
            Err(error) if error.is_retryable() => Err(error.to_string()),
            Err(error) => panic!("{log} fails at offset {}: {error}", it.offset()),
        }
    })
}

/// Follows a log from its start, sometimes slowly, and then turns to another.
pub(super) fn follow(world: &World, mut rng: Rng) -> Session {
    let mut session = Session::new(world);
    let (mut log, mut tail, mut pause) = (LOGS[0], None, 0);
    while world.reads() {
        if rng.u8(..15) == 0 {
            (log, tail, pause) = (pick(&mut rng, &LOGS), None, pick(&mut rng, &[10, 10, 700]));
        }
        step(world, &mut session, log, &mut tail);
        std::thread::sleep(Duration::from_millis(pause));
    }
    world.read_to_end(log, || step(world, &mut session, log, &mut tail));
    session
}

/// The same, and in the end it reads every log.
pub(super) fn read(world: &World, rng: Rng) {
    let (mut session, mut tail) = (follow(world, rng), (LOGS[0], None));
    world.read_whole_logs(Reader::Native, |log, _| {
        if tail.0 != log {
            tail = (log, None);
        }
        step(world, &mut session, log, &mut tail.1)
    });
}

/// Each holder writes with its token, after which the previous holder's token is refused.
pub(super) fn hold_leases(world: &World, _: Rng) {
    let (mut session, mut last) = (Session::new(world), 0);
    for holder in (0..).take_while(|_| world.writes()) {
        world.persist("a lease", |era| {
            session.renew(world, era)?;
            let (client, holder) = (&session.client, format!("holder-{holder}"));
            session.runtime.block_on(async {
                let acquired = client.acquire_unmanaged_lease("lease", &holder, TIMEOUT).await;
                let token = acquired.map_err(|it| it.to_string())?.token;
                assert!(token > last, "token {token} follows token {last}");
                let append = async |token| {
                    client.with_token(token).append_batch("fenced", Batch::new([""])).await
                };
                append(token).await.map_err(|it| it.to_string())?;
                match append(last.max(1).min(token - 1)).await {
                    Err(AppendError::StaleToken { .. }) => {}
                    Ok(_) => assert_eq!(token, 1, "token {last} is accepted after token {token}"),
                    Err(error) => return Err(error.to_string()),
                }
                let stale = client.with_token(last);
                assert!(last == 0 || stale.trim("fenced", 0).await.is_err());
                last = token;
                world.count(Count::Tokens);
                // Otherwise it expires.
                let _ = client.release_lease("lease", Owner::Token(token)).await;
                Ok(())
            })
        });
        std::thread::sleep(Duration::from_millis(200));
    }
}
