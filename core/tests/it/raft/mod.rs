//! Tests of Raft without a shard: scripted scenarios, tests of single rules, and randomised simulations.

mod blocks;
mod changes;
mod fetched_blocks;
mod host;
mod network;
mod operator;
mod oracle;
mod payload;
mod scripts;
mod single_replica;
mod text;
mod unsure;
mod votes;
mod world;
