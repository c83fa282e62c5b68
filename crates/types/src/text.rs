//! Decodes text files that users write, in the encodings that their editors produce: UTF-8 with or without a byte order
//! mark, or UTF-16 with one, and with LF or CRLF line endings. All code that reads such a file uses this module.
//! It also formats parts of messages: counts, and the words of a suggested shell command.

use crate::terminal::is_printable;

/// The character that some editors put at the start of a file to mark its encoding.
pub const BYTE_ORDER_MARK: char = '\u{feff}';

const LEGACY_ENCODING: &str =
    "the text is not UTF-8 and is probably in an older encoding such as Windows-1252: save the file as UTF-8";
const ZERO_BYTE: &str =
    "the file contains a zero byte, so it is binary or UTF-16 without a byte order mark: save the file as UTF-8";
const BROKEN_UTF_16: &str =
    "the file starts with a UTF-16 byte order mark but is not valid UTF-16: save the file as UTF-8";
const UNUSUAL_LINE_END: &str = "the lines end in a character that TOML and YAML do not accept, such as U+2028, so this \
     comment includes the rest of the file: save the file with LF or CRLF line endings";

/// The characters that end a line in Unicode, but not in TOML, YAML or JSON.
const UNUSUAL_LINE_ENDS: [char; 5] = ['\u{b}', '\u{c}', '\u{85}', '\u{2028}', '\u{2029}'];

/// Why a file cannot be decoded as text or PEM. The message never quotes the file's contents.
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
    match bytes {
        [0xff, 0xfe, rest @ ..] => decode_utf_16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => decode_utf_16(rest, u16::from_be_bytes),
        _ => {
            let text = std::str::from_utf8(bytes).map_err(|error| {
                let zero = bytes.iter().position(|&byte| byte == 0);
                let (at, problem) = match zero {
                    Some(at) => (at, ZERO_BYTE),
                    None => (error.valid_up_to(), LEGACY_ENCODING),
                };
                let line = 1 + bytes[..at].iter().filter(|&&byte| byte == b'\n').count();
                TextDecodeError { line, problem }
            })?;
            collect_normalized(text.chars().map(Some), bytes.len())
        }
    }
}

fn decode_utf_16(bytes: &[u8], to_code_unit: fn([u8; 2]) -> u16) -> Result<String, TextDecodeError> {
    let units = bytes.chunks(2).map(|pair| match *pair {
        [one, other] => to_code_unit([one, other]),
        // Map a trailing odd byte to an unpaired surrogate, so that it is reported as invalid UTF-16.
        _ => 0xd800,
    });
    // One UTF-16 code unit becomes at most three bytes of UTF-8.
    collect_normalized(char::decode_utf16(units).map(Result::ok), bytes.len() / 2 * 3)
}

/// Collects decoded characters, where `None` marks invalid UTF-16, and normalizes line endings and byte order marks.
/// `capacity` must fit the whole text, because the text may be a secret and a reallocation would leave a copy in
/// memory.
fn collect_normalized(
    characters: impl Iterator<Item = Option<char>>,
    capacity: usize,
) -> Result<String, TextDecodeError> {
    let mut text = String::with_capacity(capacity);
    let mut line = 1;
    for character in characters {
        match character {
            None => return Err(TextDecodeError { line, problem: BROKEN_UTF_16 }),
            Some('\0') => return Err(TextDecodeError { line, problem: ZERO_BYTE }),
            // Drop the mark at the start of any line, because files may have been concatenated.
            Some(BYTE_ORDER_MARK) if text.is_empty() || text.ends_with('\n') => {}
            Some('\n') => {
                if text.ends_with('\r') {
                    text.pop();
                }
                text.push('\n');
                line += 1;
            }
            Some(other) => text.push(other),
        }
    }
    Ok(text)
}

