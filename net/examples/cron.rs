//! A periodic job that runs on one of three hosts, and moves when that host stops.
//!
//! Each run is claimed in a log first, so no run happens twice. Run it against `ringwood dev`:
//! `cargo run -p ringwood-net --example cron`.

use std::error::Error;
use std::time::Duration;

use ringwood_net::{Client, Record};
use tokio::task::JoinSet;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// Waits to win the election, runs the job twice, and then shuts down.
async fn host(client: Client, name: &str) -> Result<()> {
    let lease = client.campaign("cron", name, Duration::from_secs(30)).await?;
    let runs = client.with_token(lease.token()).log("cron-runs");
    for _ in 0..2 {
        tokio::select! {
            () = lease.lost() => return Err("lost the election".into()),
            () = tokio::time::sleep(Duration::from_millis(100)) => {}
        }
        let run = runs.append(name.to_owned()).await?;
        println!("run {run} on {name}, with token {}", lease.token());
    }
    Ok(lease.release().await?)
}

/// Returns a record of each run, with its host.
pub(crate) async fn run(client: Client) -> Result<Vec<Record>> {
    let log = client.log("cron-runs");
    log.create_if_missing().await?;
    let hosts =
        JoinSet::from_iter(["host-a", "host-b", "host-c"].map(|name| host(client.clone(), name)));
    hosts.join_all().await.into_iter().collect::<Result<()>>()?;
    let runs = log.read(..).await?.collect().await?;
    client.delete_logs(["cron-runs"]).await?;
    Ok(runs)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    run(Client::builder().endpoints(["127.0.0.1:7401"]).connect().await?).await.map(drop)
}
