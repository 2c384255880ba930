//! Fetches one node's gossip view.

use std::time::Duration;

use ringwood_core::frame::extension::{MemberStatus, Members};
use ringwood_core::gossip::State;
use ringwood_core::id::ClusterId;
use ringwood_net::client::{Connection, ConnectionError};
use ringwood_net::security::Tls;
use serde::{Serialize, Serializer};

use crate::cli::output::Wide;

/// The document of `gossip members -o json`.
#[derive(Debug, Serialize)]
pub struct View {
    schema: &'static str,
    /// The node whose view this is.
    pub node: String,
    #[serde(flatten)]
    pub condition: Condition,
    pub members: Vec<Member>,
    /// Voters that the node has not heard of since it started.
    pub unseen: Vec<String>,
}

/// A node's gossip health and packet counters.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Condition {
    pub problem: Option<String>,
    pub encrypted: Option<bool>,
    health_score: Option<u8>,
    packets: Option<Packets>,
}

#[derive(Clone, Debug, Serialize)]
struct Packets {
    sent: u64,
    received: u64,
    malformed: u64,
    foreign: u64,
    wrong_key: u64,
    replayed: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Member {
    id: Wide,
    pub name: String,
    /// `None` if this release does not know the code.
    #[serde(serialize_with = "state_as_text")]
    pub state: Option<State>,
    pub phi: Option<f64>,
    pub address: String,
    pub rack: Option<String>,
    pub version: String,
    /// The id of its data directory, as in `status`.
    incarnation: Wide,
}

pub fn show_state(state: Option<State>) -> String {
    state.map_or("unknown".into(), |it| it.to_string())
}

fn state_as_text<S: Serializer>(state: &Option<State>, serializer: S) -> Result<S::Ok, S::Error> {
    show_state(*state).serialize(serializer)
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn optional_text(bytes: &[u8]) -> Option<String> {
    (!bytes.is_empty()).then(|| text(bytes))
}

impl Member {
    fn new(status: &MemberStatus) -> Self {
        Self {
            id: Wide(status.node),
            name: text(&status.name),
            state: State::from_code(status.state),
            phi: (status.phi != u32::MAX).then(|| f64::from(status.phi) / 100.0),
            address: text(&status.address),
            rack: optional_text(&status.rack),
            version: text(&status.version),
            incarnation: Wide(status.directory),
        }
    }
}

impl Condition {
    fn new(reply: &Members) -> Self {
        Self {
            problem: optional_text(&reply.problem),
            encrypted: Some(reply.encrypted == 1),
            health_score: Some(reply.health_score),
            packets: Some(Packets {
                sent: reply.sent,
                received: reply.received,
                malformed: reply.malformed,
                foreign: reply.foreign,
                wrong_key: reply.wrong_key,
                replayed: reply.replayed,
            }),
        }
    }
}

impl View {
    pub fn member(&self, name: &str) -> Option<&Member> {
        self.members.iter().find(|it| it.name == name)
    }
}

/// Asks one node for its view.
pub async fn fetch(
    cluster: ClusterId,
    address: &str,
    timeout: Duration,
    tls: Option<Tls>,
) -> Result<View, ConnectionError> {
    let (mut connection, welcome) = Connection::open(address, cluster, tls, timeout).await?;
    let reply = connection.members().await?;
    let me = welcome.nodes.iter().find(|it| it.id == welcome.node);
    let unseen =
        welcome.nodes.iter().filter(|voter| reply.members.iter().all(|it| it.node != voter.id));
    Ok(View {
        schema: "ringwood.gossip.members/v1",
        node: me.map_or(address.into(), |it| text(&it.name)),
        condition: Condition::new(&reply),
        members: reply.members.iter().map(Member::new).collect(),
        unseen: unseen.map(|it| text(&it.name)).collect(),
    })
}
