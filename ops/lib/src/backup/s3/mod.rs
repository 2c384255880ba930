//! A bucket of S3-compatible storage.
//!
//! | module | job |
//! | --- | --- |
//! | `environment` | the address and credentials, from `AWS_*` variables |
//! | `error` | the cause of a failed request |
//! | `retry` | repeats requests |
//! | `token` | a container's token |

mod environment;
mod error;
mod retry;
mod token;

use std::path::PathBuf;

use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{Error, ObjectStore};

use self::environment::Environment;
pub(super) use self::error::{explain, is_unsupported};
pub(super) use self::retry::Retry;
use crate::cli::exit::{Exit, Failure};

/// The bytes for which a page of a listing, or a bulk deletion, gets time.
const PAGE_SIZE: u64 = 512 << 10;
/// The limit of one DeleteObjects request.
const BULK_COUNT_MAX: usize = 1000;

/// A prefix in a bucket.
pub(super) struct Bucket {
    pub(super) retry: Retry,
    client: AmazonS3,
    prefix: Path,
    /// Builds a client that deletes in bulk.
    builder: AmazonS3Builder,
}

impl Bucket {
    pub(super) fn objects(&self) -> impl ObjectStore {
        PrefixStore::new(self.client.clone(), self.prefix.clone())
    }

    fn path(&self, name: &str) -> Path {
        self.prefix.parts().chain(Path::from(name).parts()).collect()
    }

    /// The names and sizes in a folder: of its objects and folders, or with `is_deep` of all objects below it.
    /// Each page is repeated on its own.
    pub(super) async fn list(
        &self,
        folder: &str,
        is_deep: bool,
    ) -> Result<Vec<(String, u64)>, Error> {
        let path = self.path(folder);
        let prefix = (!path.as_ref().is_empty()).then(|| format!("{path}/"));
        let size = if is_deep || folder.contains("logs/") { PAGE_SIZE } else { 0 };
        let mut options = PaginatedListOptions {
            delimiter: (!is_deep).then_some("/".into()),
            ..PaginatedListOptions::default()
        };
        let mut all = Vec::new();
        loop {
            let list = || self.client.list_paginated(prefix.as_deref(), options.clone());
            let page = self.retry.run(size, list).await?;
            let objects = page.result.objects.into_iter().map(|it| (it.location, it.size));
            let found = objects.chain(page.result.common_prefixes.into_iter().map(|it| (it, 0)));
            all.extend(found.filter_map(|(path, size)| {
                let name = path.as_ref().strip_prefix(prefix.as_deref().unwrap_or_default())?;
                Some((name.to_owned(), size))
            }));
            options.page_token = page.page_token.filter(|it| !it.is_empty());
            if options.page_token.is_none() {
                return Ok(all);
            }
        }
    }

    /// Not all stores have DeleteObjects.
    pub(super) async fn delete_in_bulk(&self, names: &[String]) -> Result<(), Error> {
        let builder = self.builder.clone();
        let client = builder.with_credentials(self.client.credentials().clone()).build()?;
        for names in names.chunks(BULK_COUNT_MAX) {
            let delete = || {
                let paths = Vec::from_iter(names.iter().map(|it| Ok(self.path(it))));
                client.delete_stream(stream::iter(paths).boxed()).try_collect::<Vec<_>>()
            };
            self.retry.run(PAGE_SIZE, delete).await?;
        }
        Ok(())
    }
}

/// The files that [`open`] reads. The client itself reads those with tokens again.
pub(super) fn files() -> Vec<PathBuf> {
    Environment::new(std::env::vars_os()).files()
}

/// `path` is `BUCKET/PREFIX`.
pub(super) async fn open(path: &str, retry: Retry) -> Result<Bucket, Failure> {
    let invalid = |why: String| Failure::new(Exit::Usage, format!("s3://{path}: {why}"));
    let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
    if !is_plain(bucket) {
        let fix = "write s3://BUCKET/PREFIX, and give a server's address in AWS_ENDPOINT_URL";
        return Err(invalid("invalid bucket name".into()).fix(fix));
    }
    let prefix = Path::parse(prefix).map_err(|it| invalid(it.to_string()))?;
    #[expect(deprecated, reason = "the nodes use the same provider")]
    let provider = rustls::crypto::ring::default_provider();
    // An error means that it is installed already.
    let _ = provider.install_default();
    let (builder, source) = Environment::new(std::env::vars_os()).configure(bucket)?;
    let client = builder.clone().with_disable_bulk_delete(true).build();
    let client = client.map_err(|it| invalid(it.to_string()))?;
    // They are cached. Otherwise a failure would look like one of the bucket.
    let credentials = retry.run(0, || client.credentials().get_credential());
    if let Err(error) = credentials.await {
        let cause = format!("cannot get credentials for S3: {}", explain(&error).1);
        return Err(Failure::new(Exit::Auth, cause).fix(format!("check {source}")));
    }
    Ok(Bucket { retry, client, prefix, builder })
}

/// Whether a name can be part of a host name.
fn is_plain(name: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
    !name.is_empty() && name.chars().all(is_plain)
}
