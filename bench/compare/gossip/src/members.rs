//! Runs foca's members on the benchmark's network.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::num::{NonZeroU32, NonZeroUsize};
use std::rc::Rc;
use std::time::Duration;

use foca::{
    Config, Foca, Identity, Member, NoCustomBroadcast, Notification, PostcardCodec, Runtime, Timer,
};
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::SeedableRng;
use ringwood_bench::gossip::{Members, Plan};
use ringwood_core::gossip::PACKET_SIZE_MAX;
use ringwood_core::gossip::sim::{Datagram, Network, Totals};
use ringwood_core::id::Nanos;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Id {
    number: usize,
    address: SocketAddr,
    /// The node id, directory id, name, rack and version, which Ringwood's members also gossip.
    metadata: Option<Rc<([u8; 16], [String; 3])>>,
}

impl Identity for Id {
    type Addr = usize;

    fn renew(&self) -> Option<Self> {
        None
    }

    fn addr(&self) -> usize {
        self.number
    }

    fn win_addr_conflict(&self, _: &Self) -> bool {
        false
    }
}

/// Performs the effects of the `current` member.
struct Host<N> {
    network: N,
    current: usize,
    /// Added to new timers, so that members do not start in step.
    stagger: Nanos,
    timers: BTreeMap<(Nanos, u64), (usize, Timer<Id>)>,
    timer_count: u64,
    /// For each member, those that have declared it dead.
    seen_dead_by: Vec<BTreeSet<usize>>,
    totals: Totals,
}

impl<N: Network> Runtime<Id> for Host<N> {
    fn notify(&mut self, notification: Notification<'_, Id>) {
        if let Notification::MemberDown(id) = notification {
            self.seen_dead_by[id.number].insert(self.current);
            *self.totals.deaths.entry(id.number).or_default() += 1;
        }
    }

    fn send_to(&mut self, to: Id, data: &[u8]) {
        self.totals.packets += 1;
        self.totals.bytes += data.len() as u64;
        self.network.send(Datagram {
            member: self.current,
            remote: to.address,
            bytes: data.to_vec(),
        });
    }

    fn submit_after(&mut self, timer: Timer<Id>, after: Duration) {
        self.timer_count += 1;
        let at = self
            .network
            .now()
            .after(self.stagger)
            .after(Nanos(after.as_nanos() as u64));
        self.timers
            .insert((at, self.timer_count), (self.current, timer));
    }
}

pub(crate) struct FocaMembers<N> {
    members: Vec<Option<Foca<Id, PostcardCodec, SplitMix64, NoCustomBroadcast>>>,
    host: Host<N>,
}

/// foca's LAN settings, with all times of failure detection scaled to `period`.
fn config(member_count: usize, period: Duration) -> Config {
    let mut config =
        Config::new_lan(NonZeroU32::new(member_count as u32).expect("there are members"));
    let scale = period.div_duration_f64(config.probe_period);
    let spread = config.periodic_gossip.as_mut().map(|it| &mut it.frequency);
    for span in [
        &mut config.probe_period,
        &mut config.probe_rtt,
        &mut config.suspect_to_down_after,
    ]
    .into_iter()
    .chain(spread)
    {
        *span = span.mul_f64(scale);
    }
    config.max_packet_size = NonZeroUsize::new(PACKET_SIZE_MAX).expect("not zero");
    config
}

impl<N: Network> FocaMembers<N> {
    pub(crate) fn joined(network: N, plan: Plan, period: Duration, has_metadata: bool) -> Self {
        let id = |number: usize| Id {
            number,
            address: network.address(number),
            metadata: has_metadata.then(|| {
                Rc::new((
                    [1; 16],
                    [
                        format!("node-{number}"),
                        format!("rack-{}", number % 16),
                        "0.1.0".into(),
                    ],
                ))
            }),
        };
        let ids: Vec<Id> = (0..plan.members).map(id).collect();
        let mut host = Host {
            network,
            current: 0,
            stagger: Nanos(0),
            timers: BTreeMap::new(),
            timer_count: 0,
            seen_dead_by: vec![BTreeSet::new(); plan.members],
            totals: Totals::default(),
        };
        let mut random = SplitMix64::seed_from_u64(plan.seed);
        let start = |id: &Id| {
            let mut foca = Foca::new(
                id.clone(),
                config(plan.members, period),
                SplitMix64::from_rng(&mut random),
                PostcardCodec,
            );
            (host.current, host.stagger) = (
                id.number,
                Nanos((period.as_nanos() as usize * id.number / plan.members) as u64),
            );
            foca.apply_many(ids.iter().cloned().map(Member::alive), false, &mut host)
                .expect("the members are valid");
            Some(foca)
        };
        let members = ids.iter().map(start).collect();
        host.stagger = Nanos(0);
        let mut all = Self { members, host };
        all.run(Nanos(2 * period.as_nanos() as u64));
        all.host.totals = Totals::default();
        all
    }
}

impl<N: Network> Members for FocaMembers<N> {
    fn now(&self) -> Nanos {
        self.host.network.now()
    }

    /// Ignores foca's errors: it returns them for late and unexpected packets, and keeps working.
    fn run(&mut self, span: Nanos) {
        let (end, host) = (self.now().after(span), &mut self.host);
        while host.network.now() < end {
            let due = host
                .timers
                .keys()
                .next()
                .copied()
                .filter(|(at, _)| *at <= end);
            if let Some(datagram) = host.network.receive(due.map_or(end, |(at, _)| at)) {
                host.current = datagram.member;
                if let Some(foca) = &mut self.members[datagram.member] {
                    let _ = foca.handle_data(&datagram.bytes, &mut *host);
                }
            } else if let Some((member, timer)) = due.and_then(|key| host.timers.remove(&key))
                && let Some(foca) = &mut self.members[member]
            {
                host.current = member;
                let _ = foca.handle_timer(timer, &mut *host);
            }
        }
    }

    fn crash(&mut self, member: usize) {
        self.members[member] = None;
    }

    fn count_seeing_dead(&self, member: usize) -> usize {
        self.host.seen_dead_by[member]
            .iter()
            .filter(|it| self.members[**it].is_some())
            .count()
    }

    fn totals(&self) -> &Totals {
        &self.host.totals
    }
}
