//! Checks that only the simulator can switch a safety mechanism off, and that the manual says where each one is.

use crate::repository;

const DEFINITIONS: &str = "crates/types/src/mechanism.rs";
const PAGE: &str = "docs/guides/mechanisms.md";

/// Catches code outside the simulator that creates switches, or a `World` that can carry them.
#[test]
fn only_the_simulator_switches_mechanisms_off() {
    // The texts are assembled at run time, so that this file does not contain them.
    let constructors = ["World", "Switches"].map(|name| format!("{name}::simulated"));
    let implementation = format!("{} for ", "Switchboard");
    for (name, text) in repository::texts() {
        if name.ends_with(".rs") && !name.starts_with("crates/sim/src/") {
            for forbidden in constructors.iter().chain([&implementation]) {
                assert!(!text.contains(forbidden), "{name} contains {forbidden}");
            }
        }
    }
}

/// Catches a mechanism that the manual omits, and a link to a file that no longer has its switch.
#[test]
fn the_manual_links_to_every_switch() {
    let read = |name: &str| std::fs::read_to_string(repository::root().join(name)).unwrap();
    let (definitions, page) = (read(DEFINITIONS), read(PAGE));
    let arms =
        definitions.lines().filter_map(|line| line.trim().strip_circumfix("Self::", "\",")?.split_once(" => \""));
    let mut count = 0;
    for (variant, name) in arms {
        count += 1;
        let row = page.lines().find(|line| line.starts_with(&format!("| `{name}` |")));
        let row = row.unwrap_or_else(|| panic!("{PAGE} has no row for {name}"));
        let (_, link) = row.rsplit_once("](../../").unwrap();
        let (file, _) = link.split_once(')').unwrap();
        assert!(read(file).contains(&format!("skips(Mechanism::{variant})")), "{file} has no switch for {name}");
    }
    assert!(count >= 13, "the check found only {count} mechanisms");
}
