//! Exports a history as JSON Lines for the Porcupine checker, with one [`PorcupineOperation`] per line.
//!
//! Objects and values are the same as in the EDN exports. Operations that were certainly not executed are omitted. An
//! object's initial value is the value that its first read returns, because most objects are older than the history.

use std::io::{self, Write};

use serde::{Deserialize, Serialize};

use super::registers::{Completion, register_operations};
use crate::experiment::Experiment;

/// A read or a write of one register.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PorcupineOperation {
    /// The register's path, such as `us-east-1/key/ID/state`.
    pub object: String,
    /// The calling client. A client may have several concurrent operations.
    pub client: usize,
    /// When the call started, in nanoseconds since the start of the run.
    pub call: u64,
    /// When the client learned the outcome. `None` means that it never did, so a write may take effect at any later
    /// time.
    #[serde(rename = "return")]
    pub returned: Option<u64>,
    /// Whether the operation is a write.
    pub write: bool,
    /// The value that was written or read, or `None` if the object does not exist.
    pub value: Option<String>,
    /// Whether the operation is a `local` or `eventual` read, which may be stale.
    pub weak: bool,
    /// Whether the operation is a state change that no call made, such as the arrival of a replica. Such a write has
    /// the times of the read that observed it, and a client number that no real client has.
    #[serde(default)]
    pub spontaneous: bool,
}

/// Writes a history for Porcupine, as JSON Lines.
pub fn porcupine(experiment: &Experiment, out: &mut impl Write) -> io::Result<()> {
    let include_weak = true;
    for operation in register_operations(experiment, include_weak) {
        let call = &experiment.calls[operation.call];
        let returned = match operation.completion {
            Completion::Fail => continue,
            Completion::Info => None,
            Completion::Ok => call.end_us.map(|us| us * 1000),
        };
        let line = PorcupineOperation {
            object: operation.path,
            client: if operation.is_spontaneous { experiment.clients.len() } else { call.client },
            call: call.start_us * 1000,
            returned,
            write: operation.is_write,
            value: operation.value,
            weak: operation.is_weak,
            spontaneous: operation.is_spontaneous,
        };
        serde_json::to_writer(&mut *out, &line)?;
        writeln!(out)?;
    }
    Ok(())
}
