//! A bucket of S3-compatible storage.
//!
//! | module | job |
//! | --- | --- |
//! | `environment` | the address and credentials, from `AWS_*` variables |
//! | `error` | the cause of a failed request |
//! | `retry` | repeats requests |

mod environment;
mod error;
mod retry;

use std::sync::Arc;

use object_store::ObjectStore;
use object_store::path::Path;
use object_store::prefix::PrefixStore;

use self::environment::Environment;
pub(super) use self::error::{explain, is_unsupported};
pub(super) use self::retry::Retry;
use crate::cli::exit::{Exit, Failure};

/// `path` is `BUCKET/PREFIX`.
pub(super) async fn open(path: &str, retry: &Retry) -> Result<Arc<dyn ObjectStore>, Failure> {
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
    let (builder, source) = Environment::new(std::env::vars_os()).configure()?;
    // Not all stores have DeleteObjects.
    let builder = builder.with_disable_bulk_delete(true);
    let bucket = builder.with_bucket_name(bucket).build();
    let bucket = bucket.map_err(|it| invalid(it.to_string()))?;
    // They are cached. Otherwise a failure would look like one of the bucket.
    let credentials = retry.run(0, || bucket.credentials().get_credential());
    if let Err(error) = credentials.await {
        let cause = format!("cannot get credentials for S3: {}", explain(&error).1);
        return Err(Failure::new(Exit::Auth, cause).fix(format!("check {source}")));
    }
    Ok(Arc::new(PrefixStore::new(bucket, prefix)))
}

/// Whether a name can be part of a host name.
fn is_plain(name: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
    !name.is_empty() && name.chars().all(is_plain)
}
