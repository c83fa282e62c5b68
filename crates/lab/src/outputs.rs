//! The output files that a user requests with flags such as `--history` and `--output`.
//!
//! Their paths are checked before a run starts, so that the results of a long run are not lost to a mistyped path.

mod verdicts;

use std::fs;
use std::path::{Path, PathBuf};

use keyrum_control::Failure;
use keyrum_node::files;
use keyrum_terminal::output;

use crate::measure::Metric;
use crate::summary::Detail;
pub use crate::wrapping::{fold, fold_timeline_row};
pub use verdicts::{describe_expectations, print_and_write, print_warnings, tone_of, write_files};

/// The outputs that the user requested for an experiment.
#[derive(Debug, Clone, Default)]
pub struct Outputs {
    /// The path of the history file. Its extension selects the format.
    pub history: Option<PathBuf>,
    /// The path of the HTML report.
    pub report: Option<PathBuf>,
    /// Whether to print the run's measurements.
    pub measure: bool,
    /// The metrics to show instead of the scenario's.
    pub metrics: Vec<&'static Metric>,
    /// How much to print.
    pub detail: Detail,
}

impl Outputs {
    /// Checks that the requested files can be written.
    pub fn check(&self) -> Result<(), Failure> {
        check_writable(&[("--history", &self.history), ("--output", &self.report)])
    }

    /// Returns the outputs for one of several seeds. For example, `mine.html` becomes `mine-7.html` for seed 7.
    pub fn for_seed(&self, seed: u64) -> Self {
        let numbered = |file: &PathBuf| {
            let mut name = file.file_stem().unwrap_or_default().to_owned();
            name.push(format!("-{seed}"));
            if let Some(extension) = file.extension() {
                name.push(".");
                name.push(extension);
            }
            file.with_file_name(name)
        };
        Self {
            history: self.history.as_ref().map(numbered),
            report: self.report.as_ref().map(numbered),
            ..self.clone()
        }
    }
}

/// The files to which a command writes one result in several formats.
#[derive(Debug, Clone, Default)]
pub struct ReportFiles {
    /// The file of `--output`.
    pub html: Option<PathBuf>,
    /// The file of `--junit`.
    pub junit: Option<PathBuf>,
    /// The file of `--json-file`.
    pub json: Option<PathBuf>,
}

impl ReportFiles {
    fn with_flags(&self) -> [(&str, &Option<PathBuf>); 3] {
        [("--output", &self.html), ("--junit", &self.junit), ("--json-file", &self.json)]
    }

    /// Checks that the requested files can be written.
    pub fn check(&self) -> Result<(), Failure> {
        check_writable(&self.with_flags())
    }

    /// Renders and writes each format that is requested.
    pub fn write(
        &self,
        html: impl Fn() -> String,
        junit: impl Fn() -> String,
        json: impl Fn() -> String,
    ) -> Result<(), Failure> {
        let renderers: [&dyn Fn() -> String; 3] = [&html, &junit, &json];
        for ((flag, file), render) in self.with_flags().into_iter().zip(renderers) {
            if let Some(file) = file {
                write_output(flag, file, render().as_bytes())?;
            }
        }
        Ok(())
    }
}

/// Checks that the files of these flags can be written, and would not replace each other.
pub fn check_writable(files: &[(&str, &Option<PathBuf>)]) -> Result<(), Failure> {
    let resolved = |file: &Path| file.canonicalize().or_else(|_| std::path::absolute(file)).ok();
    let mut used_paths = Vec::new();
    for (flag, file) in files {
        let Some(file) = file else { continue };
        // Several flags may share a pipe or a terminal, so only regular and new files are compared.
        let path = resolved(file).filter(|path| path.is_file() || !path.exists());
        if let Some((other, _)) = used_paths.iter().find(|(_, other)| path.is_some() && *other == path) {
            return Err(format!("{flag} {}: {other} is the same file; nothing was started", file.display()).into());
        }
        used_paths.push((flag, path));
        check_path(file).map_err(|cause| format!("{flag} {}: {cause}; nothing was started", file.display()))?;
    }
    Ok(())
}

/// Checks that a file can be written at this path, without creating or changing that file.
fn check_path(file: &Path) -> Result<(), String> {
    match fs::metadata(file) {
        Ok(metadata) if metadata.is_dir() => {
            return Err("the path is a directory; specify a file".to_owned());
        }
        // The path is a pipe or a terminal.
        Ok(metadata) if !metadata.is_file() => return Ok(()),
        _ => {}
    }
    let dir = match file.parent() {
        Some(dir) if !dir.is_empty() => dir,
        _ => Path::new("."),
    };
    let probe = tempfile::tempfile_in(dir);
    probe.map(drop).map_err(|error| error.to_string())
}

/// Writes an output file. A regular file is replaced atomically, and its path is printed to standard error. A pipe or
/// terminal is written directly. `flag` names the option in error messages.
pub fn write_output(flag: &str, file: &Path, bytes: &[u8]) -> Result<(), Failure> {
    let is_special_file = fs::metadata(file).is_ok_and(|metadata| !metadata.is_file());
    let written = if is_special_file { fs::write(file, bytes) } else { files::replace(file, bytes) };
    written.map_err(|error| format!("{flag} {}: {error}", file.display()))?;

    if !is_special_file && !output::is_json() {
        output::print_stderr(&format!("Wrote {}", std::path::absolute(file)?.display()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches an unwritable path that is detected only after the run, when the results would be lost, and a check that
    /// leaves a file behind.
    #[test]
    fn an_unwritable_path_is_rejected_before_the_run() {
        let dir = tempfile::tempdir().unwrap();
        let outputs_at = |name: &str| Outputs { report: Some(dir.path().join(name)), ..Outputs::default() };
        assert!(outputs_at("a.html").check().is_ok());
        let message = outputs_at("none/a.html").check().unwrap_err().to_string();
        assert!(message.starts_with("--output ") && message.ends_with("nothing was started"), "{message}");
        assert!(outputs_at("").check().unwrap_err().to_string().contains("a directory"));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        let numbered = outputs_at("a.b.html").for_seed(7).report.unwrap();
        assert_eq!(numbered, dir.path().join("a.b-7.html"));
    }
}
