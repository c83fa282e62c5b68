//! Checks the last column of the tables in `differences.md`, which names the operations that a difference applies to.

use keyrum_reference::root;
use keyrum_types::Operation;

const PAGE: &str = "docs/reference/differences.md";
const HEADER: &str = "| Topic | Keyrum's behavior | Reason | Operations |";

/// Mark a difference that concerns the whole service, or STS.
const OTHER_SUBJECTS: [&str; 2] = ["General", "STS"];

/// Catches a difference that names an unknown operation, so that a search of the page for the real one misses it.
#[test]
fn every_difference_names_real_operations() {
    let page = std::fs::read_to_string(root().join(PAGE)).unwrap();
    let rows = page.lines().filter(|line| line.starts_with("| ") && *line != HEADER && !line.starts_with("| ---"));

    for row in rows {
        let cells: Vec<_> = row.trim_matches('|').split(" | ").map(str::trim).collect();
        let [_, _, _, affected] = cells[..] else {
            panic!("{PAGE}: expected the columns {HEADER} in {row}");
        };
        for name in affected.split(", ") {
            let is_operation = Operation::ALL.iter().any(|operation| operation.name() == name);
            assert!(is_operation || OTHER_SUBJECTS.contains(&name), "{PAGE}: {name:?} is no KMS operation");
        }
    }
}
