//! The token for which a container gets its credentials. `object_store` takes it only from a file, and panics
//! even at a final newline. So it reads a checked copy in memory.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredential};
use object_store::{CredentialProvider, Error};
use rustix::fs::{MemfdFlags, memfd_create};
use tokio::sync::Mutex;

use super::environment::check_characters;
use super::error::generic;
use crate::cli::exit::{Exit, Failure};

#[derive(Clone, Debug)]
pub(super) enum Token {
    Text(String),
    /// It is read for each request, because tokens are rotated.
    File(String),
}

impl Token {
    fn read(self) -> Result<String, String> {
        let path = match self {
            Self::Text(text) => return Ok(text),
            Self::File(path) => path,
        };
        let text = ringwood_net::text::read_up_to(path.as_ref(), 1);
        let text = text.map_err(|it| format!("{path}: {it}"))?;
        check_characters(&path, text.trim(), true).map_err(|it| it.cause().to_owned())?;
        Ok(text.trim().into())
    }
}

#[derive(Debug)]
struct Provider {
    token: Token,
    /// Locked while `client` may read it.
    copy: Mutex<File>,
    /// Fetches and caches the credentials.
    client: AmazonS3,
}

/// Makes the builder's clients get their credentials with `token`. The copy is closed with the last of them.
pub(super) fn provide(builder: AmazonS3Builder, token: Token) -> Result<AmazonS3Builder, Failure> {
    let copy = memfd_create("token", MemfdFlags::CLOEXEC);
    let copy = copy.map_err(|it| Failure::new(Exit::Internal, it))?;
    let path = format!("/proc/self/fd/{}", copy.as_raw_fd());
    // Each has an effect only with its role or URL.
    let client = builder
        .clone()
        .with_config(Key::WebIdentityTokenFile, &path)
        .with_config(Key::ContainerAuthorizationTokenFile, &path)
        .build();
    Ok(builder.with_credentials(Arc::new(Provider {
        token,
        copy: Mutex::new(copy.into()),
        client: client.map_err(|it| Failure::new(Exit::Usage, it))?,
    })))
}

impl CredentialProvider for Provider {
    type Credential = AwsCredential;

    fn get_credential<'a: 'b, 'b>(&'a self) -> BoxFuture<'b, Result<Arc<AwsCredential>, Error>> {
        Box::pin(async {
            let (copy, token) = (self.copy.lock().await, self.token.clone());
            let read = tokio::task::spawn_blocking(|| token.read()).await;
            match read.map_err(generic)? {
                Ok(text) => replace(&copy, text.as_bytes()).map_err(generic)?,
                // The last token stays in use while its file is being replaced.
                Err(_) if copy.metadata().is_ok_and(|it| it.len() > 0) => {}
                Err(cause) => return Err(generic(cause)),
            }
            self.client.credentials().get_credential().await
        })
    }
}

fn replace(file: &File, bytes: &[u8]) -> io::Result<()> {
    file.write_all_at(bytes, 0)?;
    file.set_len(bytes.len() as u64)
}
