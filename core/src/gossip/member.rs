//! What is gossiped about one member, and which of two records is newer.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use crate::id::{Incarnation, NodeId};
use crate::limits::NAME_SIZE_MAX;

/// A member's state. Within one incarnation, a later variant overrides an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum State {
    /// Answers probes.
    Alive,
    /// Failed a probe, and still has time to refute the suspicion.
    Suspect,
    /// Did not refute a suspicion in time.
    Dead,
    /// Announced its own shutdown.
    Left,
}

impl State {
    /// The inverse of `state as u8`.
    #[doc(hidden)]
    #[must_use]
    pub fn from_code(code: u8) -> Option<Self> {
        [Self::Alive, Self::Suspect, Self::Dead, Self::Left].get(usize::from(code)).copied()
    }

    /// Whether the member is alive or suspect.
    #[must_use]
    pub fn is_active(self) -> bool {
        self <= Self::Suspect
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(["alive", "suspect", "dead", "left"][*self as usize])
    }
}

/// The metadata of a member. It is fixed while its process runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Profile {
    /// The node's name.
    pub name: String,
    /// Where it listens. Receivers replace a wildcard IP with the source of its packets.
    pub address: SocketAddr,
    /// Its failure domain; may be empty.
    pub rack: String,
    /// Its software version.
    pub version: String,
    /// Tells a wiped node from its predecessor of the same name.
    pub directory: Incarnation,
}

impl Profile {
    pub(super) fn labels(&self) -> [&str; 3] {
        [&self.name, &self.rack, &self.version]
    }
}

/// Whether `text` is valid as a name, rack or version: short, and safe to print.
#[must_use]
pub fn is_label(text: &str) -> bool {
    text.len() <= NAME_SIZE_MAX && text.bytes().all(|byte| byte.is_ascii_graphic())
}

/// A statement about a member. Of two about the same member, the greater is newer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Claim {
    /// The member.
    pub id: NodeId,
    /// SWIM's incarnation number. Only the member raises it, to refute a claim.
    pub incarnation: u64,
    /// Identifies the member's process: random, or zero if unknown.
    pub session: u64,
    /// The state claimed.
    pub state: State,
}

impl Claim {
    pub(super) fn with(self, state: State) -> Self {
        Self { state, ..self }
    }
}

/// An entry of the member table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The newest claim.
    pub claim: Claim,
    /// The metadata of the process that the claim is about.
    pub profile: Arc<Profile>,
}
