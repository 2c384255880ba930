//! The objects of a backup location or an archive: a directory, or a prefix in an S3 bucket.

mod files;
pub(super) mod limit;

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{Error, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode};

use self::limit::{Access, Idle};
use super::s3::{self, Bucket, Retry};
use crate::cli::exit::{Exit, Failure};

/// The bytes for which a reply of unknown size gets time.
const REPLY_SIZE: u64 = 8 << 20;
/// A request to a directory gets one more second for this many bytes.
const DIRECTORY_RATE_MIN: u64 = 256 << 10;
/// Up to this many objects are deleted at a time, each with its own request.
const DELETION_COUNT_MAX: usize = 16;

#[derive(Clone)]
pub struct Store {
    location: String,
    objects: Arc<dyn ObjectStore>,
    place: Place,
    /// The longest wait for the answer to a small request.
    timeout: Duration,
}

#[derive(Clone)]
enum Place {
    /// Without links, so that all requests go to one directory.
    Directory(PathBuf),
    Bucket(Arc<Bucket>),
}

impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.location)
    }
}

impl Store {
    /// With `creates`, a missing directory is created. The store may be out of service for up to `timeout`.
    pub async fn open(location: &str, creates: bool, timeout: Duration) -> Result<Self, Failure> {
        Self::open_with(location, creates, timeout, timeout).await
    }

    pub(super) async fn open_with(
        location: &str,
        creates: bool,
        retry_time: Duration,
        timeout: Duration,
    ) -> Result<Self, Failure> {
        let (objects, place): (Arc<dyn ObjectStore>, _) = match bucket_path(location) {
            Some(path) => {
                let bucket = s3::open(path, Retry::new(retry_time, timeout)).await?;
                (Arc::new(bucket.objects()), Place::Bucket(bucket.into()))
            }
            None => {
                let path = location.to_owned();
                let open = move |_: &Idle| open_directory(&path, creates);
                let opened = limit::blocking(location.as_ref(), Access::Read, timeout, open).await;
                let failure =
                    |it| Failure::new(Exit::Refused, format!("cannot open {location}: {it}"));
                let (files, root) = opened.map_err(failure)??;
                (Arc::new(files), Place::Directory(root))
            }
        };
        Ok(Self { location: location.to_owned(), objects, place, timeout })
    }

    fn bucket(&self) -> Option<&Bucket> {
        match &self.place {
            Place::Bucket(bucket) => Some(bucket),
            Place::Directory(_) => None,
        }
    }

