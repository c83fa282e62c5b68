//! Reads the audit trails, the files to which nodes write their audit records.

use std::path::Path;

use serde_json::Value;

/// Returns all audit records in a directory, sorted by file name and then by position in the file.
///
/// Skips an unterminated last line, which a node may still be writing. Panics if any other line is not JSON.
pub(crate) fn read_records(dir: &Path) -> Vec<Value> {
    let mut files: Vec<_> = std::fs::read_dir(dir)
        .expect("the audit directory exists")
        .map(|entry| entry.expect("the audit directory is readable").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "jsonl"))
        .collect();
    files.sort();
    let mut records = Vec::new();
    for file in files {
        let text = std::fs::read_to_string(&file).expect("records are text");
        let complete_lines = text.rsplit_once('\n').map_or("", |(complete_lines, _)| complete_lines);
        for line in complete_lines.lines() {
            let record = serde_json::from_str(line);
            records.push(record.unwrap_or_else(|error| panic!("{error} in {file:?}: {line}")));
        }
    }
    records
}

/// Returns a string field of a record, or an empty string if the field is absent.
pub(crate) fn string_field<'r>(record: &'r Value, field: &str) -> &'r str {
    record[field].as_str().unwrap_or_default()
}
