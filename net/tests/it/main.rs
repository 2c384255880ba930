//! Black-box tests of nodes in this process, through their network ports.

mod connections;
mod directories;
mod embedding;
mod local;
mod log_handle;
mod partition;
mod repair;
mod slow_links;
mod smoke;
mod tails;
mod trim;
