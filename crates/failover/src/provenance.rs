//! Says when a check ran and what it read, so that a stored report can be matched with a commit or a cluster.

use std::collections::BTreeMap;

use keyrum_types::{LogIndex, Region};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The origin of a report. [`check`](crate::check) does no I/O, so its caller adds this.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Provenance {
    /// The version of Keyrum.
    pub version: String,
    /// The time in UTC, such as `2027-01-10T06:30:00Z`.
    pub time: String,
    /// The settings that are in effect, whether from flags or from the project file. Parameters have only their names.
    pub settings: Map<String, Value>,
    /// The SHA-256 of each file as it was read, in hexadecimal, by its path.
    pub inputs: BTreeMap<String, String>,
    /// The index of each Region's log at which a running cluster was read.
    pub log_positions: BTreeMap<Region, LogIndex>,
}

impl Provenance {
    /// What every format of the report says about itself.
    pub const LIMITS: &str = "This report is unsigned, covers only KMS, and is no drill.";

    /// Returns the last line of the text. It omits the time of day, so that two runs can be compared.
    pub(crate) fn closing_line(&self) -> String {
        let date = self.time.split('T').next().unwrap_or_default();
        format!("Checked by Keyrum {} on {date} (UTC). {}", self.version, Self::LIMITS)
    }
}
