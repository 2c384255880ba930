//! Creates, grows and deletes topics. Each change to a topic is atomic.

use std::collections::BTreeMap;

use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::create_topics_response::{
    CreatableTopicConfigs, CreatableTopicResult,
};
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{
    CreatePartitionsResponse, CreateTopicsResponse, DeleteTopicsResponse,
};
use ringwood_net::client::admin::Change;
use ringwood_net::security::Right;

use crate::Broker;
use crate::access::User;
use crate::configs::topic_entries;
use crate::names::{check_topic, check_vacant};
use crate::settings::{self, Settings};
use crate::survey::broker_id;
use crate::topic::Planner;
use crate::wire::request::{NewTopic, TopicRef};
use crate::wire::{Code, Error, status, text};

/// In requests: use the broker's default.
const DEFAULT: i16 = -1;

/// Keeps one entry per topic, and says whether the request repeats it.
fn by_name(topics: Vec<NewTopic>) -> impl Iterator<Item = (NewTopic, Result<(), Error>)> {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for topic in &topics {
        *counts.entry(topic.name.clone()).or_default() += 1;
    }
    topics.into_iter().filter_map(move |topic| {
        let repeated = Error::new(Code::InvalidRequest, "the request names the topic twice");
        let is_single = counts.remove(&topic.name)? == 1;
        Some((topic, is_single.then_some(()).ok_or(repeated)))
    })
}

impl Broker {
    pub(crate) async fn create_topics(
        &self,
        user: &User,
        topics: Vec<NewTopic>,
        is_dry_run: bool,
    ) -> CreateTopicsResponse {
        self.refresh().await;
        let mut response = CreateTopicsResponse::default();
        for (topic, unique) in by_name(topics) {
            let created = match unique {
                Ok(()) => self.create_topic(user, &topic, is_dry_run).await,
                Err(error) => Err(error),
            };
            let (error_code, error_message) = status(&created);
            let result = created.unwrap_or_default().with_name(text(&topic.name));
            response.topics.push(
                result
                    .with_error_code(error_code)
                    .with_error_message(error_message),
            );
        }
        response
    }

    async fn create_topic(
        &self,
        user: &User,
        topic: &NewTopic,
        is_dry_run: bool,
    ) -> Result<CreatableTopicResult, Error> {
        user.check_topic(Right::Admin, &topic.name)?;
        check_topic(&topic.name)?;
        let (count, factor) = match self.assigned_factor(topic)? {
            Some(_) if (topic.partitions, topic.replicas) != (i32::from(DEFAULT), DEFAULT) => {
                let cause = "an assignment excludes a partition count and a replication factor";
                return Err(Error::new(Code::InvalidRequest, cause));
            }
            Some(factor) => (topic.assignments.len() as i32, factor as i16),
            None if topic.partitions == i32::from(DEFAULT) => {
                (self.settings.partitions.into(), topic.replicas)
            }
            None => (topic.partitions, topic.replicas),
        };
        let planner = self.planner();
        let settings = planner.edit(Settings::new(), &topic.settings)?;
        let replicas = (factor != DEFAULT).then(|| planner.replicas(factor));
        let replicas = replicas.transpose()?;
        let change = planner.create(&topic.name, count, replicas, &settings)?;
        check_vacant(&self.client, &topic.name, 0..count)?;
        self.change(user, &change, is_dry_run).await?;

        let created = self
            .partition(&topic.name, 0)
            .await
            .ok()
            .filter(|_| !is_dry_run);
        let replicas = created
            .map(|it| it.voters.len())
            .or(replicas)
            .unwrap_or(planner.default_replicas());
        let configs = topic_entries(&settings, replicas).into_iter().map(|it| {
            CreatableTopicConfigs::default()
                .with_name(it.name)
                .with_value(it.value)
                .with_config_source(it.config_source)
        });
        Ok(CreatableTopicResult::default()
            .with_topic_id(self.topic_id(&topic.name))
            .with_num_partitions(count)
            .with_replication_factor(replicas as i16)
            .with_configs(Some(configs.collect())))
    }

    /// The replication factor of a manual assignment. Ringwood places replicas itself, so it can honour
    /// only one that puts every partition on every node.
    fn assigned_factor(&self, topic: &NewTopic) -> Result<Option<usize>, Error> {
        let all = Vec::from_iter(self.topology().nodes.keys().map(|node| broker_id(*node).0));
        let names_all =
            |it: &Vec<i32>| it.len() == all.len() && all.iter().all(|id| it.contains(id));
        if !topic.assignments.iter().all(names_all) {
            let cause = "Ringwood places replicas itself; an assignment must name all brokers";
            return Err(Error::new(Code::InvalidReplicaAssignment, cause));
        }
        Ok(topic.assignments.first().map(Vec::len))
    }

    pub(crate) async fn create_partitions(
        &self,
        user: &User,
        topics: Vec<NewTopic>,
        is_dry_run: bool,
    ) -> CreatePartitionsResponse {
        let caught_up = self.catch_up().await;
        let mut response = CreatePartitionsResponse::default();
        for (topic, unique) in by_name(topics) {
            let grown = async {
                unique?;
                user.check_topic(Right::Admin, &topic.name)?;
                self.check_writable(&topic.name)?;
                caught_up.clone()?;
                let first = self.partition(&topic.name, 0).await?;
                let added = self.logs_of(&topic.name)?.len() as i32..topic.partitions;
                let (voters, wanted) = (first.voters.len(), first.wanted.map(usize::from));
                let settings = settings::of(&first);
                let change = Planner::grow(&topic.name, added.clone(), &settings, voters, wanted)?;
                check_vacant(&self.client, &topic.name, added.clone())?;
                if let Some(factor) = self.assigned_factor(&topic)?
                    && (factor, topic.assignments.len()) != (voters, added.len())
                {
                    let cause = "the assignment does not match the new partitions, or the topic's replication factor";
                    return Err(Error::new(Code::InvalidReplicaAssignment, cause));
                }
                self.change(user, &change, is_dry_run).await
            };
            let mut result = CreatePartitionsTopicResult::default().with_name(text(&topic.name));
            (result.error_code, result.error_message) = status(&grown.await);
            response.results.push(result);
        }
        response
    }

    pub(crate) async fn delete_topics(
        &self,
        user: &User,
        topics: Vec<TopicRef>,
    ) -> DeleteTopicsResponse {
        self.refresh().await;
        let mut response = DeleteTopicsResponse::default();
        for topic in topics {
            let (name, id) = topic.fields();
            let mut result = DeletableTopicResult::default()
                .with_name(id.is_nil().then(|| text(name)))
                .with_topic_id(id);
            let deleted = async {
                let name = self.resolve(&topic).await?;
                user.check_topic(Right::Admin, &name)?;
                self.check_writable(&name)?;
                (result.name, result.topic_id) = (Some(text(&name)), self.topic_id(&name));
                self.change(user, &Change::DeleteLogs(self.logs_of(&name)?), false)
                    .await
            };
            let deleted = deleted.await;
            (result.error_code, result.error_message) = status(&deleted);
            response.responses.push(result);
        }
        response
    }
}
