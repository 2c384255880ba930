//! The handlers of all requests but the coordinator's, by family. Each takes the parts that it needs.

pub(crate) mod configs;
pub(crate) mod fetch;
pub(crate) mod metadata;
pub(crate) mod offsets;
pub(crate) mod offsets_topic;
pub(crate) mod produce;
pub(crate) mod replicas;
pub(crate) mod topics;
pub(crate) mod users;
