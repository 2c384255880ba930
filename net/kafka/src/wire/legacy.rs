//! Responses in versions that Kafka 4 removed, and that the protocol crate therefore lacks.

use bytes::BufMut;
use kafka_protocol::messages::DescribeConfigsResponse;
use kafka_protocol::protocol::StrBytes;

use super::outcome::Response;
use super::request::Header;
use super::{Frame, SOURCE_DEFAULT, encode, frame};

/// For a version whose body has the layout of `version`.
pub(crate) fn encode_as(header: &Header, version: i16, response: impl Response) -> Option<Frame> {
    header.error.note(&response);
    frame(header, 0, |out| response.encode(out, version).ok())
}

/// For an API whose version `since` added only the leading throttle time.
pub(crate) fn encode_unthrottled(
    header: &Header,
    since: i16,
    response: impl Response,
) -> Option<Frame> {
    if header.version >= since {
        return encode(header, response);
    }
    header.error.note(&response);
    frame(header, 0, |out| {
        let start = out.len();
        response.encode(out, since).ok()?;
        out.drain(start..start + size_of::<i32>());
        Some(())
    })
}

/// Version 0 has no synonyms, and a flag in place of a setting's source.
pub(crate) fn encode_configs(header: &Header, response: DescribeConfigsResponse) -> Option<Frame> {
    if header.version > 0 {
        return encode(header, response);
    }
    header.error.note(&response);
    frame(header, 0, |out| {
        out.put_i32(response.throttle_time_ms);
        out.put_u32(response.results.len() as u32);
        for result in &response.results {
            out.put_i16(result.error_code);
            put_string(out, result.error_message.as_ref());
            out.put_i8(result.resource_type);
            put_string(out, Some(&result.resource_name));
            out.put_u32(result.configs.len() as u32);
            for it in &result.configs {
                put_string(out, Some(&it.name));
                put_string(out, it.value.as_ref());
                let is_default = it.config_source == SOURCE_DEFAULT;
                out.extend([it.read_only, is_default, it.is_sensitive].map(u8::from));
            }
        }
        Some(())
    })
}

fn put_string(out: &mut Frame, text: Option<&StrBytes>) {
    out.put_i16(text.map_or(-1, |text| text.len() as i16));
    out.extend(text.map_or(&[][..], |text| text.as_bytes()));
}
