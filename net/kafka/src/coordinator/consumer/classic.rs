//! Lets a running group change its protocol.
//!
//! A group has the `consumer` protocol from when the first such member joins until only classic
//! members remain. Meanwhile, each classic member sees a group that it does not lead, with rebalances
//! of its own: its generation is its epoch, and its JoinGroup says what it owns.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use bytes::Bytes;

use super::member::Details;
use super::{Consumer, Consumers, Topics};
use crate::coordinator::classic::member::{Joined, Member, Profile, Synced};
use crate::coordinator::classic::membership::{
    CONSUMER, Join, MEMBER_COUNT_MAX, Membership, State,
};
use crate::wire::consumer::{Named, Part, decode_assignment, encode_assignment, subscription};
use crate::wire::group::{Caller, Identity, Protocol, SyncRequest};
use crate::wire::{Code, Error};

/// Their members need no data with their assignments, although librdkafka sends some.
const PLAIN_STRATEGIES: [&str; 4] = ["range", "roundrobin", "sticky", "cooperative-sticky"];

/// Also returns the partitions that the member kept when it joined. Those of its strategies agree.
fn details_of(profile: &Profile) -> Option<(Details, Named)> {
    let (names, kept) = subscription(&profile.protocols.first()?.metadata)?;
    let protocols = profile.protocols.iter();
    let details = Details {
        instance: profile.instance.clone(),
        client: profile.client.clone(),
        host: profile.host.clone(),
        session_timeout: profile.session_timeout,
        rebalance_timeout: profile.rebalance_timeout,
        names,
        protocols: protocols.map(|it| (it.name.clone(), it.metadata.to_vec())).collect(),
        ..Details::default()
    };
    Some((details, kept))
}

impl Membership {
    /// Runs a change if the group has the `consumer` protocol.
    pub(in crate::coordinator) fn as_consumers<T>(
        &mut self,
        now: Instant,
        change: impl FnOnce(&mut Consumers) -> T,
    ) -> Option<T> {
        let group = self.consumers.as_mut()?;
        let result = change(group);
        self.follow_consumers();
        let is_classic = |it: &mut Box<Consumers>| {
            !it.members.is_empty() && it.members.values().all(|it| it.details.is_classic())
        };
        if let Some(group) = self.consumers.take_if(is_classic) {
            self.downgrade(&group, now);
        }
        Some(result)
    }

    /// Sets the fields that both protocols use.
    pub(super) fn follow_consumers(&mut self) {
        if let Some(group) = &self.consumers {
            self.generation = group.epoch;
            self.state = match group.members.is_empty() {
                true => State::Empty,
                false => State::Stable,
            };
        }
    }

    /// Changes the group to the `consumer` protocol, in any phase of a rebalance.
    pub(super) fn upgrade(&mut self, topics: &Topics) -> Result<(), Error> {
        if self.consumers.is_some() {
            return Ok(());
        }
        let group = self.to_consumers(topics).ok_or_else(|| {
            let cause = "the group has classic members that are not consumers, or that use a custom \
                         assignor; stop them before you change its protocol";
            Error::new(Code::GroupIdNotFound, cause)
        })?;
        for member in self.members.values_mut() {
            member.interrupt(Code::RebalanceInProgress);
        }
        *self = Self {
            protocol_type: CONSUMER.into(),
            pending: std::mem::take(&mut self.pending),
            consumers: Some(Box::new(group)),
            needs_saving: true,
            ..Self::default()
        };
        Ok(())
    }

