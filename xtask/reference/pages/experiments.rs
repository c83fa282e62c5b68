//! Generates the table of experiments in `docs/guides/experiments.md`.

use keyrum_lab::catalog::{self, Entry};
use keyrum_reference::check_generated;

use crate::markdown::table;

/// Returns an experiment's row, with an anchor for links. A sweep has none.
fn row(entry: &Entry) -> Option<Vec<String>> {
    let name = entry.name;
    let is_sweep = entry.control.is_none();
    (!is_sweep).then(|| vec![format!("<a id=\"{name}\"></a>`{name}`"), entry.question()])
}

/// Catches an experiment that the page lacks, or describes differently from `keyrum lab list`.
#[test]
fn the_table_is_current() {
    let rows = Vec::from_iter(catalog::entries().filter_map(row));
    let table = table(&["Experiment", "Question"], &rows);
    check_generated("docs/guides/experiments.md", "experiments", &table);
}
