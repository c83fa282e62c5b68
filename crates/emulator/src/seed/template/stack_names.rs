//! Names the stacks of templates for which the user gives no name.
//!
//! A key's ID follows from its stack's name, which by default is the file's name. SAM calls every project's file
//! `template.yaml`, so two rules keep services from sharing a key:
//!
//! - Files of one name that are loaded together also get a directory's name, as in `orders-template`.
//! - A data directory records each stack's file. That file keeps its name, and another project's file cannot take it.

use std::io;
use std::path::{Path, PathBuf};

use keyrum_node::data::DataDir;
use serde::{Deserialize, Serialize};

use super::document::position;
use super::node::Result;
use super::report::Report;
use super::stacks::Target;

const RECORD_FILE: &str = "stack-files.json";

/// A template that needs a stack.
pub(super) struct Claim<'a> {
    pub(super) file: &'a Path,
    pub(super) target: Target,
    /// Whether the user has chosen the target's name.
    pub(super) is_named: bool,
}

/// The file from which a stack was last loaded.
#[derive(Serialize, Deserialize)]
struct StackFile {
    stack: String,
    /// The account and Region.
    place: String,
    /// The path, relative to the data directory's parent if it is below it, so that a project can move with its data.
    file: PathBuf,
}

/// The files of a data directory's stacks.
#[derive(Default)]
pub(in crate::seed) struct StackFiles {
    /// The data directory, unless it is temporary.
    data_dir: Option<PathBuf>,
    stacks: Vec<StackFile>,
}

/// Returns the name of a file up to its first dot, as a stack name.
pub(super) fn default_name(file: &Path) -> String {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    let stem = name
        .split('.')
        .find(|part| !part.is_empty())
        .unwrap_or("stack");
    stem.replace(|c: char| !c.is_ascii_alphanumeric(), "-")
}

/// Returns an absolute path. Only the directory's links are resolved, because services may link to one template.
fn absolute(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let resolved = path
        .parent()
        .and_then(|dir| Some(dir.canonicalize().ok()?.join(path.file_name()?)));
    resolved.unwrap_or(path)
}

/// Returns the directory of a template, or that of its source if `sam build` has written it.
fn project(file: &Path) -> PathBuf {
    let file = absolute(file);
    file.parent()
        .into_iter()
        .flatten()
        .take_while(|part| *part != ".aws-sam")
        .collect()
}

fn place(target: &Target) -> String {
    format!("{}/{}", target.account, target.region)
}

impl StackFiles {
    /// Reads the record of a data directory, which may not exist yet.
    pub(in crate::seed) fn read(data_dir: Option<&Path>) -> Result<Self> {
        let mut stacks = Vec::new();
        if let Some(file) = data_dir
            .map(|dir| dir.join(RECORD_FILE))
            .filter(|file| file.exists())
        {
            let read = std::fs::read(&file).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
            stacks = read.map_err(|cause| position(&file, 1).problem(format!(
                "cannot read this record of earlier stacks ({cause}); delete it, and name each stack with --seed-file STACK=FILE"
            )))?;
        }
        Ok(Self {
            data_dir: data_dir.map(absolute),
            stacks,
        })
    }

    /// Stores the record in the data directory.
    pub(in crate::seed) fn write(&self) -> io::Result<()> {
        match &self.data_dir {
            Some(dir) if !self.stacks.is_empty() => keyrum_node::files::replace(
                &dir.join(RECORD_FILE),
                &serde_json::to_vec_pretty(&self.stacks)?,
            ),
            _ => Ok(()),
        }
    }

    fn base(&self) -> &Path {
        self.data_dir
            .as_deref()
            .and_then(Path::parent)
            .unwrap_or(Path::new("/"))
    }

