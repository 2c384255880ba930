//! The narration of the guided stories. Each chapter is one block of the scenario's script.

use serde::Serialize;

#[derive(Debug, Serialize)]
pub(super) struct Story {
    pub(super) scenario: &'static str,
    title: &'static str,
    /// Headings and texts.
    chapters: &'static [(&'static str, &'static str)],
}

pub(super) const STORIES: [Story; 4] = [
    Story {
        scenario: "incident-105",
        title: "The 2/3 partition",
        chapters: &[
            (
                "Two clusters, the same faults",
                "One cluster runs Ringwood's Raft. The other holds a bully election: the lowest-numbered \
                 node that is heard leads, and no majority is needed. Both commit the record \"a\".",
            ),
            (
                "A switch fails",
                "Nodes 1 and 2 are cut off from 3, 4 and 5, and the client \"left\" appends b at node 1. The bully \
                 leader acknowledges it. The Raft leader needs three of five nodes, and waits.",
            ),
            (
                "Split-brain, or not",
                "The larger side elects a leader in both clusters. The bully cluster now has two, and \
                 both take writes. Raft's old leader steps down, so only the majority accepts appends.",
            ),
            (
                "The network heals",
                "Raft's minority discards b, which was never acknowledged. In the bully cluster one log \
                 overwrites the other, and the acknowledged record d is lost.",
            ),
            (
                "The client retries",
                "The client sends b again. Raft has it once, and has kept every acknowledged record. \
                 The bully cluster has lost d and stores b twice.",
            ),
        ],
    },
    Story {
        scenario: "two-coasts",
        title: "The two-coast split",
        chapters: &[
            (
                "Two data centres",
                "Nodes 1 and 2 are on the east coast, and 3, 4 and 5 on the west coast. In 2018 GitHub \
                 lost such a link for 43 seconds, and needed a day to reconcile the two sides.",
            ),
            (
                "43 seconds apart",
                "Clients write on both coasts. The bully cluster acknowledges everything. With Raft, only \
                 the west has a majority; the east answers \"unknown\" and then refuses.",
            ),
            (
                "The link returns",
                "Raft has nothing to reconcile: the east drops what it never acknowledged, and copies the \
                 west's log. The bully cluster loses the west's acknowledged writes.",
            ),
            (
                "Resolving \"unknown\"",
                "The east's client retries e1 and gets a definite answer. Raft stores it exactly once.",
            ),
        ],
    },
    Story {
        scenario: "zombie-leader",
        title: "The zombie leader",
        chapters: &[
            (
                "A leader and a lease",
                "Node 1 leads in term 1. The client \"near\", on the same machine, holds a lease with fencing \
                 token 1, and sends that token with every append. The client \"far\" waits for the lease.",
            ),
            (
                "The machine freezes",
                "Node 1 and near stop for ten seconds, with z1 and z2 on their way. The others elect a leader \
                 in term 2. The lease expires, and far gets it with token 2 and appends b.",
            ),
            (
                "The term stops the leader",
                "Node 1 wakes and accepts z1 and z2 in term 1. But a majority has seen term 2, so they can \
                 never commit. The first message from term 2 deposes node 1, and no log keeps them.",
            ),
            (
                "The token stops the client",
                "Unaware that its lease has expired, near sends z1 to the new leader, whose term is valid. \
                 But the log has committed token 2, so it refuses token 1. No clock is consulted.",
            ),
        ],
    },
    Story {
        scenario: "flapping-link",
        title: "The flapping link",
        chapters: &[
            (
                "A loose connector",
                "The link between node 1 and node 2 is about to fail again and again. All other links \
                 are fine, so there is no reason to change the leader. The second cluster runs the same Raft \
                 code without pre-vote.",
            ),
            (
                "Short outages",
                "The link is down for 15 ms at a time. Node 2's election timer runs a little longer \
                 between heartbeats, and appends continue.",
            ),
            (
                "Longer outages",
                "At 40 ms the timer gets further, but a heartbeat still arrives in time.",
            ),
            (
                "Pre-vote",
                "At 150 ms node 2 times out. Before raising its term, it asks whether it could win. The \
                 others still hear their leader and refuse. Without pre-vote, node 2 raises its term at once, \
                 and so deposes a working leader. The bully cluster gains a second leader in every outage.",
            ),
            (
                "The result",
                "Raft is still in term 1, with the same leader. Without pre-vote it loses no write either, \
                 but holds election after election and refuses d. The bully cluster has lost a write that its \
                 second leader acknowledged.",
            ),
        ],
    },
];

#[cfg(test)]
mod tests {
    use ringwood_core::id::Nanos;
    use ringwood_core::sim::scenario::Scenario;
    use ringwood_core::sim::scenario::live::{Action, Session};

    use super::*;

    #[test]
    fn every_block_of_a_script_has_its_chapter() {
        for story in STORIES {
            let mut session =
                Session::of_scenario(Scenario::find(story.scenario).unwrap()).unwrap();
            let mut count = 0;
            while session.view().story.is_some() {
                session.advance(Nanos::from_millis(1_000)).unwrap();
                count += usize::from(session.act(&Action::Continue).is_ok());
            }
            assert_eq!(count, story.chapters.len(), "{}", story.scenario);
        }
    }
}
