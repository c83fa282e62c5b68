//! Exports an experiment for other tools: the whole experiment as JSON, EDN for Knossos and Elle, and JSON Lines for
//! Porcupine.

mod edn;
mod json_lines;
mod registers;
mod spontaneous;

use std::io::{self, Read, Write};
use std::path::Path;

pub use edn::{elle, knossos};
pub use json_lines::{PorcupineOperation, porcupine};

use crate::experiment::Experiment;

/// Writes an experiment as JSON, in the format that [`read_json`] reads.
pub fn write_json(experiment: &Experiment, out: &mut impl Write) -> io::Result<()> {
    serde_json::to_writer(&mut *out, experiment)?;
    writeln!(out)
}

/// Reads an experiment that [`write_json`] wrote.
pub fn read_json(reader: impl Read) -> io::Result<Experiment> {
    Ok(serde_json::from_reader(reader)?)
}

/// Writes an experiment in the format that the name of `file` selects: `.elle.edn` for Elle, any other `.edn` for
/// Knossos, `.jsonl` for Porcupine, and the whole experiment as JSON otherwise.
pub fn write_by_extension(file: &Path, experiment: &Experiment, out: &mut impl Write) -> io::Result<()> {
    let name = file.to_string_lossy();
    let include_weak = true;
    match () {
        () if name.ends_with(".elle.edn") => elle(experiment, include_weak, out),
        () if name.ends_with(".edn") => knossos(experiment, include_weak, out),
        () if name.ends_with(".jsonl") => porcupine(experiment, out),
        () => write_json(experiment, out),
    }
}
