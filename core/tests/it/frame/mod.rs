//! Black-box tests of the frame codec: golden bytes, streams split at every position, and every
//! refusal.

mod golden;
mod refusals;
mod samples;
mod streams;
