//! Packs: files that hold small segment writes of many logs.

#![allow(missing_docs)]

pub mod format;
