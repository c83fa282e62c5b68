//! Generates `operations.md` from the service model and from `differences.md`.
//!
//! The tables of `differences.md` are the only source of the differences. Their last column names the operations that
//! a difference applies to.

use std::collections::BTreeMap;

use keyrum_reference::{check_generated, markdown_table, root};
use serde_json::Value;

use crate::markdown::anchor;
use crate::source;

const PAGE: &str = "docs/reference/operations.md";
const DIFFERENCES: &str = "docs/reference/differences.md";
const HEADER: &str = "| Topic | Keyrum's behavior | Reason | Operations |";

/// Marks a difference that concerns the whole service.
const GENERAL: &str = "General";

/// Marks a difference that concerns STS, whose operations are not in the KMS model.
const STS: &str = "STS";

/// Returns the names of the operations in the service model.
fn operations() -> Vec<String> {
    let mut files = source::text_files("crates").into_iter();
    let model = files.find(|(path, _)| path.ends_with("/kms-service-model.json"));
    let model: Value = serde_json::from_str(&model.expect("the model exists").1).unwrap();
    let operations = model["operations"].as_object().unwrap();
    operations.keys().cloned().collect()
}

/// Catches an operation that the page lacks, and a difference that is missing there or names an unknown operation.
#[test]
fn the_page_is_current() {
    let operations = operations().into_iter();
    // The differences of each operation, and the topics of the general differences in each section.
    let mut specific: BTreeMap<_, Vec<String>> = operations.map(|name| (name, vec![])).collect();
    let mut general: Vec<(&str, Vec<&str>)> = Vec::new();
    let differences = std::fs::read_to_string(root().join(DIFFERENCES)).unwrap();
    let mut section = "";
    for line in differences.lines() {
        section = line.strip_prefix("## ").unwrap_or(section);
        if !line.starts_with("| ") || line == HEADER || line.starts_with("| ---") {
            continue;
        }
        let cells: Vec<_> = line.trim_matches('|').split(" | ").map(str::trim).collect();
        let [topic, _, _, affected] = cells[..] else {
            panic!("{DIFFERENCES}: expected the columns {HEADER} in {line}");
        };
        let link = format!("[{topic}](differences.md#{})", anchor(section));
        for name in affected.split(", ") {
            if let Some(list) = specific.get_mut(name) {
                list.push(link.clone());
            } else if name == GENERAL {
                match general.last_mut() {
                    Some((last_section, topics)) if *last_section == section => topics.push(topic),
                    _ => general.push((section, vec![topic])),
                }
            } else {
                assert!(name == STS, "{DIFFERENCES}: {name:?} is not in the service model");
            }
        }
    }

    let row = |(section, topics): &(&str, Vec<&str>)| {
        let link = format!("[{section}](differences.md#{})", anchor(section));
        vec![link, topics.join("<br>")]
    };
    let rows: Vec<_> = general.iter().map(row).collect();
    check_generated(PAGE, "general", &markdown_table(&["Area", "Topics"], &rows));

    let (same, different): (Vec<_>, Vec<_>) = specific.iter().partition(|(_, list)| list.is_empty());
    let row = |(name, list): (&String, &Vec<String>)| vec![name.clone(), list.join(", ")];
    let rows: Vec<_> = different.into_iter().map(row).collect();
    let table = markdown_table(&["Operation", "Differences from AWS KMS"], &rows);
    let same: Vec<_> = same.iter().map(|(name, _)| name.as_str()).collect();
    let (count, same) = (specific.len(), same.join(", "));
    let text = format!(
        "Keyrum implements {count} operations.\n\n{table}\nThese have no known differences of their own: {same}.\n"
    );
    check_generated(PAGE, "operations", &text);
}
