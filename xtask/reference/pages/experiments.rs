//! Generates the table of experiments in `docs/guides/experiments.md`.

use keyrum_lab::catalog::{self, Entry};
use keyrum_reference::check_generated;

use crate::markdown::{code, table};

/// Returns an experiment's row, with an anchor for links. A sweep has none.
fn row(entry: &Entry) -> Option<Vec<String>> {
    let (name, control) = (entry.name, entry.control?);
    Some(vec![
        format!("<a id=\"{name}\"></a>`{name}`"),
        entry.question(),
        code(control.flags),
        control.effect.to_owned(),
    ])
}

/// Catches an experiment that the page lacks, or describes differently from `keyrum lab list`.
#[test]
fn the_table_is_current() {
    let rows = Vec::from_iter(catalog::entries().filter_map(row));
    let table = table(&["Experiment", "Question", "Control", "With the control"], &rows);
    check_generated("docs/guides/experiments.md", "experiments", &table);
}
