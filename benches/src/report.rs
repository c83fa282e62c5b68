//! Collects what one benchmark reports, and prints it to standard error as progress.

use serde::{Deserialize, Serialize};

use crate::results::markdown;
use crate::row::Row;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) rows: Vec<Row>,
    /// The name and version of each baseline.
    pub(crate) baselines: Vec<String>,
    /// The measurements that were skipped, each with its reason.
    pub(crate) skipped: Vec<String>,
    /// Sentences that only the run's output shows.
    #[serde(skip)]
    pub(crate) details: Vec<String>,
}

impl Report {
    pub(crate) fn row(&mut self, row: Row) {
        eprint!("{}", markdown::measurement(&row));
        self.rows.push(row);
    }

    pub(crate) fn skipped(&mut self, label: &str, reason: &str) {
        eprintln!("   skipped {label}: {reason}");
        self.skipped.push(format!("{label}: {reason}"));
    }

    pub(crate) fn detail(&mut self, text: String) {
        eprintln!("   {text}");
        self.details.push(text);
    }

    pub(crate) fn baseline(&mut self, name_and_version: &str) {
        self.baselines.push(name_and_version.to_owned());
    }
}
