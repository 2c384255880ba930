//! Capacity warnings of `status`: nearly full disks, logs below their replica count, and
//! certificates that expire soon.
//!
//! None makes a cluster unhealthy, because everything in it still works.

use std::collections::BTreeMap;

use ringwood_core::catalog::Expiries;
use ringwood_net::client::admin::{LogView, MemberState, OperationState, Overview};
use serde::Serialize;

use super::certificates::{self, Certificate};
use crate::cli::output::Wide;
use crate::cli::units::show_size;

/// The most log names in one warning.
const NAME_COUNT_MAX: usize = 5;

/// Flattened into the document of `status -o json`.
#[derive(Debug, Default, Serialize)]
pub struct Capacity {
    pub warnings: Vec<String>,
    /// Only nodes that have reported their disk usage.
    disks: Vec<NodeDisk>,
    logs_below_count: Vec<ShortLog>,
    certificates: Vec<Certificate>,
}

#[derive(Debug, Serialize)]
struct NodeDisk {
    node: String,
    available_bytes: Wide,
    size_bytes: Wide,
    nearly_full: bool,
}

#[derive(Debug, Serialize)]
struct ShortLog {
    name: String,
    replicas: usize,
    wanted_replicas: usize,
}

impl Capacity {
    pub fn of(overview: &Overview) -> Self {
        Self::with_client(Some(overview), None)
    }

    /// Also covers the client's own certificate.
    pub fn with_client(overview: Option<&Overview>, own: Option<Expiries>) -> Self {
        let certificates = certificates::certificates(overview, own);
        let mut capacity = Self {
            warnings: certificates::warnings(&certificates),
            certificates,
            ..Self::default()
        };
        if let Some(overview) = overview {
            capacity.add_disks(overview);
            capacity.add_logs(overview);
        }
        capacity
    }

    pub fn certificates_line(&self) -> Option<String> {
        certificates::summary(&self.certificates)
    }

    fn add_disks(&mut self, overview: &Overview) {
        for member in &overview.members {
            let Some(disk) = member.disk else { continue };
            if disk.is_nearly_full() {
                self.warnings.push(format!(
                    "the disk of {} has only {} of {} free; add space, or trim or delete logs",
                    member.name,
                    show_size(disk.available),
                    show_size(disk.size)
                ));
            }
            self.disks.push(NodeDisk {
                node: member.name.clone(),
                available_bytes: Wide(disk.available),
                size_bytes: Wide(disk.size),
                nearly_full: disk.is_nearly_full(),
            });
        }
    }

    fn add_logs(&mut self, overview: &Overview) {
        let members = overview.members.iter();
        let member_count = members
            .filter(|it| it.state != MemberState::Joining)
            .count();
        let catalog_count = overview
            .members
            .iter()
            .filter(|it| it.holds_catalog)
            .count();
        let is_idle = (overview.operations.iter()).all(|it| it.state != OperationState::Running);
        if (1..3).contains(&catalog_count) && member_count >= 3 && is_idle {
            self.warnings.push(format!(
                "the catalog has {catalog_count} of 3 replicas; run 'ringwood member balance'"
            ));
        }
        let mut alike: BTreeMap<(usize, usize, bool), Vec<&LogView>> = BTreeMap::new();
        for log in &overview.logs {
            let replicas = log.voters.len();
            if let Some(wanted) = log.wanted_replicas.filter(|it| *it > replicas) {
                let key = (replicas, wanted, !log.learners.is_empty());
                alike.entry(key).or_default().push(log);
                self.logs_below_count.push(ShortLog {
                    name: log.name.clone(),
                    replicas,
                    wanted_replicas: wanted,
                });
            }
        }
        for ((replicas, wanted, is_moving), logs) in alike {
            let first = logs.iter().take(NAME_COUNT_MAX).map(|it| it.name.as_str());
            let names = first.collect::<Vec<_>>().join(", ");
            let subject = match logs.len() {
                1 => format!("{names} has"),
                ..=NAME_COUNT_MAX => format!("{names} have"),
                count => format!("{names} and {} more have", count - NAME_COUNT_MAX),
            };
            let fix = match wanted.saturating_sub(member_count) {
                _ if is_moving => "see 'ringwood op watch'".into(),
                0 => "run 'ringwood member balance'".into(),
                1 => "add a node with 'ringwood member add'".into(),
                count => format!("add {count} nodes with 'ringwood member add'"),
            };
            self.warnings
                .push(format!("{subject} {replicas} of {wanted} replicas; {fix}"));
        }
    }
}
