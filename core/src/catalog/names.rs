//! Which new logs a cluster has room for, and which names they may have.

use std::collections::BTreeSet;

use super::access::{KAFKA_GROUPS_LOG, KAFKA_LEASE_PREFIX};
use super::change::check_name;
use super::{Catalog, Check, Refusal};
use crate::limits::{
    GROUP_COUNT_MAX, LOG_LIST_ENTRY_SIZE, LOG_LIST_SIZE_MAX, LOG_NAME_SIZE_MAX, NAME_SIZE_MAX,
};
use crate::topology::main_name;

impl Catalog {
    /// It runs when a creation is planned, and again when it is applied.
    pub(super) fn check_new_names(&self, names: &[&str], kept: &[String]) -> Result<(), Refusal> {
        let existing: BTreeSet<&str> =
            self.user_and_kept_logs().map(|(_, log)| log.name.as_str()).collect();
        let mut listed = BTreeSet::new();
        for &name in names {
            check_name("log", name, LOG_NAME_SIZE_MAX)?;
            if name.len() > NAME_SIZE_MAX {
                self.require_level_2(&format!("log names of more than {NAME_SIZE_MAX} bytes"))?;
            }
            if existing.contains(name) {
                let reason = format!("log {name} already exists");
                let fix = "use another name, or delete that log first";
                return Err(Refusal::new(Check::Duplicate, reason, fix));
            }
            if !listed.insert(name) {
                let reason = format!("log {name} is listed twice");
                return Err(Refusal::new(Check::Duplicate, reason, "name each log once"));
            }
        }
        listed.extend(existing);
        listed.extend(kept.iter().map(String::as_str));
        self.check_room(listed, names.len() + kept.len())
    }

    /// `all` has the names of the existing logs and of the `new_count` new ones.
    fn check_room(&self, mut all: BTreeSet<&str>, new_count: usize) -> Result<(), Refusal> {
        // A Kafka listener creates its log for the first consumer group, which may come late.
        let has_listener = self.reserves_for_listeners()
            && self.leases.with_prefix(KAFKA_LEASE_PREFIX).next().is_some();
        let reserved = match has_listener && all.insert(KAFKA_GROUPS_LOG) {
            true => ", counting the one reserved for Kafka's consumer groups",
            false => "",
        };
        let twice = match all.iter().any(|it| main_name(it).is_some()) {
            true => ", counting compacted logs twice",
            false => "",
        };
        let count = all.len();
        let size: usize = all.iter().map(|it| it.len() + LOG_LIST_ENTRY_SIZE).sum();
        let last_group = self.topology.next_group.0.checked_add(new_count as u32);
        if count > GROUP_COUNT_MAX || last_group.is_none() {
            let reason = format!(
                "the cluster would have {count} logs{reserved}{twice}, and the limit is {GROUP_COUNT_MAX}"
            );
            let fix = "delete logs that are not needed";
            return Err(Refusal::new(Check::Limit, reason, fix));
        }
        if size > LOG_LIST_SIZE_MAX {
            let reason = format!(
                "the list of all log names would have {size} bytes, and the limit is {LOG_LIST_SIZE_MAX}"
            );
            let fix = "use shorter names, or delete logs that are not needed";
            return Err(Refusal::new(Check::Limit, reason, fix));
        }
        Ok(())
    }
}
