//! Node processes under kills, pauses, power cuts, failing disks and a lack of descriptors.

mod descriptors;
mod faults;
mod fuse;
mod fuse_disk;
mod killed;
mod load;
mod paused;
mod power;
mod processes;
