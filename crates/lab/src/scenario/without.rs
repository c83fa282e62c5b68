//! Parses the `without` field of a scenario, which switches safety mechanisms off in a simulation.
//!
//! A *mechanism* is a part of Keyrum that one guarantee depends on. A run with `without = ["read-index"]`, for example,
//! shows what goes wrong if a leader serves reads without confirming that it still leads.

use std::collections::BTreeSet;

use keyrum_types::Mechanism;
use serde::Deserialize;

use super::ExecutionMode;
use crate::formatting::list;

/// The mechanisms that a scenario switches off.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(try_from = "Names")]
pub(super) struct Without(pub(super) BTreeSet<Mechanism>);

/// A list of names, or a string as `--set without=A,B` passes it.
#[derive(Deserialize)]
#[serde(untagged, expecting = "`without` must be \"none\" or a list of mechanisms, such as [\"read-index\"]")]
enum Names {
    Text(String),
    List(Vec<String>),
}

impl TryFrom<Names> for Without {
    type Error = String;

    fn try_from(names: Names) -> Result<Self, String> {
        let mechanisms: Result<_, _> = match names {
            Names::Text(text) if text == "none" => Ok(BTreeSet::new()),
            Names::Text(text) => text.split(',').map(|name| name.trim().parse()).collect(),
            Names::List(names) => names.iter().map(|name| name.parse()).collect(),
        };
        mechanisms.map(Self)
    }
}

impl Without {
    /// Fails if real processes would have to run without a mechanism.
    pub(super) fn check(&self, execution_mode: ExecutionMode) -> Result<(), String> {
        match execution_mode {
            ExecutionMode::Simulation => Ok(()),
            ExecutionMode::Processes { .. } if self.0.is_empty() => Ok(()),
            ExecutionMode::Processes { .. } => Err(format!(
                "the scenario switches off {}, but a real node has no way to run without a safety mechanism; use `keyrum lab sim` or `keyrum lab compare`",
                list(&self.0)
            )),
        }
    }
}
