//! Gives the nodes of this process their store for tiered storage.

use std::collections::BTreeMap;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use ringwood_net::archive::{self, Pending};

use super::s3;
use super::store::limit::{self, Access, Idle};
use super::store::{Store, bucket_path, directory};
use crate::cli::exit::{Exit, Failure};

/// Behind uploads on a slow link, a small request can take this long.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// A store, and what it was opened from.
struct Opened {
    store: Store,
    inputs: Inputs,
}

/// The path without links, device and inode of a directory; or for S3 the contents of the files with keys and CAs.
#[derive(PartialEq, Eq)]
enum Inputs {
    Directory(Option<(PathBuf, u64, u64)>),
    Files(Vec<Option<Vec<u8>>>),
}

impl Inputs {
    async fn of(location: String) -> Result<Self, Failure> {
        let name = location.clone();
        let read = move |_: &Idle| match bucket_path(&location) {
            Some(_) => Self::Files(s3::files().iter().map(|it| std::fs::read(it).ok()).collect()),
            None => Self::Directory(std::fs::canonicalize(location).ok().and_then(|path| {
                let found = path.metadata().ok()?;
                Some((path, found.dev(), found.ino()))
            })),
        };
        let inputs = limit::blocking(name.as_ref(), Access::Read, ANSWER_TIMEOUT, read).await;
        inputs.map_err(|it| Failure::new(Exit::Refused, format!("cannot open {name}: {it}")))
    }
}

pub fn open(
    location: String,
    creates: bool,
    retry_time: Duration,
) -> Pending<'static, Box<dyn archive::Store>> {
    pending(async move {
        let inputs = Inputs::of(location.clone()).await?;
        let store = Store::open_with(&location, creates, retry_time, ANSWER_TIMEOUT).await?;
        Ok(Box::new(Opened { store, inputs }) as _)
    })
}

/// The one spelling of a location that the catalog stores.
pub fn normalise(location: &str) -> Result<String, Failure> {
    let location = location.trim();
    if let Some(path) = bucket_path(location) {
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
    Ok(PathBuf::from_iter(path).display().to_string())
}

fn pending<'a, T>(request: impl Future<Output = Result<T, Failure>> + 'a) -> Pending<'a, T> {
    Box::pin(async { request.await.map_err(|it| it.cause().to_owned()) })
}

impl archive::Store for Opened {
    fn put(&self, name: String, bytes: Vec<u8>) -> Pending<'_, ()> {
        pending(async move { self.store.put(&name, bytes).await })
    }

    fn read(&self, name: String, range: Range<u64>) -> Pending<'_, Bytes> {
        pending(async move { self.store.get_range(&name, range).await })
    }

    fn list(&self, folder: String) -> Pending<'_, Vec<String>> {
        pending(async move { self.store.list(&folder).await })
    }

    fn sizes(&self, folder: String) -> Pending<'_, BTreeMap<String, u64>> {
        pending(async move {
            let sizes = self.store.sizes(&folder).await?.into_iter();
            let sizes = sizes.map(|(mut name, size)| (name.split_off(folder.len() + 1), size));
            Ok(sizes.collect())
        })
    }

    fn delete(&self, names: Vec<String>) -> Pending<'_, ()> {
        pending(async move { self.store.delete(&names).await })
    }

    fn is_current(&self) -> Pending<'_, bool> {
        pending(async { Ok(Inputs::of(self.store.to_string()).await? == self.inputs) })
    }
}