    fn to_consumers(&self, topics: &Topics) -> Option<Consumers> {
        (self.members.is_empty() || self.protocol_type == CONSUMER).then_some(())?;
        let mut group = Consumers { epoch: self.generation.max(1), ..Consumers::default() };
        let mut claims = Vec::new();
        for (id, member) in &self.members {
            let (details, kept) = details_of(&member.profile)?;
            let (assigned, has_data) = decode_assignment(&member.assignment)?;
            (!has_data || PLAIN_STRATEGIES.contains(&&*self.protocol)).then_some(())?;
            let names = assigned.iter().chain(&kept).map(|it| &it.0);
            group.topics.extend(names.filter_map(|it| Some((it.clone(), topics.get(it)?))));
            let epoch = member.generation.unwrap_or(self.generation);
            let (assigned, kept) = (group.parts_of(&assigned), group.parts_of(&kept));
            let assigned =
                Vec::from_iter(assigned.into_iter().filter(|it| group.owned.insert(*it)));
            group.admit(id, None);
            group.describe(id, details);
            let member = group.member(id);
            (member.epoch, member.horizon) = (epoch, self.horizon);
            member.assigned = assigned.iter().map(|it| (*it, epoch)).collect();
            member.target = BTreeSet::from_iter(assigned);
            claims.push((id, kept, epoch));
        }
        // A cooperative member may still read what the last rebalance has taken from it.
        for (id, kept, epoch) in claims {
            let kept = kept.into_iter().filter(|it| group.owned.insert(*it));
            let revoking = kept.map(|it| (it, epoch)).collect();
            group.member(id).revoking = revoking;
            group.revoke_unsubscribed(id);
        }
        Some(group)
    }

    /// The members keep their generations until they have joined the rebalance that this starts.
    fn downgrade(&mut self, group: &Consumers, now: Instant) {
        let name = group.namer();
        for (id, it) in &group.members {
            let mut member = Member::new(it.profile());
            member.assignment = encode_assignment(&name(&mut it.owned()));
            member.generation = Some(it.epoch);
            self.members.insert(id.clone(), Box::new(member));
            self.leader.clone_from(id);
        }
        self.horizon = group.members.values().filter_map(|it| it.horizon).min();
        (self.protocol, self.needs_saving) = (self.elect_protocol(), true);
        self.rebalance(now);
    }
}

impl Consumer {
    pub(in crate::coordinator) fn profile(&self) -> Profile {
        let it = &self.details;
        let protocols = it.protocols.iter().map(|(name, metadata)| Protocol {
            name: name.clone(),
            metadata: Bytes::copy_from_slice(metadata),
        });
        Profile {
            instance: it.instance.clone(),
            client: it.client.clone(),
            host: it.host.clone(),
            protocols: protocols.collect(),
            session_timeout: it.session_timeout,
            rebalance_timeout: it.rebalance_timeout,
        }
    }

    fn offers(&self, protocol: &str) -> bool {
        self.details.protocols.iter().any(|it| it.0 == protocol)
    }
}

impl Consumers {
    fn parts_of(&self, named: &Named) -> BTreeSet<Part> {
        let topics = named.iter();
        let topics = topics.filter_map(|(name, indexes)| Some((self.topics.get(name)?, indexes)));
        let parts = topics.flat_map(|(topic, indexes)| {
            let indexes = indexes.iter().filter(|it| (0..topic.count).contains(*it));
            indexes.map(|index| (topic.id, *index))
        });
        parts.collect()
    }

