//! The planner, its session and its replies against a model of the logs.

mod check;
mod log;
mod scripted;
mod seeded;
mod world;
