//! Producers compete for one lease, and append with the token they last held, even after losing it.
//!
//! The lease state machine and its clocks are the real ones. The catalog is modelled as a list of
//! commands that are delayed, reordered and lost on their way.

use std::collections::BTreeMap;

use crate::id::Nanos;
use crate::lease::{Answer, Command, DRIFT_PERCENT_MAX, Expiries, Leases, Owner, Tenure};
use crate::sim::rng::Rng;

const NAME: &str = "writer";
const TTL_MS: u64 = 100;
const STEP: Nanos = Nanos::from_millis(1);
const PARTY_COUNT: usize = 3;

/// A competitor for the lease. It also acts as a node that proposes expiries, whether or not it leads.
#[derive(Debug, Default)]
struct Party {
    drift_percent: u64,
    paused_until: Nanos,
    acquire_at: Nanos,
    claim: u64,
    token: u64,
    tenure: Option<Tenure>,
    expiries: Expiries,
}

impl Party {
    fn clock(&self, now: Nanos) -> Nanos {
        Nanos(now.0 / 100 * (100 + self.drift_percent))
    }

    fn holds(&self, now: Nanos) -> bool {
        self.tenure.is_some_and(|it| self.clock(now) < it.ends_at())
    }
}

#[derive(Debug)]
enum Message {
    Command(Command),
    Answer(Answer),
}

/// The source of a run's fencing tokens.
#[derive(Debug)]
pub(crate) struct Tokens {
    rng: Rng,
    now: Nanos,
    in_burst: bool,
    drift_percent: u64,
    leases: Leases,
    newest: u64,
    parties: [Party; PARTY_COUNT],
    /// By arrival time: the party, its local time when it sent the request, and the message.
    in_flight: BTreeMap<Nanos, (usize, Nanos, Message)>,
    overlap_count: u64,
}

impl Tokens {
    pub(crate) fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed ^ 0x544f_4b45_4e53);
        let drift_percent = rng.pick(&[DRIFT_PERCENT_MAX, 10 * DRIFT_PERCENT_MAX]);
        Self {
            rng,
            now: Nanos(0),
            in_burst: false,
            drift_percent,
            leases: Leases::default(),
            newest: 0,
            parties: [0, 1, 2].map(|claim| Party {
                claim,
                drift_percent: drift_percent * claim / 2,
                ..Party::default()
            }),
            in_flight: BTreeMap::new(),
            overlap_count: 0,
        }
    }

    /// The token for a new append. Without faults, all producers share the newest.
    pub(crate) fn of(&self, producer: u64) -> u64 {
        match self.in_burst {
            true => self.parties[producer as usize % PARTY_COUNT].token,
            false => self.newest,
        }
    }

    pub(crate) fn newest(&self) -> u64 {
        self.newest
    }

    /// The lease changes hands only during faults.
    pub(crate) fn advance(&mut self, now: Nanos, in_burst: bool) {
        self.in_burst = in_burst;
        if !in_burst {
            self.now = now;
        }
        while self.now.after(STEP) <= now {
            self.now = self.now.after(STEP);
            while let Some(due) = self.in_flight.first_entry().filter(|it| *it.key() <= self.now) {
                let (party, sent_at, message) = due.remove();
                self.deliver(party, sent_at, message);
            }
            (0..PARTY_COUNT).for_each(|party| self.act(party));
            if self.parties.iter().any(|it| it.holds(self.now) && it.token < self.newest) {
                assert!(
                    self.drift_percent > DRIFT_PERCENT_MAX,
                    "lease tenures overlap within the drift bound"
                );
                self.overlap_count += 1;
            }
        }
    }

    fn send(&mut self, party: usize, sent_at: Nanos, message: Message) {
        let delay_max = Nanos::from_millis(self.rng.pick(&[1, 1, 1, 10, 10, 2 * TTL_MS]));
        let at = self.now.after(Nanos(self.rng.below(delay_max.0)));
        if !self.rng.one_in(20) {
            self.in_flight.insert(at, (party, sent_at, message));
        }
    }

    fn deliver(&mut self, number: usize, sent_at: Nanos, message: Message) {
        let party = &mut self.parties[number];
        match message {
            Message::Command(command) => {
                let is_acquire = matches!(command, Command::Acquire { .. });
                let before = self.leases.get(NAME).map(|it| (it.claim, it.token));
                let answer = self.leases.apply(command);
                if let Some(lease) =
                    self.leases.get(NAME).filter(|it| before != Some((it.claim, it.token)))
                {
                    assert!(lease.token > self.newest, "a fencing token did not increase");
                    self.newest = lease.token;
                }
                if is_acquire {
                    self.send(number, sent_at, Message::Answer(answer));
                }
            }
            Message::Answer(Answer::Lease(lease)) if lease.claim == party.claim => {
                let now = party.clock(self.now);
                match &mut party.tenure {
                    Some(tenure) if lease.token == party.token => tenure.renewed(now, sent_at),
                    tenure => *tenure = Some(Tenure::new(sent_at, Nanos::from_millis(TTL_MS))),
                }
                party.token = lease.token;
            }
            Message::Answer(_) => {}
        }
    }

    fn act(&mut self, number: usize) {
        let party = &mut self.parties[number];
        if self.rng.one_in(400) {
            party.paused_until = self.now.after(self.rng.about(Nanos::from_millis(TTL_MS)));
        }
        if self.now < party.paused_until {
            return;
        }
        let (now, name, claim) = (party.clock(self.now), NAME.to_owned(), party.claim);
        let command =
            if party.tenure.is_some() && (!party.holds(self.now) || self.rng.one_in(1_000)) {
                (party.tenure, party.claim) = (None, claim + PARTY_COUNT as u64);
                Some(Command::Release { name, owner: Owner::Claim(claim) })
            } else if party.acquire_at <= now {
                party.acquire_at = now.after(Nanos::from_millis(TTL_MS / 4));
                Some(Command::Acquire {
                    name,
                    claim,
                    holder: number.to_string(),
                    ttl_ms: TTL_MS,
                    queue: true,
                })
            } else {
                party.expiries.poll(now, &self.leases)
            };
        if let Some(command) = command {
            self.send(number, now, Message::Command(command));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenures_overlap_only_beyond_the_drift_bound() {
        for seed in 0..8 {
            let mut tokens = Tokens::new(seed);
            tokens.advance(Nanos::from_millis(20_000), true);
            assert!(tokens.newest > 20);
            assert_eq!(tokens.overlap_count > 0, tokens.drift_percent > DRIFT_PERCENT_MAX);
        }
    }
}
