//! The failures of commands that append.

use ringwood_core::limits::LARGE_RECORD_SIZE_MAX;
use ringwood_net::client::{AppendError, NotCommittedReason};

use crate::cli::exit::{Exit, Failure};
use crate::cli::units::show_size;
use crate::records::LineError;
use crate::remote::connect;

/// Maps an append error to an exit code and a fix. `what` prefixes the cause.
pub fn append_failure(what: &str, error: AppendError) -> Failure {
    if error == AppendError::NotCommitted(NotCommittedReason::NotLeader) {
        return Failure::new(Exit::NoLeader, format!("{what}: the log has no leader"))
            .fix("run 'ringwood status' to check that a majority of nodes is up");
    }
    if error == AppendError::Denied {
        return connect::denied(format!("{what}: {error}"), "append");
    }
    let fix = match error {
        AppendError::StaleToken { .. } => {
            "give at least that token (--fence, for a writer); 'ringwood lease acquire' issues a new one"
        }
        AppendError::EndMismatch { .. } => "read the log up to there before you try again",
        AppendError::SequenceGap { .. }
        | AppendError::SequenceTooOld
        | AppendError::SequenceConflict
        | AppendError::UnknownProducer
        | AppendError::StaleEpoch { .. } => {
            "correct --sequence, or start a higher --epoch at --sequence 0"
        }
        AppendError::EmptyBatch => "give at least one record on stdin",
        AppendError::BatchTooLarge => "split the input into several batches",
        AppendError::KeyTooLarge | AppendError::HeadersTooLarge => {
            "move the data into the record's value"
        }
        _ => "check 'ringwood status', then repeat the command",
    };
    let exit = if let AppendError::Unknown(_) = error { Exit::Unknown } else { Exit::Refused };
    Failure::new(exit, format!("{what}: {error}")).fix(fix)
}

pub fn source_failure(error: &LineError, resume: &str) -> Failure {
    let too_long = |line, limit| {
        let limit = show_size(limit);
        Failure::new(Exit::Refused, format!("line {line} exceeds the record size limit of {limit}"))
    };
    match error {
        LineError::TooLong(line) => too_long(line, LARGE_RECORD_SIZE_MAX as u64).fix(format!("split the record; {resume}")),
        LineError::AboveLimit(line, limit) => too_long(line, *limit).fix(format!(
            "split the record, or raise the limit with 'ringwood log alter --max-record-size'; {resume}"
        )),
        LineError::Invalid(line, why) => {
            Failure::new(Exit::Refused, format!("line {line} is not a record: {why}"))
                .fix(format!("correct the line; {resume}"))
        }
        LineError::NotText(line, cause, fix) => Failure::new(Exit::Refused, format!("line {line} {cause}"))
            .fix(format!("{fix}, or keep every byte with --raw; {resume}")),
        LineError::Binary(format) => {
            Failure::new(Exit::Refused, format!("the input is {format}, not text; nothing was stored"))
                .fix("unpack it, or save it as plain text; --raw would split it at each newline byte")
        }
        LineError::TooShort => {
            Failure::new(Exit::Refused, "the input has fewer records than --skip")
                .fix("give the whole input of the run that you resume")
        }
        LineError::Read(error) => {
            Failure::new(Exit::Internal, format!("cannot read stdin: {error}")).fix(resume)
        }
    }
}
