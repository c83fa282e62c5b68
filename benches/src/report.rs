//! The table rows and details that one part (one benchmark) reports. Only *headline* rows have a target. They form the
//! summary table of all parts, and the plot.

use serde::{Deserialize, Serialize};

/// A table row, as a part reports it.
pub(crate) struct Row<'r> {
    pub(crate) label: &'r str,
    /// The cluster size and durability, such as `3 nodes, fsynced`.
    pub(crate) setup: &'static str,
    /// The measured value, followed by the baseline's if there is one.
    pub(crate) result: String,
    /// The result relative to its baseline, or else to its target.
    pub(crate) ratio: String,
}

/// The target of a headline row, and how the result compares with it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Target {
    pub(crate) text: String,
    /// How many times better than the target the result is.
    pub(crate) score: f64,
}

impl Target {
    /// Returns whether the result meets the target.
    pub(crate) fn is_met(&self) -> bool {
        self.score >= 1.0
    }
}

/// A table row, as it is stored in `results.json`. See [`Row`] for the columns.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct StoredRow {
    pub(crate) label: String,
    pub(crate) setup: String,
    pub(crate) result: String,
    pub(crate) ratio: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) target: Option<Target>,
}

/// The results of one part.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) rows: Vec<StoredRow>,
    pub(crate) details: Vec<String>,
    /// The name and version of each baseline.
    pub(crate) baselines: Vec<String>,
}

impl Report {
    /// Adds a row to the part's section.
    pub(crate) fn row(&mut self, row: &Row<'_>) {
        self.add(row, None);
    }

    /// Adds a row to the headline table and the plot. See [`Target::score`].
    pub(crate) fn headline(&mut self, row: &Row<'_>, target: String, score: f64) {
        let target = Target {
            text: target,
            // Capped because a cost of zero scores infinity, which JSON lacks. Rounded down to three decimals.
            score: (score.min(1e6) * 1e3).floor() / 1e3,
        };
        self.add(row, Some(target));
    }

    /// Adds a time that has no baseline.
    pub(crate) fn seconds(&mut self, label: &str, setup: &'static str, seconds: f64) {
        self.row(&Row { label, setup, result: format!("{seconds:.2} s"), ratio: String::new() });
    }

    /// Adds a row, and prints it to standard error.
    fn add(&mut self, row: &Row<'_>, target: Option<Target>) {
        eprintln!("| {} | {} | {} |", row.label, row.result, row.ratio);
        self.rows.push(StoredRow {
            label: row.label.to_owned(),
            setup: row.setup.to_owned(),
            result: row.result.clone(),
            ratio: row.ratio.clone(),
            target,
        });
    }

    /// Adds a row for a measurement that was skipped, with the reason.
    pub(crate) fn skipped(&mut self, label: &str, reason: &str) {
        self.row(&Row { label, setup: "", result: format!("**skipped**: {reason}"), ratio: String::new() });
    }

    /// Adds a sentence below the table.
    pub(crate) fn detail(&mut self, text: String) {
        eprintln!("   {text}");
        self.details.push(text);
    }

    /// Records the name and version of a baseline.
    pub(crate) fn baseline(&mut self, name_and_version: &str) {
        self.baselines.push(name_and_version.to_owned());
    }
}
