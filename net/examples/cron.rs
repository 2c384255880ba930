//! A periodic job that runs on one of three hosts, and moves when that host stops.
//!
//! Each run is claimed in a log first, so no run happens twice. Run it against `ringwood dev`:
//! `cargo run -p ringwood-net --example cron`.

use std::error::Error;
use std::time::Duration;

use ringwood_net::client::admin::LogOptions;
use ringwood_net::client::{Batch, Client};
use tokio::task::JoinSet;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// Waits to win the election, runs the job twice, and then shuts down.
async fn host(client: Client, name: &str) -> Result<()> {
    let lease = client
        .campaign("cron", name, Duration::from_secs(30))
        .await?;
    let fenced = client.with_token(lease.token());
    for _ in 0..2 {
        tokio::select! {
            () = lease.lost() => return Err("lost the election".into()),
            () = tokio::time::sleep(Duration::from_millis(100)) => {}
        }
        let run = fenced
            .append_batch("cron-runs", Batch::new([name.to_owned()]))
            .await?
            .offset;
        println!("run {run} on {name}, with token {}", lease.token());
    }
    Ok(lease.release().await?)
}

/// Returns the host of each run.
pub(crate) async fn run(client: Client) -> Result<Vec<bytes::Bytes>> {
    client
        .create_logs(["cron-runs"], LogOptions::default())
        .await?;
    let hosts =
        JoinSet::from_iter(["host-a", "host-b", "host-c"].map(|name| host(client.clone(), name)));
    hosts.join_all().await.into_iter().collect::<Result<()>>()?;
    let (mut tail, mut runs) = (client.tail("cron-runs", 0), Vec::new());
    for _ in 0..client.end_offset("cron-runs").await? {
        runs.push(tail.next().await?.bytes);
    }
    client.delete_logs(["cron-runs"]).await?;
    Ok(runs)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    run(Client::builder()
        .endpoints(["127.0.0.1:7401"])
        .connect()
        .await?)
    .await
    .map(drop)
}
