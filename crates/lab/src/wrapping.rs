//! Wraps answers, verdicts and timelines for a terminal.

use keyrum_terminal::wrap_words;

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

/// Joins parts with spaces, in lines of at most `width` characters. Further lines are indented.
pub(crate) fn wrap<'p>(parts: impl Iterator<Item = &'p str>, width: usize) -> String {
    wrap_words(parts, width, "  ").join("\n") + "\n"
}

/// Returns a heading and its items, wrapped between items. Returns an empty string if there are no items.
pub(crate) fn wrap_list(heading: &str, items: &[String], width: usize) -> String {
    let Some((last, others)) = items.split_last() else {
        return String::new();
    };
    let mut parts = vec![format!("{heading}:")];
    parts.extend(others.iter().map(|item| format!("{item},")));
    parts.push(last.clone());
    wrap(parts.iter().map(String::as_str), width)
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
