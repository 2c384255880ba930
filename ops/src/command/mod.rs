//! One module per verb. Each returns an exit code or a failure; none exits the process itself.
//! `line` parses the command line into a verb.

mod accept_loss;
pub(crate) mod admin;
pub(crate) mod append;
pub(crate) mod backup;
pub(crate) mod bench;
pub(crate) mod cert;
pub(crate) mod check;
pub(crate) mod consumer;
pub(crate) mod dev;
pub(crate) mod doctor;
pub(crate) mod dump;
pub(crate) mod elect;
pub(crate) mod fence;
pub(crate) mod generate;
pub(crate) mod gossip;
mod http;
pub(crate) mod init;
pub(crate) mod inspect;
mod kafka;
pub(crate) mod lease;
pub(crate) mod line;
pub(crate) mod log;
pub(crate) mod profile;
pub(crate) mod read;
pub(crate) mod recover;
pub(crate) mod resolve;
pub(crate) mod scrub;
pub(crate) mod serve;
pub(crate) mod sim;
pub(crate) mod status;
pub(crate) mod tail;
mod tls;
pub(crate) mod topic;
pub(crate) mod unpin;
pub(crate) mod verify;
