//! Extracts the clues that help a user to find the code that failed under a fault.
//!
//! The explorer reruns the user's program, and injects a fault into one KMS call of each *run*. A failed run yields
//! three clues: an excerpt of its output ([`last_lines`]), the user's own line in a stack trace ([`own_line`]), and the
//! calls around the fault ([`calls_around_fault`]). The `driver` module puts them into a *finding*, which reports all
//! failed runs with one cause.
//!
//! The program can be in any language, so this module guesses from the usual formats of stack traces and test runners.

use keyrum_lab::experiment::OutputLine;

use crate::identity::ObservedCall;
use crate::observations::RunObservations;
use crate::reported_error::FailedAssertion;
use crate::session::ProgramRun;

/// The maximum number of characters shown of each output line.
const LINE_CHARACTERS_MAX: usize = 300;

/// The maximum number of lines in the list of calls.
const CALL_LINES_MAX: usize = 8;
/// How many lines a list that is too long keeps from its end.
const LAST_CALL_LINES: usize = 2;
/// How many calls the list includes before the one that got the fault.
const EARLIER_CALLS: usize = 2;

/// Parts of the paths of libraries and language runtimes.
const LIBRARY_PATHS: [&str; 10] = [
    "site-packages/",
    "dist-packages/",
    "/lib/python",
    "botocore/",
    "urllib3/",
    "node_modules/",
    "/.cargo/",
    "/rustc/",
    "/pkg/mod/",
    "/gems/",
];

/// The extensions of source files in stack traces.
const EXTENSIONS: [&str; 9] = ["py", "js", "mjs", "cjs", "ts", "rs", "go", "rb", "sh"];

/// Returns where a run has failed, with up to `lines_max` lines of its output. This only helps the user to find the
/// failure, and never affects a verdict.
pub(crate) fn failure_in_output(run: &ProgramRun, lines_max: usize) -> FailedAssertion {
    FailedAssertion { location: own_line(&run.output), output: last_lines(&run.output, lines_max) }
}

/// Returns the innermost `FILE:LINE` of the user's own code in a stack trace.
pub(crate) fn own_line(output: &[OutputLine]) -> Option<String> {
    let mut innermost = None;
    for line in output.iter().map(|printed| printed.line.trim()) {
        let is_own = |place: &String| !LIBRARY_PATHS.iter().any(|path| place.contains(path));
        let Some(place) = source_location(line).filter(is_own) else {
            continue;
        };
        // JavaScript starts each frame with `at`, and prints the innermost one first. Python prints it last.
        if line.starts_with("at ") {
            return Some(place);
        }
        innermost = Some(place);
    }
    innermost
}

/// Returns the `FILE:LINE` that a line of a stack trace names.
fn source_location(line: &str) -> Option<String> {
    // Python writes `File "a.py", line 3, in main`.
    if let Some((file, rest)) = line.strip_prefix("File \"").and_then(|rest| rest.split_once("\", line ")) {
        let number = rest.split(',').next()?;
        return (!file.starts_with('<')).then(|| format!("{file}:{number}"));
    }

    // The others have a word such as `a.mjs:12:5`.
    line.split([' ', '(', ')']).find_map(|word| {
        let mut segments = word.trim_start_matches("file://").split(':');
        let file = segments.next()?;
        let number: u32 = segments.next()?.parse().ok()?;
        let (_, extension) = file.rsplit_once('.')?;
        let is_source = EXTENSIONS.contains(&extension);
        is_source.then(|| format!("{file}:{number}"))
    })
}

/// Describes the calls around the faulted one. Equal consecutive calls share a line.
pub(crate) fn calls_around_fault(observations: &RunObservations) -> Vec<String> {
    // A run in which no call got the fault makes no finding, so the default is not used.
    let faulted = observations.faulted_call.unwrap_or(0);
    let shown = observations.calls.iter().enumerate().skip(faulted.saturating_sub(EARLIER_CALLS));
    let describe = |(position, call): (usize, &ObservedCall)| {
        let outcome = observations.error_at(position).map_or(String::new(), |error| format!(": {error}"));
        let mark = if position == faulted { " (the fault)" } else { "" };
        format!("{} in {}{outcome}{mark}", call.summary.operation, call.summary.region)
    };
    let descriptions: Vec<String> = shown.map(describe).collect();

    let groups = descriptions.chunk_by(String::eq).map(|equal| match equal.len() {
        1 => equal[0].clone(),
        times => format!("{} ({times} times)", equal[0]),
    });
    let mut lines: Vec<String> = groups.collect();
    if lines.len() > CALL_LINES_MAX {
        // Replace the middle with one line of dots.
        let first_lines = CALL_LINES_MAX - LAST_CALL_LINES - 1;
        lines.splice(first_lines..lines.len() - LAST_CALL_LINES, ["...".to_owned()]);
    }
    lines
}

