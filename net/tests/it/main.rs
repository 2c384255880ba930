//! Black-box tests of running nodes, through their network ports.

mod connections;
mod cycles;
mod descriptors;
mod directories;
mod embedding;
mod faults;
mod file_system;
mod fuse;
mod fuse_disk;
mod killed;
mod load;
mod log_handle;
mod loop_devices;
mod partition;
mod paused;
mod power;
mod processes;
mod repair;
mod skip;
mod slow_links;
mod smoke;
mod support;
mod tails;
mod trim;
mod watchdog;
mod wire;
