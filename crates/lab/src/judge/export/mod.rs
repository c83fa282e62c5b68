//! Histories for other tools: JSON, which is the whole experiment, EDN for Knossos and Elle, and lines for Porcupine.

mod edn;
mod lines;
mod operations;
mod spontaneous;
#[cfg(test)]
mod tests;

use std::io::{self, Read, Write};
use std::path::Path;

pub use edn::{elle, knossos};
pub use lines::{Line, porcupine};

use crate::experiment::Experiment;

/// Writes an experiment as JSON. [`read_json`] reads it again.
pub fn write_json(experiment: &Experiment, out: &mut impl Write) -> io::Result<()> {
    serde_json::to_writer(&mut *out, experiment)?;
    writeln!(out)
}

/// Reads an experiment that [`write_json`] wrote.
pub fn read_json(from: impl Read) -> io::Result<Experiment> {
    Ok(serde_json::from_reader(from)?)
}

/// Writes an experiment for whoever reads files of such a name: `.edn` is for Knossos, `.elle.edn` for Elle, `.jsonl`
/// for Porcupine, and anything else is the whole experiment.
pub fn write_for(file: &Path, experiment: &Experiment, out: &mut impl Write) -> io::Result<()> {
    let name = file.to_string_lossy();
    match () {
        () if name.ends_with(".elle.edn") => elle(experiment, true, out),
        () if name.ends_with(".edn") => knossos(experiment, true, out),
        () if name.ends_with(".jsonl") => porcupine(experiment, out),
        () => write_json(experiment, out),
    }
}