    /// Sends a request that moves about `size` bytes.
    async fn send<T: Send + 'static, F>(
        &self,
        access: Access,
        name: &str,
        size: u64,
        request: impl Fn(Arc<dyn ObjectStore>, Path) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let request = || request(Arc::clone(&self.objects), name.into());
        match &self.place {
            Place::Bucket(bucket) => bucket.retry.run(size, request).await,
            Place::Directory(root) => {
                let time =
                    Duration::from_secs(size / DIRECTORY_RATE_MIN).saturating_add(self.timeout);
                let result = limit::run(root, access, time, |_| request()).await;
                result.map_err(|it| Error::Generic { store: "directory", source: it.into() })?
            }
        }
    }

    /// Writes an object atomically and durably.
    pub(super) async fn put(&self, name: &str, bytes: Vec<u8>) -> Result<(), Failure> {
        let result = self.write(name, bytes.into(), PutMode::Overwrite).await;
        result.map_err(|it| self.failure("write to", &it))
    }

    /// Fails if a bucket denies writing this object. An aborted upload needs the same right, and leaves no object.
    pub(super) async fn check_put(&self, name: &str) -> Result<(), Failure> {
        let begin = self.send(Access::Write, name, 0, |objects, path| async move {
            let _ = objects.put_multipart(&path).await?.abort().await;
            Ok(())
        });
        let failure = begin.await.err().map(|it| self.failure("write to", &it));
        // Not every store has uploads in parts.
        failure.filter(|it| it.exit() == Exit::Auth).map_or(Ok(()), Err)
    }

    /// Like `put`, but returns false if the name is taken by other bytes.
    pub(super) async fn put_new(&self, name: &str, bytes: Vec<u8>) -> Result<bool, Failure> {
        let bytes = Bytes::from(bytes);
        let error = match self.write(name, bytes.clone(), PutMode::Create).await {
            Ok(()) => return Ok(true),
            Err(error) => error,
        };
        // Some stores lack conditional writes, and some file systems lack hard links.
        let is_taken = matches!(error, Error::AlreadyExists { .. });
        if !is_taken && self.bucket().is_some() && !s3::is_unsupported(&error) {
            return Err(self.failure("write to", &error));
        }
        match self.read(name).await {
            // An attempt whose reply was lost has written the same bytes.
            Ok(found) => Ok(found == bytes),
            Err(Error::NotFound { .. }) if is_taken => Ok(false),
            Err(Error::NotFound { .. }) => self.put(name, bytes.into()).await.map(|()| true),
            Err(error) => Err(self.failure("write to", &error)),
        }
    }

    async fn write(&self, name: &str, bytes: Bytes, mode: PutMode) -> Result<(), Error> {
        let put = self.send(Access::Write, name, bytes.len() as u64, |objects, path| {
            let (bytes, mode) = (bytes.clone().into(), mode.clone().into());
            async move { objects.put_opts(&path, bytes, mode).await }
        });
        put.await.map(drop)
    }

    async fn read(&self, name: &str) -> Result<Bytes, Error> {
        self.send(Access::Read, name, REPLY_SIZE, |objects, path| async move {
            objects.get(&path).await?.bytes().await
        })
        .await
    }

    pub(super) async fn get(&self, name: &str) -> Result<Bytes, Failure> {
        self.read(name).await.map_err(|error| match error {
            Error::NotFound { .. } => self.damaged(name, "is missing"),
            error => self.failure("read from", &error),
        })
    }

    /// Returns fewer bytes if the object is missing or truncated.
    pub(super) async fn get_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, Failure> {
        let Range { start, end } = range;
        let get = self.send(Access::Read, name, end - start, |objects, path| async move {
            match objects.get_range(&path, start..end).await {
                Err(Error::NotFound { .. }) => Ok(Bytes::new()),
                // Stores differ in how they refuse a range that exceeds the object.
                Err(error) => match objects.head(&path).await.map(|it| it.size) {
                    Ok(size) if size <= start => Ok(Bytes::new()),
                    Ok(size) if size < end => objects.get_range(&path, start..size).await,
                    _ => Err(error),
                },
                result => result,
            }
        });
        get.await.map_err(|it| self.failure("read from", &it))
    }

    /// `None` if the object is missing. Unlike a listing, this does not lag in any store.
    pub(super) async fn head(&self, name: &str) -> Result<Option<ObjectMeta>, Failure> {
        let head = self
            .send(Access::Read, name, 0, |objects, path| async move { objects.head(&path).await });
        match head.await {
            Err(Error::NotFound { .. }) => Ok(None),
            found => found.map(Some).map_err(|it| self.failure("read from", &it)),
        }
    }

    /// The names of a folder's objects and folders.
    pub(super) async fn list(&self, folder: &str) -> Result<Vec<String>, Failure> {
        match &self.place {
            Place::Directory(root) => {
                self.in_directory(Access::Read, root, files::list, folder).await
            }
            Place::Bucket(bucket) => {
                let listed =
                    bucket.list(folder, false).await.map_err(|it| self.failure("list", &it))?;
                Ok(listed.into_iter().map(|it| it.0).collect())
            }
        }
    }

    /// The sizes of all objects below a folder, by their full names.
    pub(super) async fn sizes(&self, folder: &str) -> Result<BTreeMap<String, u64>, Failure> {
        match &self.place {
            Place::Directory(root) => {
                self.in_directory(Access::Read, root, files::sizes, folder).await
            }
            Place::Bucket(bucket) => {
                let listed =
                    bucket.list(folder, true).await.map_err(|it| self.failure("list", &it))?;
                Ok(listed
                    .into_iter()
                    .map(|(name, size)| (format!("{folder}/{name}"), size))
                    .collect())
            }
        }
    }

    /// Deletes those of the objects and empty folders that exist, in any order.
    pub(super) async fn delete(&self, names: &[String]) -> Result<(), Failure> {
        let bucket = match &self.place {
            Place::Directory(root) => {
                return self.in_directory(Access::Write, root, files::delete, names).await;
            }
            Place::Bucket(bucket) => bucket,
        };
        if names.len() > DELETION_COUNT_MAX && bucket.delete_in_bulk(names).await.is_ok() {
            return Ok(());
        }
        let deletions = stream::iter(names).map(|name| async {
            let delete = self.send(Access::Write, name, 0, |objects, path| async move {
                objects.delete(&path).await
            });
            match delete.await {
                Ok(()) | Err(Error::NotFound { .. }) => Ok(()),
                Err(error) => Err(self.failure("delete from", &error)),
            }
        });
        deletions.buffer_unordered(DELETION_COUNT_MAX).try_collect().await
    }

    async fn in_directory<A, T: Send + 'static>(
        &self,
        access: Access,
        root: &std::path::Path,
        work: fn(&std::path::Path, &A, &Idle) -> std::io::Result<T>,
        argument: &A,
    ) -> Result<T, Failure>
    where
        A: ToOwned<Owned: Send> + ?Sized + 'static,
    {
        let (path, argument) = (root.to_owned(), argument.to_owned());
        let work = move |idle: &Idle| work(&path, argument.borrow(), idle);
        let result = limit::blocking(root, access, self.timeout, work).await.flatten();
        let verb = match access {
            Access::Read => "list",
            Access::Write => "delete from",
        };
        result.map_err(|it| Failure::new(Exit::Refused, format!("cannot {verb} {self}: {it}")))
    }

    pub(super) fn damaged(&self, name: &str, what: &str) -> Failure {
        let location = self.location.trim_end_matches('/');
        Failure::new(Exit::Unhealthy, format!("{location}/{name} {what}")).fix(
            "choose an earlier backup with --id, or take a new one: 'ringwood backup create --full'",
        )
    }

    fn failure(&self, verb: &str, error: &Error) -> Failure {
        let (exit, detail, fix) = s3::explain(error);
        let cause = format!("cannot {verb} {self}: {detail}");
        match self.bucket() {
            Some(_) => Failure::new(exit, cause).fix(fix),
            None => Failure::new(Exit::Refused, cause),
        }
    }
}

