//! Reads the manually written TSV tables of expected results, and re-exports the helpers that render them as Markdown.

pub(crate) use keyrum_reference::{check_generated, markdown_table};

/// A parsed TSV table.
pub(crate) struct Table {
    pub(crate) columns: Vec<&'static str>,
    pub(crate) rows: Vec<Vec<&'static str>>,
}

impl Table {
    pub(crate) fn parse(text: &'static str) -> Self {
        let mut lines = text.lines().map(|line| line.split('\t').collect::<Vec<_>>());
        let columns = lines.next().expect("the table has a header line");
        let rows: Vec<_> = lines.collect();
        for row in &rows {
            assert_eq!(row.len(), columns.len(), "{row:?}");
        }
        Self { columns, rows }
    }
}

/// Merges the rows that differ only in their first cell, so that the manual prints each result once.
pub(crate) fn merge_rows(rows: impl Iterator<Item = Vec<String>>) -> Vec<Vec<String>> {
    let mut merged: Vec<Vec<String>> = Vec::new();
    for row in rows {
        match merged.iter_mut().find(|other| other[1..] == row[1..]) {
            Some(other) => other[0] += &format!(", {}", row[0]),
            None => merged.push(row),
        }
    }
    merged
}
