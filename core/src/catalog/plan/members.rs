//! Plans for adding, removing, replacing and draining nodes.

use std::collections::BTreeSet;

use super::Planner;
use crate::catalog::change::check_name;
use crate::catalog::count::odd_floor;
use crate::catalog::place::Placer;
use crate::catalog::{Check, Duty, Edit, NODE_COUNT_MAX, Refusal};
use crate::fitness::may_lead;
use crate::id::{GroupId, NodeId};
use crate::limits::{ADDRESS_SIZE_MAX, NAME_SIZE_MAX};
use crate::topology::CATALOG;

impl Planner<'_> {
    /// A name or address may be taken over from a member that is down, in order to replace it. The name
    /// comes with its rack, unless another is given.
    pub(super) fn register(
        &mut self,
        node: NodeId,
        name: &str,
        address: &str,
        rack: &str,
    ) -> Result<Edit, Refusal> {
        check_name("node", name, NAME_SIZE_MAX)?;
        check_address(address)?;
        if !rack.is_empty() {
            check_name("rack", rack, NAME_SIZE_MAX)?;
        }
        if self.catalog.members.len() >= NODE_COUNT_MAX {
            let reason = format!("the cluster has {NODE_COUNT_MAX} nodes, which is the limit");
            return Err(Refusal::new(Check::Limit, reason, "remove a node first"));
        }
        let (mut replaces, mut rack) = (Vec::new(), rack);
        for (id, other) in &self.catalog.topology.nodes {
            let (is_down, is_joining) =
                (self.health.down.contains(id), self.catalog.members[id].is_joining);
            if other.name == name && rack.is_empty() {
                rack = self.catalog.rack_of(*id);
            }
            if other.name == name && !is_down {
                let reason = format!("a node named {name} is running at {}", other.address);
                return Err(Refusal::new(Check::Duplicate, reason, "use another name"));
            } else if other.name == name && is_joining {
                replaces.push(*id);
            } else if other.address == address && (is_joining || !is_down) {
                return Err(address_in_use(address, &other.name));
            }
        }
        self.plan.summary = format!("register {name} at {address}");
        Ok(Edit::Register {
            node,
            name: name.into(),
            address: address.into(),
            rack: rack.into(),
            replaces,
        })
    }

    pub(super) fn add(&mut self, names: &[String]) -> Result<Edit, Refusal> {
        let adding = self.find_all(names)?;
        for node in &adding {
            if !self.catalog.members[node].is_joining {
                let reason = format!("{} is already a member", self.catalog.names([node]));
                return Err(Refusal::new(
                    Check::Duplicate,
                    reason,
                    "to move replicas to it, run 'ringwood member balance'",
                ));
            }
            self.check_newcomer(*node, None)?;
        }
        self.require_idle()?;
        self.plan.summary = format!("add {}", self.catalog.names(&adding));
        self.step(format!("make {} a member", self.catalog.names(&adding)));
        self.spread(adding)
    }

    pub(super) fn balance(&mut self) -> Result<Edit, Refusal> {
        self.require_idle()?;
        self.plan.summary = "balance the replicas".into();
        self.spread(Vec::new())
    }

    fn spread(&mut self, adding: Vec<NodeId>) -> Result<Edit, Refusal> {
        let mut placer = Placer::new(self.catalog, self.health, &adding, &[]);
        self.resize_catalog(&mut placer, None)?;
        self.grow_logs(&mut placer);
        placer.balance();
        self.moves(&placer, placer.targets(), adding, Vec::new()).map(Edit::Move)
    }

    /// Takes each log to its wanted count, or else to the highest odd count that is possible.
    pub(super) fn grow_logs(&mut self, placer: &mut Placer<'_>) {
        let (mut grown, mut short, mut blocked) = (Vec::new(), Vec::new(), Vec::new());
        for (group, wanted) in self.catalog.wanted_counts() {
            let current = placer.voters(group).len();
            if current >= wanted || self.require_blocks(&[group]).is_err() {
                continue;
            }
            let count = match placer.resized_within_room(group, wanted, None).len() {
                possible if possible < wanted => odd_floor(possible),
                _ => wanted,
            };
            if count > current && placer.can_move(group) {
                let voters = placer.resized(group, count, None);
                placer.set(group, &voters);
                grown.push(group);
            }
            if wanted > placer.node_count() {
                short.push(group);
            } else if placer.voters(group).len() < wanted {
                blocked.push(group);
            }
        }
        if !grown.is_empty() {
            self.step(format!("raise the number of replicas of {}", self.log_names(grown)));
        }
        let reasons = [
            (short, "until more nodes are added"),
            (
                blocked,
                "because nodes are down or lack disk space; run 'ringwood member balance' once that is fixed",
            ),
        ];
        for (groups, reason) in reasons.into_iter().filter(|(it, _)| !it.is_empty()) {
            let logs = self.log_names(groups);
            self.plan
                .warnings
                .push(format!("{logs} will have fewer replicas than wanted, {reason}"));
        }
    }

    pub(super) fn remove(&mut self, names: &[String]) -> Result<Edit, Refusal> {
        let leaving = self.find_all(names)?;
        self.plan.summary = format!("remove {}", self.catalog.names(&leaving));
        if leaving.iter().all(|node| self.catalog.members[node].is_joining)
            && self.catalog.logs_on(&leaving).is_empty()
        {
            self.step(format!("forget {}, which holds no data", self.catalog.names(&leaving)));
            return Ok(Edit::Unregister { nodes: leaving });
        }
        self.evacuate(leaving, None)
    }

    pub(super) fn replace(&mut self, old_name: &str, new_name: &str) -> Result<Edit, Refusal> {
        let old = self.catalog.find_nodes(old_name)?[0];
        let new = *self.catalog.find_nodes(new_name)?.last().expect("there is at least one");
        if old == new {
            let fix = "if 'ringwood member history' lists this replacement, nothing is left to do; otherwise stop the node, run 'ringwood init --join' on a new directory, and serve that";
            return Err(Refusal::new(
                Check::Invalid,
                format!("no new node has joined as {new_name}"),
                fix,
            ));
        }
        if self.catalog.members[&old].is_joining {
            let fix = "the node that leaves comes first: 'ringwood member replace OLD NEW'";
            return Err(Refusal::new(
                Check::Invalid,
                format!("{old_name} is not a member yet"),
                fix,
            ));
        }
        self.check_newcomer(new, Some(old))?;
        self.plan.summary =
            format!("replace {} with {}", self.catalog.names([&old]), self.catalog.names([&new]));
        self.evacuate(vec![old], Some(new))
    }

    fn evacuate(
        &mut self,
        leaving: Vec<NodeId>,
        successor: Option<NodeId>,
    ) -> Result<Edit, Refusal> {
        self.require_idle()?;
        let adding = Vec::from_iter(successor.filter(|node| self.catalog.members[node].is_joining));
        let mut placer = Placer::new(self.catalog, self.health, &adding, &leaving);
        let mut groups = placer.sorted(self.catalog.logs_on(&leaving));
        groups.retain(|group| *group != CATALOG);
        // A lost log must not keep the others from being repaired.
        let is_repair = leaving.iter().all(|it| self.has_failed(*it));
        let is_lost = |group: &mut GroupId| is_repair && !placer.can_move(*group);
        let lost = Vec::from_iter(groups.extract_if(.., is_lost));
        for group in groups {
            let count = self.catalog.target_of(group).len();
            self.resize(&mut placer, group, count, successor)?;
        }
        self.resize_catalog(&mut placer, successor)?;
        let mut targets = placer.targets();
        lost.iter().for_each(|group| drop(targets.remove(group)));
        let names = self.catalog.names(&leaving);
        let mut moves = self.moves(&placer, targets, adding, leaving)?;
        moves.successor = successor;
        if lost.is_empty() {
            self.step(format!("remove {names} from the cluster"));
        } else if moves.targets.is_empty() {
            return Err(self.lost_logs(&lost));
        } else {
            self.plan.incomplete = Some(self.lost_logs(&lost));
            let (lack, logs) = (self.lack_of(&lost), self.log_names(lost));
            self.plan.summary += &format!(", except for {logs}");
            self.plan.warnings.push(format!(
                "there is no {lack} to move {logs}, so {names} will stay in the cluster; if they are lost for good, run 'ringwood log delete', and then this command again"
            ));
        }
        Ok(Edit::Move(moves))
    }

    pub(super) fn set_address(&mut self, name: &str, address: &str) -> Result<Edit, Refusal> {
        let node = self.catalog.find_node(name)?;
        check_address(address)?;
        let mut others = self.catalog.topology.nodes.iter().filter(|(id, _)| **id != node);
        if let Some((_, other)) = others.find(|(_, other)| other.address == address) {
            return Err(address_in_use(address, &other.name));
        }
        // `health` describes the node at its new address, which may be mistyped.
        if self.health.down.contains(&node) {
            self.catalog.check_stop(&[name.to_owned()], self.health.clone()).map_err(
                |refusal| {
                    let reason =
                        format!("{name} does not answer at {address}, and {}", refusal.reason);
                    Refusal::new(
                        Check::Unreachable,
                        reason,
                        format!("start it there first, with 'ringwood serve --listen {address}'"),
                    )
                },
            )?;
            self.plan.warnings.push(format!(
                "{name} does not answer at {address} yet; start it with --listen {address}"
            ));
        }
        self.plan.summary = format!("move {name} to {address}");
        self.step(format!(
            "tell all nodes and clients to use {address} instead of {}",
            self.catalog.topology.nodes[&node].address
        ));
        Ok(Edit::SetAddress { node, address: address.into() })
    }

    pub(super) fn drain(&mut self, name: &str, is_drained: bool) -> Result<Edit, Refusal> {
        let node = self.catalog.find_node(name)?;
        if !is_drained {
            self.plan.summary = format!("undrain {name}");
            self.step(format!("let {name} lead logs and take new ones again"));
            return Ok(Edit::Drain { node, is_drained });
        }
        let can_lead = |group: GroupId, other: &NodeId| {
            *other != node
                && self.health.is_live(group, *other)
                && may_lead(&self.catalog.topology, *other)
        };
        let mut stuck = self.catalog.logs_on(&[node]);
        stuck.retain(|group| !self.catalog.target_of(*group).iter().any(|it| can_lead(*group, it)));
        if !stuck.is_empty() {
            let reason = format!("no other node could lead {}", self.log_names(stuck));
            return Err(Refusal::new(
                Check::TooFewNodes,
                reason,
                "start or undrain another node, or give the logs more replicas",
            ));
        }
        self.plan.summary = format!("drain {name}");
        self.step(format!("hand the logs that {name} leads to other nodes"));
        self.step("place new logs elsewhere if possible; its replicas stay");
        Ok(Edit::Drain { node, is_drained })
    }

    /// The catalog keeps an odd number of voters, and grows only onto nodes that are up and have room.
    pub(super) fn resize_catalog(
        &self,
        placer: &mut Placer<'_>,
        preferred: Option<NodeId>,
    ) -> Result<(), Refusal> {
        let wanted = placer.catalog_size();
        let possible = placer.resized_within_room(CATALOG, wanted, preferred).len();
        let least = wanted.min(3).min(self.catalog.target_of(CATALOG).len());
        self.resize(placer, CATALOG, odd_floor(possible.max(least)), preferred)
    }

    fn check_newcomer(&self, node: NodeId, replaced: Option<NodeId>) -> Result<(), Refusal> {
        let nodes = &self.catalog.topology.nodes;
        let (name, address) = (&nodes[&node].name, &nodes[&node].address);
        let mut others = nodes.iter().filter(|(id, _)| **id != node && Some(**id) != replaced);
        // A namesake of the replaced node is an earlier replacement that failed.
        let is_namesake = replaced.is_some_and(|old| nodes[&old].name == *name);
        if !is_namesake
            && let Some((_, other)) =
                others.find(|(_, it)| it.name == *name || it.address == *address)
        {
            let reason = format!("{name} has the name or address of member {}", other.name);
            return Err(Refusal::new(
                Check::Duplicate,
                reason,
                format!("run 'ringwood member replace {} {name}'", other.name),
            ));
        }
        if self.health.down.contains(&node) {
            let fix = "start it with 'ringwood serve DIR'; if the address is wrong, use 'ringwood member set-address'";
            return Err(Refusal::new(
                Check::Unreachable,
                format!("{name} is unreachable at {address}"),
                fix,
            ));
        }
        self.health.judge(node, Duty::Vote).map_err(|it| {
            let reason = format!("cannot use {}", self.catalog.explain(node, &it));
            Refusal::new(Check::Unreachable, reason, "repair it first")
        })
    }

    pub(super) fn find_all(&self, names: &[String]) -> Result<Vec<NodeId>, Refusal> {
        let nodes: Result<BTreeSet<NodeId>, Refusal> =
            names.iter().map(|name| self.catalog.find_node(name)).collect();
        Ok(nodes?.into_iter().collect())
    }
}

fn address_in_use(address: &str, owner: &str) -> Refusal {
    Refusal::new(
        Check::Duplicate,
        format!("{address} is the address of {owner}"),
        "use another address",
    )
}

fn check_address(address: &str) -> Result<(), Refusal> {
    let is_valid = address.rsplit_once(':').is_some_and(|(host, port)| {
        !["", "0.0.0.0", "[::]"].contains(&host) && matches!(port.parse::<u16>(), Ok(1..))
    });
    if is_valid
        && address.len() <= ADDRESS_SIZE_MAX
        && address.bytes().all(|byte| byte.is_ascii_graphic())
    {
        return Ok(());
    }
    Err(Refusal::new(
        Check::Invalid,
        format!("other nodes cannot connect to {address:?}"),
        "give the node's own HOST:PORT",
    ))
}
