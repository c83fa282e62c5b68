//! Extracts from a failed run what leads the user to the code: an excerpt of the output, the user's own line in a stack
//! trace, and the run's calls.

use keyrum_lab::experiment::OutputLine;

use crate::observations::RunObservations;

/// The maximum number of characters shown of each output line.
const LINE_CHARACTERS_MAX: usize = 300;

/// The number of lines that list calls, and how many calls before the faulted one they include.
const CALL_LINES_MAX: usize = 8;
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

/// Returns the innermost `FILE:LINE` of the user's own code in a stack trace.
pub(crate) fn own_line(output: &[OutputLine]) -> Option<String> {
    let mut innermost = None;
    for line in output.iter().map(|printed| printed.line.trim()) {
        let is_own = |place: &String| !LIBRARY_PATHS.iter().any(|path| place.contains(path));
        match source_location(line).filter(is_own) {
            // JavaScript prints the innermost frame first, and Python last.
            Some(place) if line.starts_with("at ") => return Some(place),
            place => innermost = place.or(innermost),
        }
    }
    innermost
}

/// Returns the `FILE:LINE` that a line of a stack trace names.
fn source_location(line: &str) -> Option<String> {
    if let Some((file, rest)) = line.strip_prefix("File \"").and_then(|rest| rest.split_once("\", line ")) {
        let number = rest.split(',').next()?;
        return (!file.starts_with('<')).then(|| format!("{file}:{number}"));
    }
    line.split([' ', '(', ')']).find_map(|word| {
        let mut parts = word.trim_start_matches("file://").split(':');
        let (file, number) = (parts.next()?, parts.next()?.parse::<u32>().ok()?);
        let is_source = EXTENSIONS.contains(&file.rsplit_once('.')?.1);
        is_source.then(|| format!("{file}:{number}"))
    })
}

/// Describes the calls around the faulted one. Equal consecutive calls share a line.
pub(crate) fn recent_calls(observations: &RunObservations) -> Vec<String> {
    let faulted = observations.faulted_call.unwrap_or(0);
    let calls = observations.calls.iter().enumerate();
    let calls = calls.skip(faulted.saturating_sub(EARLIER_CALLS));
    let calls = calls.map(|(position, call)| {
        let error = observations.errors.iter().find(|(at, _)| *at == position);
        let outcome = error.map_or(String::new(), |(_, error)| format!(": {error}"));
        let mark = if position == faulted { " (the fault)" } else { "" };
        format!("{} in {}{outcome}{mark}", call.summary.operation, call.summary.region)
    });
    let calls: Vec<String> = calls.collect();
    let groups = calls.chunk_by(String::eq).map(|equal| match equal.len() {
        1 => equal[0].clone(),
        times => format!("{} ({times} times)", equal[0]),
    });
    let mut lines: Vec<String> = groups.collect();
    if lines.len() > CALL_LINES_MAX {
        lines.splice(CALL_LINES_MAX - 3..lines.len() - 2, ["...".to_owned()]);
    }
    lines
}

/// Returns up to `lines_max` lines from the end of a run's output. Test runners end with a summary, so the excerpt
/// stops shortly after the last error message.
pub(crate) fn last_lines(output: &[OutputLine], lines_max: usize) -> Vec<String> {
    let lines = output.iter().map(|printed| printed.line.as_str());
    let lines: Vec<&str> = lines.filter(|line| !line.trim().is_empty()).collect();
    let last_with = |word: &&str| lines.iter().rposition(|line| line.to_lowercase().contains(word));
    let error = ["exception", "error", "panicked"].iter().find_map(last_with);
    // Centre the excerpt on the error line, as far as the output allows.
    let end = error.map_or(lines.len(), |error_index| lines.len().min((error_index + lines_max / 2).max(lines_max)));
    let shortened = |line: &&str| {
        let (characters, half): (Vec<char>, _) = (line.chars().collect(), LINE_CHARACTERS_MAX / 2);
        if characters.len() > LINE_CHARACTERS_MAX {
            [&characters[..half], &['…'], &characters[characters.len() - half..]].concat().into_iter().collect()
        } else {
            (*line).to_owned()
        }
    };
    let start = end.saturating_sub(lines_max);
    // A stack and the error's properties can push the message out of the excerpt.
    let excerpt = match error_heading(&lines).filter(|heading| *heading < start) {
        Some(heading) => {
            let (message, rest) = (lines_max / 2, end + 1 - lines_max.div_ceil(2));
            [&lines[heading..heading + message], &["..."], &lines[rest..end]].concat()
        }
        None => lines[start..end].to_vec(),
    };
    excerpt.iter().map(shortened).collect()
}

/// Returns the index of the last line such as `TypeError: message` that a stack or the error's properties follow, as in
/// JavaScript and Java. The errors in a `cause` are indented or prefixed, and count only if there is no other.
/// pytest marks the lines of a message with `E`.
fn error_heading(lines: &[&str]) -> Option<usize> {
    /// How many lines a message can have before its stack.
    const MESSAGE_LINES_MAX: usize = 12;
    let has_stack = |index: &usize| {
        let line = lines[*index].trim_start().trim_start_matches('[');
        let name = line.split([':', ' ']).next().unwrap_or_default();
        let class = name.rsplit('.').next().unwrap_or_default();
        let mut following = lines[index + 1..].iter().take(MESSAGE_LINES_MAX);
        class.starts_with(char::is_uppercase)
            && [":", " ["].iter().any(|next| line[name.len()..].starts_with(next))
            && (line.ends_with("] {") || following.any(|line| line.trim_start().starts_with("at ")))
    };
    let is_pytest_error = |index: usize| lines[index].starts_with("E   ");
    let is_heading =
        |index: &usize| has_stack(index) || *index > 0 && is_pytest_error(*index) && !is_pytest_error(index - 1);
    let indent = |index: &usize| lines[*index].len() - lines[*index].trim_start().len();
    (0..lines.len()).rev().filter(is_heading).min_by_key(indent)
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