    /// `pending` has the ids that were handed out to new members.
    pub(in crate::coordinator) fn join_classic(
        &mut self,
        join: &Join,
        pending: &mut BTreeMap<String, Instant>,
        now: Instant,
    ) -> Result<Joined, Code> {
        let (id, instance) = (&join.member, join.profile.instance.as_deref());
        let replaced = instance.and_then(|it| self.id_of_instance(it)).cloned();
        // They must have a strategy in common when the group becomes classic again.
        let others = || {
            let all = self.members.iter();
            all.filter(|it| it.1.details.is_classic() && it.0 != replaced.as_ref().unwrap_or(id))
        };
        let mut protocols = join.profile.protocols.iter().map(|it| &it.name);
        let protocol = protocols.find(|name| others().all(|(_, it)| it.offers(name)));
        let parsed = details_of(&join.profile).filter(|_| join.protocol_type == CONSUMER);
        let (protocol, (mut details, kept)) =
            protocol.zip(parsed).ok_or(Code::InconsistentGroupProtocol)?;
        if !join.is_new && (instance.is_some() || pending.remove(id).is_none()) {
            details.instance.clone_from(&self.classic(id, instance)?.details.instance);
        } else if replaced.is_none() && self.members.len() + pending.len() >= MEMBER_COUNT_MAX {
            return Err(Code::GroupMaxSizeReached);
        } else if join.is_new && join.confirms_id && instance.is_none() {
            pending.insert(id.clone(), now + details.session_timeout);
            return Err(Code::MemberIdRequired);
        } else {
            self.admit(id, replaced.as_deref());
        }
        self.describe(id, details);
        self.revoke_unsubscribed(id);
        self.update_targets(now);
        let before = self.members[id].epoch;
        self.reconcile(id, Some(&self.parts_of(&kept)));
        if self.members[id].epoch == before {
            self.advance(id);
        }
        let member = self.member(id);
        (member.confirmed, member.must_rejoin) = (member.epoch, false);
        member.session.hear(now);
        Ok(Joined {
            generation: member.epoch,
            protocol: protocol.clone(),
            leader: String::new(),
            members: Vec::new(),
            skips_assignment: false,
        })
    }

    fn classic(&self, id: &str, instance: Option<&str>) -> Result<&Consumer, Code> {
        let member = Some(self.identify(id, instance)?);
        member.filter(|it| it.details.is_classic()).ok_or(Code::UnknownMemberId)
    }

    fn hear_classic(&mut self, caller: &Caller, now: Instant) -> Result<(), Code> {
        let member = self.classic(&caller.member, caller.instance.as_deref())?;
        if caller.generation != member.epoch {
            return Err(Code::IllegalGeneration);
        }
        self.member(&caller.member).session.hear(now);
        Ok(())
    }

    pub(in crate::coordinator) fn sync_classic(
        &mut self,
        sync: &SyncRequest,
        now: Instant,
    ) -> Result<Synced, Code> {
        self.hear_classic(&sync.caller, now)?;
        let member = &self.members[&sync.caller.member];
        let protocol = sync.protocol.as_ref().unwrap_or(&member.details.protocols[0].0);
        if !member.offers(protocol) || sync.protocol_type.iter().any(|it| it != CONSUMER) {
            return Err(Code::InconsistentGroupProtocol);
        }
        Ok(Synced {
            protocol_type: CONSUMER.into(),
            protocol: protocol.clone(),
            assignment: encode_assignment(&self.namer()(&mut member.assigned.keys())),
        })
    }

    /// Tells a member to join again if it has partitions to give up, or can gain some.
    pub(in crate::coordinator) fn heartbeat_classic(
        &mut self,
        caller: &Caller,
        now: Instant,
    ) -> Result<(), Code> {
        self.hear_classic(caller, now)?;
        let member = &self.members[&caller.member];
        let must_rejoin = !member.revoking.is_empty()
            || member.assigned.keys().any(|it| !member.target.contains(it))
            || !member.target.is_subset(&self.owned);
        let member = self.member(&caller.member);
        member.must_rejoin |= must_rejoin;
        match member.must_rejoin {
            true => Err(Code::RebalanceInProgress),
            false => Ok(()),
        }
    }

    /// Tools also remove members of the `consumer` protocol in this way.
    pub(in crate::coordinator) fn leave_classic(
        &mut self,
        leaving: &[Identity],
    ) -> Vec<Result<(), Code>> {
        let instances = self.members.iter();
        let ids_by_instance: BTreeMap<String, String> = instances
            .filter_map(|(id, it)| Some((it.details.instance.clone()?, id.clone())))
            .collect();
        let results = leaving.iter().map(|it| {
            let id = it.resolve(&ids_by_instance)?;
            self.identify(id, None)?;
            self.remove(id);
            Ok(())
        });
        results.collect()
    }
}
