//! Defines the flags of report files, and keeps the output flags of all commands from destroying an input.
//!
//! The check works on the parsed command line before any command runs, so a command cannot forget it.

use std::fs::Metadata;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use clap::{ArgMatches, Args, Command};
use keyrum_lab::outputs::{Outputs, ReportFiles};

use super::headings::OUTPUT;
use super::lab::Lab;
use crate::input_kind;

/// The flags that name a file to write, in every command that has them.
const OUTPUT_FLAGS: [&str; 8] = ["csv", "history", "json-file", "junit", "output", "plot", "ready-file", "trace"];

/// The commands that fail if their output exists, whatever it contains.
const NEVER_REPLACING: [&str; 3] = ["cluster backup", "cluster bundle", "domain-key backup"];

/// The most seeds of `keyrum lab run` whose outputs are checked. Running that many takes days.
const CHECKED_SEEDS_MAX: u64 = 100_000;

#[derive(Debug, Clone, Args)]
pub(crate) struct ReportFlags {
    /// Write an HTML report to this file
    #[arg(long = "output", short = 'o', value_name = "FILE.html", help_heading = OUTPUT)]
    report: Option<PathBuf>,
    /// Write a JUnit report to this file
    #[arg(long, value_name = "FILE.xml", help_heading = OUTPUT)]
    junit: Option<PathBuf>,
    /// Write the result as JSON to this file
    #[arg(long, value_name = "FILE.json", help_heading = OUTPUT)]
    json_file: Option<PathBuf>,
}

impl From<ReportFlags> for ReportFiles {
    fn from(flags: ReportFlags) -> Self {
        Self { html: flags.report, junit: flags.junit, json: flags.json_file }
    }
}

/// The paths on a command line.
#[derive(Debug, Default)]
pub(crate) struct NamedFiles {
    inputs: Vec<PathBuf>,
    /// Each output with its flag.
    outputs: Vec<(&'static str, PathBuf)>,
}

impl NamedFiles {
    /// Collects the paths in the arguments of the selected subcommand.
    pub(super) fn collect(mut command: &Command, mut matches: &ArgMatches) -> Self {
        let (mut files, mut words) = (Self::default(), Vec::new());
        while let Some((name, inner)) = matches.subcommand()
            && let Some(subcommand) = command.find_subcommand(name)
        {
            words.push(name);
            (command, matches) = (subcommand, inner);
        }
        if NEVER_REPLACING.contains(&words.join(" ").as_str()) {
            return files;
        }
        for arg in command.get_arguments() {
            let paths = matches.try_get_many::<PathBuf>(arg.get_id().as_str());
            let paths = paths.ok().flatten().into_iter().flatten().cloned();
            match OUTPUT_FLAGS.into_iter().find(|flag| arg.get_long() == Some(flag)) {
                Some(flag) => files.outputs.extend(paths.map(|path| (flag, path))),
                None => files.inputs.extend(paths),
            }
        }
        files
    }

    /// Adds the outputs whose names a command derives from its arguments.
    pub(super) fn with_derived(mut self, lab: Option<&Lab>) -> Self {
        match lab {
            Some(Lab::Report(args)) if args.output.is_none() => {
                self.outputs.extend(args.default_output().map(|file| ("output", file)));
            }
            Some(Lab::Run(args)) => {
                let outputs = Outputs::from(&args.outputs);
                for nth in 0..args.seeds.map_or(0, |count| count.get().min(CHECKED_SEEDS_MAX)) {
                    let Outputs { history, report, .. } = outputs.for_seed(args.seed.wrapping_add(nth));
                    self.outputs.extend(history.map(|file| ("history", file)));
                    self.outputs.extend(report.map(|file| ("output", file)));
                }
            }
            _ => {}
        }
        self
    }

    /// Fails if an output would replace an input of this or any other command.
    pub(crate) fn check(&self) -> Result<(), String> {
        for (flag, file) in &self.outputs {
            if let Some(problem) = self.problem(flag, file) {
                return Err(format!(
                    "--{flag} {}: {problem}; nothing was started. This flag names an output, so specify another file with --{flag}",
                    file.display()
                ));
            }
        }
        Ok(())
    }

    fn problem(&self, flag: &str, file: &Path) -> Option<String> {
        let metadata = file.metadata().ok()?;
        if !metadata.is_file() {
            return metadata.file_type().is_block_device().then(|| "this would overwrite a disk".to_owned());
        }
        let is_same = |other: Metadata| (other.dev(), other.ino()) == (metadata.dev(), metadata.ino());
        let is_read = self.inputs.iter().any(|input| input.metadata().is_ok_and(is_same));
        match input_kind::of_file(file).filter(|kind| (flag, *kind) != ("history", input_kind::HISTORY)) {
            Some(kind) if !is_read || kind == input_kind::HISTORY => Some(format!("this would overwrite {kind}")),
            _ => is_read.then(|| "the input is the same file".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::parser;

    /// The flags whose paths are only read.
    const INPUT_FLAGS: &str = "accept attestation-root config from host hsm-library hsm-trust-anchor identities init library \
        passphrase-file power-loss project seed-file tls-cert tls-key unlock xks-authority";
    /// The flags that name a directory, in which Keyrum replaces only files of its own.
    const DIRECTORY_FLAGS: &str = "audit data keep shares-dir";

    /// Returns the flags that take a path, but neither are known to be harmless nor reject `seed`.
    fn unguarded(command: &Command, line: &[&str], seed: &str) -> Vec<String> {
        let mut found = Vec::new();
        for inner in command.get_subcommands() {
            found.extend(unguarded(inner, &[line, &[inner.get_name()]].concat(), seed));
        }
        for arg in command.get_arguments() {
            let names = format!("{:?}", arg.get_value_names());
            let is_path = arg.get_value_parser().type_id() == std::any::TypeId::of::<PathBuf>()
                || names.split(|c: char| !c.is_alphabetic()).any(|word| word == "FILE" || word == "DIR");
            if !is_path {
                continue;
            }
            let Some(flag) = arg.get_long() else {
                continue;
            };
            let mut harmless = INPUT_FLAGS.split(' ').chain(DIRECTORY_FLAGS.split(' '));
            // `fault flip` and `fault tear` exist to corrupt a file of a node.
            if harmless.any(|known| known == flag)
                || matches!((line[1], flag), ("fault", "file"))
                || (flag == "output" && NEVER_REPLACING.contains(&line[1..].join(" ").as_str()))
            {
                continue;
            }
            let (root, argument) = (parser::command().ignore_errors(true), format!("--{flag}={seed}"));
            let matches = root.clone().get_matches_from([line, &[&argument]].concat());
            if NamedFiles::collect(&root, &matches).check().is_ok() {
                found.push(format!("{} --{flag}", line.join(" ")));
            }
        }
        found
    }

    /// Catches a flag of any command that could overwrite a seed file.
    #[test]
    fn no_output_flag_escapes_the_check() {
        let seed = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&seed, "keys: []").unwrap();
        let flags = unguarded(&parser::command(), &["keyrum"], seed.path().to_str().unwrap());
        assert!(flags.is_empty(), "add to OUTPUT_FLAGS or INPUT_FLAGS: {flags:?}");
    }
}
