//! Histories in JSON, one operation a line, with its beginning and its end: what Porcupine takes for an operation.
//!
//! Objects and values are those of the EDN exports. A line has the members of [`Line`]. Operations that were certainly
//! not done are left out. An object begins with whatever its first read finds: most are older than the history.

use std::io::{self, Write};

use serde::{Deserialize, Serialize};

use super::operations::{Ended, operations};
use crate::experiment::Experiment;

/// A read or a write of one register.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Line {
    /// The register, such as `us-east-1/key/ID/state`.
    pub object: String,
    /// Who called; a client may have several operations at a time.
    pub client: usize,
    /// When, in nanoseconds since the run began.
    pub call: u64,
    /// When the client knew the outcome. `None`: it never did, and a write may take effect at any later time.
    #[serde(rename = "return")]
    pub returned: Option<u64>,
    /// Whether it is a write.
    pub write: bool,
    /// What it left, or found. `None`: nothing is there.
    pub value: Option<String>,
    /// Whether it is a `local` or `eventual` read, which may be stale.
    pub weak: bool,
    /// Whether it is a state change that no call made, such as the arrival of a replica. It has the times of the read that
    /// observed it, and a client number that no real client has.
    #[serde(default)]
    pub spontaneous: bool,
}

/// Writes a history as lines of JSON.
pub fn porcupine(experiment: &Experiment, out: &mut impl Write) -> io::Result<()> {
    for operation in operations(experiment, true) {
        let call = &experiment.calls[operation.call];
        let returned = match operation.ended {
            Ended::Fail => continue,
            Ended::Info => None,
            Ended::Ok => call.end_us.map(|us| us * 1000),
        };
        let line = Line {
            object: operation.path,
            client: match operation.spontaneous {
                true => experiment.clients.len(),
                false => call.client,
            },
            call: call.start_us * 1000,
            returned,
            write: operation.writes,
            value: operation.value,
            weak: operation.weak,
            spontaneous: operation.spontaneous,
        };
        serde_json::to_writer(&mut *out, &line)?;
        writeln!(out)?;
    }
    Ok(())
}
