//! Requests and replies, in versions that Kafka 2.4 to 4 serve and that have no tagged fields.

use std::io;

use bytes::{Buf, BufMut, Bytes};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// A connection, with or without TLS.
pub(super) type Stream = Box<dyn Socket>;

pub(super) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

/// An API's key, and the version in use.
pub(super) type Api = (i16, i16);

/// These two are the first versions that allow zstd.
pub(super) const PRODUCE: Api = (0, 7);
pub(super) const FETCH: Api = (1, 10);
pub(super) const LIST_OFFSETS: Api = (2, 1);
pub(super) const METADATA: Api = (3, 7);
pub(super) const SASL_HANDSHAKE: Api = (17, 1);
pub(super) const CREATE_TOPICS: Api = (19, 2);
pub(super) const DELETE_TOPICS: Api = (20, 1);
pub(super) const INIT_PRODUCER_ID: Api = (22, 0);
pub(super) const SASL_AUTHENTICATE: Api = (36, 0);

pub(super) const TOPIC_AUTHORIZATION_FAILED: i16 = 29;
const REPLY_SIZE_MAX: usize = 64 << 20;

/// A request with room for its size.
pub(super) fn request((key, version): Api) -> Vec<u8> {
    let mut request = vec![0; 4];
    request.put_i16(key);
    request.put_i16(version);
    // Replies come in order, so they need no correlation id.
    request.put_i32(0);
    put_string(&mut request, "ringwood-bench");
    request
}

pub(super) fn put_string(out: &mut Vec<u8>, text: &str) {
    out.put_u16(text.len() as u16);
    out.put_slice(text.as_bytes());
}

/// Fills in the size of a request.
pub(super) fn finish(mut request: Vec<u8>) -> Vec<u8> {
    let size = request.len() as u32 - 4;
    request[..4].copy_from_slice(&size.to_be_bytes());
    request
}

pub(super) async fn send(mut stream: impl AsyncWrite + Unpin, request: &[u8]) -> io::Result<()> {
    stream.write_all(request).await?;
    stream.flush().await
}

pub(super) async fn call(stream: &mut Stream, request: Vec<u8>) -> io::Result<Reply> {
    send(&mut *stream, &finish(request)).await?;
    receive(stream).await
}

pub(super) async fn receive(mut stream: impl AsyncRead + Unpin) -> io::Result<Reply> {
    let closed = |error: io::Error| match error.kind() {
        // In TLS 1.3, a refused certificate shows only after the handshake.
        io::ErrorKind::InvalidData => denied(format!("TLS failed: {error}")),
        _ => io::Error::other("the broker closed the connection"),
    };
    let size = stream.read_u32().await.map_err(closed)? as usize;
    if size > REPLY_SIZE_MAX {
        return Err(malformed());
    }
    let mut bytes = Vec::with_capacity(size);
    stream.take(size as u64).read_to_end(&mut bytes).await?;
    let mut reply = Reply(bytes.into());
    let _correlation = reply.i32()?;
    Ok(reply)
}

pub(super) fn malformed() -> io::Error {
    io::Error::other("the reply is not that of a Kafka broker")
}

pub(super) fn denied(cause: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, cause.into())
}

/// The unread part of a reply.
#[derive(Debug)]
pub(super) struct Reply(pub(super) Bytes);

impl Reply {
    pub(super) fn i16(&mut self) -> io::Result<i16> {
        self.0.try_get_i16().map_err(|_| malformed())
    }

    pub(super) fn i32(&mut self) -> io::Result<i32> {
        self.0.try_get_i32().map_err(|_| malformed())
    }

    pub(super) fn i64(&mut self) -> io::Result<i64> {
        self.0.try_get_i64().map_err(|_| malformed())
    }

    /// A negative size stands for null, which counts as empty.
    pub(super) fn take(&mut self, size: impl Into<i64>) -> io::Result<Bytes> {
        let size = usize::try_from(size.into()).unwrap_or(0);
        (size <= self.0.len()).then(|| self.0.split_to(size)).ok_or_else(malformed)
    }

    pub(super) fn string(&mut self) -> io::Result<String> {
        let size = self.i16()?;
        Ok(String::from_utf8_lossy(&self.take(size)?).into_owned())
    }

    pub(super) fn array<T>(
        &mut self,
        mut read: impl FnMut(&mut Self) -> io::Result<T>,
    ) -> io::Result<Vec<T>> {
        (0..self.i32()?).map(|_| read(self)).collect()
    }

    /// Reads an error code, and fails unless it is 0.
    pub(super) fn success(&mut self, action: &str) -> io::Result<()> {
        match self.i16()? {
            0 => Ok(()),
            TOPIC_AUTHORIZATION_FAILED => Err(denied(format!("not authorised to {action}"))),
            code => Err(io::Error::other(format!("cannot {action}: Kafka error {code}"))),
        }
    }

    /// Reads an error code only if it is `code`, and returns whether it was.
    pub(super) fn skip_code(&mut self, code: i16) -> bool {
        self.0.starts_with(&code.to_be_bytes()) && self.i16().is_ok()
    }

    /// Skips to the fields of the first partition of the first topic.
    pub(super) fn first_partition(&mut self) -> io::Result<()> {
        let (_topic_count, _name, _partition_count, _index) =
            (self.i32()?, self.string()?, self.i32()?, self.i32()?);
        Ok(())
    }
}
