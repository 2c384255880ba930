//! Whether a batch's records are accepted, and in which form they are stored.

use ringwood_core::limits::LARGE_PLAIN_SIZE_MAX;
use ringwood_core::log::block::batch::{
    self as kafka, APPEND_TIME, CODEC_MASK, NO_TIMESTAMP, TRANSACTIONAL,
};
use ringwood_net::client::{Batch, Message};
use tokio::task::spawn_blocking;

use crate::budget::{Budget, Charge, LARGE_CHECK_COUNT};
use crate::topic::settings::Rules;
use crate::wire::{Code, Error};

/// Checks every record of a batch. Returns its append, and the memory that this holds. A large batch
/// would hold up the thread's other connections, so another thread checks it.
pub(super) async fn check(
    budget: &Budget,
    batch: &kafka::Batch,
    rules: Rules,
    now: i64,
    charge: &mut Charge,
) -> Result<(Batch, usize), Error> {
    if batch.bytes().len() <= kafka::SIZE_MAX {
        match batch.strict_plain(kafka::PLAIN_SIZE_MAX) {
            Err(kafka::BatchError::TooLarge) => {}
            plain => return to_append(batch, &plain?, &rules, now),
        }
    }
    let (slot_count, plain_size) = match batch.attributes() & CODEC_MASK {
        0 => (1, 0),
        _ => (LARGE_CHECK_COUNT, LARGE_PLAIN_SIZE_MAX),
    };
    let _slots = budget.large_checks.acquire_many(slot_count).await;
    charge.set(batch.bytes().len() + plain_size);
    let batch = batch.clone();
    let checked = spawn_blocking(move || {
        let plain = batch.strict_plain(LARGE_PLAIN_SIZE_MAX)?;
        to_append(&batch, &plain, &rules, now)
    });
    checked.await.map_err(|_| Code::RequestTimedOut)?
}

fn to_append(
    batch: &kafka::Batch,
    plain: &[u8],
    rules: &Rules,
    now: i64,
) -> Result<(Batch, usize), Error> {
    let (mut max_time, mut count, mut is_numbered, mut checked) = (NO_TIMESTAMP, 0, true, Ok(()));
    let totals = batch.visit(plain, |record| {
        max_time = max_time.max(record.timestamp.unwrap_or(NO_TIMESTAMP));
        is_numbered &= record.offset_delta == count;
        count += 1;
        if let Err(error) = rules.check_record(record.key.is_some(), record.timestamp, now) {
            checked = Err(error);
        } else if record.has_overlong_field {
            let cause = "a record has a 32-bit varint of more than five bytes";
            checked = Err(Error::new(Code::InvalidRecord, cause));
        }
    })?;
    checked?;
    if totals.size > LARGE_PLAIN_SIZE_MAX {
        return Err(kafka::BatchError::TooLarge.into());
    }
    // Kafka lets the flag pass only where it checks the producer's timestamps.
    if batch.attributes() & APPEND_TIME != 0 && (rules.has_append_times || max_time == NO_TIMESTAMP)
    {
        let cause = "only brokers set the timestamp type LogAppendTime";
        return Err(Error::new(Code::InvalidTimestamp, cause));
    }
    if is_numbered {
        let attributes = batch.attributes() & (CODEC_MASK | APPEND_TIME | TRANSACTIONAL);
        let payload = match rules.has_append_times {
            true => batch.to_payload(attributes | APPEND_TIME, now),
            false => batch.to_payload(attributes, max_time),
        };
        let append = Batch::encoded(payload, batch.count()).large(totals.is_large);
        return Ok((append, batch.bytes().len()));
    }
    if !is_numbered && batch.attributes() & CODEC_MASK != 0 {
        let cause = "the offset deltas of a compressed batch must count from 0";
        return Err(Error::new(Code::InvalidRecord, cause));
    }
    if batch.attributes() & TRANSACTIONAL != 0 {
        return Err(kafka::BatchError::Malformed.into());
    }
    // Kafka numbers the records of an uncompressed batch itself.
    let mut messages = batch.try_messages()?;
    if rules.has_append_times {
        messages.iter_mut().for_each(|it| it.timestamp = Some(now));
    }
    let size = messages.iter().map(Message::size).sum();
    Ok((Batch::new(messages), size))
}
