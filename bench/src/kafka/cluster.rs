//! Finds the leaders of the partitions under load, and creates their topics.

use std::collections::BTreeMap;
use std::io;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::BufMut;
use tokio::time::{Instant, sleep, timeout};

use super::reader::{LATEST, find_offset};
use super::security::Security;
use super::wire::{
    self, CREATE_TOPICS, DELETE_TOPICS, METADATA, Reply, Stream, TOPIC_AUTHORIZATION_FAILED,
    denied, put_string,
};

/// Before a broker is asked again.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Those of a topic that is created, if there are enough brokers.
const REPLICA_COUNT: usize = 3;
const TOPIC_ALREADY_EXISTS: i16 = 36;

/// A topic and an index.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Partition {
    pub(super) topic: String,
    pub(super) index: i32,
}

impl FromStr for Partition {
    type Err = String;

    /// Reads the name of a partition's log.
    fn from_str(log: &str) -> Result<Self, String> {
        let parts = log
            .rsplit_once('-')
            .and_then(|(topic, index)| Some((topic.into(), index.parse().ok()?)));
        let (topic, index) = parts.ok_or_else(|| format!("{log} does not name a partition"))?;
        Ok(Self { topic, index })
    }
}

impl Partition {
    /// Starts a list of topics and their partitions, with only this one.
    pub(super) fn put_alone(&self, request: &mut Vec<u8>) {
        request.put_i32(1);
        put_string(request, &self.topic);
        request.put_i32(1);
        request.put_i32(self.index);
    }
}

/// Bootstrap addresses, and the partitions under load.
#[derive(Clone, Debug)]
pub struct Cluster {
    bootstrap: Arc<[String]>,
    partitions: Arc<[Partition]>,
    security: Arc<Security>,
    pub(super) timeout: Duration,
}

struct Metadata {
    brokers: BTreeMap<i32, String>,
    /// With their epochs.
    leaders: BTreeMap<Partition, (i32, i32)>,
}

impl Cluster {
    /// Brokers without any partitions under load.
    #[must_use]
    pub fn new(bootstrap: &[String], security: Security, timeout: Duration) -> Self {
        Self {
            bootstrap: bootstrap.into(),
            partitions: Arc::default(),
            security: security.into(),
            timeout,
        }
    }

    /// The same brokers, with these partitions under load.
    #[must_use]
    pub fn with(&self, partitions: Vec<Partition>) -> Self {
        Self { partitions: partitions.into(), ..self.clone() }
    }

    /// Waits until all partitions have a leader. With `creates`, missing topics are created first.
    ///
    /// # Errors
    /// If no broker answers in time, or a partition is missing or has no leader by then. Without a
    /// retry: `PermissionDenied` if a broker refuses the user, and `Unsupported` if it lacks TLS.
    pub async fn prepare(&self, creates: bool) -> io::Result<()> {
        if creates {
            self.create_topics().await?;
        }
        let deadline = Instant::now() + self.timeout;
        while let Err(error) = self.probe().await {
            let is_final = [io::ErrorKind::PermissionDenied, io::ErrorKind::Unsupported];
            if is_final.contains(&error.kind()) || Instant::now() >= deadline {
                return Err(error);
            }
            sleep(RETRY_PAUSE).await;
        }
        Ok(())
    }

    /// The leader and leader epoch of every partition that the topics under load have.
    ///
    /// # Errors
    /// If no broker answers.
    pub async fn epochs(&self) -> io::Result<BTreeMap<Partition, (i32, i32)>> {
        Ok(self.bootstrap().await?.0.leaders)
    }

    pub(super) async fn connect(&self, address: &str) -> io::Result<Stream> {
        self.security.connect(address).await
    }

    /// Asks each partition's leader for an offset. Kafka names a new leader before that serves.
    async fn probe(&self) -> io::Result<()> {
        let mut leaders = Vec::from_iter(self.leaders().await?.into_iter().zip(self.partitions()));
        leaders.sort();
        for led in leaders.chunk_by(|a, b| a.0 == b.0) {
            let address = &led[0].0;
            let ask = async {
                let stream = &mut self.connect(address).await?;
                for (_, partition) in led {
                    match find_offset(stream, partition, LATEST).await {
                        // A user may have only the right to write.
                        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
                        found => drop(found?),
                    }
                }
                Ok(())
            };
            let silent = |_| Err(io::Error::other(format!("{address} does not answer")));
            timeout(self.timeout, ask).await.unwrap_or_else(silent)?;
        }
        Ok(())
    }

    pub(crate) fn partitions(&self) -> &[Partition] {
        &self.partitions
    }

    /// Each topic, with enough partitions for the load.
    fn topics(&self) -> BTreeMap<&str, i32> {
        let mut topics = BTreeMap::new();
        for it in self.partitions() {
            let count = topics.entry(it.topic.as_str()).or_default();
            *count = it.index.saturating_add(1).max(*count);
        }
        topics
    }

