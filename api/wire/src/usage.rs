//! The CPU and memory that nodes and pods have used in the last day.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// On the API server, with the parameter `node`, or `namespace` and optionally `labelSelector`. Results in a [`Day`].
pub const PATH: &str = "/rkube/v1/usage";
/// On an agent, with the same parameters except `node`. Results in a list of [`Series`].
pub const AGENT_PATH: &str = "/stats/day";
pub const MINUTES_PER_DAY: i64 = 24 * 60;

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Day {
    pub series: Vec<Series>,
    /// The nodes whose series are missing.
    pub silent: Vec<String>,
}

/// The samples of consecutive minutes. A pod or a node has several series if its agent was stopped in between.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub struct Series {
    /// Empty for the node itself, as is `pod`.
    pub namespace: String,
    pub pod: String,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// The time of the first sample, in minutes since the Unix epoch.
    pub start: i64,
    /// The average millicores of the minute before, and the working set in KiB.
    pub samples: Vec<(u32, u32)>,
}

impl Series {
    /// The minute after the last sample.
    pub fn end(&self) -> i64 {
        self.start.saturating_add_unsigned(self.samples.len() as u64)
    }
}
