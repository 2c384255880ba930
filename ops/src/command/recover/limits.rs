//! Tells the operator how to set the limits again that a recovery turns off.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ringwood_core::catalog::LiftedLimits;
use ringwood_core::topology::Topology;
use ringwood_kafka::topic::partition_of;

/// The limits as they can be typed.
struct Values {
    age: Option<String>,
    size: Option<String>,
}

impl Values {
    fn of(limits: &LiftedLimits) -> Self {
        let age = limits.retention.seconds.map(|seconds| {
            let text = humantime::format_duration(Duration::from_secs(seconds)).to_string();
            // A lone `m` would be refused as ambiguous.
            text.replace(' ', "") + if text.ends_with('m') { "in" } else { "" }
        });
        Self { age, size: limits.retention.bytes.map(|bytes| format!("{bytes}B")) }
    }
}

fn log_flags(limits: &LiftedLimits) -> String {
    let Values { age, size } = Values::of(limits);
    let mut flags = String::new();
    flags.extend(age.map(|age| format!(" --retain-for {age}")));
    flags.extend(size.map(|size| format!(" --retain-size {size}")));
    if limits.was_compacted {
        flags += " --compact";
    }
    flags
}

/// `allows_deletion` says whether the topic's `cleanup.policy` had `delete`, which needs no limit.
fn topic_flags(limits: &LiftedLimits, allows_deletion: bool) -> String {
    let Values { age, size } = Values::of(limits);
    let deletes = allows_deletion || age.is_some() || size.is_some();
    let mut flags = String::new();
    flags.extend(age.map(|age| format!(" -c retention.ms={age}")));
    flags.extend(size.map(|size| format!(" -c retention.bytes={size}")));
    if limits.was_compacted {
        flags += " -c cleanup.policy=compact";
        if deletes {
            flags += ",delete";
        }
    }
    flags
}

/// What the topology knows of a topic.
#[derive(Default)]
struct Topic {
    partition_count: usize,
    allows_deletion: bool,
}

fn topics(topology: &Topology) -> BTreeMap<&str, Topic> {
    let mut topics: BTreeMap<&str, Topic> = BTreeMap::new();
    for log in topology.logs.values() {
        if let Some((name, _)) = partition_of(&log.name) {
            let topic = topics.entry(name).or_default();
            let policy = log.settings.get("cleanup.policy");
            topic.partition_count += 1;
            topic.allows_deletion |= policy.is_some_and(|it| it.contains("delete"));
        }
    }
    topics
}

/// Lists the limits that the recovery turns off. A command for a topic reaches all its partitions, so there is
/// none for a topic whose partitions differed.
pub(super) fn text(lifted: &[LiftedLimits], topology: &Topology) -> String {
    if lifted.is_empty() {
        return String::new();
    }
    let mut lines = BTreeSet::new();
    let mut by_topic: BTreeMap<&str, Vec<&LiftedLimits>> = BTreeMap::new();
    for limits in lifted {
        match &limits.topic {
            Some(topic) => by_topic.entry(topic).or_default().push(limits),
            None => {
                _ = lines.insert(format!("ringwood log alter {}{}", limits.log, log_flags(limits)))
            }
        }
    }
    let topics = topics(topology);
    for (name, partitions) in by_topic {
        let topic = &topics[name];
        let flags = partitions.iter().map(|limits| topic_flags(limits, topic.allows_deletion));
        let flags = BTreeSet::from_iter(flags);
        if flags.len() == 1 && partitions.len() == topic.partition_count {
            lines.extend(flags.iter().map(|flags| format!("ringwood topic alter {name}{flags}")));
        } else {
            let own =
                partitions.iter().map(|limits| format!("{} had{}", limits.log, log_flags(limits)));
            lines.insert(format!(
                "the partitions of topic {name} differed, so choose limits that suit them all: {}",
                Vec::from_iter(own).join("; ")
            ));
        }
    }
    let mut text =
        "retention and compaction are turned off, because later changes to them may be lost;\n\
                    once the cluster runs, set those again that still hold:\n"
            .to_owned();
    text.extend(lines.iter().map(|line| format!("  {line}\n")));
    text
}
