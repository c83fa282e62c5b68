//! Decodes text files that users write, in the encodings that their editors produce: UTF-8 with or without a byte order
//! mark, or UTF-16 with one, and with LF or CRLF line endings. All code that reads such a file uses this module.
//! It also formats parts of messages: counts, and the words of a suggested shell command.

use std::borrow::Cow;

use zeroize::{Zeroize as _, Zeroizing};

use crate::terminal::is_printable;

/// The character that some editors put at the start of a file to mark its encoding.
pub const BYTE_ORDER_MARK: char = '\u{feff}';

const NOT_TEXT: &str =
    "the text is not UTF-8, and may be binary or in an encoding such as Windows-1252: save the file as UTF-8";
const UNUSUAL_LINE_END: &str = "the lines end in a character that TOML and YAML do not accept, such as U+2028, so this \
     comment includes the rest of the file: save the file with LF or CRLF line endings";

/// The characters that end a line in Unicode, but not in TOML, YAML or JSON.
const UNUSUAL_LINE_ENDS: [char; 5] = ['\u{b}', '\u{c}', '\u{85}', '\u{2028}', '\u{2029}'];

/// Why a file cannot be decoded as text. The message never quotes the file's contents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {problem}")]
pub struct TextDecodeError {
    /// The line number, starting at 1.
    pub line: usize,
    /// A description of the problem and how to fix it.
    pub problem: &'static str,
}

impl From<TextDecodeError> for std::io::Error {
    fn from(error: TextDecodeError) -> Self {
        Self::new(std::io::ErrorKind::InvalidData, error)
    }
}

/// Decodes a file as text, removes byte order marks, and converts CRLF line endings to LF.
pub fn decode(bytes: &[u8]) -> Result<String, TextDecodeError> {
    let (mut text, is_malformed) = decode_with_replacement(bytes);
    // Zero bytes are valid UTF-8, but are the mark of a binary file, or of UTF-16 without a byte order mark.
    let first_invalid = if is_malformed { text.find(['\0', char::REPLACEMENT_CHARACTER]) } else { text.find('\0') };
    match first_invalid {
        Some(at) => Err(TextDecodeError { line: 1 + text[..at].matches('\n').count(), problem: NOT_TEXT }),
        None => Ok(std::mem::take(&mut text)),
    }
}

/// Decodes a file like [`decode`], but replaces malformed bytes with U+FFFD.
pub fn decode_lossy(bytes: &[u8]) -> Zeroizing<String> {
    decode_with_replacement(bytes).0
}

/// Returns a file's text, and whether any bytes were malformed. It leaves no other copy, as the text may be a secret.
fn decode_with_replacement(bytes: &[u8]) -> (Zeroizing<String>, bool) {
    let (decoded, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);

    let mut text = Zeroizing::new(String::with_capacity(decoded.len()));
    for line in decoded.split_inclusive('\n') {
        // Any line may start with a mark, because files may have been concatenated.
        let line = line.trim_start_matches(BYTE_ORDER_MARK);
        match line.strip_suffix("\r\n") {
            Some(content) => text.extend([content, "\n"]),
            None => text.push_str(line),
        }
    }

    if let Cow::Owned(mut copy) = decoded {
        copy.zeroize();
    }
    (text, is_malformed)
}

/// Prepares decoded TOML, YAML or JSON for its parser: converts CR line endings to LF, and rejects a text that seems to
/// have only comments because of its line endings.
///
/// This is not part of [`decode`], because a CR in a passphrase must keep its meaning.
pub fn normalize_line_ends(mut text: String) -> Result<String, TextDecodeError> {
    if text.contains('\r') {
        text = text.replace("\r\n", "\n").replace('\r', "\n");
    }

    let hides_content = |line: &str| !line.split(UNUSUAL_LINE_ENDS).all(is_blank);
    if is_blank(&text)
        && let Some(index) = text.lines().position(hides_content)
    {
        return Err(TextDecodeError { line: index + 1, problem: UNUSUAL_LINE_END });
    }
    Ok(text)
}

/// Returns whether TOML or YAML has nothing but comments and whitespace.
pub fn is_blank(text: &str) -> bool {
    text.lines().all(|line| matches!(line.split('#').next().map(str::trim), Some("" | "---")))
}

/// Returns what a start says about a file that defines nothing, after the file's name. Only the `explicit_form` removes
/// everything, because a failed command can leave a file empty or cut off.
pub fn defines_nothing(explicit_form: &str) -> String {
    format!(
        "defines nothing, so the cluster keeps what it defined earlier; to remove that, write {explicit_form} in it"
    )
}

/// Returns whether a character outside ASCII has neither a glyph nor a width, such as a zero-width space.
pub fn is_invisible(character: char) -> bool {
    !character.is_ascii() && !is_printable(character)
}

