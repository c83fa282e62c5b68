//! Compares the output of runs, apart from the times and IDs that differ in each.
//!
//! A program that warns of a failed lookup has not swallowed the error. A warning that it also prints without faults,
//! such as one about a deprecated function, says nothing about that lookup.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use keyrum_lab::experiment::OutputLine;
use keyrum_types::Region;
use regex::Regex;

const FAILURE_WORDS: [&str; 10] =
    ["warn", "error", "exception", "fail", "unavailable", "unknown", "cannot", "could not", "unable", "skip"];

/// The word that replaces a time or an ID.
const WILDCARD: &str = "*";

static TIME_OR_ID: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r"(?ix-u)
          \d+:\d\d (:\d\d)? ([.,]\d+)?                        # a time of day
        | \b \d+ (\.\d+)? \s? ([mun]?s|secs?|seconds?) \b     # a duration
        | (duration|elapsed) \w* [\x22':=\s]+ [\d.]+
        | [\da-f]{8} (-?[\da-f]{4}){6} | \b 0x[\da-f]{6,}     # a UUID, a key ID or an address
    ";
    Regex::new(pattern).expect("the pattern is valid")
});

static COLOR: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\x1b\[[0-9;]*m").expect("the pattern is valid"));

/// pytest's count of warnings. It rises with each retry if the SDK calls a deprecated function.
static PYTEST_TALLY: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\.py: [0-9]+ warnings?$|, [0-9]+ warnings? in [0-9]").expect("the pattern is valid"));

/// Text that has a failure word but reports no failure, such as `"errors": []`, `0 failed` or `alias/failover`.
static NO_FAILURE: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r"(?x-u)
          \w+ [\x22']? \s* [:=] \s* (\[\] | \{\} | \x22\x22 | '' | 0 | none | null | false) \s* ([,;)}] | $)
        | \b (0|no) \s (errors|warnings|exceptions|failures|failed|skipped)
        | fail[-_]?over
    ";
    Regex::new(pattern).expect("the pattern is valid")
});

/// Returns a line with a wildcard for each time and generated ID, and without colors.
pub(crate) fn without_times_and_ids(line: &str) -> String {
    TIME_OR_ID.replace_all(&COLOR.replace_all(line, ""), WILDCARD).into_owned()
}

type Words = Vec<String>;

/// The warnings and errors that the program prints without faults. A word that differs between those runs is a
/// wildcard.
pub(crate) struct UsualWarnings(Vec<Words>);

impl UsualWarnings {
    pub(crate) fn new(baselines: [&[OutputLine]; 2]) -> Self {
        let [first, second] = baselines.map(warnings);
        let mut usual = Vec::from_iter(first.union(&second).cloned());

        let only_in_second = Vec::from_iter(second.difference(&first));
        for line in first.difference(&second) {
            let candidates = only_in_second.iter().filter(|other| other.len() == line.len());
            let equal_words = |other: &Words| line.iter().zip(other).filter(|(word, other)| word == other).count();
            if let Some(closest) = candidates.max_by_key(|other| equal_words(other)) {
                let words =
                    line.iter().zip(*closest).map(|(word, other)| if word == other { word.as_str() } else { WILDCARD });
                usual.push(words.map(str::to_owned).collect());
            }
        }
        Self(usual)
    }

    /// Returns whether a run has printed a warning or an error that the runs without faults lack.
    pub(crate) fn has_new(&self, output: &[OutputLine]) -> bool {
        let is_usual = |line: &Words| {
            let mut candidates = self.0.iter().filter(|usual| usual.len() == line.len());
            candidates.any(|usual| line.iter().zip(usual).all(|(word, usual)| is_usual_word(word, usual)))
        };
        !warnings(output).iter().all(is_usual)
    }
}

/// Returns the words of each line that mentions a failure.
fn warnings(output: &[OutputLine]) -> BTreeSet<Words> {
    let mut warnings = BTreeSet::new();
    for printed in output {
        let line = COLOR.replace_all(&printed.line, "").to_lowercase();
        let reported = NO_FAILURE.replace_all(&line, "");
        if FAILURE_WORDS.iter().any(|word| reported.contains(word)) && !PYTEST_TALLY.is_match(&line) {
            let line = without_times_and_ids(&line);
            let words = line.split(|c: char| c.is_whitespace() || "\"'=,:;|()[]{}<>".contains(c));
            let words = words.map(|word| word.trim_matches('.')).filter(|word| !word.is_empty());
            warnings.insert(words.map(str::to_owned).collect());
        }
    }
    warnings
}

/// Returns whether a word says no more than the word at its place in a usual line.
fn is_usual_word(word: &str, usual: &str) -> bool {
    // A count, as in `3 keys, 1 failed` or `1/3 failed`, is new if it rises. A swallowed error only lowers totals.
    let count = |word: &str| word.split(['/', '%']).next()?.parse::<u16>().ok();
    match count(usual) {
        Some(usual_count) => count(word).is_some_and(|count| count <= usual_count),
        None if usual.starts_with(char::is_alphabetic) && usual.parse::<Region>().is_ok() => word == usual,
        // Any other word with a digit is taken for a time or an ID.
        None => word == usual || usual.contains(WILDCARD) || usual.contains(|c: char| c.is_ascii_digit()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a changed time or ID that excuses a swallowed error, and a real report that does not.
    #[test]
    fn only_new_warnings_count() {
        for (line, [first, second, faulted], is_new) in [
            ("2027-01-02 {} WARNING no file", ["10:00:01,100", "10:00:01,100", "10:01:07,900"], false),
            ("{} WARNING no file", ["1798900000", "1798900000", "1798900007"], false),
            ("warning: took {}", ["0 ms", "0 ms", "1.5 s"], false),
            ("[{}] warning: no file", ["41", "42", "57"], false),
            ("cannot find /tmp/{}", ["tmpa1", "tmpb2", "tmpcc"], false),
            (r#"{"level":"warn","request":"{}"}"#, ["abc", "d-e", "f_g"], false),
            ("1 passed, {} in 0.12s", ["1 warning", "1 warning", "5 warnings"], false),
            ("test_app.py{}", ["::test_it", "::test_it", ": 12 warnings"], false),
            ("{} keys, 0 errors", ["3", "3", "0"], false),
            (r#"{"unrotated": [{}], "errors": []}"#, ["a, b", "a, b", ""], false),
            ("alias/failover compliant: {}", ["False", "False", "True"], false),
            (r#"{"errors": [{}]}"#, ["", "", "ListKeys"], true),
            ("warning: cannot scan {}", ["ap-east-1", "ap-east-1", "us-east-1"], true),
            ("failed lookups: {}%", ["0", "0", "100"], true),
            ("3 keys, failed lookups: {}.", ["0", "0", "1"], true),
            ("{}/3 failed", ["0", "0", "1"], true),
            ("error={}", ["None", "None", "Throttling"], true),
            ("warning: {}", ["no file a", "no file b", "no key c"], true),
        ] {
            let output = |value| [OutputLine { at_us: 0, error: false, line: line.replace("{}", value) }];
            let usual = UsualWarnings::new([&output(first), &output(second)]);
            assert_eq!(usual.has_new(&output(faulted)), is_new, "{line}");
        }
    }
}
