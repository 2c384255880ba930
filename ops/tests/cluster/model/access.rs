//! Users, ACLs, quotas and revoked certificates. The model's nodes have no TLS, so it checks only that these are kept.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Instant;

use fastrand::Rng;
use ringwood_core::catalog::access::acl::{Acl, Kind, Operation};
use ringwood_core::catalog::access::{
    AccessChange, CertificateId, Direction, Entity, Selector, Verifier,
};
use ringwood_net::client::admin::Change;
use ringwood_net::security::{Grant, Resource, Right};
use ringwood_testing::{Fleet, eventually, runtime};

/// Each user, with what it has.
type State = BTreeSet<(String, &'static str)>;

/// Every state of the present cluster, and when the change to it ran.
pub(super) struct Access(Vec<(State, Range<Instant>)>);

fn read(fleet: &Fleet) -> State {
    let list = fleet.json("user list --timeout 60s");
    let mut state = State::new();
    for (part, name, field, value, what) in [
        ("users", "/name", "/grants/0/prefix", "\"a\"", "grant"),
        ("users", "/name", "/has_password", "true", "password"),
        ("acls", "/user", "/operation", "\"write\"", "ACL"),
        ("quotas", "/user/name", "/bytes_per_second", "\"7\"", "quota"),
    ] {
        let value = serde_json::from_str(value).ok();
        let items = list[part]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|it| it.pointer(field) == value.as_ref());
        state.extend(items.map(|it| (it.pointer(name).unwrap().as_str().unwrap().into(), what)));
    }
    if fleet.binary == ringwood_testing::current() {
        let revoked = fleet.column("cert list --timeout 60s", "certificates", "id");
        let user = |id: &str| format!("u{}", &id[31..]);
        state.extend(revoked.iter().map(|it| (user(it.as_str().unwrap()), "certificate")));
    }
    state
}

/// Each of these changes can be repeated.
fn change(user: String, what: &str, is_set: bool) -> Change {
    let acl = Acl {
        user: &*user,
        kind: Kind::Topic,
        name: "a",
        is_prefix: true,
        operation: Operation::Write,
    }
    .owned();
    Change::Access(vec![match what {
        "grant" => {
            return Change::Grant {
                user,
                grants: vec![Grant::new(Right::Read, Resource::Log, "a")],
            };
        }
        "certificate" => AccessChange::RevokeCertificate(CertificateId(user[1..].parse().unwrap())),
        "ACL" if is_set => AccessChange::AddAcl(acl),
        "ACL" => AccessChange::RemoveAcl(acl),
        "quota" => AccessChange::SetQuota {
            entity: Entity { user: Selector::Named(user), client: Selector::Default },
            direction: Direction::Fetch,
            rate: is_set.then_some(7),
        },
        _ => {
            let mechanism = String::from("SCRAM-SHA-256");
            let verifier = Verifier {
                mechanism: mechanism.clone(),
                iterations: 1,
                salt: vec![1],
                stored_key: vec![2],
                server_key: vec![3],
            };
            AccessChange::SetVerifier {
                user,
                mechanism,
                verifier: is_set.then_some(verifier),
                is_delegated: false,
            }
        }
    }])
}

impl Access {
    pub(super) fn new(state: State) -> Self {
        Self(vec![(state, Instant::now()..Instant::now())])
    }

    /// Changes one thing of each kind.
    pub(super) fn change(&mut self, fleet: &Fleet, rng: &mut Rng) {
        let runtime = runtime();
        let client = runtime.block_on(fleet.client());
        for what in ["grant", "password", "ACL", "quota", "certificate"] {
            let (mut state, began) = (self.0.last().unwrap().0.clone(), Instant::now());
            let item = (format!("u{}", rng.u8(..4)), what);
            let is_set = state.insert(item.clone())
                || matches!(what, "grant" | "certificate")
                || !state.remove(&item);
            let change = change(item.0, what, is_set);
            eventually("the user is changed", || runtime.block_on(client.apply(&change)).is_ok());
            self.0.push((state, began..Instant::now()));
        }
    }

    /// Checks that a cluster has a state that was current during `time`, and returns its model.
    pub(super) fn check(&self, fleet: &Fleet, time: Range<Instant>) -> Self {
        let first = self.0.iter().rposition(|it| it.1.end <= time.start).unwrap();
        let possible = self.0[first..].iter().take_while(|it| it.1.start <= time.end);
        let (possible, state) = (Vec::from_iter(possible.map(|it| &it.0)), read(fleet));
        assert!(possible.contains(&&state), "the users are {state:?}, not one of {possible:?}");
        Self::new(state)
    }
}
