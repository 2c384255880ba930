//! Requests that reach the coordinator's listener through its node, from administrators and from other
//! listeners. The node has checked that the caller is one of these.

use std::collections::BTreeSet;

use ringwood_core::id::GroupId;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Coordinator;
use super::edit::Edit;
use crate::wire::Code;
use crate::wire::transaction::Sender;

/// It is answered with an error code of Kafka's.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Call {
    /// With the group's name.
    Edit(String, Edit),
    /// Adds logs to a transaction. The caller has checked the producer's grants.
    AddLogs(Sender, BTreeSet<GroupId>),
}

impl Call {
    pub(crate) fn encode(&self) -> Value {
        serde_json::to_value(self).expect("plain data")
    }
}

pub(crate) fn decode_answer(answer: &Value) -> Result<(), Code> {
    match answer.as_i64().and_then(|it| i16::try_from(it).ok()) {
        Some(code) => Code::try_from_code(code).map_or(Ok(()), Err),
        None => Err(Code::UnknownServerError),
    }
}

impl Coordinator {
    /// Only the first thread can answer.
    pub(crate) async fn answer_call(&self, call: Value) -> Value {
        let result = match serde_json::from_value(call) {
            Ok(Call::Edit(name, edit)) => self.edit_as_coordinator(&name, &edit).await,
            Ok(Call::AddLogs(sender, logs)) => self.add_logs(&sender, None, &logs).await,
            Err(_) => Err(Code::UnsupportedVersion),
        };
        crate::wire::code(&result).into()
    }
}
