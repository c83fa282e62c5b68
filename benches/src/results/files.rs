//! The files that `--write` maintains. Two JSON files hold the measurements, and the others are generated from them.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use serde::Serialize;

use super::markdown::{self, BEGIN, END};
use super::{Comparisons, Results, plot};
use crate::Failure;

const DATA: &str = "benches/results.json";
const PAGE: &str = "benches/RESULTS.md";
const PLOT: &str = "benches/results.svg";
pub(super) const COMPARISONS: &str = "benches/comparisons.json";
const README: &str = "README.md";

/// The files that a run with one binary writes, relative to the repository's root.
pub(crate) const OF_RESULTS: [&str; 3] = [DATA, PAGE, PLOT];
/// The files that a run with `--packaged` writes.
pub(crate) const OF_COMPARISONS: [&str; 2] = [COMPARISONS, README];

/// The name and the text of a file.
type Rendered = (&'static str, String);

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
    write_all(root, &render_results(results)?)
}

pub(crate) fn save_comparisons(root: &Path, comparisons: &Comparisons) -> Result<(), Failure> {
    write_all(root, &render_comparisons(root, comparisons)?)
}

/// The JSON file comes first, so that an interrupted write loses no row.
pub(super) fn render_results(results: &Results) -> Result<[Rendered; 3], Failure> {
    Ok([(DATA, json(results)?), (PLOT, plot::svg(&results.headlines())), (PAGE, markdown::page(results))])
}

pub(super) fn render_comparisons(root: &Path, comparisons: &Comparisons) -> Result<[Rendered; 2], Failure> {
    let table = markdown::comparison_table(comparisons)?;
    Ok([(COMPARISONS, json(comparisons)?), (README, readme_with(root, &table)?)])
}

fn json(value: &impl Serialize) -> Result<String, Failure> {
    Ok(serde_json::to_string_pretty(value)? + "\n")
}

fn write_all(root: &Path, files: &[Rendered]) -> Result<(), Failure> {
    for (name, text) in files {
        replace_atomically(&root.join(name), text).map_err(|error| format!("cannot write {name}: {error}"))?;
    }
    Ok(())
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
