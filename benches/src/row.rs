//! One measurement, as `results.json` stores it. Its ratio and verdict are derived from its numbers.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Unit {
    PerSecond,
    Seconds,
    Milliseconds,
    Microseconds,
    Bytes,
    Megabytes,
    Mebibytes,
    Percent,
    Count,
}

impl Unit {
    pub(crate) fn format(self, value: f64) -> String {
        let suffix = match self {
            Self::PerSecond => "/s",
            Self::Seconds => " s",
            Self::Milliseconds => " ms",
            Self::Microseconds => " µs",
            Self::Bytes => " B",
            Self::Megabytes => " MB",
            Self::Mebibytes => " MiB",
            Self::Percent => " %",
            Self::Count => "",
        };
        format!("{value}{suffix}")
    }
}

/// A named number beside a row's own value.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Figure {
    pub(crate) name: String,
    pub(crate) value: f64,
    pub(crate) unit: Unit,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Target {
    MinimumRatio(f64),
    MaximumRatio(f64),
    /// The highest acceptable value, in the row's unit.
    Limit(f64),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Row {
    pub(crate) label: String,
    /// The cluster size and durability, such as `3 nodes, fsynced`.
    pub(crate) setup: String,
    pub(crate) value: f64,
    pub(crate) unit: Unit,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) baseline: Option<Figure>,
    /// The lowest and the highest ratio of a single turn.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ratio_range: Option<[f64; 2]>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) related: Vec<Figure>,
    /// The rows with a target are the *headline* rows, which the plot shows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) target: Option<Target>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_in_readme: bool,
    /// The packaged binary's ratio to the baseline, from the same turns.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) packaged_ratio: Option<f64>,
}

impl Row {
    pub(crate) fn new(label: &str, setup: &str, value: f64, unit: Unit) -> Self {
        Self {
            label: label.to_owned(),
            setup: setup.to_owned(),
            value: round(value),
            unit,
            baseline: None,
            ratio_range: None,
            related: Vec::new(),
            target: None,
            is_in_readme: false,
            packaged_ratio: None,
        }
    }

    /// Sets the baseline, whose value has the row's unit.
    pub(crate) fn against(self, name: &str, value: f64) -> Self {
        Self { baseline: Some(Figure { name: name.to_owned(), value: round(value), unit: self.unit }), ..self }
    }

    pub(crate) fn with_ratio_range(self, range: [f64; 2]) -> Self {
        Self { ratio_range: Some(range.map(round)), ..self }
    }

    pub(crate) fn with(mut self, name: &str, value: f64, unit: Unit) -> Self {
        self.related.push(Figure { name: name.to_owned(), value: round(value), unit });
        self
    }

    pub(crate) fn with_target(self, target: Target) -> Self {
        Self { target: Some(target), ..self }
    }

    pub(crate) fn with_packaged_ratio(self, ratio: f64) -> Self {
        Self { packaged_ratio: Some(round(ratio)), ..self }
    }

    /// Shows the row in the project's README too.
    pub(crate) fn in_readme(self) -> Self {
        Self { is_in_readme: true, ..self }
    }

    pub(crate) fn ratio(&self) -> Option<f64> {
        Some(self.value / self.baseline.as_ref()?.value)
    }

    /// Returns how many times better than its target the result is. The target is met from 1.
    pub(crate) fn score(&self) -> Option<f64> {
        Some(match self.target? {
            Target::MinimumRatio(minimum) => self.ratio()? / minimum,
            Target::MaximumRatio(maximum) => maximum / self.ratio()?,
            Target::Limit(limit) => limit / self.value,
        })
    }
}

/// Keeps at least four digits, so that rounding does not change a ratio.
fn round(value: f64) -> f64 {
    let decimals = [1000.0, 100.0, 10.0, 1.0].into_iter().filter(|&limit| value < limit);
    let scale: f64 = decimals.map(|_| 10.0).product();
    (value * scale).round() / scale
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a target that counts in the wrong direction, or compares the ratio with a limit for the value.
    #[test]
    fn each_kind_of_target_is_scored() {
        let score = |target| Row::new("", "", 8.0, Unit::Seconds).against("", 2.0).with_target(target).score().unwrap();
        assert_eq!(
            [Target::MinimumRatio(2.0), Target::MaximumRatio(2.0), Target::Limit(2.0)].map(score),
            [2.0, 0.5, 0.25]
        );
    }

    /// Catches a low rate that is rounded so far that its ratio changes.
    #[test]
    fn a_low_value_keeps_four_digits() {
        assert_eq!([6350.2, 22.514, 0.91849].map(round), [6350.0, 22.51, 0.9185]);
    }
}
