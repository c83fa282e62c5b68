//! Generates the variables of `keyrum dev` in `environment.md`, and checks that the page lists all other variables.

use std::collections::BTreeSet;

use keyrum_reference::{check_generated, root};

use crate::help::{self, Block};
use crate::markdown::{code, paragraph};
use crate::source;

const PAGE: &str = "docs/reference/environment.md";
const PREFIX: &str = "KEYRUM_";

/// The directories and files that may read or set a variable.
const SOURCES: [&str; 8] = ["Makefile", "benches", "clients", "crates", "examples", "packages", "tests", "xtask"];

/// Variables that Keyrum does not define. Tests set them to check how `keyrum dev` treats unknown variables.
const UNDEFINED_VARIABLES: [&str; 3] = ["SEED_FILES", "PORT_4566_TCP_ADDR", "SERVICE_HOST"];

/// Returns the variables that a text names, without their prefix. Patterns such as `KEYRUM_LAB_*` are skipped.
fn variables(text: &str) -> impl Iterator<Item = &str> {
    let is_end = |c: char| !(c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_');
    let names = text.split(PREFIX).skip(1);
    let names = names.filter_map(move |rest| rest.split(is_end).next());
    names.filter(|name| !name.is_empty() && !name.ends_with('_'))
}

/// Returns the variable of each flag of `keyrum dev`.
fn dev_variables() -> Vec<String> {
    let mut names = Vec::new();
    for block in help::for_command(&["dev"]) {
        let Block::Entries(_, entries) = block else {
            continue;
        };
        for entry in entries {
            let Some((_, rest)) = entry.name.split_once("--") else {
                continue;
            };
            let flag = rest.split([' ', '[', '=']).next().unwrap_or(rest);
            let variable = format!("{PREFIX}{}", flag.to_uppercase().replace('-', "_"));
            names.push(code(variable));
        }
    }
    names
}

/// Catches a flag of `keyrum dev` without its variable, an undocumented variable, and one that no longer exists.
#[test]
fn the_page_is_current() {
    let flags = paragraph(&format!("{}.", dev_variables().join(", ")));
    check_generated(PAGE, "dev", &flags);

    let page = std::fs::read_to_string(root().join(PAGE)).unwrap();
    let documented: BTreeSet<_> = variables(&page).collect();
    let files = SOURCES.iter().flat_map(|path| source::text_files(path));
    let files: Vec<_> = files.filter(|(name, _)| !name.ends_with(".md")).collect();
    let mut used: BTreeSet<_> = variables(&flags).collect();
    for (file, text) in &files {
        for name in variables(text) {
            assert!(
                documented.contains(name) || UNDEFINED_VARIABLES.contains(&name),
                "{file} uses {PREFIX}{name}: describe it in {PAGE}"
            );
            used.insert(name);
        }
    }
    if let Some(name) = documented.difference(&used).next() {
        panic!("nothing uses {PREFIX}{name}: remove it from {PAGE}");
    }
}
