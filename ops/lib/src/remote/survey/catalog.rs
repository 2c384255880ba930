//! Adds the catalog's view to a survey: member states, disks, replica placement, sizes and the running operation.

use std::collections::HashMap;

use ringwood_core::id::NodeId;
use ringwood_net::client::ReplicaState;
use ringwood_net::client::admin::{OperationState, Overview};

use super::{Replica, Role, Survey};
use crate::cli::output::Wide;

impl Survey {
    pub(crate) fn add_catalog(&mut self, overview: &Overview) {
        let members: HashMap<_, _> = overview.members.iter().map(|it| (it.id.0, it)).collect();
        for node in &mut self.nodes {
            let member = members.get(&node.id.0);
            node.state = member.map(|it| it.state);
            node.unfit = member.map(|it| it.unfit.clone()).unwrap_or_default();
            let disk = member.and_then(|it| it.disk).filter(|_| node.reachable);
            node.disk_available_bytes = disk.map(|it| Wide(it.available));
            node.disk_size_bytes = disk.map(|it| Wide(it.size));
        }
        let names: HashMap<_, _> =
            self.nodes.iter().zip(0..).map(|(it, at)| (NodeId(it.id.0), (at, &it.name))).collect();
        let placed: HashMap<_, _> = overview.logs.iter().map(|it| (it.group.0, it)).collect();
        for log in &mut self.logs {
            let Some(placed) = placed.get(&log.group) else {
                continue;
            };
            let holders = placed
                .voters
                .iter()
                .map(|id| (id, Role::Voter))
                .chain(placed.learners.iter().map(|id| (id, Role::Learner)));
            let mut holders: Vec<_> =
                holders.filter_map(|(id, role)| Some((names.get(id)?, role))).collect();
            holders.sort_unstable();
            let mut reported = std::mem::take(&mut log.replicas);
            for ((_, name), role) in holders {
                let absent = || Replica {
                    node: (*name).clone(),
                    role,
                    state: ReplicaState::Absent,
                    durable: None,
                    lag_bytes: None,
                    retention: None,
                };
                let replica =
                    reported.extract_if(.., |it| it.node == **name).next().unwrap_or_else(absent);
                log.replicas.push(Replica { role, ..replica });
            }
            log.shard = placed.shard;
            log.size_bytes = placed.size.map(Wide);
            log.retention = placed.retention.map(Into::into).or(log.retention);
        }
        self.operation =
            overview.operations.iter().find(|it| it.state == OperationState::Running).cloned();
        self.reasons = self.problems();
        self.reasons.extend(overview.problem.clone());
        self.healthy = self.reasons.is_empty();
    }
}
