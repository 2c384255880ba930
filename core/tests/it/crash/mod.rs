//! Recovery from every state that a crash or a disk error can leave.

mod check;
mod disk_errors;
mod journal;
mod segments;
mod workload;
