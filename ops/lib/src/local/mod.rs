//! A cluster on this machine, for `dev` and the benchmarks.

pub mod authority;
pub mod children;
pub mod home;
mod scratch;
pub mod secure;
