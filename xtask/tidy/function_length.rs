//! Checks that functions stay short enough to read.

use crate::repository;

/// The most lines of code in a function of the product, from `fn` to its closing brace.
const LINES_MAX: usize = 100;

/// The functions that may be longer, because each is one exhaustive match with independent arms.
const TABLES: &[(&str, &str)] = &[
    ("crates/checkers/src/coverage.rs", "members"),
    ("crates/server/src/admin/history/events.rs", "event_json"),
    ("crates/server/src/operations/errors.rs", "api_error"),
    ("crates/server/src/operations/errors/refusal.rs", "refusal_to_api_error"),
    ("crates/state/src/state.rs", "put"),
    ("crates/state/src/state.rs", "remove"),
];

/// Returns the name of the function that starts on this line.
fn function_name(line: &str) -> Option<&str> {
    let is_qualifier = |word: &&str| word.starts_with("pub") || ["async", "const"].contains(word);
    let mut words = line.split_whitespace().skip_while(is_qualifier);
    if words.next()? != "fn" {
        return None;
    }
    words.next()?.split(['(', '<']).next()
}

/// Returns the name of each function, and its lines of code. It relies on rustfmt's indentation.
fn functions(source: &str) -> Vec<(&str, usize)> {
    let without_tests = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let lines: Vec<&str> = repository::code_lines(without_tests).collect();
    let indentation = |line: &str| line.len() - line.trim_start().len();

    let measure = |start: usize| {
        let name = function_name(lines[start])?;
        let is_end = |line: &&str| indentation(line) == indentation(lines[start]) && line.ends_with(['}', ';']);
        Some((name, lines[start..].iter().position(is_end)? + 1))
    };
    (0..lines.len()).filter_map(measure).collect()
}

/// Catches a function that has grown past the limit.
#[test]
fn functions_are_short() {
    let is_product = |file: &str| {
        let path = file.strip_prefix("crates/").and_then(|path| path.split_once("/src/"));
        path.is_some_and(|(_, path)| path.ends_with(".rs") && !path.contains("tests") && !path.contains("testing"))
    };

    let mut too_long = Vec::new();
    for (file, text) in repository::texts().iter().filter(|(file, _)| is_product(file)) {
        for (name, lines) in functions(text) {
            if lines > LINES_MAX && !TABLES.contains(&(file, name)) {
                too_long.push(format!("{file}: {name} has {lines} lines of code"));
            }
        }
    }
    assert!(too_long.is_empty(), "give the phases of these functions names: {too_long:#?}");
}

/// Catches a check that finds no function, runs past the end of one, or penalizes blank lines and comments.
#[test]
fn lengths_are_measured() {
    let source = "trait A {\n    fn a();\n    fn b() {}\n}\n\
                  pub(crate) async fn c<T>(\n    x: T,\n) {\n\n    // Why.\n    if x {\n    }\n}\n";
    assert_eq!(functions(source), [("a", 1), ("b", 1), ("c", 6)]);
}
