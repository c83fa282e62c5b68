//! Tests of wildcards and variables.

use proptest::prelude::*;

use super::*;

struct TestVariables;

impl Variables for TestVariables {
    fn variable(&self, key: &str) -> Option<Cow<'_, str>> {
        match key {
            "aws:username" => Some(Cow::Borrowed("ada")),
            "t:star" => Some(Cow::Borrowed("a*:b")),
            _ => None,
        }
    }
}

const SUPPORTS_VARIABLES: bool = true;

/// Returns whether `text` matches, or `None` if a variable has no value.
fn pattern_matches(pattern: &str, text: &str) -> Option<bool> {
    Pattern::parse(pattern, SUPPORTS_VARIABLES).unwrap().matches(text, &TestVariables)
}

/// Catches a pattern that matches too much or too little.
#[test]
fn wildcards() {
    for (pattern, text, want) in [
        ("*", "", true),
        ("**", "x", true),
        ("", "", true),
        ("", "a", false),
        ("a*c*e", "abcde", true),
        ("a*c*e", "abcdef", false),
        ("a*a", "a", false),
        ("a*a", "aa", true),
        ("*ab*ab", "ab", false),
        ("*ab*ab", "abxab", true),
        ("?", "", false),
        ("?", "é", true),
        ("??", "é", false),
        ("*??", "€", false),
        ("a?c", "abc", true),
        ("a?*?c", "abc", false),
        ("a?*?c", "axyc", true),
        ("**b", "aab", true),
        ("*a?c*", "xxabxabcx", true),
        ("*a?c*", "xxabxabx", false),
        ("?*", "", false),
        ("*?b", "ab", true),
        ("*?b", "b", false),
        ("*b?", "aabb", true),
    ] {
        assert_eq!(pattern_matches(pattern, text), Some(want), "{pattern} {text}");
    }
}

/// Catches a variable that is not replaced, a value that acts as a pattern, and a default or an escape that is ignored.
#[test]
fn variables() {
    for (pattern, text, want) in [
        ("u/${aws:username}", "u/ada", Some(true)),
        ("u/${ AWS:UserName }/*", "u/ada/x", Some(true)),
        ("u/${aws:username}", "u/adam", Some(false)),
        ("${t:star}", "a*:b", Some(true)),
        ("${t:star}", "axx:b", Some(false)),
        ("${t:none}", "", None),
        ("${t:none, 'x y'}?", "x yz", Some(true)),
        ("${aws:username,'other'}", "ada", Some(true)),
        ("${*}${?}${$}", "*?$", Some(true)),
        ("${*}", "x", Some(false)),
        ("$x{y}", "$x{y}", Some(true)),
    ] {
        assert_eq!(pattern_matches(pattern, text), want, "{pattern} {text}");
    }
    // A literal has variables too, but its `*` and `?` are ordinary characters.
    let equals = |literal: &str, text: &str, case| {
        let literal = Literal::parse(literal, SUPPORTS_VARIABLES).unwrap();
        literal.equals(text, case, &TestVariables)
    };
    for (literal, text, case_sensitive, case_insensitive) in [
        ("a*?", "a*?", Some(true), Some(true)),
        ("a*?", "a*", Some(false), Some(false)),
        ("${*}-${aws:username}*", "*-ada*", Some(true), Some(true)),
        ("${*}-${aws:username}*", "*-ADA*", Some(false), Some(true)),
        ("${aws:username}", "adam", Some(false), Some(false)),
        ("${aws:username}", "ad", Some(false), Some(false)),
        ("${aws:username}", "aé", Some(false), Some(false)),
        ("x${t:none}", "y", None, None),
        ("x${t:none, 'é'}", "xé", Some(true), Some(true)),
    ] {
        assert_eq!(equals(literal, text, Case::Sensitive), case_sensitive, "{literal} {text}");
        assert_eq!(equals(literal, text, Case::Insensitive), case_insensitive, "{literal} {text}");
    }
    // A malformed variable is an error, unless the policy's version has no variables.
    for bad in ["${", "${}", "${a", "${a,b}", "${a,'b}", "${a,'b'", "${a,'b'x}", "${${a}}"] {
        assert!(Pattern::parse(bad, SUPPORTS_VARIABLES).is_err(), "{bad}");
        let without_variables = Pattern::parse(bad, !SUPPORTS_VARIABLES).unwrap();
        assert!(without_variables.matches_resolved(bad), "{bad}");
    }
}

/// Catches a wildcard that matches across the parts of an ARN, and a non-ARN that matches.
#[test]
fn arns() {
    let arn = "arn:aws:iam::111122223333:role/a:b";
    for (pattern, text, want) in [
        ("*", arn, Some(true)),
        ("*", "x", Some(false)),
        ("arn:aws:iam::111122223333:role/a:b", arn, Some(true)),
        ("arn:*:iam::*:role/*", arn, Some(true)),
        ("arn:aws:iam::*", arn, Some(false)),
        ("arn:aws:*:role/a:b", arn, Some(false)),
        ("arn:aws:iam::111122223333:role/${aws:username}", arn, Some(false)),
        ("arn:aws:iam::111122223333:role/${t:none, 'a:b'}", arn, Some(true)),
        ("arn:aws:iam::111122223333:role/${t:none}", arn, None),
        ("arn:aws:iam::${t:star}", "arn:aws:iam::a*:b", Some(false)),
        ("arn:aws:iam::????????????:role/a:?", arn, Some(true)),
    ] {
        let pattern = ArnPattern::parse(pattern, SUPPORTS_VARIABLES).unwrap();
        assert_eq!(pattern.matches(text, &TestVariables), want, "{pattern:?} {text}");
    }
}

/// Matches wildcards with a slow but obviously correct algorithm.
fn matches_naively(pattern: &[char], text: &[char]) -> bool {
    match pattern {
        [] => text.is_empty(),
        ['*', rest @ ..] => (0..=text.len()).any(|skipped| matches_naively(rest, &text[skipped..])),
        ['?', rest @ ..] => !text.is_empty() && matches_naively(rest, &text[1..]),
        [literal_char, rest @ ..] => text.first() == Some(literal_char) && matches_naively(rest, &text[1..]),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(20_000))]

    /// Catches a pattern that matches differently after it is split into segments.
    #[test]
    fn wildcards_agree_with_naive_matching(pattern in "[ab*?é]{0,8}", text in "[abé]{0,8}") {
        let chars = |text: &str| text.chars().collect::<Vec<_>>();
        let naive = matches_naively(&chars(&pattern), &chars(&text));
        prop_assert_eq!(pattern_matches(&pattern, &text), Some(naive));
    }
}
