//! Plans a change to the cluster's defaults for new topics.

use super::Planner;
use crate::catalog::{Check, Edit, Refusal};
use crate::topology::{DefaultChanges, TopicDefault};

impl Planner<'_> {
    pub(super) fn set_topic_defaults(&mut self, changes: &DefaultChanges) -> Result<Edit, Refusal> {
        let mut parts = Vec::new();
        for (default, value) in changes {
            parts.push(match value {
                Some(value) => {
                    self.check_default(*default, *value)?;
                    format!("{}={value}", default.name())
                }
                None => format!("no {}", default.name()),
            });
        }
        self.plan.summary = format!("set the defaults for new topics: {}", parts.join(", "));
        self.step(
            "store the defaults in the catalog; existing topics and native logs do not change",
        );
        Ok(Edit::TopicDefaults(self.catalog.topology.topic_defaults.changed(changes)))
    }

    /// Refuses a value with which no topic could be created.
    fn check_default(&self, default: TopicDefault, value: i64) -> Result<(), Refusal> {
        if !default.range().contains(&value) {
            return Err(Refusal::new(Check::Invalid, default.rule(), "give another value"));
        }
        let member_count = self.catalog.member_count();
        if default == TopicDefault::Replicas && value > member_count as i64 {
            let reason = format!(
                "{value} replicas need {value} members, and the cluster has {member_count}"
            );
            return Err(Refusal::new(Check::TooFewNodes, reason, "use fewer, or add members"));
        }
        Ok(())
    }
}
