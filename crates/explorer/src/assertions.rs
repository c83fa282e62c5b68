//! Finds failed assertions in the output of the user's program, the *command*. The `verdict` module uses this if the
//! command does not report its tests to the explorer, as with Mocha, unittest or the *old packages*: Keyrum's test
//! packages of version 1.4.0, such as its pytest plugin, which do not report when a test starts and ends.
//!
//! For example, Encrypt fails, and the command prints `AssertionError: 0 != 1`. The application has then caught the KMS
//! error, and the assertion may have noticed *harm*, such as a lost record. `AssertionError: DisabledException` only
//! repeats the error.

/// The texts with which Python, JavaScript, Java and Rust introduce a failed assertion.
const ASSERTION_MARKS: [&str; 4] = ["AssertionError", "AssertionFailedError", "assertion failed", "assertion `"];

/// The texts that suggest a failed assertion: Jest's matchers, and pytest's summary of a failed test.
const ASSERTION_HINTS: [&str; 3] = ["expect(received).to", "expect(received).not.", " - assert "];

/// The text with which pytest starts each line of an exception's message.
const PYTEST_PREFIX: &str = "E   ";

/// The text that Python prints between an exception and another one that was raised while it was being handled.
const HANDLING_NOTICE: &str = "During handling of the above exception";

/// The start of the message with which `pytest.raises` rejects the text of an exception that it has caught.
const MISMATCH_HEADING: &str = "AssertionError: Regex pattern";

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
///
/// `has_old_package` says that the command uses one of the old packages.
pub(crate) fn find(lines: &[&str], errors: &[&str], has_old_package: bool) -> Option<PrintedAssertion> {
    let names_error = |line: &str| errors.iter().any(|error| line.contains(error));
    if has_old_package && lines.iter().any(|line| line.starts_with(PYTEST_PREFIX)) {
        return find_under_old_pytest_plugin(lines, names_error);
    }

    let classify = |line: &&str| {
        if ASSERTION_MARKS.iter().any(|mark| line.contains(mark)) {
            Some(if compares_error_status(line) { PrintedAssertion::ErrorStatus } else { PrintedAssertion::Strong })
        } else {
            ASSERTION_HINTS.iter().any(|hint| line.contains(hint)).then_some(PrintedAssertion::Weak)
        }
    };
    lines.iter().filter(|line| !names_error(line)).filter_map(classify).max()
}

/// Returns the most suspicious failed assertion of pytest with the plugin of version 1.4.0. That plugin reports the
/// failures that it finds suspicious itself, so the others are at most `Weak`.
fn find_under_old_pytest_plugin(lines: &[&str], names_error: impl Fn(&str) -> bool) -> Option<PrintedAssertion> {
    let is_message = |line: &str| line.starts_with(PYTEST_PREFIX);
    let mut most_suspicious = None;
    // Whether the latest traceback says that its exception, whose message follows, was raised in an `except` block.
    let mut is_in_handler = false;

    // The output alternates between a traceback and the message of its exception.
    for block in lines.chunk_by(|line, next| is_message(line) == is_message(next)) {
        let Some(heading) = block[0].strip_prefix(PYTEST_PREFIX).map(str::trim_start) else {
            is_in_handler = block.iter().any(|line| line.starts_with(HANDLING_NOTICE));
            continue;
        };
        let is_assertion = heading.starts_with("assert ") || heading.starts_with("AssertionError");
        // If the test itself has seen the error, the application has not swallowed it, so the assertion does not count.
        let has_caught_error = is_in_handler || heading.starts_with(MISMATCH_HEADING);
        let has_error_reached_test = has_caught_error || block.iter().any(|line| names_error(line));
        if !is_assertion || has_error_reached_test {
            continue;
        }

        let is_status = block.iter().any(|line| compares_error_status(line) || expects_ok(line));
        let assertion = if is_status { PrintedAssertion::ErrorStatus } else { PrintedAssertion::Weak };
        most_suspicious = most_suspicious.max(Some(assertion));
    }
    most_suspicious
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

/// Returns whether a line is like `where False = <Response [503]>.ok`, with which pytest explains `assert response.ok`.
fn expects_ok(line: &str) -> bool {
    let Some(response) = line.split_once("where False = ").and_then(|(_, value)| value.strip_suffix(".ok")) else {
        return false;
    };
    ["Response [", "status=", "status_code="].into_iter().any(|label| {
        let status = response.split_once(label).and_then(|(_, rest)| rest.get(..3));
        status.is_some_and(is_error_status)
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

    fn find_in(output: &str, has_old_package: bool) -> Option<PrintedAssertion> {
        find(&Vec::from_iter(output.lines()), &["DisabledException"], has_old_package)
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
            assert_eq!(find_in(output, false), expected, "{output}");
        }
    }

    /// Catches a documented pattern of version 1.4.0 that is no longer safe, and a check of the data that is.
    #[test]
    fn assertions_under_the_old_pytest_plugin_are_told_apart() {
        for (message, expected) in [
            ("E       assert 503 == 200", Some(ErrorStatus)),
            ("E       assert False\nE        +  where False = <Response [503]>.ok", Some(ErrorStatus)),
            ("E       assert False\nE        +  where False = Report(rows=0).ok", Some(Weak)),
            ("E       assert 0 == 1\n\n>   assert status == 200\nE       assert 503 == 200", Some(Weak)),
            ("E       AssertionError: assert 'DisabledException' == 'NotFoundException'", None),
            ("E   TokenError\nDuring handling of the above exception\nE   assert False", None),
            ("E       AssertionError: Regex pattern did not match.", None),
        ] {
            let output = format!("def test_it():\n{message}\n\ntest_it.py:7: AssertionError");
            assert_eq!(find_in(&output, true), expected, "{output}");
        }
    }
}
