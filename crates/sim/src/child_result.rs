//! The result that a simulation's process passes to the series or the sweep that started it.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_lab::measure::Measurements;
use keyrum_lab::summary::Summary;
use serde::{Deserialize, Serialize};

use crate::Verdict;

/// A verdict, and those of its fields that the public JSON omits.
#[derive(Serialize, Deserialize)]
pub struct ChildResult {
    verdict: Verdict,
    summary: Summary,
    lower_bounds: BTreeSet<String>,
    counts: BTreeMap<String, Vec<String>>,
}

impl ChildResult {
    /// Wraps a verdict.
    pub fn of(verdict: &Verdict) -> Self {
        let Measurements { lower_bounds, counts, .. } = verdict.measurements.clone().unwrap_or_default();
        Self { verdict: verdict.clone(), summary: verdict.summary.clone(), lower_bounds, counts }
    }

    /// Returns the complete verdict.
    pub fn into_verdict(mut self) -> Verdict {
        if let Some(measured) = &mut self.verdict.measurements {
            measured.lower_bounds = self.lower_bounds;
            measured.counts = self.counts;
        }
        Verdict { summary: self.summary, ..self.verdict }
    }
}
