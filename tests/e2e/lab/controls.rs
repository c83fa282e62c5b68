//! Runs each built-in experiment and its control, and compares both answers with `controls.txt`.

use std::process::Command;

use keyrum_lab::catalog::{self, Control, Entry};
use keyrum_tests::keyrum;

const TABLE: &str = include_str!("controls.txt");

/// A section of the table, which compares two answers.
struct Comparison {
    /// The flags of the second run, or the two cells of a sweep. Empty for the catalog's control.
    change: &'static str,
    /// Each row's label, and its two expected values.
    rows: Vec<[&'static str; 3]>,
}

fn comparisons(entry: &Entry) -> Vec<Comparison> {
    let mut found = Vec::new();
    for section in TABLE.split("\n[").skip(1) {
        let mut lines = section.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        let (name, change) = lines.next().unwrap().split_once(']').unwrap();
        assert!(catalog::entries().any(|known| known.name == name), "{name} is not built in");

        if name == entry.name {
            let rows = lines.map(|line| Vec::from_iter(line.split('|').map(str::trim)).try_into().unwrap());
            found.push(Comparison { change: change.trim(), rows: rows.collect() });
        }
    }
    found
}

/// Returns whether a printed value is the expected one, as the head of the table defines it.
fn is_expected(value: &str, expected: &str) -> bool {
    if let Some(part) = expected.strip_prefix('~') {
        return value.contains(part);
    }
    let Some((least, most)) = expected.split_once("..") else {
        return value.strip_prefix(expected).is_some_and(|rest| rest.is_empty() || rest.starts_with(" ("));
    };

    let mut words = value.split(' ');
    let number = words.next().and_then(|word| word.parse::<f64>().ok());
    let factor = if words.next() == Some("s") { 1e3 } else { 1.0 };
    let most = if most.is_empty() { f64::INFINITY } else { most.parse().unwrap() };
    number.is_some_and(|number| (least.parse().unwrap()..=most).contains(&(number * factor)))
}

/// Runs an entry with these flags, and returns its output. Only a run without a safety mechanism may fail, and it must.
fn answer(entry: &Entry, flags: &str) -> String {
    let command = match entry.name {
        "silent-region" => "run",
        _ if entry.axes.is_empty() => "sim",
        _ => "sweep",
    };
    let directory = tempfile::tempdir().unwrap();
    let mut lab = Command::new(keyrum());
    lab.args(["lab", command, entry.name]).args(flags.split_whitespace()).current_dir(&directory);
    let output = lab.output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();

    let breaks_a_guarantee = flags.contains("--without");
    assert_eq!(output.status.code(), Some(breaks_a_guarantee.into()), "{lab:?}: {text}");
    assert!(!text.contains("(unexpected)"), "{lab:?}: {text}");
    if !breaks_a_guarantee {
        assert!(text.starts_with(&entry.question()), "{text}");
        assert!(text.lines().count() <= 25 && text.lines().all(|line| line.chars().count() <= 100), "{text}");
        assert!(!text.contains("not reached") && !text.contains("not checked"), "{text}");
    }
    text
}

/// Returns the remaining columns of the lines that begin with the columns `first`. A wide table has several.
fn columns_after<'t>(text: &'t str, first: &[&str]) -> Vec<&'t str> {
    let columns = |line: &'t str| Vec::from_iter(line.split("  ").map(str::trim).filter(|column| !column.is_empty()));
    let lines = text.lines().map(columns).filter(|line| line.starts_with(first));
    let rest = Vec::from_iter(lines.flat_map(|mut line| line.split_off(first.len())));
    assert!(!rest.is_empty(), "no line begins with {first:?}: {text}");
    rest
}

/// Returns each value of an entry's answers that differs from the table.
fn wrong_values(entry: &Entry) -> Vec<String> {
    let unchanged = answer(entry, "");
    let mut wrong = Vec::new();
    for Comparison { change, rows } in comparisons(entry) {
        let changed =
            entry.control.map(|control| answer(entry, if change.is_empty() { control.flags } else { change }));
        for (index, [label, first, second]) in rows.into_iter().enumerate() {
            let values = match &changed {
                Some(changed) => [&unchanged, changed].map(|text| columns_after(text, &[label])[0]),
                None => <[&str; 2]>::from(change.split_once('|').unwrap())
                    .map(|cell| columns_after(&unchanged, &Vec::from_iter(cell.split_whitespace()))[index]),
            };
            if !is_expected(values[0], first) || !is_expected(values[1], second) {
                wrong.push(format!("[{}] {change}: {label} is {values:?}, not {first} | {second}", entry.name));
            }
        }
    }
    wrong
}

fn assert_answers(entries: impl Iterator<Item = &'static Entry>) {
    let wrong = Vec::from_iter(entries.flat_map(wrong_values));
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Catches an experiment whose answer is wrong, cannot differ or does not fit a screen, and a change that fails a run
/// although no guarantee broke.
#[test]
fn extended_every_experiment_differs_from_its_control() {
    assert_answers(catalog::entries().filter(|entry| entry.axes.is_empty()));
}

/// Catches a sweep whose answer is wrong, ignores its settings or does not fit a screen.
#[test]
fn extended_every_sweep_has_cells_that_differ() {
    assert_answers(catalog::entries().filter(|entry| !entry.axes.is_empty()));
}

/// Catches an entry without a control in the table, and a suggestion in its description that no test runs.
#[test]
fn the_table_has_every_control_and_suggestion() {
    for entry in catalog::entries() {
        let name = entry.name;
        let comparisons = comparisons(entry);
        let control = comparisons.iter().find(|found| found.change.is_empty() || entry.control.is_none());
        assert!(control.is_some_and(|control| control.rows.iter().any(|[_, one, other]| one != other)), "{name}");

        let Some(Control { flags, .. }) = entry.control else { continue };
        let about = entry.text.split("about = \"\"\"").nth(1).and_then(|rest| rest.split("\"\"\"").next()).unwrap();
        for suggestion in about.split('`').filter(|code| code.starts_with("--set ") && *code != flags) {
            assert!(comparisons.iter().any(|found| found.change == suggestion), "[{name}] {suggestion} is missing");
        }
    }
}
