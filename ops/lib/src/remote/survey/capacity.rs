//! Capacity warnings of `status`: nearly full disks, logs below their replica count or exposed
//! to the loss of a rack, and certificates that expire soon.
//!
//! None makes a cluster unhealthy, because everything in it still works.

use std::collections::BTreeMap;

use ringwood_core::catalog::{Expiries, Racks};
use ringwood_core::topology::CATALOG_NAME;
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
    /// The logs that the loss of one rack would stop.
    logs_at_rack_risk: Vec<ExposedLog>,
    certificates: Vec<Certificate>,
    #[serde(skip_serializing_if = "Option::is_none")]
    archive_waiting_bytes: Option<Wide>,
}

#[derive(Debug, Serialize)]
struct ExposedLog {
    name: String,
    racks: Vec<String>,
}

#[derive(Debug, Serialize)]
struct NodeDisk {
    node: String,
    available_bytes: Wide,
    size_bytes: Wide,
    nearly_full: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    set_aside_bytes: Option<Wide>,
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
            capacity.warnings.extend_from_slice(&overview.warnings);
            capacity.warnings.extend_from_slice(&overview.healing);
            capacity.add_disks(overview);
            capacity.add_logs(overview);
            capacity.add_racks(overview);
            if let Some((end, bytes @ 1..)) = Self::archive_waiting(overview) {
                capacity.archive_waiting_bytes = Some(Wide(bytes));
                capacity.warnings.push(format!(
                    "the deletion of {} in the archive waits until {end} at the latest, in case this cluster is a copy; if it is not, 'ringwood cluster set --take-over-archive' ends the wait",
                    show_size(bytes)
                ));
            }
        }
        capacity
    }

    /// The end of the archive's grace period, and the bytes that wait for it.
    pub fn archive_waiting(overview: &Overview) -> Option<(String, u64)> {
        let (end, bytes) = overview.archive_waiting?;
        let millis = i64::try_from(end.saturating_mul(1000)).unwrap_or(i64::MAX);
        Some((crate::cli::time::show(millis), bytes))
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
            if disk.set_aside > 0 {
                self.warnings.push(format!(
                    "{} keeps {} that a recovery or a repair has set aside; once you do not need it, delete the entries of 'set-aside' in its data directory",
                    member.name,
                    show_size(disk.set_aside)
                ));
            }
            self.disks.push(NodeDisk {
                set_aside_bytes: (disk.set_aside > 0).then_some(Wide(disk.set_aside)),
                node: member.name.clone(),
                available_bytes: Wide(disk.available),
                size_bytes: Wide(disk.size),
                nearly_full: disk.is_nearly_full(),
            });
        }
    }

    fn add_racks(&mut self, overview: &Overview) {
        let members = || overview.members.iter().filter(|it| it.state != MemberState::Joining);
        let racks = Racks::new(members().map(|it| (it.id, it.rack.as_deref().unwrap_or(""))));
        let catalog = Vec::from_iter(members().filter(|it| it.holds_catalog).map(|it| it.id));
        let is_moving = overview.operations.iter().any(|it| it.state == OperationState::Running);
        let logs = overview.logs.iter();
        let logs = logs.map(|it| (it.name.as_str(), &it.voters, it.is_assigned));
        let mut alike: BTreeMap<(&str, Vec<&str>), Vec<&str>> = BTreeMap::new();
        for (name, voters, is_assigned) in [(CATALOG_NAME, &catalog, false)].into_iter().chain(logs)
        {
            let fatal = racks.fatal_to(voters);
            // The catalog shrinks to three voters if that helps.
            let count = voters.len().min(if name == CATALOG_NAME { 3 } else { usize::MAX });
            let fix = match () {
                () if fatal.is_empty() => continue,
                () if !racks.can_spread(count) => {
                    "to survive that, a log needs 3 or 5 replicas, and enough nodes in three racks"
                }
                () if is_assigned => "reassign the replicas, which were placed by hand",
                () if is_moving => "see 'ringwood op watch'",
                () => "run 'ringwood member balance'",
            };
            self.logs_at_rack_risk.push(ExposedLog {
                name: name.to_owned(),
                racks: fatal.iter().map(ToString::to_string).collect(),
            });
            alike.entry((fix, fatal)).or_default().push(name);
        }
        for ((fix, racks), names) in alike {
            let (racks, names) = (racks.join(" or "), listed(&names));
            self.warnings.push(format!("the loss of rack {racks} would stop {names}; {fix}"));
        }
    }

    fn add_logs(&mut self, overview: &Overview) {
        let members = overview.members.iter();
        let member_count = members.filter(|it| it.state != MemberState::Joining).count();
        let catalog_count = overview.members.iter().filter(|it| it.holds_catalog).count();
        let is_idle = overview.operations.iter().all(|it| it.state != OperationState::Running);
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
            let names = listed(&Vec::from_iter(logs.iter().map(|it| it.name.as_str())));
            let subject = format!("{names} {}", if logs.len() == 1 { "has" } else { "have" });
            let fix = match wanted.saturating_sub(member_count) {
                _ if is_moving => "see 'ringwood op watch'".into(),
                0 => "run 'ringwood member balance'".into(),
                1 => "add a node with 'ringwood member add'".into(),
                count => format!("add {count} nodes with 'ringwood member add'"),
            };
            self.warnings.push(format!("{subject} {replicas} of {wanted} replicas; {fix}"));
        }
    }
}

/// The first few names, and how many more there are.
fn listed(names: &[&str]) -> String {
    match names.split_at_checked(NAME_COUNT_MAX) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}
