//! Waits for a state of the cluster.

use std::fmt::{Debug, Display};

use ringwood_net::Record;
use ringwood_net::client::admin::Overview;
use ringwood_net::client::{Client, ClientBuilder, ClusterStatus, FetchError};

use super::Fleet;
use crate::poll::{ask, await_health};
use crate::wait::{eventually, wait_for_ok};

/// Repeats a question until its answer meets the condition.
#[track_caller]
fn await_answer<T: Debug + Send, E: Display + Send>(
    builder: &ClientBuilder,
    what: &str,
    question: impl AsyncFn(&Client) -> Result<T, E> + Sync,
    condition: impl Fn(&T) -> bool,
) {
    wait_for_ok(what, || {
        let answer = ask(builder, &question)?.map_err(|it| it.to_string())?;
        condition(&answer).then_some(()).ok_or_else(|| format!("{answer:?}"))
    });
}

impl Fleet {
    #[track_caller]
    pub fn await_health(&self) {
        await_health(&self.builder(), self.command("status"));
    }

    /// Waits until every node's gossip has found the others alive, because placement depends on that.
    #[track_caller]
    pub fn await_gossip(&self) {
        for endpoint in self.endpoints() {
            let builder = self.builder_at(vec![endpoint]);
            await_answer(&builder, "all are alive", Client::overview, |it| {
                it.members.iter().all(|it| it.gossip.as_deref() == Some("alive"))
            });
        }
    }

    /// Waits for leaders, offsets, lag or alarms.
    #[track_caller]
    pub fn await_status(&self, what: &str, condition: impl Fn(&ClusterStatus) -> bool) {
        let status = async |client: &Client| Ok::<_, String>(client.cluster_status().await);
        await_answer(&self.builder(), what, status, condition);
    }

    /// Waits for the names of the leaders, in the order of the logs' names. A log without one has `""`.
    #[track_caller]
    pub fn await_leaders(&self, what: &str, condition: impl Fn(&[&str]) -> bool) {
        self.await_status(what, |status| {
            let leaders = status.logs.values().map(|log| {
                let node = status.nodes.iter().find(|it| Some(it.id) == log.leader);
                node.map_or("", |it| &it.name)
            });
            condition(&Vec::from_iter(leaders))
        });
    }

    #[track_caller]
    pub fn await_alarm(&self, text: &str) {
        self.await_status(text, |status| {
            let mut alarms = status.nodes.iter().flat_map(|it| &it.alarms);
            alarms.any(|it| it.contains(text))
        });
    }

    /// Waits for members, replicas or operations.
    #[track_caller]
    pub fn await_overview(&self, what: &str, condition: impl Fn(&Overview) -> bool) {
        await_answer(&self.builder(), what, Client::overview, condition);
    }

    /// Repeats the command, because a node's probe of the location can time out on a busy machine.
    #[track_caller]
    pub fn set_archive(&self, location: impl Display) {
        let set = format!("cluster set --archive {location}");
        eventually("the probe passes", || self.succeeds(&set));
    }

    /// Waits until only the archive has the records of a tiered log.
    #[track_caller]
    pub fn await_eviction(&self, log: &str) {
        let ends = async |client: &Client| {
            let end = client.log(log).end_offset().await?;
            let parts = client.archived_parts().await.unwrap_or_default();
            Ok::<_, FetchError>((parts.get(log).map(|it| it.local_start), end))
        };
        let what = "all records have left the disks";
        await_answer(&self.builder(), what, ends, |(start, end)| *start == Some(*end));
    }

    /// Waits for the records that a reader of the whole log gets.
    #[track_caller]
    pub fn await_read(&self, log: &str, what: &str, condition: impl Fn(&[Record]) -> bool) {
        let read = async |client: &Client| client.log(log).read(..).await?.collect().await;
        wait_for_ok(what, || {
            let records = ask(&self.builder(), read)?.map_err(|it| it.to_string())?;
            let offsets =
                || format!("offsets {:?}", Vec::from_iter(records.iter().map(|it| it.offset)));
            condition(&records).then_some(()).ok_or_else(offsets)
        });
    }

    /// Waits until a log has these values, one per line. Then checks that `read` prints them.
    #[track_caller]
    pub fn await_records(&self, log: &str, expected: &str) {
        self.await_read(log, &format!("{log} has {expected:.200}"), |records| {
            let values = records.iter().map(|it| it.text().unwrap_or_default());
            values.eq(expected.lines())
        });
        let printed = self.run(&format!("read {log}"));
        assert!(printed == expected, "{log} has {printed:.2000}");
    }
}
