//! Tests of Raft without a shard: scripted scenarios, tests of single rules, and randomised simulations.

mod alone;
mod blocks;
mod changes;
mod decided;
mod doubt;
mod host;
mod network;
mod operator;
mod oracle;
mod payload;
mod scripts;
mod votes;
mod world;
