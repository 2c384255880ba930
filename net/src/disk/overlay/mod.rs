//! What lies over a segment's own file.

pub(super) mod link;
pub(crate) mod packs;
pub(crate) mod shared;