/// Returns up to `lines_max` lines from the end of a run's output. Test runners end with a summary, so the excerpt
/// stops shortly after the last error message.
pub(crate) fn last_lines(output: &[OutputLine], lines_max: usize) -> Vec<String> {
    if lines_max == 0 {
        return Vec::new();
    }
    let lines: Vec<&str> =
        output.iter().map(|printed| printed.line.as_str()).filter(|line| !line.trim().is_empty()).collect();

    // Center the excerpt on the last line that says "exception", or failing that "error", or else "panicked". Near
    // either end of the output, shift the excerpt so that it stays full.
    let last_with = |word: &str| lines.iter().rposition(|line| line.to_lowercase().contains(word));
    let end = match ["exception", "error", "panicked"].into_iter().find_map(last_with) {
        Some(error_index) => (error_index + lines_max / 2).max(lines_max).min(lines.len()),
        None => lines.len(),
    };
    let start = end.saturating_sub(lines_max);

    // If a long stack trace or the error's properties have pushed the message out of the excerpt, use the first half of
    // the excerpt for the message. The dots take one line of the second half.
    let excerpt = match error_heading(&lines).filter(|heading| *heading < start) {
        Some(heading) => {
            let message = &lines[heading..heading + lines_max / 2];
            let ending = &lines[end + 1 - lines_max.div_ceil(2)..end];
            [message, &["..."], ending].concat()
        }
        None => lines[start..end].to_vec(),
    };
    excerpt.into_iter().map(shorten).collect()
}

/// Cuts the middle out of a line that is longer than [`LINE_CHARACTERS_MAX`].
fn shorten(line: &str) -> String {
    let characters: Vec<char> = line.chars().collect();
    if characters.len() <= LINE_CHARACTERS_MAX {
        return line.to_owned();
    }
    let half = LINE_CHARACTERS_MAX / 2;
    [&characters[..half], &['…'], &characters[characters.len() - half..]].concat().into_iter().collect()
}

/// Returns the index of the line with which the last error message begins. The errors in JavaScript's `cause` are
/// indented or prefixed, and count only if there is no other.
fn error_heading(lines: &[&str]) -> Option<usize> {
    // pytest marks the lines of a message with `E`.
    let is_pytest_error = |index: usize| lines[index].starts_with("E   ");
    let starts_pytest_error = |index: usize| index > 0 && is_pytest_error(index) && !is_pytest_error(index - 1);
    let indent = |index: usize| lines[index].len() - lines[index].trim_start().len();
    // `min_by_key` returns the first of equally indented lines, which in reverse order is the last one printed.
    (0..lines.len())
        .rev()
        .filter(|&index| is_exception(lines[index], &lines[index + 1..]) || starts_pytest_error(index))
        .min_by_key(|&index| indent(index))
}

/// Returns whether a line is like `TypeError: message`, and a stack or the error's properties follow, as in JavaScript
/// and Java. Node.js prints an error without a stack as `[Error: message] {`, with its properties after the brace.
fn is_exception(line: &str, following: &[&str]) -> bool {
    /// How many lines a message can have before its stack.
    const MESSAGE_LINES_MAX: usize = 12;

    let line = line.trim_start().trim_start_matches('[');
    let name = line.split([':', ' ']).next().unwrap_or_default();
    let class = name.rsplit('.').next().unwrap_or_default();
    let after_name = &line[name.len()..];
    // Node.js may put a code after the class, as in `AssertionError [ERR_ASSERTION]: message`.
    let names_class =
        class.starts_with(char::is_uppercase) && (after_name.starts_with(':') || after_name.starts_with(" ["));

    let has_stack = || following.iter().take(MESSAGE_LINES_MAX).any(|line| line.trim_start().starts_with("at "));
    names_class && (line.ends_with("] {") || has_stack())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches an excerpt in which a stack, a cause or an error's properties have displaced the message.
    #[test]
    fn the_excerpt_has_the_error_message() {
        let properties = "  '$fault': 'client',\n  '$metadata': {\n    attempts: 1,\n    delay: 0\n  },\n  \
                          __type: 'ThrottlingException'\n}\nNode.js v22";
        for heading in [
            "ServiceUnavailable: order 17\n    at save (a.js:1:1) {",
            "AssertionError [ERR_ASSERTION]: order 17\n+ actual\n    at save (a.js:1:1) {",
            "[Error: order 17] {",
            "E   assert 'order 17' in []\nE    +  where [] = orders()",
            "Error: order 17\n    at save (a.js:1:1) {\n  [cause]: TypeError: no\n      at send (b.js:1:1)",
        ] {
            let text = format!("Warning: old\n    at main (a.js:1:1)\n{heading}\n{properties}");
            let line = |line: &str| OutputLine { at_us: 0, error: true, line: line.to_owned() };
            let excerpt = last_lines(&Vec::from_iter(text.lines().map(line)), 6);
            assert!(excerpt.len() == 6 && excerpt[0].contains("order 17"), "{excerpt:#?}");
        }
    }

    /// Catches a frame of a stack trace that is not recognized, and an address that is taken for one.
    #[test]
    fn frames_name_their_file_and_line() {
        for (line, expected) in [
            ("File \"/my app/a.py\", line 3, in <module>", Some("/my app/a.py:3")),
            ("at async save (file:///app/a.mjs:12:5)", Some("/app/a.mjs:12")),
            ("test_a.py:7: in test_it", Some("test_a.py:7")),
            ("File \"<frozen runpy>\", line 88, in _run_code", None),
            ("connect ECONNREFUSED 127.0.0.1:4599", None),
        ] {
            assert_eq!(source_location(line).as_deref(), expected, "{line}");
        }
    }
}
