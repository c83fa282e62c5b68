//! Selects the comparisons that the project's README shows. They have no targets, and include some that Keyrum loses.

use super::Results;
use crate::report::StoredRow;

/// The label of each selected row, and its description in the README.
pub(super) const SELECTED: [(&str, &str); 7] = [
    ("Encrypt 1 KiB, 16 clients: `keyrum dev` vs. moto", "Encrypt under `keyrum dev`, 16 clients"),
    ("CreateKey, 16 clients: `keyrum dev` vs. MiniStack", "CreateKey under `keyrum dev`, 16 clients"),
    ("CreateKey, 64 clients over 3 nodes", "CreateKey or etcd put, 64 clients"),
    ("Leader killed: time to the next write", "Next write after the leader is killed, median"),
    (
        "Leader killed: time to the next write, election timeout 250 ms",
        "The same, with an election timeout of 250 ms for both",
    ),
    ("Encrypt 1 KiB, 64 clients, linearizable reads", "Encrypt on the leader's port, 64 clients"),
    (
        "Encrypt through the endpoint, linearizable reads",
        "Encrypt through the proxy of `keyrum cluster up`, 64 clients",
    ),
];

/// Returns the cells of each selected row that was measured with its baseline: the description, Keyrum's figure, the
/// baseline's name and figure, and the outcome.
pub(super) fn rows(results: &Results) -> Vec<[String; 4]> {
    let row = |(label, description)| {
        let mut rows = results.in_order().flat_map(|(_, part)| &part.report.rows);
        cells(description, rows.find(|row| row.label == label)?)
    };
    SELECTED.into_iter().filter_map(row).collect()
}

/// Splits a result such as `7184/s; etcd 3.4.16: 5225/s`. The outcome is the row's own ratio, as in `RESULTS.md`.
fn cells(description: &str, row: &StoredRow) -> Option<[String; 4]> {
    let (ours, baseline) = row.result.split_once("; ")?;
    let (name, theirs) = baseline.split_once(": ")?;
    let ((ours, our_speed), (theirs, their_speed)) = (first_figure(ours)?, first_figure(theirs)?);
    let direction = if our_speed >= their_speed { "faster" } else { "**slower**" };
    Some([description.to_owned(), ours.to_owned(), format!("{name}: {theirs}"), format!("{} ({direction})", row.ratio)])
}

/// Returns the first rate or duration in the text, and its speed: the rate, or the reciprocal of the duration.
fn first_figure(text: &str) -> Option<(&str, f64)> {
    let figure = text.split(", ").next()?.trim_start_matches("median ");
    let speed = match figure.strip_suffix("/s") {
        Some(rate) => rate.parse().ok()?,
        None => 1.0 / figure.strip_suffix(" ms")?.parse::<f64>().ok()?,
    };
    Some((figure, speed))
}
