//! Finds failed assertions in the output of the user's program, the *command*. The `verdict` module uses this if the
//! command does not report its tests to the explorer, as with Mocha or unittest.
//!
//! For example, Encrypt fails, and the command prints `AssertionError: 0 != 1`. The application has then caught the KMS
//! error, and the assertion may have noticed *harm*, such as a lost record. `AssertionError: DisabledException` only
//! repeats the error.

/// The texts with which Python, JavaScript, Java and Rust introduce a failed assertion.
const ASSERTION_MARKS: [&str; 4] = ["AssertionError", "AssertionFailedError", "assertion failed", "assertion `"];

/// The texts that suggest a failed assertion: Jest's matchers, and pytest's summary of a failed test.
const ASSERTION_HINTS: [&str; 3] = ["expect(received).to", "expect(received).not.", " - assert "];

/// What a failed assertion in the output says about the run. Later variants are more suspicious.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PrintedAssertion {
    /// The assertion expected an HTTP status of success, and found that of an error. The application has thus reported
    /// its failure.
    ErrorStatus,
    /// The assertion may have detected harm, but the evidence is too weak to make the exploration inconclusive.
    Weak,
    /// The assertion may have detected harm.
    Strong,
}

/// Returns the most suspicious failed assertion in a run's output. Assertions that name one of the run's KMS `errors`
/// do not count.
pub(crate) fn find(lines: &[&str], errors: &[&str]) -> Option<PrintedAssertion> {
    let names_error = |line: &str| errors.iter().any(|error| line.contains(error));
    let classify = |line: &&str| {
        if ASSERTION_MARKS.iter().any(|mark| line.contains(mark)) {
            Some(if compares_error_status(line) { PrintedAssertion::ErrorStatus } else { PrintedAssertion::Strong })
        } else {
            ASSERTION_HINTS.iter().any(|hint| line.contains(hint)).then_some(PrintedAssertion::Weak)
        }
    };
    lines.iter().filter(|line| !names_error(line)).filter_map(classify).max()
}

/// Returns whether a line is like pytest's `assert 503 == 200`, or unittest's `AssertionError: 503 != 200`.
fn compares_error_status(line: &str) -> bool {
    let words: Vec<&str> = line.split_whitespace().collect();
    words.windows(4).any(|words| {
        let ["assert" | "AssertionError:", left, "==" | "!=", right] = words else {
            return false;
        };
        let is_success = |word: &str| matches!(word.parse::<u16>(), Ok(200..300));
        (is_error_status(left) && is_success(right)) || (is_success(left) && is_error_status(right))
    })
}

/// Returns whether a word is the HTTP status of an error. 404 and 410 do not count, because they can mean lost data.
fn is_error_status(word: &str) -> bool {
    word.parse::<u16>().is_ok_and(|status| (400..600).contains(&status) && status != 404 && status != 410)
}

#[cfg(test)]
mod tests {
    use super::PrintedAssertion::{ErrorStatus, Strong, Weak};
    use super::*;

    fn find_in(output: &str) -> Option<PrintedAssertion> {
        find(&Vec::from_iter(output.lines()), &["DisabledException"])
    }

    /// Catches an assertion about data that is missed, or that another assertion about a status hides.
    #[test]
    fn assertions_of_any_runner_are_found() {
        for (output, expected) in [
            ("KMS is down", None),
            ("AssertionError: DisabledException", None),
            ("AssertionError: 503 != 200", Some(ErrorStatus)),
            ("AssertionError: 404 != 200", Some(Strong)),
            ("AssertionError: 503 != 200\nAssertionError: 0 != 1", Some(Strong)),
            ("    expect(received).toHaveLength(expected)", Some(Weak)),
            ("    expect(received).resolves.toBe()", None),
        ] {
            assert_eq!(find_in(output), expected, "{output}");
        }
    }
}
