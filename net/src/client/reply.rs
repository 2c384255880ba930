//! Decodes replies to catalog requests.
//!
//! The code that sends a request passes a [`Decoder`] along and is not generic. Otherwise it, and the
//! reply's parser, would be compiled again for each type in each crate that uses the client.

use std::any::Any;
use std::collections::BTreeMap;

use ringwood_core::archive::{ArchivedPart, ImportError, Imported};
use ringwood_core::catalog::access::acl::Acl;
use ringwood_core::catalog::access::{QuotaRule, UserReply};
use ringwood_core::catalog::call::{Accepted, CallError};
use ringwood_core::catalog::request::Stamp;
use ringwood_core::catalog::{
    Catalog, Disk, Expiries, Lineage, Objection, Obstacle, Operation, Overview, Plan,
};
use ringwood_core::lease::{Answer, LeaseInfo};
use ringwood_core::shard::observe::{Election, LogSize, Timings};
use ringwood_core::topology::{Level, ReplicaSummary};
use serde::de::IgnoredAny;

use crate::security::self_check::Findings;

/// A decoded reply of any type.
pub(crate) struct AnyReply(Box<dyn Any + Send + Sync>);

impl AnyReply {
    /// `T` must be the type whose decoder made this reply.
    pub(crate) fn take<T: Reply>(self) -> T {
        *self.0.downcast().expect("the decoder's type")
    }
}

pub(crate) type Decoded = serde_json::Result<Result<AnyReply, CallError>>;
pub(crate) type Decoder = fn(&[u8]) -> Decoded;

pub(crate) trait Reply: 'static {
    fn decode(body: &[u8]) -> Decoded;
}

macro_rules! replies {
    ($($reply:ty,)+) => {$(
        impl Reply for $reply {
            #[inline(never)]
            fn decode(body: &[u8]) -> Decoded {
                let result: Result<Self, _> = serde_json::from_slice(body)?;
                Ok(result.map(|reply| AnyReply(Box::new(reply))))
            }
        }
    )+};
}

replies! {
    (),
    u64,
    Option<u64>,
    Option<std::time::Duration>,
    IgnoredAny,
    serde_json::Value,
    BTreeMap<String, u64>,
    BTreeMap<String, ArchivedPart>,
    Option<String>,
    Vec<String>,
    Result<Imported, ImportError>,
    Accepted,
    Catalog,
    Findings,
    Level,
    Operation,
    Overview,
    Plan,
    Stamp,
    Timings,
    Option<Disk>,
    Option<Lineage>,
    Option<Objection>,
    (Option<Disk>, Option<Expiries>),
    (Answer, u64),
    (Option<LeaseInfo>, u64),
    (Vec<Acl>, Vec<QuotaRule>),
    Vec<Election>,
    Vec<LeaseInfo>,
    Vec<LogSize>,
    Vec<Obstacle>,
    Vec<ReplicaSummary>,
    Vec<UserReply>,
}