/// Returns a hint for a parse error if the given line (starting at 1) contains an invisible or look-alike character.
pub fn suspicious_character_hint(text: &str, line: usize) -> Option<String> {
    let line = text.lines().nth(line.saturating_sub(1))?;
    let find = |is_wanted: fn(char) -> bool| line.chars().find(|c| is_wanted(*c)).map(u32::from);
    let curly = ['\u{2018}', '\u{2019}', '\u{201c}', '\u{201d}', '\u{201e}'];

    let cause = if line.contains(BYTE_ORDER_MARK) {
        "an invisible byte order mark: save the file as UTF-8 without a byte order mark".to_owned()
    } else if let Some(code) = find(|c| UNUSUAL_LINE_ENDS.contains(&c)) {
        format!("the unusual line ending U+{code:04X}: save the file with LF or CRLF line endings")
    } else if let Some(code) = find(|c| c.is_whitespace() && !c.is_ascii()) {
        format!("a non-ASCII space, U+{code:04X}, which often comes from copying a web page: retype the line")
    } else if line.contains(curly) {
        "curly quotes, which often come from a word processor: replace them with straight quotes".to_owned()
    } else {
        format!("the invisible character U+{:04X}: retype the line", find(is_invisible)?)
    };
    Some(format!("the line contains {cause}"))
}

/// Returns a number followed by the singular or plural of what it counts, such as "1 fault".
pub fn count(value: usize, singular: &str, plural: &str) -> String {
    format!("{value} {}", noun(value, singular, plural))
}

/// Returns the singular for 1, and the plural otherwise.
pub fn noun<'w>(value: usize, singular: &'w str, plural: &'w str) -> &'w str {
    if value == 1 { singular } else { plural }
}

/// Quotes a word for a POSIX shell, unless it contains only safe characters.
pub fn shell_quote(word: &str) -> String {
    // shlex would also quote these, although no shell interprets them in an argument such as `--set a=1,2` or `5%`.
    if !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "-_./:=,@%+".contains(c)) {
        return word.to_owned();
    }
    shlex::Quoter::new().allow_nul(true).quote(word).expect("only a zero byte is an error").into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf_16(text: &str, bytes_of: fn(u16) -> [u8; 2]) -> Vec<u8> {
        let marked = format!("{BYTE_ORDER_MARK}{text}");
        marked.encode_utf16().flat_map(bytes_of).collect()
    }

    /// Catches a text that decodes differently depending on the encoding and line endings it was saved with.
    #[test]
    fn all_supported_encodings_decode_to_the_same_text() {
        let text = "név = \"é\"\nk = '😀'\n";
        let windows = text.replace('\n', "\r\n");
        for saved in [
            text.as_bytes().to_vec(),
            windows.clone().into_bytes(),
            format!("{BYTE_ORDER_MARK}{windows}").into_bytes(),
            utf_16(text, u16::to_le_bytes),
            utf_16(&windows, u16::to_be_bytes),
        ] {
            assert_eq!(decode(&saved).as_deref(), Ok(text), "{saved:?}");
        }
        let one = format!("{BYTE_ORDER_MARK}a\r\n");
        assert_eq!(decode(one.repeat(2).as_bytes()).as_deref(), Ok("a\na\n"));
        assert_eq!(decode(b"").as_deref(), Ok(""));
        assert_eq!(decode(b"a\rb\r").as_deref(), Ok("a\rb\r"));
    }

    /// Catches bytes in an unsupported encoding that are accepted, or rejected without the right line number.
    #[test]
    fn decoding_errors_report_their_line() {
        let unmarked = utf_16("a = é\n", u16::to_le_bytes).split_off(2);
        let mut truncated = utf_16("a\n😀", u16::to_le_bytes);
        truncated.truncate(truncated.len() - 1);
        for (bytes, line) in [
            (&b"a\nb\ncaf\xe9 = 1\n"[..], 3),
            (b"a\0", 1),
            (&unmarked, 1),
            (&truncated, 2),
            (b"\xff\xfe\0\0a\0\0\0", 1),
        ] {
            assert_eq!(decode(bytes), Err(TextDecodeError { line, problem: NOT_TEXT }), "{bytes:?}");
        }
    }

    /// Catches an invisible or look-alike character for which no hint is returned.
    #[test]
    fn suspicious_characters_get_a_hint() {
        let text = "a: 1\nb:\u{a0}2\nc = \u{201c}d\u{201d}\n\u{feff}\n";
        let hint = |line| suspicious_character_hint(text, line).unwrap_or_default();
        assert_eq!([hint(0), hint(1), hint(9)], [""; 3]);
        assert!(hint(2).contains("non-ASCII space") && hint(3).contains("quotes"));
        assert!(hint(4).contains("byte order mark"));

        for (line, expected) in [
            ("a\u{a0}= 1", "space, U+00A0"),
            ("a\u{200b} = 1", "invisible character U+200B"),
            ("a = 1\u{2028}b = 2", "line ending U+2028"),
        ] {
            assert!(suspicious_character_hint(line, 1).unwrap().contains(expected), "{line:?}");
        }
        assert_eq!(suspicious_character_hint("a\t= 'café 😀'", 1), None);
    }

    /// Catches line endings that turn a whole file into one comment, and a harmless file that is rejected.
    #[test]
    fn line_ends_never_empty_a_file() {
        let normalize = |text: &str| normalize_line_ends(text.to_owned());
        assert_eq!(normalize("# a\rb: 1\r\nc: 2\r").as_deref(), Ok("# a\nb: 1\nc: 2\n"));
        for end in UNUSUAL_LINE_ENDS {
            let error = TextDecodeError { line: 2, problem: UNUSUAL_LINE_END };
            assert_eq!(normalize(&format!("---\n# a{end}b: 1{end}")), Err(error));
        }
        for text in ["", "# a\u{2028}# b\u{2028}", "# a\u{2028}b\nc: 1\n", "{\"a\": \"\u{2028}\"}"] {
            assert_eq!(normalize(text).as_deref(), Ok(text));
        }
    }
}