/// Prepares decoded TOML, YAML or JSON for its parser: converts CR line endings to LF, and rejects a text that seems to
/// have only comments because of its line endings.
///
/// This is not part of [`decode`], because a CR in a passphrase must keep its meaning.
pub fn normalize_line_ends(mut text: String) -> Result<String, TextDecodeError> {
    if text.contains('\r') {
        text = text.replace("\r\n", "\n").replace('\r', "\n");
    }

    let is_blank = |line: &str| matches!(line.split('#').next().map(str::trim), Some("" | "---"));
    let hides_content = |line: &str| !line.split(UNUSUAL_LINE_ENDS).all(is_blank);
    if text.lines().all(is_blank)
        && let Some(index) = text.lines().position(hides_content)
    {
        return Err(TextDecodeError { line: index + 1, problem: UNUSUAL_LINE_END });
    }
    Ok(text)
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

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";

const MISSING_BEGIN: &str = "the PEM block that ends here has a missing or corrupt first line (-----BEGIN ...-----): copy the complete file \
     again";
const MISSING_END: &str = "the PEM block that starts here has no last line (-----END ...-----), so the file is truncated or lines are \
     missing: copy the complete file again";
const MISSING_DASHES: &str = "this PEM BEGIN or END line must end with five dashes: copy the complete file again";
const OPENSSL_FORMAT: &str = "the certificate that starts here is in an OpenSSL-specific format: convert it to standard PEM with `openssl x509 \
     -in FILE`";
const IS_DER: &str = "the file is DER, not PEM: convert a certificate with `openssl x509 -inform DER -in FILE`, or a key with `openssl \
     pkey -inform DER -in FILE`";
const INVALID_BASE64: &str = "the PEM block contains invalid base64: copy the complete file again";

/// Normalizes a PEM file (RFC 7468) to a form that every PEM parser accepts. It restores the line breaks inside blocks
/// if an editor or a web form changed them.
///
/// PEM parsers silently skip a block whose first line they do not recognize, so this function returns an error for any
/// incomplete block. Text outside the blocks is unrestricted and may have any encoding.
pub fn decode_pem(bytes: &[u8]) -> Result<String, TextDecodeError> {
    // DER starts with a SEQUENCE of more than 127 bytes, as every certificate and key does.
    if let [0x30, 0x81..=0x84, ..] = bytes {
        return Err(TextDecodeError { line: 1, problem: IS_DER });
    }

    // Text outside the blocks may be in a legacy encoding. In that case, replace each non-ASCII byte with `?`.
    let text = match decode(bytes) {
        Err(TextDecodeError { problem, .. }) if problem == LEGACY_ENCODING => {
            let ascii = |&byte: &u8| Some(if byte.is_ascii() { byte.into() } else { '?' });
            collect_normalized(bytes.iter().map(ascii), bytes.len())
        }
        text => text,
    }?;

    // Reserve space for a line break before and after each BEGIN or END marker.
    let markers = text.matches(DASHES).count();
    let mut normalized = String::with_capacity(text.len() + markers + 1);
    // The line number and label of the BEGIN marker whose END marker has not been seen yet.
    let mut open_block: Option<(usize, &str)> = None;
    for (line_text, line) in text.lines().zip(1..) {
        let mut rest = line_text.trim();
        loop {
            // Validate the line's next token, and write it on a line of its own.
            let (token, remainder) = split_first_token(rest);
            // If the token starts with `marker`, returns its label, such as `CERTIFICATE`.
            let label_after = |marker: &str| {
                let label = token.strip_prefix(marker)?;
                Some(label.strip_suffix(DASHES).ok_or(TextDecodeError { line, problem: MISSING_DASHES }))
            };
            if let Some(label) = label_after(BEGIN).transpose()? {
                if matches!(label, "TRUSTED CERTIFICATE" | "X509 CERTIFICATE") {
                    return Err(TextDecodeError { line, problem: OPENSSL_FORMAT });
                }
                if let Some((line, _)) = open_block.replace((line, label)) {
                    return Err(TextDecodeError { line, problem: MISSING_END });
                }
            } else if let Some(label) = label_after(END).transpose()? {
                match open_block.take() {
                    None => return Err(TextDecodeError { line, problem: MISSING_BEGIN }),
                    Some((line, open_label)) if open_label != label => {
                        return Err(TextDecodeError { line, problem: MISSING_END });
                    }
                    Some(_) => {}
                }
            } else if open_block.is_some() && !is_pem_body_line(token) {
                return Err(TextDecodeError { line, problem: INVALID_BASE64 });
            }

            normalized.push_str(token);
            normalized.push('\n');
            rest = remainder.trim_start();
            if rest.is_empty() {
                break;
            }
        }
    }

    match open_block {
        Some((line, _)) => Err(TextDecodeError { line, problem: MISSING_END }),
        None => Ok(normalized),
    }
}

/// Splits the first token off a line, and returns the token and the rest. A token is a BEGIN or END marker or a single
/// word, because the lines of a block may have been joined with spaces. Text with a colon, such as a header, is one
/// token up to the next marker.
fn split_first_token(line: &str) -> (&str, &str) {
    let markers = [BEGIN, END].into_iter().filter_map(|prefix| line.find(prefix));
    let marker_start = markers.min().unwrap_or(line.len());
    let before_marker = &line[..marker_start];
    let end = if before_marker.is_empty() {
        // The line starts with a marker, which ends after its closing dashes.
        let dashes = line.get(DASHES.len()..).and_then(|line| line.find(DASHES));
        dashes.map_or(line.len(), |at| at + 2 * DASHES.len())
    } else if before_marker.contains(':') {
        marker_start
    } else {
        before_marker.find(char::is_whitespace).unwrap_or(marker_start)
    };
    let (token, remainder) = line.split_at(end);
    (token.trim_end(), remainder)
}

/// Returns whether a line is valid inside a PEM block: base64, or a header such as `Proc-Type: 4,ENCRYPTED`.
fn is_pem_body_line(line: &str) -> bool {
    let base64 = |byte: u8| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte);
    line.bytes().all(base64) || line.contains(": ")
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
    let is_safe = |c: char| c.is_ascii_alphanumeric() || "-_./:=,@%+".contains(c);
    if !word.is_empty() && word.chars().all(is_safe) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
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
        for (bytes, line, problem) in [
            (&b"a\nb\ncaf\xe9 = 1\n"[..], 3, LEGACY_ENCODING),
            (b"a\0", 1, ZERO_BYTE),
            (&unmarked, 1, ZERO_BYTE),
            (&truncated, 2, BROKEN_UTF_16),
            (b"\xff\xfe\0\0a\0\0\0", 1, ZERO_BYTE),
        ] {
            assert_eq!(decode(bytes), Err(TextDecodeError { line, problem }), "{bytes:?}");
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

    /// Catches a PEM block that parsers would still miss after normalization, and a block that is rejected because of
    /// the text around it.
    #[test]
    fn pem_blocks_are_normalized() {
        let block = "-----BEGIN X-----\r\nAAAA\r\n-----END X-----";
        let indented = block.replace('\n', "\n  ");
        let saved = format!("{BYTE_ORDER_MARK}{block}{block}\n  {indented}");
        let normalized = "-----BEGIN X-----\nAAAA\n-----END X-----\n";
        assert_eq!(decode_pem(saved.as_bytes()), Ok(normalized.repeat(3)));
        // Web forms and environment variables replace line breaks with spaces.
        let joined = block.replace("\r\n", " ");
        assert_eq!(decode_pem(joined.as_bytes()).as_deref(), Ok(normalized));
        let in_windows_1252 = [b"caf\xe9\r\n", block.as_bytes()].concat();
        let read = decode_pem(&in_windows_1252);
        assert_eq!(read, Ok(format!("caf?\n{normalized}")));
        let key = "-----BEGIN K-----\nProc-Type: 4,ENCRYPTED\n\nAA==\n-----END K-----\n";
        assert_eq!(decode_pem(key.as_bytes()).as_deref(), Ok(key));
    }

    /// Catches an incomplete PEM block that is silently skipped, and an error with the wrong line number.
    #[test]
    fn incomplete_pem_blocks_are_reported() {
        let block = "-----BEGIN X-----\nAAAA\n-----END X-----\n";
        // Each corrupt block follows an intact one, so its first line is line 4.
        for (corrupt, line, problem) in [
            (block.replace("-----BEGIN X-----\n", ""), 5, MISSING_BEGIN),
            (block.replace("-----BEGIN", "----BEGIN"), 6, MISSING_BEGIN),
            (block.replace("-----END X-----\n", ""), 4, MISSING_END),
            (format!("-----BEGIN X-----\n{block}"), 4, MISSING_END),
            (block.replace("END X", "END Y"), 4, MISSING_END),
            (block.replace("BEGIN X-----", "BEGIN X----"), 4, MISSING_DASHES),
            (block.replace("AAAA", "AA\nA\u{e9}A"), 6, INVALID_BASE64),
            (block.replace('X', "X509 CERTIFICATE"), 4, OPENSSL_FORMAT),
        ] {
            let read = decode_pem(format!("{block}{corrupt}").as_bytes());
            assert_eq!(read, Err(TextDecodeError { line, problem }), "{corrupt}");
        }
        let in_windows_1252 = [block.as_bytes(), b"-----BEGIN X-----\nA\xe9A\n"].concat();
        let (line, problem) = (5, INVALID_BASE64);
        assert_eq!(decode_pem(&in_windows_1252), Err(TextDecodeError { line, problem }));
        let (line, problem) = (1, IS_DER);
        let der = decode_pem(b"\x30\x82\x01\0");
        assert_eq!(der, Err(TextDecodeError { line, problem }));
    }
}
