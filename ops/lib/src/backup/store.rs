//! The objects of a backup location or an archive: a directory, or a prefix in an S3 bucket.

mod files;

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
use tokio::task::spawn_blocking;

use super::s3::{self, Bucket, Retry};
use crate::cli::exit::{Exit, Failure};

/// The bytes for which a reply of unknown size gets time.
const REPLY_SIZE: u64 = 8 << 20;
/// Up to this many objects are deleted at a time, each with its own request.
const DELETION_COUNT_MAX: usize = 16;

#[derive(Clone)]
pub struct Store {
    location: String,
    objects: Arc<dyn ObjectStore>,
    place: Place,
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
    /// With `creates`, a missing directory is created. S3 may be out of service for up to `timeout`.
    pub async fn open(location: &str, creates: bool, timeout: Duration) -> Result<Self, Failure> {
        Self::open_with(location, creates, Retry::new(timeout, timeout)).await
    }

    pub(super) async fn open_with(
        location: &str,
        creates: bool,
        retry: Retry,
    ) -> Result<Self, Failure> {
        let (objects, place): (Arc<dyn ObjectStore>, _) = match bucket_path(location) {
            Some(path) => {
                let bucket = s3::open(path, retry).await?;
                (Arc::new(bucket.objects()), Place::Bucket(bucket.into()))
            }
            None => {
                let location = location.to_owned();
                // A mount may hang.
                let opened = spawn_blocking(move || open_directory(&location, creates)).await;
                let (files, root) = opened.map_err(|it| Failure::new(Exit::Internal, it))??;
                (Arc::new(files), Place::Directory(root))
            }
        };
        Ok(Self {
            location: location.to_owned(),
            objects,
            place,
        })
    }

    fn bucket(&self) -> Option<&Bucket> {
        match &self.place {
            Place::Bucket(bucket) => Some(bucket),
            Place::Directory(_) => None,
        }
    }

    /// Sends a request that moves about `size` bytes.
    async fn send<T, F>(&self, size: u64, request: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        match self.bucket() {
            Some(bucket) => bucket.retry.run(size, request).await,
            None => request().await,
        }
    }

    /// Writes an object atomically and durably.
    pub(super) async fn put(&self, name: &str, bytes: Vec<u8>) -> Result<(), Failure> {
        let result = self.write(name, bytes.into(), PutMode::Overwrite).await;
        result.map_err(|it| self.failure("write to", &it))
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
        let path = Path::from(name);
        let put = || (self.objects).put_opts(&path, bytes.clone().into(), mode.clone().into());
        self.send(bytes.len() as u64, put).await.map(drop)
    }

    async fn read(&self, name: &str) -> Result<Bytes, Error> {
        let get = || async { self.objects.get(&name.into()).await?.bytes().await };
        self.send(REPLY_SIZE, get).await
    }

    pub(super) async fn get(&self, name: &str) -> Result<Bytes, Failure> {
        self.read(name).await.map_err(|error| match error {
            Error::NotFound { .. } => self.damaged(name, "is missing"),
            error => self.failure("read from", &error),
        })
    }

    /// Returns fewer bytes if the object is missing or truncated.
    pub(super) async fn get_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, Failure> {
        let path = Path::from(name);
        let get = || async {
            match self.objects.get_range(&path, range.clone()).await {
                Err(Error::NotFound { .. }) => Ok(Bytes::new()),
                // Stores differ in how they refuse a range that exceeds the object.
                Err(error) => match self.objects.head(&path).await.map(|it| it.size) {
                    Ok(size) if size <= range.start => Ok(Bytes::new()),
                    Ok(size) if size < range.end => {
                        self.objects.get_range(&path, range.start..size).await
                    }
                    _ => Err(error),
                },
                result => result,
            }
        };
        let result = self.send(range.end - range.start, get).await;
        result.map_err(|it| self.failure("read from", &it))
    }

    /// `None` if the object is missing. Unlike a listing, this does not lag in any store.
    pub(super) async fn head(&self, name: &str) -> Result<Option<ObjectMeta>, Failure> {
        let path = Path::from(name);
        match self.send(0, || self.objects.head(&path)).await {
            Err(Error::NotFound { .. }) => Ok(None),
            found => found.map(Some).map_err(|it| self.failure("read from", &it)),
        }
    }

    /// The names of a folder's objects and folders.
    pub(super) async fn list(&self, folder: &str) -> Result<Vec<String>, Failure> {
        match &self.place {
            Place::Directory(root) => self.in_directory("list", root, files::list, folder).await,
            Place::Bucket(bucket) => {
                let listed = bucket
                    .list(folder, false)
                    .await
                    .map_err(|it| self.failure("list", &it))?;
                Ok(listed.into_iter().map(|it| it.0).collect())
            }
        }
    }

    /// The sizes of all objects below a folder, by their full names.
    pub(super) async fn sizes(&self, folder: &str) -> Result<BTreeMap<String, u64>, Failure> {
        match &self.place {
            Place::Directory(root) => self.in_directory("list", root, files::sizes, folder).await,
            Place::Bucket(bucket) => {
                let listed = bucket
                    .list(folder, true)
                    .await
                    .map_err(|it| self.failure("list", &it))?;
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
                return self
                    .in_directory("delete from", root, files::delete, names)
                    .await;
            }
            Place::Bucket(bucket) => bucket,
        };
        if names.len() > DELETION_COUNT_MAX && bucket.delete_in_bulk(names).await.is_ok() {
            return Ok(());
        }
        let deletions = stream::iter(names).map(|name| async {
            let path = Path::from(name.as_str());
            match self.send(0, || self.objects.delete(&path)).await {
                Ok(()) | Err(Error::NotFound { .. }) => Ok(()),
                Err(error) => Err(self.failure("delete from", &error)),
            }
        });
        deletions
            .buffer_unordered(DELETION_COUNT_MAX)
            .try_collect()
            .await
    }

    async fn in_directory<A, T: Send + 'static>(
        &self,
        verb: &str,
        root: &std::path::Path,
        work: fn(&std::path::Path, &A) -> std::io::Result<T>,
        argument: &A,
    ) -> Result<T, Failure>
    where
        A: ToOwned<Owned: Send> + ?Sized + 'static,
    {
        let (root, argument) = (root.to_owned(), argument.to_owned());
        let result = spawn_blocking(move || work(&root, argument.borrow())).await;
        let result = result.map_err(std::io::Error::other).flatten();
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
    if let Some(path) = (location.strip_prefix("file://")).filter(|it| it.starts_with(['/', '.'])) {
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
        let store = Store::open(home.path().to_str().unwrap(), true, Duration::ZERO);
        let store = store.await.unwrap();
        for (bytes, is_written) in [("first", true), ("second", false), ("first", true)] {
            assert_eq!(store.put_new("a", bytes.into()).await.unwrap(), is_written);
            assert_eq!(store.get("a").await.unwrap(), "first");
        }
    }
}
