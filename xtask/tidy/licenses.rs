//! Checks that every dependency has an approved license.

use std::process::Command;

use crate::repository;

/// The approved licenses, which require nothing but attribution.
const APPROVED: &[&str] = &[
    "Apache-2.0",
    "Apache-2.0 WITH LLVM-exception",
    "MIT",
    "MIT-0",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "ISC",
    "0BSD",
    "Unlicense",
    "CC0-1.0",
];

/// The approved exceptions. Each has a package, the license that it is used under, and the reason why that is
/// acceptable.
const EXCEPTIONS: &[(&str, &str, &str)] = &[
    ("unicode-ident", "Unicode-3.0", "Unicode data tables, whose license requires only a notice"),
    ("unicode-normalization", "Unicode-3.0", "Unicode data tables, whose license requires only a notice"),
];

/// Returns whether an SPDX expression can be satisfied with the licenses that `is_approved` accepts. A slash is an
/// older spelling of OR.
fn is_satisfiable(expression: &str, is_approved: &dyn Fn(&str) -> bool) -> bool {
    let spaced = expression.replace('(', " ( ").replace(')', " ) ").replace('/', " OR ");
    let mut tokens: Vec<&str> = spaced.split_whitespace().rev().collect();
    let accepted = evaluate_or(&mut tokens, is_approved);
    assert!(tokens.is_empty(), "{expression:?} is not a license expression");
    accepted
}

/// Evaluates terms joined by OR. `tokens` is in reverse order, and is consumed from its end.
fn evaluate_or(tokens: &mut Vec<&str>, is_approved: &dyn Fn(&str) -> bool) -> bool {
    let mut accepted = evaluate_and(tokens, is_approved);
    while tokens.last() == Some(&"OR") {
        tokens.pop();
        accepted |= evaluate_and(tokens, is_approved);
    }
    accepted
}

fn evaluate_and(tokens: &mut Vec<&str>, is_approved: &dyn Fn(&str) -> bool) -> bool {
    let mut accepted = evaluate_term(tokens, is_approved);
    while tokens.last() == Some(&"AND") {
        tokens.pop();
        accepted &= evaluate_term(tokens, is_approved);
    }
    accepted
}

fn evaluate_term(tokens: &mut Vec<&str>, is_approved: &dyn Fn(&str) -> bool) -> bool {
    let token = tokens.pop().expect("an expression does not end in an operator");
    if token == "(" {
        let accepted = evaluate_or(tokens, is_approved);
        assert_eq!(tokens.pop(), Some(")"));
        return accepted;
    }
    if tokens.last() == Some(&"WITH") {
        tokens.pop();
        let exception = tokens.pop().expect("WITH is followed by an exception");
        return is_approved(&format!("{token} WITH {exception}"));
    }
    is_approved(token)
}

/// Returns the target triple of this machine.
fn host_triple() -> String {
    let output = Command::new("rustc").arg("-vV").output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines().find_map(|line| line.strip_prefix("host: ")).unwrap().to_owned()
}

/// Catches a dependency without an approved license, and an exception that is no longer needed.
#[test]
fn every_dependency_has_an_approved_license() {
    let metadata = repository::metadata(&["--filter-platform", &host_triple()]);
    let mut used_exceptions = Vec::new();
    let mut rejected = Vec::new();
    for package in metadata["packages"].as_array().unwrap() {
        let name = package["name"].as_str().unwrap();
        let expression = package["license"].as_str().unwrap_or("none");
        let is_approved = |license: &str| APPROVED.contains(&license);
        if is_satisfiable(expression, &is_approved) {
            continue;
        }
        let exception = EXCEPTIONS.iter().find(|(package, ..)| *package == name);
        match exception {
            Some((_, license, _))
                if is_satisfiable(expression, &|candidate| is_approved(candidate) || candidate == *license) =>
            {
                used_exceptions.push(name);
            }
            _ => rejected.push(format!("{name}: {expression}")),
        }
    }
    assert!(rejected.is_empty(), "these licenses are not approved: {rejected:#?}");
    for (package, ..) in EXCEPTIONS {
        assert!(used_exceptions.contains(package), "the exception for {package} is no longer needed");
    }
}

/// Catches an SPDX parser that confuses OR and AND.
#[test]
fn spdx_expressions_are_evaluated_correctly() {
    let is_approved = |license: &str| ["MIT", "ISC", "A WITH B"].contains(&license);
    for (expression, expected) in [
        ("MIT", true),
        ("GPL-3.0", false),
        ("GPL-3.0 OR MIT", true),
        ("GPL-3.0/MIT", true),
        ("GPL-3.0 AND MIT", false),
        ("ISC AND (GPL-3.0 OR MIT)", true),
        ("A WITH B OR GPL-3.0", true),
    ] {
        assert_eq!(is_satisfiable(expression, &is_approved), expected, "{expression}");
    }
}
