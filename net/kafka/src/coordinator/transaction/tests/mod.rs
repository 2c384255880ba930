//! The coordinator of transactions, without I/O and on a simulated clock.

mod check;
mod protocol;
mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use ringwood_core::id::GroupId;
use ringwood_net::client::TransactionStep;

use super::Millis;
use super::state::{Init, Renewal, State};
use super::table::Step;
use crate::coordinator::offsets::{Committed, Partition};
use crate::coordinator::record::Replay;
use crate::coordinator::store::Writer;
use crate::coordinator::table::Groups;
use crate::wire::Code;
use crate::wire::group::Caller;
use crate::wire::transaction::{Producer, Sender};

const TIMEOUT: i32 = 10_000;
const WAIT: Code = Code::ConcurrentTransactions;

fn init(expected: Option<Producer>, new_id: i64) -> Init {
    Init { timeout_max: 900_000, timeout: TIMEOUT, expected, new_id, origin: 0, owner: None }
}

fn renewal(new_id: i64) -> Renewal {
    Renewal { new_id, origin: 0 }
}

/// Someone who commits to `group` without being a member.
fn outsider(group: &str) -> Caller {
    Caller { group: group.into(), generation: -1, member: String::new(), instance: None }
}

fn input() -> Partition {
    Partition::new("input", 0)
}

fn commits(offset: i64) -> BTreeMap<Partition, Committed> {
    let committed = Committed {
        log: GroupId(100),
        offset,
        metadata: String::new(),
        leader_epoch: None,
        order: 0,
        time: 0,
        restore_epoch: 0,
    };
    [(input(), committed)].into()
}

/// What a stable OffsetFetch returns. A group starts at 0.
fn stable_offset(groups: &Groups, group: &str) -> Result<i64, Code> {
    if groups.transactions.pending_offsets().any(|(name, _)| name == group) {
        return Err(Code::UnstableOffsetCommit);
    }
    Ok(groups.offsets(group).map_or(0, |it| it.all()[&input()].offset))
}

/// The state of a new coordinator.
fn load(log: &[Vec<u8>]) -> Groups {
    let mut replay = Replay::new(Instant::now());
    log.iter().for_each(|record| replay.apply(record));
    replay.groups.resume_transactions(Instant::now());
    replay.groups
}
