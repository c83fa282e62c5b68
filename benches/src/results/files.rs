//! The files that `--write` maintains. `results.json` holds the measurements, and the others are generated from it.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use super::markdown::{self, BEGIN, END};
use super::{Results, plot};
use crate::Failure;

const DATA: &str = "benches/results.json";
const PAGE: &str = "benches/RESULTS.md";
const PLOT: &str = "benches/results.svg";
const README: &str = "README.md";

/// The files that a run writes, relative to the repository's root.
pub(crate) const WRITTEN: [&str; 4] = [DATA, PAGE, PLOT, README];

/// Reads the stored results. The error explains why there are none.
pub(crate) fn load(root: &Path) -> Result<Results, String> {
    let text = std::fs::read(root.join(DATA)).map_err(|error| format!("{DATA} cannot be read ({error})"))?;
    serde_json::from_slice(&text).map_err(|error| format!("{DATA} is invalid ({error})"))
}

/// Fails if the README lacks the markers for the comparisons. Call it before measuring.
pub(crate) fn check_readme(root: &Path) -> Result<(), Failure> {
    readme_with(root, "").map(drop)
}

pub(crate) fn save(root: &Path, results: &Results) -> Result<(), Failure> {
    for (name, text) in render(root, results)? {
        replace_atomically(&root.join(name), &text).map_err(|error| format!("cannot write {name}: {error}"))?;
    }
    Ok(())
}

/// Returns the name and the text of each file. The JSON file comes first, so that an interrupted write loses no row.
pub(super) fn render(root: &Path, results: &Results) -> Result<[(&'static str, String); 4], Failure> {
    Ok([
        (DATA, serde_json::to_string_pretty(results)? + "\n"),
        (PLOT, plot::svg(&results.headlines())),
        (PAGE, markdown::page(results)),
        (README, readme_with(root, &markdown::readme_table(results))?),
    ])
}

/// Returns the README's text, with `block` between its markers.
fn readme_with(root: &Path, block: &str) -> Result<String, Failure> {
    let text = std::fs::read_to_string(root.join(README)).map_err(|error| format!("cannot read {README}: {error}"))?;
    let around = text.split_once(BEGIN).and_then(|(before, rest)| Some((before, rest.split_once(END)?.1)));
    let (before, after) = around.ok_or_else(|| {
        format!("{README} has no markers for the headline figures; add the lines `{BEGIN}` and `{END}` to it")
    })?;
    Ok(format!("{before}{BEGIN}\n\n{block}\n{END}{after}"))
}

fn replace_atomically(path: &Path, text: &str) -> io::Result<()> {
    let temporary = path.with_extension("partial");
    let written = File::create(&temporary).and_then(|mut file| {
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        std::fs::rename(&temporary, path)
    });
    if written.is_err() {
        let _ = std::fs::remove_file(&temporary);
    }
    written
}