    /// The metadata of the first bootstrap broker that answers, and the connection to it.
    async fn bootstrap(&self) -> io::Result<(Metadata, Stream)> {
        let mut failure = io::Error::other("no broker was given");
        for address in self.bootstrap.iter() {
            let ask = async {
                let mut stream = self.connect(address).await?;
                Ok((self.metadata(&mut stream).await?, stream))
            };
            failure = match timeout(self.timeout, ask).await {
                Ok(Ok(found)) => return Ok(found),
                Ok(Err(error)) => error,
                Err(_) => io::Error::other(format!("{address} does not answer")),
            };
        }
        Err(failure)
    }

    /// The address of each partition's leader. A partition that does not exist is `NotFound`.
    pub(super) async fn leaders(&self) -> io::Result<Vec<String>> {
        let (Metadata { brokers, leaders }, _) = self.bootstrap().await?;
        let leader = |partition: &Partition| {
            let name = format!("partition {} of topic {}", partition.index, partition.topic);
            let missing = || io::Error::new(io::ErrorKind::NotFound, format!("there is no {name}"));
            let address = brokers.get(&leaders.get(partition).ok_or_else(missing)?.0);
            address.cloned().ok_or_else(|| io::Error::other(format!("{name} has no leader")))
        };
        self.partitions.iter().map(leader).collect()
    }

    async fn metadata(&self, stream: &mut Stream) -> io::Result<Metadata> {
        let (mut request, topics) = (wire::request(METADATA), self.topics());
        request.put_u32(topics.len() as u32);
        topics.keys().for_each(|topic| put_string(&mut request, topic));
        // No automatic creation.
        request.put_u8(0);
        let reply = &mut wire::call(stream, request).await?;
        let _throttle_time = reply.i32()?;
        let brokers = reply.array(|it| {
            let (id, host, port, _rack) = (it.i32()?, it.string()?, it.i32()?, it.string()?);
            Ok((
                id,
                if host.contains(':') {
                    format!("[{host}]:{port}")
                } else {
                    format!("{host}:{port}")
                },
            ))
        })?;
        let (_cluster, _controller) = (reply.string()?, reply.i32()?);
        let leaders = reply.array(|it| {
            let (error, topic, _is_internal) = (it.i16()?, it.string()?, it.take(1)?);
            if error == TOPIC_AUTHORIZATION_FAILED {
                return Err(denied(format!("the user has no rights on topic {topic}")));
            }
            it.array(|it| {
                let (_error, index, leader, topic) =
                    (it.i16()?, it.i32()?, (it.i32()?, it.i32()?), topic.clone());
                let (_replicas, _in_sync) = (it.array(Reply::i32)?, it.array(Reply::i32)?);
                let _offline = it.array(Reply::i32)?;
                Ok((Partition { topic, index }, leader))
            })
        })?;
        Ok(Metadata {
            brokers: brokers.into_iter().collect(),
            leaders: leaders.into_iter().flatten().collect(),
        })
    }

    fn timeout_ms(&self) -> i32 {
        self.timeout.as_millis().try_into().unwrap_or(i32::MAX)
    }

    /// Deletes the topics of all partitions.
    ///
    /// # Errors
    /// If no broker answers, or it refuses.
    pub async fn delete_topics(&self) -> io::Result<()> {
        let (_, mut stream) = self.bootstrap().await?;
        let (mut request, topics) = (wire::request(DELETE_TOPICS), self.topics());
        request.put_u32(topics.len() as u32);
        topics.keys().for_each(|it| put_string(&mut request, it));
        request.put_i32(self.timeout_ms());
        let reply = &mut wire::call(&mut stream, request).await?;
        let _throttle_time = reply.i32()?;
        let results = reply.array(|it| {
            let topic = it.string()?;
            it.success(&format!("delete topic {topic}"))
        });
        results.map(drop)
    }

    async fn create_topics(&self) -> io::Result<()> {
        let (metadata, mut stream) = self.bootstrap().await?;
        let replicas = metadata.brokers.len().min(REPLICA_COUNT);
        let (mut request, topics) = (wire::request(CREATE_TOPICS), self.topics());
        request.put_u32(topics.len() as u32);
        for (topic, partitions) in topics {
            put_string(&mut request, topic);
            request.put_i32(partitions);
            request.put_u16(replicas as u16);
            // No assignments and no settings.
            request.put_bytes(0, 8);
        }
        request.put_i32(self.timeout_ms());
        // Not a dry run.
        request.put_u8(0);
        let reply = &mut wire::call(&mut stream, request).await?;
        let _throttle_time = reply.i32()?;
        let results = reply.array(|it| match (it.string()?, it.i16()?, it.string()?) {
            (_, 0 | TOPIC_ALREADY_EXISTS, _) => Ok(()),
            (topic, TOPIC_AUTHORIZATION_FAILED, _) => {
                Err(denied(format!("the user may not create topic {topic}")))
            }
            (topic, _, cause) => {
                Err(io::Error::other(format!("cannot create topic {topic}: {cause}")))
            }
        });
        results.map(drop)
    }
}
