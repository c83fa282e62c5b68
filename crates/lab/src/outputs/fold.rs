//! Wraps the long lines of a verdict or a timeline for a terminal.

use crate::measure::wrap;

const WIDTH: usize = 120;

/// The width of a timeline's columns for the time and the line's number.
const TIMELINE_MARGIN: usize = 20;

/// Wraps each line under its own indentation. Text in backticks is a command, and stays on one line.
pub fn fold(text: &str) -> String {
    text.lines().map(|line| fold_line(line, line.len() - line.trim_start_matches(' ').len())).collect()
}

/// Wraps a row of a timeline under its statement.
pub fn fold_timeline_row(row: &str) -> String {
    fold_line(row, TIMELINE_MARGIN)
}

fn fold_line(line: &str, margin: usize) -> String {
    let (head, rest) = line.split_at(line.floor_char_boundary(margin.min(WIDTH / 2)));
    let room = WIDTH - head.len();
    let mut is_in_command = false;
    let words = rest.split(|c| {
        is_in_command ^= c == '`';
        c == ' ' && !is_in_command
    });

    // A response in JSON has no spaces, and can be longer than a line. `wrap` indents by two more columns.
    let mut parts = Vec::new();
    for mut word in words {
        while !word.contains('`')
            && let Some((at, _)) = word.char_indices().nth(room - 2)
        {
            parts.push(&word[..at]);
            word = &word[at..];
        }
        parts.push(word);
    }

    let wrapped = wrap(parts.into_iter(), room);
    let lines = Vec::from_iter(wrapped.lines().map(str::trim_end));
    format!("{head}{}\n", lines.join(&format!("\n{}", " ".repeat(head.len()))))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a line that stays too long, text that is lost, and a command that can no longer be copied.
    #[test]
    fn long_lines_are_wrapped_around_commands() {
        let command = format!("`keyrum{}`", " --flag".repeat(12));
        let text = format!("  {}{command} {}", "word ".repeat(20), "é".repeat(300));
        for folded in [fold(&text), fold_timeline_row(&text)] {
            assert!(folded.lines().all(|line| line.chars().count() <= WIDTH) && folded.contains(&command), "{folded}");
            assert_eq!(folded.replace([' ', '\n'], ""), text.replace(' ', ""));
        }
        assert_eq!(fold("a  b\n\n  c\n"), "a  b\n\n  c\n");
    }
}