    /// Gives each claim its final name, and records its file.
    pub(super) fn assign(&mut self, claims: &mut [Claim<'_>], report: &mut Report) -> Result<()> {
        let names = claims
            .iter()
            .map(|claim| self.choose(claim, claims, report));
        let names = names.collect::<Result<Vec<_>>>()?;
        for (claim, stack) in claims.iter_mut().zip(names) {
            claim.target.name.clone_from(&stack);
            let (place, file) = (place(&claim.target), absolute(claim.file));
            let file = file.strip_prefix(self.base()).unwrap_or(&file).to_owned();
            self.stacks
                .retain(|earlier| earlier.stack != stack || earlier.place != place);
            // A pipe has another path at every start, and JSON cannot hold every path.
            if claim.file.is_file() && file.to_str().is_some() {
                self.stacks.push(StackFile { stack, place, file });
            }
        }
        Ok(())
    }

    fn choose(
        &self,
        claim: &Claim<'_>,
        claims: &[Claim<'_>],
        report: &mut Report,
    ) -> Result<String> {
        let (default, own_project) = (&claim.target.name, project(claim.file));
        if claim.is_named {
            return Ok(default.clone());
        }
        let earlier = self
            .stacks
            .iter()
            .filter(|earlier| earlier.place == place(&claim.target));
        let mut earlier = earlier.map(|earlier| (&earlier.stack, self.base().join(&earlier.file)));
        let own = earlier.clone().rfind(|(stack, file)| {
            let is_automatic = *stack == default
                || default_name(file) == *default && is_qualified(stack, default, &own_project);
            is_automatic && project(file) == own_project
        });
        if let Some((stack, _)) = own {
            return Ok(stack.clone());
        }
        let (at, path) = (position(claim.file, 1), claim.file.display());
        let name = distinct_name(claim, claims);
        // Without a record, nothing shows which of the files an existing cluster has loaded.
        let has_cluster = self
            .data_dir
            .as_deref()
            .is_some_and(|dir| DataDir::read(dir).is_ok());
        if name != *default && has_cluster && self.stacks.is_empty() {
            report.warn(&at, format!(
                "this stack is named {name}, because another template has the same file name; if the data directory \
                 already has its keys, keep them with --seed-file {default}={path}"
            ));
        }
        if let Some((_, other)) = earlier.find(|(stack, _)| **stack == name) {
            let fact = format!(
                "the data directory has the stack {name} from {}",
                other.display()
            );
            let advice = format!("for a separate stack, use --seed-file OTHER-NAME={path}");
            // A file that is gone has probably moved, and an identical one has been copied.
            if other.is_file()
                && claim.file.is_file()
                && std::fs::read(&other).ok() != std::fs::read(claim.file).ok()
            {
                return Err(at.problem(format!("{fact}, whose keys this file would share; {advice}, or for the same stack, --seed-file {name}={path}")));
            }
            report.warn(
                &at,
                format!("{fact}, and this file now takes over its keys; {advice}"),
            );
        }
        Ok(name)
    }
}

/// Returns the names that a stack can have with one, two or more of its project's innermost directories.
fn qualified_names<'a>(default: &str, project: &'a Path) -> impl Iterator<Item = String> + use<'a> {
    project.iter().rev().scan(default.to_owned(), |name, dir| {
        let dir = dir
            .to_string_lossy()
            .replace(|c: char| !c.is_ascii_alphanumeric(), "-");
        *name = format!("{}-{name}", dir.trim_matches('-'));
        Some(name.clone())
    })
}

fn is_qualified(stack: &str, default: &str, project: &Path) -> bool {
    qualified_names(default, project).any(|name| name == stack)
}

/// Returns the shortest name that no other project's claim could have.
fn distinct_name(claim: &Claim<'_>, claims: &[Claim<'_>]) -> String {
    let (default, own_project) = (&claim.target.name, project(claim.file));
    let rivals = claims
        .iter()
        .filter(|other| other.target.is_same_stack(&claim.target));
    let rivals = rivals
        .map(|other| project(other.file))
        .filter(|other| *other != own_project);
    let rivals: Vec<_> = rivals.collect();
    let is_distinct = |name: &String| {
        !rivals
            .iter()
            .any(|other| is_qualified(name, default, other))
    };
    let name = qualified_names(default, &own_project).find(is_distinct);
    name.filter(|_| !rivals.is_empty())
        .unwrap_or_else(|| default.clone())
}
