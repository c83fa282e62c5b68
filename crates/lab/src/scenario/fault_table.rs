//! Deserializes a `[[fault]]` table, which has the words of a fault and its timing:
//!
//! ```toml
//! [[fault]]
//! inject = "delay 50ms us-east-1/leader"
//! at = "5s"
//! for = "2s"
//! ```

use std::fmt;
use std::time::Duration;

use keyrum_control::faults::grammar;
use serde::Deserialize;
use toml::de::DeTable;

use super::fault_suggestions::parse_kind;
use super::{Event, FaultKind, FaultPlan, Origin, ValidationError, some_time, time};
use crate::formatting::compact_duration;

/// A fault that is injected at a fixed time or on an event. A run is inconclusive unless each of these faults had an
/// effect.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a [[fault]] table")]
pub(super) struct FaultTable {
    /// The fault, as the words after `keyrum fault`, such as `"delay 50ms us-east-1/leader"`.
    pub(super) inject: String,
    /// When the fault begins, measured from the start of the clients, or from your application's first KMS call. In a
    /// simulation, the nodes start at that moment too, and elect their first leader shortly after it.
    #[serde(deserialize_with = "time")]
    pub(super) at: Duration,
    /// How long the fault lasts. The fault must end before the scenario's `minutes` are over. A fault without a
    /// duration lasts until then.
    #[serde(default, rename = "for", deserialize_with = "some_time")]
    pub(super) lasts: Option<Duration>,
    /// An event, such as `"vote-won"`. From the time `at` on, the fault waits for this event. Only simulations support
    /// events, and `certificates-end` does not.
    #[serde(default)]
    pub(super) when: Option<Event>,
    /// The Region in which the event of `when` must occur, or `"any"`. Default: the Region that the fault names.
    #[serde(default)]
    pub(super) when_in: Option<String>,
    /// How long after the event of `when` the fault begins. Default: at once.
    #[serde(default, deserialize_with = "some_time")]
    pub(super) when_after: Option<Duration>,
    /// If `true`, all active faults end when this one begins. Only simulations support it.
    #[serde(default)]
    pub(super) heals: bool,
    /// If `true`, the fault counts as a random one. It may have no effect, and if its node has been removed, it affects
    /// the next one.
    #[serde(default)]
    pub(super) random: bool,
}

impl FaultTable {
    /// Returns the first word of `inject`, which names the fault in error messages.
    pub(super) fn name(&self) -> &str {
        self.inject.split_whitespace().next().unwrap_or("table")
    }

    /// Parses the fault. A field means the same as the option of its name.
    pub(super) fn to_plan(&self) -> Result<FaultPlan, String> {
        let mut words = grammar::split(&self.inject)?;
        if !words.is_empty() {
            words.extend(self.lasts.into_iter().flat_map(|lasts| ["--for".to_owned(), compact_duration(lasts)]));
            words.extend(self.when.into_iter().flat_map(|event| ["--when".to_owned(), event.to_string()]));
            words.extend(self.when_in.iter().flat_map(|region| ["--when-in".to_owned(), region.clone()]));
        }

        let mut fault = FaultPlan::parse(&words, if self.random { Origin::Random } else { Origin::Listed })?;
        fault.at = self.at;
        fault.when_after = self.when_after.unwrap_or_default();
        fault.heals = self.heals;
        Ok(fault)
    }
}

/// Formats the table as the text of a scenario file.
impl fmt::Display for FaultTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let texts = [
            ("inject", Some(self.inject.clone())),
            ("at", Some(compact_duration(self.at))),
            ("for", self.lasts.map(compact_duration)),
            ("when", self.when.map(|event| event.to_string())),
            ("when_in", self.when_in.clone()),
            ("when_after", self.when_after.map(compact_duration)),
        ];

        writeln!(f, "\n[[fault]]")?;
        for (name, text) in texts {
            if let Some(text) = text {
                writeln!(f, "{name} = {text:?}")?;
            }
        }
        for (name, is_set) in [("heals", self.heals), ("random", self.random)] {
            if is_set {
                writeln!(f, "{name} = true")?;
            }
        }
        Ok(())
    }
}

/// Rejects a `[[fault]]` table that has a `kind`, as a `[[workload]]` does, with an example of that kind's words.
pub(super) fn reject_kinds(scenario: &DeTable<'_>) -> Result<(), ValidationError> {
    let tables = scenario.get("fault").and_then(|tables| tables.get_ref().as_array());
    let Some(kind) = tables.and_then(|tables| tables.iter().find_map(|table| table.get_ref().get("kind"))) else {
        return Ok(());
    };

    let named_kind = kind.get_ref().as_str().and_then(|name| parse_kind(name).ok());
    let example = named_kind.unwrap_or(FaultKind::Crash).example_words();
    let message = format!(
        "a [[fault]] table has no `kind`; write the fault with its target and options in `inject`, as in inject = \
         {example:?}"
    );
    Err((kind.span().start, message))
}
