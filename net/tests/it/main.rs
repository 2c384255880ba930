//! Black-box tests of running nodes, through their network ports.

mod connections;
mod descriptors;
mod directories;
mod embedding;
mod faults;
mod fuse;
mod fuse_disk;
mod killed;
mod load;
mod local;
mod log_handle;
mod loop_devices;
mod partition;
mod paused;
mod power;
mod processes;
mod repair;
mod slow_links;
mod smoke;
mod tails;
mod trim;
