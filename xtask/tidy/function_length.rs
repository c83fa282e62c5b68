//! Checks that functions stay short enough to read.

use crate::repository;

/// The most lines of a function in product code, from `fn` to its closing brace.
const LINES_MAX: usize = 100;

/// The most functions that may be longer than one screen of [`SCREEN_LINES`].
const LONG_FUNCTIONS_MAX: usize = 70;
const SCREEN_LINES: usize = 70;

/// The functions that may be longer, because each is one exhaustive match with independent arms.
const TABLES: [(&str, &str); 12] = [
    ("crates/lab/src/scenario/injection/command.rs", "command_effects"),
    ("crates/checkers/src/coverage.rs", "members"),
    ("crates/state/src/authorization/condition_keys.rs", "values"),
    ("crates/control/src/faults/request.rs", "into_action"),
    ("crates/control/src/faults/grammar.rs", "into_request"),
    ("crates/server/src/admin/history/events.rs", "event_json"),
    ("crates/server/src/operations/errors.rs", "api_error"),
    ("crates/server/src/operations/errors/refusal.rs", "refusal_to_api_error"),
    ("crates/state/src/lib.rs", "decide"),
    ("crates/state/src/state.rs", "put"),
    ("crates/state/src/state.rs", "remove"),
    ("crates/state/src/state/queries.rs", "rows"),
];

/// Returns the name and length of each function with a body. It relies on rustfmt's indentation.
fn functions(source: &str) -> Vec<(&str, usize)> {
    let source = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let lines: Vec<&str> = source.lines().collect();
    let indentation = |line: &str| line.len() - line.trim_start().len();
    let measure = |(start, line): (usize, &&'_ str)| {
        let is_qualifier = |word: &&str| word.starts_with("pub") || ["async", "const"].contains(word);
        let mut words = lines[start].split_whitespace().skip_while(is_qualifier);
        (words.next()? == "fn").then_some(())?;
        let name = words.next()?.split(['(', '<']).next()?;
        let is_end = |other: &&str| indentation(other) == indentation(line) && other.ends_with(['}', ';']);
        Some((name, lines[start..].iter().position(is_end)? + 1))
    };
    lines.iter().enumerate().filter_map(measure).collect()
}

/// Catches a function that has grown past the limit, and a growing number of long ones.
#[test]
fn functions_are_short() {
    let is_product = |file: &str| {
        let path = file.strip_prefix("crates/").and_then(|path| path.split_once("/src/"));
        path.is_some_and(|(_, path)| path.ends_with(".rs") && !path.contains("tests") && !path.contains("testing"))
    };
    let (mut too_long, mut long) = (Vec::new(), 0);
    for (file, text) in repository::texts().iter().filter(|(file, _)| is_product(file)) {
        for (name, lines) in functions(text) {
            long += usize::from(lines > SCREEN_LINES);
            if lines > LINES_MAX && !TABLES.contains(&(file, name)) {
                too_long.push(format!("{file}: {name} has {lines} lines"));
            }
        }
    }
    assert!(too_long.is_empty(), "give the phases of these functions names: {too_long:#?}");
    assert!(long <= LONG_FUNCTIONS_MAX, "{long} functions have more than {SCREEN_LINES} lines; split one of them");
}

/// Catches a check that passes because it finds no function, or that runs past the end of one.
#[test]
fn lengths_are_measured() {
    let source =
        "trait A {\n    fn a();\n    fn b() {}\n}\npub(crate) async fn c<T>(\n    x: T,\n) {\n    if x {\n    }\n}\n";
    assert_eq!(functions(source), [("a", 1), ("b", 1), ("c", 6)]);
}
