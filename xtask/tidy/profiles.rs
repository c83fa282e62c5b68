//! Checks the conditions that keep the builds of Cargo's profiles short, and the packaged binary fast.

use std::collections::BTreeSet;
use std::process::Command;

use crate::repository;

/// The arguments of `cargo tree` for the packages that `make run` compiles.
const MAKE_RUN: &str = "--package keyrum --edges normal,build";

/// The arguments of `cargo tree` for the packages that `make test` compiles. See xtask/run.sh.
const MAKE_TEST: &str = "--workspace --exclude keyrum-tests --exclude keyrum-benches --edges normal,build,dev";

/// Returns one line for each selected package, such as `rand v0.9.5 alloc,std`.
fn packages_with_features(selection: &str) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--locked", "--prefix", "none", "--format", "{p} {f}"])
        .args(selection.split(' '))
        .current_dir(repository::root())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let listing = String::from_utf8(output.stdout).unwrap();
    listing.lines().map(|line| line.trim_end_matches("(*)").trim().to_owned()).collect()
}

/// Returns the packages that have settings of their own in a profile.
fn overridden_packages(profile: &str) -> BTreeSet<String> {
    let manifest = std::fs::read_to_string(repository::root().join("Cargo.toml")).unwrap();
    let heading = format!("[profile.{profile}.package]");
    let table = manifest.lines().skip_while(|line| *line != heading).skip(1).take_while(|line| !line.starts_with('['));
    table.filter_map(|line| line.split_once(" = {")).map(|(name, _)| name.to_owned()).collect()
}

/// Catches a test's dependency that enables another feature of one of the binary's dependencies. `make test` would then
/// compile that dependency again, and everything that uses it.
#[test]
fn the_quick_tier_reuses_the_first_build() {
    let first_build = packages_with_features(MAKE_RUN);
    let quick_tier = packages_with_features(MAKE_TEST);

    let rebuilt = Vec::from_iter(first_build.difference(&quick_tier));
    assert!(rebuilt.is_empty(), "tests enable more features of these; enable them for the binary too: {rebuilt:#?}");
}

/// Catches a crate that is packaged without optimization, because `dist` has inherited its level from `release`.
#[test]
fn packages_inherit_no_level_from_the_first_build() {
    let linked = packages_with_features("--package keyrum --edges normal,no-proc-macro");
    let is_linked = |name: &&String| linked.iter().any(|line| line.starts_with(&format!("{name} ")));
    let release = overridden_packages("release");
    let dist = overridden_packages("dist");
    assert!(release.contains("keyrum"), "the check found no overrides");

    let inherited = Vec::from_iter(release.difference(&dist).filter(is_linked));
    assert!(inherited.is_empty(), "add these to profile.dist.package: {inherited:#?}");
}
