//! Checks that planted bugs, the deliberate defects that test the lab's checkers, are used and can be enabled
//! only in a simulation.

use crate::repository;

const BUG_DEFINITIONS: &str = "crates/types/src/planted.rs";
const SIMULATOR_RUN: &str = "crates/sim/src/run/entry.rs";

/// Catches code outside the simulator's entry point that enables a planted bug.
#[test]
fn only_the_simulator_plants_bugs() {
    // The text is assembled at run time, so that this file does not contain it.
    let call = format!("{}::plant(", "planted");
    for (name, text) in repository::texts() {
        let is_allowed = name == SIMULATOR_RUN || !name.ends_with(".rs");
        assert!(is_allowed || !text.contains(&call), "{name} plants bugs");
    }
}

/// Catches a planted bug that no code checks for.
#[test]
fn every_planted_bug_is_used() {
    let definitions = std::fs::read_to_string(repository::root().join(BUG_DEFINITIONS)).unwrap();
    // A variant of `Bug` is a line that has only letters and a trailing comma.
    let (_, bugs) = definitions.split_once("pub enum Bug {").unwrap();
    let (bugs, _) = bugs.split_once("\n}").unwrap();
    let bugs = bugs.lines().map(str::trim);
    let bugs: Vec<&str> = bugs.filter_map(|line| line.strip_suffix(',')).collect();
    let bugs = bugs.iter().filter(|bug| bug.chars().all(char::is_alphabetic));
    let mut count = 0;
    for bug in bugs {
        count += 1;
        let check = format!("planted::is(Bug::{bug})");
        let mut files = repository::texts().into_iter();
        let is_used = files.any(|(name, text)| name != BUG_DEFINITIONS && text.contains(&check));
        assert!(is_used, "no code checks for the planted bug {bug}");
    }
    assert!(count >= 10, "the check found only {count} bugs");
}

/// Catches a profile other than `dev` that enables debug assertions, which would compile the planted bugs into a
/// release.
#[test]
fn release_profiles_exclude_planted_bugs() {
    for (name, text) in repository::texts() {
        let is_cargo_config = name.ends_with("Cargo.toml") || name.ends_with("config.toml");
        let mut tables = text.split("\n[").filter(|table| !table.starts_with("profile.dev"));
        let enables_assertions = is_cargo_config && tables.any(|table| table.contains("debug-assertions"));
        assert!(!enables_assertions, "{name} sets debug-assertions");
    }
}
