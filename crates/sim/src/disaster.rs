//! The disasters with which a simulation can end, to test the procedures for recovery. `keyrum lab sim --disaster`
//! names one, and `run/disaster.rs` carries it out.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A failure that loses acknowledged writes, so that only an operator can recover from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Disaster {
    /// A Region loses all nodes except one whose log is behind. The operator rebuilds the Region from that node, and
    /// reconciles it with the other Regions.
    LogLoss,
    /// A Region loses all nodes, and is removed.
    RegionLoss,
}

impl fmt::Display for Disaster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::LogLoss => "log-loss",
            Self::RegionLoss => "region-loss",
        })
    }
}

impl FromStr for Disaster {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        [Self::LogLoss, Self::RegionLoss]
            .into_iter()
            .find(|disaster| disaster.to_string() == text)
            .ok_or("expected log-loss or region-loss")
    }
}
