//! Generates the table of unchecked members in `docs/reference/lab.md`.

use std::collections::BTreeMap;

use keyrum_checkers::coverage::{Coverage, members};
use keyrum_reference::{check_generated, markdown_table};
use keyrum_types::Operation;

/// Catches an unchecked member that the reference does not list.
#[test]
fn the_unchecked_members_are_current() {
    let mut rows = BTreeMap::new();
    for operation in Operation::ALL {
        for (coverage, names) in members(*operation) {
            if let Coverage::Unchecked(reason) = coverage {
                let names: Vec<String> = names.split(' ').map(|name| format!("`{name}`")).collect();
                let row = vec![operation.to_string(), names.join(", "), (*reason).to_owned()];
                rows.insert((operation.name(), names), row);
            }
        }
    }
    let rows: Vec<Vec<String>> = rows.into_values().collect();
    let table = markdown_table(&["Operation", "Members", "Reason"], &rows);
    check_generated("docs/reference/lab.md", "unchecked", &table);
}
