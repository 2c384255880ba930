//! Turns a draft into a response.

use std::rc::Rc;

use super::Planner;
use super::draft::{Entry, Stage};
use crate::api::fetch::Target;
use crate::api::fetch::pieces::Pieces;
use crate::api::fetch::session::{Partition, Resolution};
use crate::budget::{Charge, Owner};
use crate::cluster::found::Offsets;
use crate::cluster::racks::Replica;
use crate::cluster::survey::broker_id;
use crate::wire::Code;
use crate::wire::fetch::{self as wire, Bounds};

#[derive(Debug)]
pub(in crate::api::fetch) struct Finished {
    pub(in crate::api::fetch) response: wire::Response,
    /// The records of the partitions that have some, in order.
    pub(in crate::api::fetch) records: Vec<Pieces>,
    /// It covers the records.
    pub(in crate::api::fetch) memory: Charge,
    pub(in crate::api::fetch) was_planned_again: bool,
}

fn bounds(offsets: Offsets) -> Bounds {
    Bounds { start: offsets.first, stable_end: offsets.stable_end, end: offsets.end }
}

impl Planner {
    /// `denial` gives the error for a topic whose grant has been revoked meanwhile.
    pub(in crate::api::fetch) fn finish(
        &mut self,
        mut denial: impl FnMut(&Target) -> Option<Code>,
    ) -> Finished {
        let mut draft = self.draft.take().expect("a response has begun");
        assert_eq!(draft.awaited_count, 0, "each action is answered");
        assert!(!draft.has_released_records(), "a reply starts with all its records");
        let mut response = wire::Response { session_id: self.session.id(), ..Default::default() };
        let mut records = Vec::new();
        let is_full = self.session.listed().is_some();
        let numbers = match self.session.listed() {
            Some(listed) => listed.to_vec(),
            None => draft.entries.iter().map(|entry| entry.number).collect(),
        };
        self.history.is_behind = false;
        let mut denied = None;
        let mut checked_topic = None;
        for number in numbers {
            let partition = &mut self.session[number];
            let topic = Rc::as_ptr(&partition.topic);
            if let Some(target) = partition.target().filter(|_| checked_topic != Some(topic)) {
                denied = denial(target);
                checked_topic = Some(topic);
            }
            let mut entry = draft.position_of(number).map(|position| &mut draft.entries[position]);
            let mut data = describe(partition, entry.as_deref());
            if let Some(code) = denied.filter(|_| partition.target().is_some()) {
                data = wire::Partition { error: Some(code), ..wire::Partition::new(data.index) };
                partition.reset();
                partition.is_resolved = false;
                entry = None;
            }
            if let (Some(_), Some(Resolution::Moved(node, _))) =
                (data.leader, &partition.resolution)
            {
                response.leaders.push(*node);
            }
            let is_plain = data.bounds.is_some() && data.replica.is_none();
            let offsets = entry.as_ref().map_or(partition.offsets, |it| it.last_offsets(partition));
            let reported = offsets.filter(|_| is_plain);
            let has_news = data.size > 0 || !is_plain || partition.reported != reported;
            partition.reported = reported;
            if is_full || has_news {
                response.push(&partition.topic, data);
            }
            self.settle(number, entry.as_deref(), draft.memory.owner());
            if let Some(entry) = entry.filter(|entry| entry.records.len() > 0) {
                records.push(std::mem::take(&mut entry.records));
            }
        }
        draft.memory.set(records.iter().map(Pieces::memory_size).sum());
        Finished { response, records, memory: draft.memory, was_planned_again: draft.is_second }
    }

    /// Prepares a partition for the next response.
    fn settle(&mut self, number: usize, entry: Option<&Entry>, owner: &Owner) {
        let request_count = self.session.request_count();
        let has_records = entry.is_some_and(|entry| entry.records.len() > 0);
        if has_records {
            self.session[number].rank = self.session.next_rank();
        }
        let partition = &mut self.session[number];
        if let Some(entry) = entry {
            let is_cut = entry.stage == Stage::Cut;
            self.history.is_behind |= is_cut;
            let starved_since = partition.starved_since.unwrap_or(request_count);
            partition.starved_since = (is_cut && !has_records).then_some(starved_since);
            // The view's records depend on the user's present rights.
            let is_view = partition.target().is_some_and(|target| target.is_view);
            let mut pages = partition.pages.iter();
            let count = pages.position(|page| is_view || !page.charge(&self.pages, owner));
            partition.pages.truncate(count.unwrap_or(usize::MAX));
        }
        partition.is_resolved &= partition.watch.is_some();
        let is_at_end = entry.is_none_or(|entry| entry.stage == Stage::AtEnd);
        let is_quiet = is_at_end && !has_records && partition.is_resolved;
        if is_quiet {
            assert!(partition.pages.is_empty(), "only an active partition has pages");
            assert_eq!(partition.unread_count(), 0, "only an active partition has records");
        } else {
            self.session.activate(number);
        }
    }
}

/// What the consumer is told about a partition. Without an entry, the partition is quiet.
fn describe(partition: &Partition, entry: Option<&Entry>) -> wire::Partition {
    let mut data = wire::Partition::new(partition.index);
    let Some(entry) = entry else {
        assert!(partition.watch.is_some(), "a quiet partition is watched");
        data.bounds = partition.offsets.map(bounds);
        return data;
    };
    data.size = entry.records.len();
    data.aborted = entry.aborted.keys().copied().collect();
    data.error = entry.error;
    data.divergence = entry.divergence;
    if let (Some(_), Some(Resolution::Moved(node, epoch))) = (entry.error, &partition.resolution) {
        data.leader = Some((broker_id(*node).0, *epoch));
    }
    if data.error.is_some() || data.divergence.is_some() {
        return data;
    }
    // Consumers take their lag from a successful reply, so a partition whose end is unknown must retry.
    match entry.last_offsets(partition) {
        Some(offsets) => data.bounds = Some(bounds(offsets)),
        None => data.error = Some(Code::NotLeaderOrFollower),
    }
    if let Some(Replica::Other(node)) = partition.target().map(|target| target.replica)
        && entry.is_checked
    {
        data.replica = Some(broker_id(node).0);
    }
    data
}