/// `BUCKET/PREFIX`, if the location is in S3.
pub(super) fn bucket_path(location: &str) -> Option<&str> {
    let (scheme, path) = location.split_once("://")?;
    scheme.eq_ignore_ascii_case("s3").then_some(path)
}

/// The path of a local directory. What looks like a remote location is refused, so that the only backup
/// does not land in a job's working directory.
pub(super) fn directory(location: &str) -> Result<&str, Failure> {
    if let Some(path) = location.strip_prefix("file://").filter(|it| it.starts_with(['/', '.'])) {
        return Ok(path);
    }
    let (first, rest) = location.split_once('/').unwrap_or((location, ""));
    let fix = if first.starts_with('~') {
        "write out the home directory, because no shell has expanded '~'"
    } else if first.contains(':') || first.eq_ignore_ascii_case("s3") && rest.starts_with('/') {
        "give the address of S3-compatible storage in AWS_ENDPOINT_URL; start a local path with / or ./"
    } else if location.is_empty() {
        "give a location"
    } else {
        return Ok(location);
    };
    let cause = format!("'{location}' is neither a directory nor s3://BUCKET/PREFIX");
    Err(Failure::new(Exit::Usage, cause).fix(fix))
}

fn open_directory(location: &str, creates: bool) -> Result<(LocalFileSystem, PathBuf), Failure> {
    let path = match !creates && std::path::Path::new(location).is_dir() {
        // What an earlier release has written there can still be read.
        true => location,
        false => directory(location)?,
    };
    let refused = |why: &dyn fmt::Display| Failure::new(Exit::Refused, format!("{path}: {why}"));
    if creates {
        // A backup has all records, and the verifiers of passwords.
        let mut builder = std::fs::DirBuilder::new();
        let created = builder.recursive(true).mode(0o700).create(path);
        created.map_err(|it| refused(&it))?;
    }
    std::fs::read_dir(path).map_err(|it| refused(&it))?;
    let root = std::fs::canonicalize(path).map_err(|it| refused(&it))?;
    let files = LocalFileSystem::new_with_prefix(&root).map_err(|it| refused(&it))?;
    Ok((files.with_fsync(true), root))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_looks_remote_is_not_a_directory() {
        let remote = "s3:/b/p s3:host:9000/b s3//b me@host:/srv host:dir gs://b file://host/x ~/x ";
        for location in remote.split(' ') {
            assert_eq!(directory(location).unwrap_err().exit(), Exit::Usage);
        }
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..1000 {
            let parts = ["s3", ":", "/", "~", "@", ".", "é", "file://"];
            let name = String::from_iter((0..5).flat_map(|_| random.choice(parts)));
            assert!(directory(&format!("host:{name}")).is_err());
            for path in [format!("/{name}"), format!("./{name}")] {
                assert_eq!(directory(&path).unwrap(), path);
                assert_eq!(directory(&format!("file://{path}")).unwrap(), path);
            }
        }
    }

    #[tokio::test]
    async fn a_new_object_replaces_no_other() {
        let home = tempfile::tempdir().unwrap();
        let store = Store::open(home.path().to_str().unwrap(), true, Duration::MAX);
        let store = store.await.unwrap();
        for (bytes, is_written) in [("first", true), ("second", false), ("first", true)] {
            assert_eq!(store.put_new("a", bytes.into()).await.unwrap(), is_written);
            assert_eq!(store.get("a").await.unwrap(), "first");
        }
    }
}
