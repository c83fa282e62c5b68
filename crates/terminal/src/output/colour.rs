//! Colours verdicts and states on a terminal.
//!
//! Colour is added to finished text, so it never changes the width of a column, and never reaches a file or a pipe.

use std::io::{self, IsTerminal};

/// The ANSI colour of each word that is a verdict or a state: 32 is green, 33 yellow and 31 red.
const COLOURS: [(u8, &[&str]); 3] = [
    (32, &["ok", "safe", "passed", "ready", "alive", "yes", "running", "ALLOWED"]),
    (33, &["INCONCLUSIVE", "flaky", "degraded", "paused", "DECIDED"]),
    (
        31,
        &[
            "FAILED",
            "diverged",
            "FAIL",
            "HANG",
            "DUPLICATE",
            "HARM",
            "NOT",
            "DENIED",
            "DIFFERS",
            "VERIFIED",
            "unavailable",
            "outage",
            "no",
            "killed",
            "stopped",
            "silent",
        ],
    ),
];

/// Returns whether to use colour on a stream. `NO_COLOR` and `TERM=dumb` turn it off.
pub fn is_enabled(stream: &impl IsTerminal) -> bool {
    stream.is_terminal()
        && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
        && std::env::var_os("TERM").is_none_or(|name| name != "dumb")
}

/// Colours the verdicts in a text, if standard output uses colour. The text must already be escaped.
pub fn highlight(text: &str) -> String {
    if is_enabled(&io::stdout()) { add_colours(text) } else { text.to_owned() }
}

/// Colours each listed word that is in upper case, or that ends a line, a table cell or a label. The same word in the
/// middle of a sentence, or after "not", is not a verdict.
fn add_colours(text: &str) -> String {
    let (mut coloured, mut start) = (String::new(), 0);
    for piece in text.split_inclusive([' ', '\n']) {
        let word = piece.split([' ', '\n', ':', ',']).next().unwrap_or(piece);
        let (before, after) = (&text[..start], &text[start + word.len()..]);
        start += piece.len();
        let is_verdict = !word.contains(char::is_lowercase)
            || (after.is_empty() || after.starts_with(['\n', ':']) || after.starts_with("  "))
                && !before.ends_with("not ");
        match COLOURS.iter().find(|(_, words)| words.contains(&word)) {
            Some((colour, _)) if is_verdict => {
                coloured += &format!("\x1b[{colour}m{word}\x1b[0m{}", &piece[word.len()..]);
            }
            _ => coloured += piece,
        }
    }
    coloured
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a verdict without colour, colour in the middle of a sentence, and a green "not ready".
    #[test]
    fn only_verdicts_are_coloured() {
        let text = "seed 5 FAILED: no key\nx/1  paused  no:down\nx/1: not ready: it stopped early\né ok";
        assert_eq!(
            add_colours(text).replace("\x1b[0m", ">").replace("\x1b[", "<"),
            "seed 5 <31mFAILED>: no key\nx/1  <33mpaused>  <31mno>:down\nx/1: not ready: it stopped early\né <32mok>"
        );
    }
}
