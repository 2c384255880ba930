//! Moves each group to the voters that the topology asks for.
//!
//! The leader derives every step from its configuration and the target, so a change continues after
//! a failover and follows a target that changes. Each block records the target's epoch, which keeps
//! a leader with an older topology from undoing the change.

use std::sync::Arc;

use super::wire::decode_member_report;
use super::{Group, RaftEvent, Replicas};
use crate::fitness::may_lead;
use crate::frame::extension::MemberReport;
use crate::id::{GroupId, Index, NodeId};
use crate::log::Entry;
use crate::log::producers::Producers;
use crate::log::state::log_state::{Change, Members};
use crate::raft::{BlockId, ChangeRefusal, Configuration, ConfigurationEntry};
use crate::shard::common::Slot;
use crate::topology::{CATALOG, Log, Settled};

impl Members {
    fn entry(&self) -> ConfigurationEntry {
        ConfigurationEntry {
            block: BlockId { index: self.index, term: self.term },
            configuration: self.configuration.clone(),
        }
    }
}

impl Producers {
    pub(crate) fn configurations_after(&self, index: Index) -> Vec<ConfigurationEntry> {
        if self.state().members.as_ref().is_none_or(|it| it.index <= index) {
            return Vec::new();
        }
        self.members().filter(|it| it.index > index).map(Members::entry).collect()
    }
}

/// The configuration at `index`, which is not below the base of `producers`.
pub(crate) fn configuration_of(
    log: &Log,
    producers: &Producers,
    index: Index,
) -> ConfigurationEntry {
    let founders =
        || Configuration::new(&log.founders, &[], &[]).expect("the founders are valid voters");
    let members = producers.members().take_while(|it| it.index <= index).last();
    members.map_or_else(|| ConfigurationEntry::founding(founders()), Members::entry)
}

impl Group {
    /// Plans the next step toward the target. New voters become learners first.
    fn plan_members(&self) -> Result<Configuration, ChangeRefusal> {
        let (current, target) = (self.raft().configuration(), &self.log().voters);
        let new: Vec<NodeId> =
            target.iter().copied().filter(|node| !current.is_voter(*node)).collect();
        match current.learners().eq(new.iter().copied()) {
            true => self.raft().plan_change(target, &[]),
            false => self.raft().plan_change(current.voters(), &new),
        }
    }
}

impl Replicas<'_> {
    /// Takes the next step of a change, if it is possible now.
    pub(crate) fn advance_members(&mut self, slot: Slot) {
        if self.replicas.groups[slot].must_force() {
            return self.force_members(slot);
        }
        let (now, mut next) = (self.cx.now, None);
        self.notify_raft(slot, |raft, out| next = raft.advance_change(now, out));
        let group = &mut self.replicas.groups[slot];
        let epoch = group.producers().state().epoch();
        if next.is_none() && epoch <= group.log().epoch {
            match group.plan_members() {
                Ok(configuration) => next = Some(configuration),
                Err(ChangeRefusal::Unchanged) if epoch < group.log().epoch => {
                    next = Some(group.raft().configuration().clone())
                }
                Err(ChangeRefusal::Unchanged) => {
                    group.on_settled(epoch);
                    let BlockId { index, term } = group.raft().configuration_block();
                    // If the block has left the tail, 0 makes consumers read too much, not too little.
                    let block = group.tail().base_at(index).filter(|_| group.log().is_forced);
                    let offset = block.map_or(0, |it| it.next_offset.0);
                    let settled = Settled { epoch, index, term, offset };
                    self.emit(slot, RaftEvent::Settled(settled));
                }
                // The next turn tries again.
                Err(_) => {}
            }
        }
        if let Some((entry, next)) = next.and_then(|next| self.put_members(slot, next)) {
            self.notify_raft(slot, |raft, out| {
                _ = raft.propose_configuration(entry, next.configuration, out)
            });
            self.replicas.groups.apply_tuning(slot);
        }
    }

    fn put_members(
        &mut self,
        slot: Slot,
        configuration: Configuration,
    ) -> Option<(Entry, ConfigurationEntry)> {
        let group = &self.replicas.groups[slot];
        let members = Members {
            index: group.raft().last().next(),
            term: group.raft().term(),
            epoch: group.log().epoch.max(group.producers().state().epoch()),
            configuration,
        };
        let configuration = members.entry();
        Some((self.put_change(slot, Change::Members(Arc::new(members)))?, configuration))
    }

    /// Makes this node the only voter. Its log ends at its first gap, if it has one.
    fn force_members(&mut self, slot: Slot) {
        // The catalog settles only after the recovered node has asked its peers for another recovery.
        let catalog = self.cx.topology.logs.get(&CATALOG);
        if catalog.is_some_and(|it| it.is_forced) && self.replicas.groups[slot].id() != CATALOG {
            return;
        }
        let (now, term) = (self.cx.now, self.replicas.groups[slot].raft().term());
        self.with_raft(slot, |raft, out| raft.force_term(now, out));
        let alone = Configuration::new(&[self.cx.config.me], &[], &[]).expect("one voter is valid");
        if self.replicas.groups[slot].raft().term() > term
            && let Some((entry, alone)) = self.put_members(slot, alone)
        {
            self.notify_raft(slot, |raft, _| raft.force_configuration(entry, alone));
            let group = &self.replicas.groups[slot];
            self.cx.notice(format!(
                "log {}: this node is now the only voter, and continues at offset {}",
                group.name(),
                group.tail().next_offset()
            ));
        }
    }

    /// Starts the first election of a new log.
    pub(crate) fn nominate(&mut self, slot: Slot) {
        let group = &self.replicas.groups[slot];
        let mut willing = group.log().founders.clone();
        willing.retain(|node| may_lead(&self.cx.topology, *node));
        // Fibonacci hashing spreads evenly even if placement gives these nodes every third log.
        let fraction = u64::from(group.id().0.wrapping_mul(0x9e37_79b9));
        let drawn = willing.get(((fraction * willing.len() as u64) >> 32) as usize);
        let preferred = group.log().assigned.iter().find(|it| willing.contains(it));
        if let Some(&first) = preferred.or(drawn) {
            self.notify_raft(slot, |raft, out| raft.nominate(first, out));
        }
    }

    pub(crate) fn on_member_report(&mut self, from: NodeId, body: &MemberReport) {
        let Some(slot) = self.replicas.active_slot(GroupId(body.report.group)) else {
            return;
        };
        let Some((report, configurations)) = decode_member_report(body) else {
            self.cx.peer_fault_count += 1;
            return;
        };
        let now = self.cx.now;
        self.with_raft(slot, |raft, out| {
            raft.step_report(now, from, report, configurations, out);
        });
    }
}
