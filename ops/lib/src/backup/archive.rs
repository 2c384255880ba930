//! Gives the nodes of this process their store for tiered storage.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use ringwood_net::archive::{self, Pending};

use super::s3::Retry;
use super::store::{Store, directory};
use crate::cli::exit::{Exit, Failure};

/// Behind uploads on a slow link, a small request can take this long.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

pub fn open(
    location: String,
    creates: bool,
    retry_time: Duration,
) -> Pending<'static, Box<dyn archive::Store>> {
    let retry = Retry::new(retry_time, ANSWER_TIMEOUT);
    pending(async move { Ok(Box::new(Store::open_with(&location, creates, retry).await?) as _) })
}

/// The one spelling of a location that the catalog stores.
pub fn normalise(location: &str) -> Result<String, Failure> {
    let location = location.trim();
    if let Some((_, path)) = location
        .split_once("://")
        .filter(|it| it.0.eq_ignore_ascii_case("s3"))
    {
        return Ok(format!("s3://{}", path.trim_end_matches('/')));
    }
    let path = std::path::Path::new(directory(location)?);
    if path.is_relative() {
        let cause =
            format!("'{location}' is a relative path, which each node would find elsewhere");
        return Err(
            Failure::new(Exit::Usage, cause).fix("start it with /, or give s3://BUCKET/PREFIX")
        );
    }
    Ok(std::path::PathBuf::from_iter(path).display().to_string())
}

fn pending<'a, T>(request: impl Future<Output = Result<T, Failure>> + 'a) -> Pending<'a, T> {
    Box::pin(async { request.await.map_err(|it| it.cause().to_owned()) })
}

impl archive::Store for Store {
    fn put(&self, name: String, bytes: Vec<u8>) -> Pending<'_, ()> {
        pending(async move { self.put(&name, bytes).await })
    }

    fn read(&self, name: String, range: Range<u64>) -> Pending<'_, Bytes> {
        pending(async move { self.get_range(&name, range).await })
    }

    fn list(&self, folder: String) -> Pending<'_, Vec<String>> {
        pending(async move { self.list(&folder).await })
    }

    fn delete(&self, name: String) -> Pending<'_, ()> {
        pending(async move { self.delete(&name).await })
    }
}
