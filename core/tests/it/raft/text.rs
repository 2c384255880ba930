//! Raft's messages, as transcripts and counterexamples show them.

use ringwood_core::raft::Message;

pub(crate) fn message_text(message: &Message) -> String {
    match message {
        Message::VoteRequest { pre, transfer, term, last_index, last_term } => {
            let kind = if *pre { "pre-vote" } else { "vote" };
            let why = if *transfer { " for a transfer" } else { "" };
            format!("{kind} in term {term}{why}? last {last_index}@{last_term}")
        }
        Message::VoteReply { pre, granted, term, voter_term } => {
            let kind = if *pre { "pre-vote" } else { "vote" };
            let answer = if *granted { "yes" } else { "no" };
            format!("{kind} in term {term}: {answer}, being in {voter_term}")
        }
        Message::AppendAck { term, matched: true, index, .. } => {
            format!("matched {index} in term {term}")
        }
        Message::AppendAck { term, index, conflict_term, prev_index, .. } => {
            format!("no match at {prev_index}, try {index}@{conflict_term}, in term {term}")
        }
        Message::TimeoutNow { term } => format!("take over from term {term}"),
        Message::StateReport(report) => format!("{report:?}"),
    }
}
