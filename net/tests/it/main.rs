//! Black-box tests of nodes in this process, through their network ports.

mod connections;
mod directories;
mod embedding;
mod handles;
mod local;
mod log_handle;
mod slow_links;
mod tails;
mod work_queue;
