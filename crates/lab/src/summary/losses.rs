//! Lists the changes that each restored Region has lost for good, and those that it has recovered from the others.

use std::collections::BTreeMap;

use super::row::{Row, Source};
use super::run_reader::RunReader;
use crate::experiment::{Experiment, LineValue};

/// The most changes that one row names. A history file has all of them.
const LISTED_MAX: usize = 12;

/// Returns these rows for each restored Region: the number of lost changes, the lost changes of each kind, and the
/// recovered ones.
pub(super) fn rows(reader: &RunReader<'_>, experiment: &Experiment) -> Vec<Row> {
    let row = |label: String, value| reader.row(Source::Loss(label.clone()), &label, value);
    let mut rows = Vec::new();
    for (region, losses) in &experiment.losses {
        let mut lost = BTreeMap::<&str, Vec<String>>::new();
        let mut recovered = Vec::new();
        for loss in losses {
            let changes = if loss.is_recovered { &mut recovered } else { lost.entry(&loss.kind).or_default() };
            changes.push(reader.name_ids(&loss.change));
        }

        let lost_count = losses.len() - recovered.len();
        rows.push(row(format!("changes lost in {region}"), LineValue::Number(lost_count as f64)));
        rows.extend(lost.into_iter().map(|(kind, changes)| row(format!("{region} lost {kind}"), describe(changes))));
        if !recovered.is_empty() {
            rows.push(row(format!("{region} recovered"), describe(recovered)));
        }
    }
    rows
}

fn describe(mut changes: Vec<String>) -> LineValue {
    // The order of the IDs differs from seed to seed, but that of the names does not.
    changes.sort();
    let (listed, others) = changes.split_at(changes.len().min(LISTED_MAX));
    let rest = if others.is_empty() { String::new() } else { format!("; and {} more", others.len()) };
    LineValue::Text(listed.join("; ") + &rest)
}
