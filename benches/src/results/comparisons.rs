//! Selects the comparisons that the project's README shows. They have no targets, and include some that Keyrum loses.

use serde::{Deserialize, Serialize};

use super::Results;
use crate::report::StoredRow;

/// The label of each selected row, and its description in the README.
const SELECTED: [(&str, &str); 7] = [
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

/// The results of one run with both binaries that users get.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Comparisons {
    pub(crate) packaged: Results,
    pub(crate) from_source: Results,
}

impl Comparisons {
    /// Returns the cells of each selected row: the description, the baseline's name, and the outcomes with the packaged
    /// binary and with the other one. Fails if a row was not measured with its baseline.
    pub(super) fn rows(&self) -> Result<Vec<[String; 4]>, String> {
        let cells = |(label, description): (&str, &str)| {
            let outcome_of = |results: &Results| {
                let mut rows = results.in_order().flat_map(|(_, part)| &part.report.rows);
                let outcome = rows.find(|row| row.label == label).and_then(outcome);
                outcome
                    .ok_or_else(|| format!("{label:?} lacks its baseline; install it as benches/README.md describes"))
            };
            let ((baseline, packaged), (_, from_source)) =
                (outcome_of(&self.packaged)?, outcome_of(&self.from_source)?);
            Ok([description.to_owned(), baseline, packaged, from_source])
        };
        SELECTED.into_iter().map(cells).collect()
    }
}

/// Splits a result such as `7184/s; etcd 3.4.16: 5225/s` into the baseline's name, and the row's ratio with its figures.
fn outcome(row: &StoredRow) -> Option<(String, String)> {
    let (ours, baseline) = row.result.split_once("; ")?;
    let (name, theirs) = baseline.split_once(": ")?;
    let ((ours, our_speed), (theirs, their_speed)) = (first_figure(ours)?, first_figure(theirs)?);
    let direction = if our_speed >= their_speed { "faster" } else { "**slower**" };
    Some((name.to_owned(), format!("{}, {direction} ({ours} vs. {theirs})", row.ratio)))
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
