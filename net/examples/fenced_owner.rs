//! The owner of a partition freezes past its lease, is replaced, resumes, and is fenced out.
//!
//! Run it against `ringwood dev`: `cargo run -p ringwood-net --example fenced_owner`.

use std::error::Error;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use ringwood_net::client::{AppendError, Client};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const LOG: &str = "owned-partition";

/// Runs on its own thread, which stands in for a process. Returns the error of its last write.
#[tokio::main(flavor = "current_thread")]
async fn old_owner(endpoint: String, thawed: Receiver<()>) -> Result<Option<AppendError>> {
    let client = Client::builder().endpoints([endpoint]).connect().await?;
    let lease = client.campaign(LOG, "old", Duration::from_secs(2)).await?;
    let log = client.with_token(lease.token()).log(LOG);
    log.append("from the old owner").await?;
    println!("the old owner has token {}, and freezes", lease.token());
    // Blocking the thread stops the renewals too, as a paused virtual machine would.
    thawed.recv()?;
    Ok(log.append("too late").await.err())
}

/// Returns why the old owner's last write failed, and how many records the log has.
pub(crate) async fn run(endpoint: String) -> Result<(Option<AppendError>, u64)> {
    let client = Client::builder().endpoints([&endpoint]).connect().await?;
    client.log(LOG).create_if_missing().await?;
    let (thaw, thawed) = channel();
    let old = std::thread::spawn(|| old_owner(endpoint, thawed));
    client.tail(LOG, 0).next().await?;

    let lease = client.campaign(LOG, "new", Duration::from_secs(30)).await?;
    // Fence before reading the log's state, so that it cannot change afterwards.
    client.fence(LOG, lease.token()).await?;
    println!("the new owner has token {}", lease.token());
    let log = client.with_token(lease.token()).log(LOG);
    log.append("from the new owner").await?;

    thaw.send(())?;
    let refusal = old.join().map_err(|_| "the old owner panicked")??;
    println!("the old owner resumes, and gets {refusal:?}");
    let count = client.end_offset(LOG).await?;
    client.delete_logs([LOG]).await?;
    lease.release().await?;
    Ok((refusal, count))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    run("127.0.0.1:7401".into()).await.map(drop)
}
