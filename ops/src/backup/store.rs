//! The objects of a backup location: a directory, or a prefix in an S3 bucket.

use std::fmt;
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{Error, ObjectStore, ObjectStoreExt, RetryConfig};

use crate::cli::exit::{Exit, Failure};

/// A request to S3 is retried for this long.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// With none of these, `object_store` would wait for an instance metadata service that most hosts lack.
const CREDENTIALS: [Key; 5] = [
    Key::AccessKeyId,
    Key::WebIdentityTokenFile,
    Key::ContainerCredentialsRelativeUri,
    Key::ContainerCredentialsFullUri,
    Key::MetadataEndpoint,
];

#[derive(Clone, Debug)]
pub(crate) struct Store {
    location: String,
    objects: Arc<dyn ObjectStore>,
    is_remote: bool,
}

impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.location)
    }
}

impl Store {
    /// With `creates`, a missing directory is created.
    pub(crate) fn open(location: &str, creates: bool) -> Result<Self, Failure> {
        let (scheme, rest) = location.split_once("://").unwrap_or(("file", location));
        let is_remote = scheme.eq_ignore_ascii_case("s3");
        let objects = match scheme {
            _ if is_remote => open_bucket(rest)?,
            "file" => open_directory(rest, creates)?,
            _ => {
                let cause = format!("{location} is neither a directory nor s3://BUCKET/PREFIX");
                let fix = "give the address of S3-compatible storage in AWS_ENDPOINT_URL";
                return Err(Failure::new(Exit::Usage, cause).fix(fix));
            }
        };
        Ok(Self {
            location: location.to_owned(),
            objects,
            is_remote,
        })
    }

    /// Writes an object atomically and durably.
    pub(super) async fn put(&self, name: &str, bytes: Vec<u8>) -> Result<(), Failure> {
        let result = self.objects.put(&name.into(), bytes.into()).await;
        result.map(drop).map_err(|it| self.failure("write to", it))
    }

    pub(super) async fn get(&self, name: &str) -> Result<Bytes, Failure> {
        let read = async { self.objects.get(&name.into()).await?.bytes().await };
        read.await.map_err(|error| match error {
            Error::NotFound { .. } => self.damaged(name, "is missing"),
            error => self.failure("read from", error),
        })
    }

    /// Returns fewer bytes if the object is missing or truncated.
    pub(super) async fn get_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, Failure> {
        let (path, end) = (name.into(), range.end);
        match self.objects.get_range(&path, range).await {
            Ok(bytes) => Ok(bytes),
            Err(Error::NotFound { .. }) => Ok(Bytes::new()),
            Err(_) if (self.objects.head(&path).await).is_ok_and(|it| it.size < end) => {
                Ok(Bytes::new())
            }
            Err(error) => Err(self.failure("read from", error)),
        }
    }

    /// The sorted names in a folder.
    pub(super) async fn list(&self, folder: &str) -> Result<Vec<String>, Failure> {
        let listed = self.objects.list_with_delimiter(Some(&folder.into())).await;
        let objects = listed.map_err(|it| self.failure("list", it))?.objects;
        let names = objects.iter().filter_map(|it| it.location.filename());
        let mut names: Vec<String> = names.map(String::from).collect();
        names.sort_unstable();
        Ok(names)
    }

    pub(super) fn damaged(&self, name: &str, what: &str) -> Failure {
        let location = self.location.trim_end_matches('/');
        Failure::new(Exit::Unhealthy, format!("{location}/{name} {what}")).fix(
            "choose an earlier backup with --id, or take a new one: 'ringwood backup create --full'",
        )
    }

    fn failure(&self, verb: &str, error: Error) -> Failure {
        let errors =
            std::iter::successors(Some(&error as &dyn std::error::Error), |it| it.source());
        let text = errors.last().map(ToString::to_string).unwrap_or_default();
        // S3 explains a refusal in XML.
        let element = |name| {
            let (_, rest) = text.split_once(&format!("<{name}>"))?;
            Some(rest.split_once('<')?.0)
        };
        let (code, detail) = (element("Code"), element("Message").unwrap_or(&text));
        let failure = |exit| Failure::new(exit, format!("cannot {verb} {self}: {detail}"));
        match code {
            _ if !self.is_remote => failure(Exit::Refused),
            Some("AccessDenied" | "InvalidAccessKeyId" | "SignatureDoesNotMatch") => {
                failure(Exit::Auth)
                    .fix("check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and the bucket's policy")
            }
            Some(_) => failure(Exit::Refused).fix("check the bucket's name and AWS_REGION"),
            None => failure(Exit::Unreachable).fix("check AWS_ENDPOINT_URL and AWS_REGION"),
        }
    }
}

fn open_directory(path: &str, creates: bool) -> Result<Arc<dyn ObjectStore>, Failure> {
    let refused = |why: &dyn fmt::Display| Failure::new(Exit::Refused, format!("{path}: {why}"));
    if creates {
        // A backup has all records, and the verifiers of passwords.
        let mut builder = std::fs::DirBuilder::new();
        let created = builder.recursive(true).mode(0o700).create(path);
        created.map_err(|it| refused(&it))?;
    }
    std::fs::read_dir(path).map_err(|it| refused(&it))?;
    let directory = LocalFileSystem::new_with_prefix(path).map_err(|it| refused(&it))?;
    Ok(Arc::new(directory.with_fsync(true)))
}

fn open_bucket(path: &str) -> Result<Arc<dyn ObjectStore>, Failure> {
    let invalid = |why: &dyn fmt::Display| Failure::new(Exit::Usage, format!("s3://{path}: {why}"));
    let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
    if bucket.is_empty() || !bucket.chars().all(is_plain) {
        let fix = "write s3://BUCKET/PREFIX, and give a server's address in AWS_ENDPOINT_URL";
        return Err(invalid(&"invalid bucket name").fix(fix));
    }
    let builder = AmazonS3Builder::from_env();
    let is_set = |key| builder.get_config_value(key).is_some();
    if !CREDENTIALS.iter().any(is_set) {
        return Err(Failure::new(Exit::Auth, "no credentials for S3").fix(
            "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or see 'ringwood backup --help'",
        ));
    }
    let endpoint = builder.get_config_value(&Key::Endpoint);
    let url = endpoint.as_deref().map(reqwest::Url::parse);
    if url.is_some_and(|url| !url.is_ok_and(|it| ["http", "https"].contains(&it.scheme()))) {
        let cause = "AWS_ENDPOINT_URL must be a URL that starts with https:// or http://";
        return Err(Failure::new(Exit::Usage, cause));
    }
    #[expect(deprecated, reason = "the nodes use the same provider")]
    let provider = rustls::crypto::ring::default_provider();
    // An error means that it is installed already.
    let _ = provider.install_default();
    let retry = RetryConfig {
        retry_timeout: RETRY_TIMEOUT,
        ..RetryConfig::default()
    };
    let builder = builder.with_bucket_name(bucket).with_retry(retry);
    let bucket = builder.with_allow_http(true).build();
    let prefix = Path::parse(prefix).map_err(|it| invalid(&it))?;
    Ok(Arc::new(PrefixStore::new(
        bucket.map_err(|it| invalid(&it))?,
        prefix,
    )))
}
