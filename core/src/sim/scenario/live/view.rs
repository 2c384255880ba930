//! What the simulator page draws. Nodes are numbered from 1, and times count from the session's start.

use serde::Serialize;

/// The state of a session.
#[derive(Debug, Serialize)]
pub struct View {
    /// The virtual time.
    pub now_us: u64,
    /// How long a message travels.
    pub latency_us: u64,
    /// The last advance skipped over a quiet period.
    pub is_skipping: bool,
    /// The cluster that runs the shipped code.
    pub raft: ClusterView,
    /// The same code without pre-vote, under the same faults, if a link flaps in the story.
    pub without_pre_vote: Option<ClusterView>,
    /// A bully election under the same faults, if the story has one.
    pub bully: Option<ClusterView>,
    /// The position in the story, until the user leaves it.
    pub story: Option<StoryView>,
}

/// The position in a story.
#[derive(Clone, Debug, Default, Serialize)]
pub struct StoryView {
    /// The current chapter, from 0. A chapter is a block of the script.
    pub chapter: usize,
    /// The chapter has ended, and the clock waits.
    pub is_waiting: bool,
    /// The chapter's `expect` lines so far, and whether each held.
    pub checks: Vec<(String, bool)>,
}

/// One cluster.
#[derive(Debug, Serialize)]
pub struct ClusterView {
    /// Each node, with the end of its log.
    pub nodes: Vec<NodeView>,
    /// Links that pass nothing now.
    pub cut: Vec<[usize; 2]>,
    /// Links that go down and up.
    pub flapping: Vec<[usize; 2]>,
    /// The groups of running nodes that are connected.
    pub sides: Vec<Side>,
    /// The holder of the lease and its token, if the story has a lease.
    pub lease: Option<(String, u64)>,
    /// Messages that were in flight during the last advance.
    pub messages: Vec<Message>,
    /// The latest appends, oldest first.
    pub appends: Vec<Append>,
    /// The latest events, oldest first.
    pub events: Vec<Event>,
}

/// A node. One that is down shows its last state.
#[derive(Clone, Debug, Serialize)]
pub struct NodeView {
    /// The state of its process.
    pub status: Status,
    /// The role that it believes it has.
    pub role: Role,
    /// A bully election has no terms.
    pub term: Option<u64>,
    /// The node that it follows, or itself.
    pub leader: Option<usize>,
    /// Its election timer, if that runs.
    pub timer: Option<Timer>,
    /// Its log.
    pub log: Vec<Entry>,
}

/// The state of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "the names say it")]
pub enum Status {
    Up,
    Paused,
    Down,
}

/// A Raft role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "the names say it")]
pub enum Role {
    Follower,
    PreCandidate,
    Candidate,
    Leader,
}

/// An election timer.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Timer {
    /// Time until it expires.
    pub left_us: u64,
    /// The longest timeout.
    pub span_us: u64,
}

/// A record, or the empty block with which a leader starts its term or raises the token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Entry {
    /// The record's text.
    pub record: Option<String>,
    /// The term in which it was written.
    pub term: Option<u64>,
    /// The node knows that it is committed.
    pub is_committed: bool,
}

/// Running nodes that are connected, directly or through each other.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Side {
    /// Their numbers, counted from 1.
    pub nodes: Vec<usize>,
    /// One of them reaches a majority of the cluster directly, so it can be elected.
    pub has_quorum: bool,
}

/// A message between two nodes.
#[derive(Clone, Debug, Serialize)]
pub struct Message {
    /// The sender.
    pub from: usize,
    /// The receiver.
    pub to: usize,
    /// When it left.
    pub sent_us: u64,
    /// `heartbeat`, `append`, `pre_vote` or `vote`.
    pub kind: &'static str,
    /// The term of a request.
    pub term: Option<u64>,
    /// For a reply, whether it agrees.
    pub reply: Option<bool>,
    /// The link was cut or down.
    pub is_blocked: bool,
}

/// An append, as its client knows it.
#[derive(Clone, Debug, Serialize)]
pub struct Append {
    /// The client's name.
    pub client: String,
    /// The record's text.
    pub record: String,
    /// Its fencing token; 0 for none.
    pub token: u64,
    /// The latest answer, checked against the logs.
    pub outcome: Outcome,
    /// The acknowledged offset.
    pub offset: Option<u64>,
}

/// The fate of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// There is no answer yet.
    Pending,
    /// It was acknowledged.
    Committed,
    /// It was not stored.
    Refused,
    /// It was not stored, because the log has a higher fencing token.
    Fenced,
    /// It may or may not be stored.
    Unknown,
    /// It was acknowledged, and no node has it any more.
    Lost,
    /// It is in a log twice.
    Duplicated,
}

/// A line of the event list.
#[derive(Clone, Debug, Serialize)]
pub struct Event {
    /// Counts from 1.
    pub id: u64,
    /// When it happened.
    pub at_us: u64,
    /// `fault`, `election`, `leader`, `lease` or `client`.
    pub kind: &'static str,
    /// A sentence without its full stop.
    pub text: String,
}
