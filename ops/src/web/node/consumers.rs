//! The lag of Kafka consumer groups. Only the leader of their log computes it, because that takes a
//! survey of the cluster, and so that each group has one series.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::{Context, REFRESH_WAIT};

const GROUPS_LOG: &str = "__kafka_groups";
const LIFETIME: Duration = Duration::from_secs(10);
/// After this long without a scrape, the connections close and the figures are dropped.
const IDLE_TIMEOUT: Duration = Duration::from_secs(150);

/// Group names and their lag in records, largest first.
pub(super) type Lags = Vec<(String, u64)>;

/// `None` on other nodes, and if the groups cannot be read.
pub(super) async fn lags(context: &Context) -> Option<Lags> {
    if !context.observer.leads(GROUPS_LOG) {
        return None;
    }
    let lags = context.consumers.get(REFRESH_WAIT).await;
    Option::clone(&*lags.or_else(|| context.consumers.latest())?)
}

pub(super) async fn run(context: Arc<Context>) {
    let cached = &context.consumers;
    loop {
        cached.wanted().await;
        let Ok(client) = context.client.clone().connect().await else {
            cached.set(None, LIFETIME);
            continue;
        };
        loop {
            // The log may be newer than this client's list.
            let _ = client.refresh().await;
            let groups = ringwood_kafka::consumer_groups(&client).await.ok();
            let lags = groups.map(|groups| {
                let lags = groups.into_iter().filter_map(|group| {
                    let lag: Option<u64> = group.partitions.iter().map(|it| it.lag).sum();
                    Some((group.name, lag?))
                });
                let mut lags: Lags = lags.collect();
                lags.sort_by_key(|(_, lag)| Reverse(*lag));
                lags
            });
            cached.set(lags, LIFETIME);
            if timeout(IDLE_TIMEOUT, cached.wanted()).await.is_err() {
                break;
            }
        }
        cached.clear();
    }
}
