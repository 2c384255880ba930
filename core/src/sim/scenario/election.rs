//! The lease for which a script's clients campaign.
//!
//! The lease state machine and its timers are the real ones. The catalog that replicates them is not
//! simulated: a command commits at once, whatever the faults.

use std::collections::BTreeMap;

use super::backend::{Observation, Refusal};
use crate::id::Nanos;
use crate::lease::{Answer, Command, Expiries, LeaseInfo, Leases, Owner, Tenure};

const NAME: &str = "writer";
const POLL_INTERVAL: Nanos = Nanos::from_millis(10);

#[derive(Debug, Default)]
pub(super) struct Election {
    leases: Leases,
    expiries: Expiries,
    /// The clients that renew their claims. A claim's id is its client's number.
    tenures: BTreeMap<usize, Tenure>,
    /// The last token of each client that has campaigned; 0 until it wins.
    tokens: BTreeMap<usize, u64>,
    /// The lease as of the last poll.
    held: Option<LeaseInfo>,
    /// `None` until the first campaign.
    poll_at: Option<Nanos>,
}

impl Election {
    /// Queues a client for the lease.
    pub(super) fn campaign(
        &mut self,
        now: Nanos,
        client: usize,
        holder: &str,
        ttl: Nanos,
    ) -> Result<(), Refusal> {
        let acquire = Command::Acquire {
            name: NAME.to_owned(),
            claim: client as u64,
            holder: holder.to_owned(),
            ttl_ms: ttl.0 / 1_000_000,
            queue: true,
        };
        if let Answer::Refused(refusal) = self.leases.apply(acquire) {
            return Err(refusal.to_string());
        }
        self.tenures.insert(client, Tenure::new(now, ttl));
        self.tokens.entry(client).or_default();
        self.poll_at = Some(now);
        Ok(())
    }

    /// Stops a client's renewals. It keeps its token.
    pub(super) fn stall(&mut self, client: usize) -> Result<(), Refusal> {
        let tenure = self.tenures.remove(&client);
        tenure.map(drop).ok_or("it renews no lease".to_owned())
    }

    /// The token of a client's appends. One that has never campaigned writes for the holder.
    pub(super) fn token_of(&self, client: usize) -> u64 {
        let newest = self.tokens.values().max();
        self.tokens.get(&client).or(newest).copied().unwrap_or(0)
    }

    pub(super) fn holder(&self) -> Option<&LeaseInfo> {
        self.held.as_ref()
    }

    pub(super) fn poll_at(&self) -> Option<Nanos> {
        self.poll_at
    }

    /// Makes the renewals and expiries that are due, and returns the changes of holder.
    pub(super) fn poll(&mut self, now: Nanos) -> Vec<Observation> {
        self.poll_at = Some(now.after(POLL_INTERVAL));
        for (client, tenure) in &mut self.tenures {
            let renew =
                || Command::Renew { name: NAME.to_owned(), owner: Owner::Claim(*client as u64) };
            if tenure.renew_at() <= now && matches!(self.leases.apply(renew()), Answer::Lease(_)) {
                tenure.renewed(now, now);
            }
        }
        if let Some(expiry) = self.expiries.poll(now, &self.leases) {
            self.leases.apply(expiry);
        }
        let before = std::mem::replace(&mut self.held, self.leases.get(NAME));
        let [old, new] =
            [&before, &self.held].map(|it| it.as_ref().map(|it| (it.claim as usize, it.token)));
        if old == new {
            return Vec::new();
        }
        self.tokens.extend(new);
        let expired = old.map(|(client, _)| Observation::LeaseExpired { client });
        let granted = new.map(|(client, token)| Observation::LeaseGranted { client, token });
        expired.into_iter().chain(granted).collect()
    }
}
