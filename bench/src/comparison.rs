//! The results of a comparison with other systems, as far as the HTML report shows them.
//!
//! The program in `bench/compare` writes the document, which has more fields than are read here.

use serde::{Deserialize, Serialize};

use crate::environment::Environment;

/// The part of a `ringwood.compare/v1` document that the report uses.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names include their units")]
pub struct Comparison {
    pub schema: String,
    /// One entry for each other system.
    pub comparisons: Vec<Rival>,
    /// Systems that could not be measured.
    pub skipped: Vec<Skipped>,
    pub record_bytes: u64,
    pub cautions: Vec<String>,
    pub command: String,
    pub environment: Environment,
}

/// The results for one other system.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Rival {
    /// Its name.
    pub system: String,
    /// The version that the system reports.
    pub version: String,
    /// The state of acknowledged data: "synced", or "written" and synced later.
    pub durability: String,
    /// The settings of its servers and client.
    pub settings: String,
    /// The metrics of both systems.
    pub rows: Vec<RivalRow>,
    /// The rounds, each of which measured both systems.
    pub rounds: Vec<RivalRound>,
}

/// One metric for Ringwood and for the other system (`figure`); `None` if unavailable.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names are self-explanatory")]
pub struct RivalRow {
    pub load: String,
    pub unit: String,
    pub figure: Option<f64>,
    pub ringwood: Option<f64>,
    /// The median of the per-round ratios. A value above 1 favours Ringwood.
    pub ratio: Option<f64>,
    pub ratio_min: Option<f64>,
    pub ratio_max: Option<f64>,
}

/// One round, in which both systems are measured one after the other.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RivalRound {
    /// Why the round was excluded, if it was.
    pub doubt: Option<String>,
}

/// A system that was left out of the comparison.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names are self-explanatory")]
pub struct Skipped {
    pub system: String,
    pub reason: String,
}
