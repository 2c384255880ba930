//! The fenced trim: a `TrimRequest` whose body ends with a fencing token.
//!
//! The assembler presents it as a `TrimRequest`, so it is routed, authorised and answered as one.

use bytes::{Buf, BufMut, BytesMut};

use crate::frame::client::ArchivedTrimRequest;
use crate::frame::header::{FrameHeader, HEADER_SIZE};
use crate::frame::sum::crc32c;
use crate::frame::{Frame, Kind};

pub(in crate::frame) const KIND: u8 = 83;
pub(in crate::frame) const TOKEN_AT: usize = size_of::<ArchivedTrimRequest>();
const BODY_SIZE: u32 = (TOKEN_AT + size_of::<u64>()) as u32;

/// The reply's outcome if the log has committed a higher token.
pub(crate) const STALE_TOKEN: u8 = super::append::Reason::StaleToken.code();

pub(in crate::frame) fn is_valid(header: &FrameHeader) -> bool {
    (header.body_size, header.payload_size) == (BODY_SIZE, 0)
}

/// Turns a `TrimRequest` frame into a fenced one. The token takes the place of its padding.
pub(crate) fn add_token(token: u64, head: &mut BytesMut) {
    let mut header = FrameHeader::read_as(Kind::TrimRequest, head.first_chunk().expect("a frame"));
    head.truncate(HEADER_SIZE + TOKEN_AT);
    head.put_u64_le(token);
    (header.body_size, header.body_sum) = (BODY_SIZE, crc32c(&head[HEADER_SIZE..]));
    head[..HEADER_SIZE].copy_from_slice(&header.write_as(KIND));
}

pub(crate) fn token_of(frame: &Frame<'_>) -> Option<u64> {
    (frame.header.body_size == BODY_SIZE).then(|| (&frame.body[TOKEN_AT..]).get_u64_le())
}
