//! Breaks text into lines.

use textwrap::core::Word;
use textwrap::wrap_algorithms::wrap_first_fit;

/// Joins words with spaces, in lines of at most `width` characters. Each line after the first starts with `indent`.
/// Returns no line if there are no words.
///
/// A word is never split, so that an ARN or a flag can be copied, and a long word therefore makes a long line. To keep a
/// phrase on one line, pass it as one word.
pub fn wrap_words<'w>(words: impl IntoIterator<Item = &'w str>, width: usize, indent: &str) -> Vec<String> {
    let measure = |word: &'w str| Word { word, width: word.chars().count(), whitespace: " ", penalty: "" };
    let words = Vec::from_iter(words.into_iter().map(measure));
    if words.is_empty() {
        return Vec::new();
    }

    let widths = [width as f64, width.saturating_sub(indent.len()) as f64];
    let mut lines = Vec::new();
    for line in wrap_first_fit(&words, &widths) {
        let text = Vec::from_iter(line.iter().map(|word| word.word)).join(" ");
        lines.push(if lines.is_empty() { text } else { format!("{indent}{text}") });
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a line that is one character too long or too short, and a break inside a word or a phrase.
    #[test]
    fn lines_break_only_between_words() {
        let cases: [(&[&str], &[&str]); 6] = [
            (&[], &[]),
            (&["one", "three", "a"], &["one three", "  a"]),
            (&["one", "eleven", "a"], &["one", "  eleven", "  a"]),
            (&["é…é…", "é…é…"], &["é…é… é…é…"]),
            (&["in", "ap-southeast-2", "a"], &["in", "  ap-southeast-2", "  a"]),
            (&["run", "`a b c`"], &["run", "  `a b c`"]),
        ];
        for (words, lines) in cases {
            assert_eq!(wrap_words(words.iter().copied(), 9, "  "), lines);
        }
    }
}
