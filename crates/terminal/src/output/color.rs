//! Text whose verdicts and states are colored on a terminal.
//!
//! The code that knows a verdict gives its words a [`Tone`]. A [`Text`] keeps the tones beside its characters, so color
//! never changes the width of a column, never reaches a file or a pipe, and never depends on a name that a user chose.

use std::fmt::{self, Display};
use std::io::{self, IsTerminal};
use std::ops::{Add, AddAssign, Deref, Range};

use keyrum_types::escape_for_terminal;

/// How a verdict or a state should strike the reader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tone {
    /// Healthy, passed or allowed: green.
    Good,
    /// Degraded or undecided: yellow.
    Warning,
    /// Down, failed or denied: red.
    Bad,
}

impl Tone {
    /// Returns words in this tone.
    pub fn paint(self, words: impl Display) -> Text {
        let plain = words.to_string();
        Text { tones: vec![(0..plain.len(), self)], plain }
    }

    /// Returns a report whose first line, which states its verdict, is in this tone.
    pub fn paint_first_line(self, report: &str) -> Text {
        let (first, rest) = report.split_at(report.find('\n').unwrap_or(report.len()));
        self.paint(first) + rest
    }

    fn ansi_code(self) -> u8 {
        match self {
            Self::Good => 32,
            Self::Warning => 33,
            Self::Bad => 31,
        }
    }
}

/// A string in which some words have a [`Tone`]. It displays and dereferences as the plain string.
#[derive(Debug, Clone, Default)]
pub struct Text {
    plain: String,
    /// Disjoint ranges of bytes in `plain`, in order.
    tones: Vec<(Range<usize>, Tone)>,
}

impl Text {
    /// Removes the white space at the end.
    pub(super) fn remove_trailing_space(&mut self) {
        let length = self.plain.trim_end().len();
        self.plain.truncate(length);
        for (range, _) in &mut self.tones {
            *range = range.start.min(length)..range.end.min(length);
        }
    }

    /// Returns the escaped text with ANSI color codes.
    fn colored(&self) -> String {
        let mut colored = String::new();
        let mut position = 0;
        for (range, tone) in &self.tones {
            let before = escape_for_terminal(&self.plain[position..range.start]);
            let words = escape_for_terminal(&self.plain[range.clone()]);
            colored += &format!("{before}\x1b[{}m{words}\x1b[0m", tone.ansi_code());
            position = range.end;
        }
        colored.push_str(&escape_for_terminal(&self.plain[position..]));
        colored
    }
}

impl From<String> for Text {
    fn from(plain: String) -> Self {
        Self { plain, tones: Vec::new() }
    }
}

impl From<&String> for Text {
    fn from(plain: &String) -> Self {
        plain.clone().into()
    }
}

impl From<&str> for Text {
    fn from(plain: &str) -> Self {
        plain.to_owned().into()
    }
}

impl<T: Into<Text>> AddAssign<T> for Text {
    fn add_assign(&mut self, other: T) {
        let Self { plain, tones } = other.into();
        let offset = self.plain.len();
        self.plain.push_str(&plain);
        self.tones.extend(tones.into_iter().map(|(range, tone)| (range.start + offset..range.end + offset, tone)));
    }
}

impl<T: Into<Text>> Add<T> for Text {
    type Output = Self;

    fn add(mut self, other: T) -> Self {
        self += other;
        self
    }
}

impl Deref for Text {
    type Target = str;

    fn deref(&self) -> &str {
        &self.plain
    }
}

impl Display for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.plain)
    }
}

/// A plain string or a [`Text`].
pub trait Printable {
    /// Returns the text with its control characters escaped, and with colors if standard output uses them.
    fn for_stdout(&self) -> String;
}

impl Printable for str {
    fn for_stdout(&self) -> String {
        escape_for_terminal(self).into_owned()
    }
}

impl Printable for String {
    fn for_stdout(&self) -> String {
        self.as_str().for_stdout()
    }
}

impl Printable for Text {
    fn for_stdout(&self) -> String {
        if is_enabled(&io::stdout()) { self.colored() } else { self.plain.for_stdout() }
    }
}

/// Returns whether to use color on a stream. `NO_COLOR` and `TERM=dumb` turn it off.
pub fn is_enabled(stream: &impl IsTerminal) -> bool {
    stream.is_terminal()
        && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
        && std::env::var_os("TERM").is_none_or(|name| name != "dumb")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::colored_columns;

    /// Returns the colored text, with `<31m` and `>` for the codes.
    fn shown(text: &Text) -> String {
        text.colored().replace("\x1b[0m", ">").replace("\x1b[", "<")
    }

    /// Catches color on a word that only looks like a verdict, and a user's control character that reaches the terminal.
    #[test]
    fn only_painted_words_are_colored() {
        let text = Text::from("é\x1b FAILED ok: ") + Tone::Bad.paint("no\x07") + "\n";
        assert_eq!(shown(&text), "é\\u001b FAILED ok: <31mno\\u0007>\n");
        assert_eq!(shown(&Tone::Good.paint_first_line("1 passed\n  passed\n")), "<32m1 passed>\n  passed\n");
    }

    /// Catches color that widens a column, or that shifts to other words when a row's padding is removed.
    #[test]
    fn color_does_not_change_a_table() {
        let rows = [[Tone::Warning.paint("paused"), Tone::Bad.paint("no")], [Tone::Good.paint("ok"), "later".into()]];
        let table = colored_columns(&rows);
        assert_eq!(table.to_string(), "paused  no\nok      later\n");
        assert_eq!(shown(&table), "<33mpaused>  <31mno>\n<32mok>      later\n");
    }
}
