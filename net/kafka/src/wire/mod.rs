//! Decodes what clients send. Every length and count is checked before memory is allocated for it.

pub(crate) mod access;
pub(crate) mod batch;
pub(crate) mod consumer;
pub(crate) mod fetch;
pub(crate) mod group;
pub(crate) mod legacy;
pub(crate) mod outcome;
pub(crate) mod reader;
pub(crate) mod request;
pub(crate) mod slices;
pub(crate) mod software;
#[cfg(test)]
mod tests;
pub(crate) mod transaction;

use bytes::Bytes;
pub(crate) use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::{ApiKey, ResponseHeader};
use kafka_protocol::protocol::{Encodable, StrBytes};
use ringwood_core::log::block::batch::{Batch, PLAIN_SIZE_MAX};
use ringwood_net::client::FetchError;

/// The source of a setting that has its default value.
pub(crate) const SOURCE_DEFAULT: i8 = 5;

/// An error code, and an explanation for the API versions that carry one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error(pub(crate) Code, pub(crate) String);

impl Error {
    pub(crate) fn new(code: Code, message: impl ToString) -> Self {
        Self(code, message.to_string())
    }
}

impl std::fmt::Display for Error {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.1)
    }
}

impl From<Code> for Error {
    fn from(code: Code) -> Self {
        Self::new(code, code)
    }
}

/// The error code and message of a result.
pub(crate) fn status<T>(result: &Result<T, Error>) -> (i16, Option<StrBytes>) {
    result.as_ref().err().map_or((0, None), |Error(code, message)| {
        (code.code(), Some(text(&format!("{message:.1000}"))))
    })
}

pub(crate) fn code<T>(result: &Result<T, Code>) -> i16 {
    result.as_ref().err().map_or(0, Code::code)
}

pub(crate) fn code_of(error: FetchError) -> Code {
    match error {
        FetchError::UnknownLog => Code::UnknownTopicOrPartition,
        FetchError::BeyondEnd { .. } | FetchError::Trimmed { .. } => Code::OffsetOutOfRange,
        FetchError::Damaged | FetchError::BadBlocks(_) => Code::KafkaStorageError,
        _ => Code::NotLeaderOrFollower,
    }
}

/// A response with its size and header.
pub(crate) type Frame = Vec<u8>;

pub(crate) fn encode(header: &request::Header, response: impl outcome::Response) -> Option<Frame> {
    header.error.note(&response);
    let size = response.compute_size(header.version).ok()?;
    frame(header, size, |out| response.encode(out, header.version).ok())
}

/// The same without measuring the response first, which costs as much as encoding it.
pub(crate) fn encode_small(
    header: &request::Header,
    response: impl outcome::Response,
) -> Option<Frame> {
    header.error.note(&response);
    frame(header, 112, |out| response.encode(out, header.version).ok())
}

/// `size` is the expected size of the body.
fn frame(
    header: &request::Header,
    size: usize,
    body: impl FnOnce(&mut Frame) -> Option<()>,
) -> Option<Frame> {
    let mut frame = Frame::with_capacity(size + 16);
    frame.extend([0; 4]);
    let prefix = ResponseHeader::default().with_correlation_id(header.correlation);
    prefix.encode(&mut frame, header.key.response_header_version(header.version)).ok()?;
    body(&mut frame)?;
    let size = i32::try_from(frame.len() - 4).ok()?;
    frame[..4].copy_from_slice(&size.to_be_bytes());
    Some(frame)
}

/// A string field of a response.
pub(crate) fn text<T: From<StrBytes>>(text: &str) -> T {
    StrBytes::from_string(text.to_owned()).into()
}

/// Runs every decoder on the same bytes, and returns how many accept them.
pub fn decode_for_fuzzing(bytes: &[u8]) -> usize {
    let bytes = Bytes::copy_from_slice(bytes);
    let request = request::decode_header(bytes.clone());
    [
        request.is_ok_and(|(header, mut body)| {
            header.key == ApiKey::ApiVersions || request::decode(header.key, &mut body).is_some()
        }),
        batch::check(bytes.clone(), true).is_ok_and(|it| it.try_messages().is_ok()),
        // A fuzzer cannot guess a checksum.
        Batch::parse(bytes)
            .is_some_and(|it| it.strict_plain(PLAIN_SIZE_MAX).is_ok() & it.try_messages().is_ok()),
    ]
    .into_iter()
    .filter(|it| *it)
    .count()
}
