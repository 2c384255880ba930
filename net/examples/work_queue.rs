//! A work queue on three embedded nodes. A job is a word, and finishing it counts the word once.
//!
//! Run this in three terminals, with N from 0 to 2. Type a word to submit it, or an empty line for the counts.
//!
//! ```sh
//! cargo run -p ringwood-net --example work_queue -- data-N N 127.0.0.1:7401 127.0.0.1:7402 127.0.0.1:7403
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use ringwood_net::{Batch, Client, Layout, Node, Record, VoterAddress};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const TTL: Duration = Duration::from_secs(2);
/// Events between two snapshots.
const SNAPSHOT_INTERVAL: u64 = 20;

/// What every node derives from the log `events`.
#[derive(Clone, Default, Serialize, Deserialize)]
struct State {
    /// The offset of the next event.
    applied: u64,
    /// The consumer's position: the offset of the next job.
    position: u64,
    counts: BTreeMap<String, u64>,
}

impl State {
    fn apply(&mut self, event: &Record) {
        let text = event.text().unwrap_or_default();
        match event.key.as_deref() {
            Some(b"position") => self.position = text.parse().expect("an offset"),
            _ => *self.counts.entry(text.into()).or_default() += 1,
        }
        self.applied = event.offset + 1;
    }
}

struct Queue {
    client: Client,
    state: watch::Sender<State>,
}

impl Queue {
    /// Loads the latest snapshot, and applies the later events from this node's replica. If those are
    /// trimmed meanwhile, it fails, and its next run finds a newer snapshot.
    async fn follow(&self) -> Result<()> {
        let snapshots = self.client.log("snapshots").read(..).await?;
        if let Some(latest) = snapshots.collect().await?.pop() {
            let state: State = serde_json::from_slice(&latest.value.unwrap_or_default())?;
            if state.applied > self.state.borrow().applied {
                self.state.send_replace(state);
            }
        }
        let from = self.state.borrow().applied;
        let mut tail = self.client.log("events").tail_local(from);
        loop {
            let events = tail.next_batch().await?;
            self.state.send_modify(|state| events.iter().for_each(|it| state.apply(it)));
        }
    }

    /// The read barrier: a state with every event that was acknowledged before this call.
    async fn current(&self) -> Result<State> {
        let end = self.client.log("events").end_offset().await?;
        let mut states = self.state.subscribe();
        Ok(states.wait_for(|it| it.applied >= end).await?.clone())
    }

    /// Waits to become the leader, and works. After any error, dropping the lease resigns.
    async fn lead(&self, name: &str) -> Result<()> {
        let lease = self.client.campaign("queue", name, TTL).await?;
        tokio::select! {
            result = self.work(lease.token()) => result,
            () = lease.lost() => Err("lost the lease".into()),
        }
    }

    async fn work(&self, token: u64) -> Result<()> {
        // Fence first. No earlier leader's append can follow, not even one with an unknown outcome.
        let events = self.client.log("events").fence(token).await?;
        let snapshots = self.client.log("snapshots").fence(token).await?;
        let jobs = self.client.log("jobs");
        let mut waiting = jobs.tail(self.current().await?.position);
        let mut snapshot_at = events.start_offset().await?;
        loop {
            let word = waiting.next().await?;
            let position = Record::new((word.offset + 1).to_string()).with_key("position");
            // A result and the position commit together, so no job is finished twice.
            let batch = Batch::new([word.with_key("finished"), position]);
            if events.append_batch(batch).await? >= snapshot_at + SNAPSHOT_INTERVAL {
                let state = self.current().await?;
                // Trim only what a stored snapshot covers.
                let latest = snapshots.append(serde_json::to_vec(&state)?).await?;
                snapshots.trim(latest).await?;
                snapshot_at = events.trim(state.applied).await?;
                jobs.trim(state.position).await?;
            }
        }
    }

    async fn answer(&self, line: String) -> Result<String> {
        Ok(match line.is_empty() {
            true => serde_json::to_string(&self.current().await?.counts)?,
            false => format!("job {}", self.client.log("jobs").append(line).await?),
        })
    }

    /// Answers each line of the standard input.
    async fn serve(&self) {
        let (sender, mut lines) = mpsc::channel(1);
        std::thread::spawn(move || {
            std::io::stdin().lines().try_for_each(|it| sender.blocking_send(it))
        });
        while let Some(Ok(line)) = lines.recv().await {
            let answer = self.answer(line).await;
            println!("{}", answer.unwrap_or_else(|it| format!("error: {it}")));
        }
    }
}

async fn repeat(role: impl AsyncFn() -> Result<()>) {
    while let Err(error) = role().await {
        eprintln!("starting again: {error}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

pub(crate) fn layout(number: &str, addresses: &[String]) -> Layout {
    let voters = (0..).zip(addresses).map(|(number, address)| VoterAddress {
        name: format!("node-{number}"),
        address: address.clone(),
    });
    Layout {
        cluster: "queue".into(),
        node: format!("node-{number}"),
        voters: voters.collect(),
        logs: ["jobs", "events", "snapshots"].map(String::from).into(),
    }
}

#[tokio::main]
pub(crate) async fn run(args: Vec<String>) -> Result<()> {
    let [dir, number, addresses @ ..] = &args[..] else {
        return Err("usage: work_queue DIRECTORY NUMBER ADDRESS...".into());
    };
    let layout = layout(number, addresses);
    let node = Node::builder(dir).create_if_missing(layout).start()?;
    let queue =
        Queue { client: node.client_builder().connect().await?, state: watch::Sender::default() };
    tokio::select! {
        ended = node.stopped() => ended.map_err(|it| node.exclusion().map_or(it.to_string(), String::from))?,
        () = repeat(|| queue.follow()) => {}
        () = repeat(|| queue.lead(node.name())) => {}
        () = queue.serve() => {}
    }
    queue.client.close().await;
    Ok(node.stop()?)
}

fn main() -> Result<()> {
    run(std::env::args().skip(1).collect())
}
