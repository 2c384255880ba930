//! Black-box tests of running nodes, through their network ports.

mod broken;
mod cycles;
mod descriptors;
mod directories;
mod faults;
mod file_system;
mod frozen;
mod fuse;
mod fuse_disk;
mod hostile;
mod killed;
mod load;
mod loops;
mod partition;
mod power;
mod processes;
mod repaired;
mod skip;
mod smoke;
mod tails;
mod trimmed;
mod wire;
