//! Tests of the journal and the segment format, without a shard.

mod damage;
pub(crate) mod disk;
mod golden;
mod journal;
pub(crate) mod model;
mod node;
mod offline;
mod reappearing_data;
mod rebuild;
mod recovery;
mod repeated_damage;
mod ring;
mod snapshots;
