//! A cluster on this machine, for `dev` and the benchmarks.

pub(crate) mod authority;
pub(crate) mod children;
pub(crate) mod home;
mod scratch;
pub(crate) mod secure;
