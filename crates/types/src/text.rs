//! The text of files that people write, as their programs save it: UTF-8 with or without a byte order
//! mark, or UTF-16 with one; lines that end in LF or CRLF. Whoever reads such a file reads it here.

/// What some editors put before a text, to say how it is encoded.
pub const BYTE_ORDER_MARK: char = '\u{feff}';

const OLD_ENCODING: &str = "the text is not UTF-8 and is probably in an older encoding such as Windows-1252: save the file as UTF-8";
const NO_TEXT: &str = "the file contains a zero byte, so it is binary or UTF-16 without a byte order mark: save the file as UTF-8";
const BROKEN_UTF_16: &str =
    "the file starts with a UTF-16 byte order mark but is not valid UTF-16: save the file as UTF-8";

/// Why a file's bytes give no text. Shows nothing of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {problem}")]
pub struct NotText {
    /// Counted from 1.
    pub line: usize,
    /// What is wrong there, and what helps.
    pub problem: &'static str,
}

impl From<NotText> for std::io::Error {
    fn from(error: NotText) -> Self {
        Self::new(std::io::ErrorKind::InvalidData, error)
    }
}

/// A file's text, without byte order marks; lines end in LF.
pub fn decode(bytes: &[u8]) -> Result<String, NotText> {
    match bytes {
        [0xff, 0xfe, rest @ ..] => decode_utf_16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => decode_utf_16(rest, u16::from_be_bytes),
        _ => {
            let text = std::str::from_utf8(bytes).map_err(|error| {
                let zero = bytes.iter().position(|&byte| byte == 0);
                let (at, problem) = match zero {
                    Some(at) => (at, NO_TEXT),
                    None => (error.valid_up_to(), OLD_ENCODING),
                };
                let line = 1 + bytes[..at].iter().filter(|&&byte| byte == b'\n').count();
                NotText { line, problem }
            })?;
            collect(text.chars().map(Some), bytes.len())
        }
    }
}

fn decode_utf_16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, NotText> {
    let units = bytes.chunks(2).map(|pair| match *pair {
        [one, other] => unit([one, other]),
        // Half a unit at the end is as wrong as half a pair of units.
        _ => 0xd800,
    });
    // A unit is at most three bytes of UTF-8.
    collect(
        char::decode_utf16(units).map(Result::ok),
        bytes.len() / 2 * 3,
    )
}

/// `room` is enough for all of it: a text that grows leaves copies behind, and this may be a secret.
fn collect(characters: impl Iterator<Item = Option<char>>, room: usize) -> Result<String, NotText> {
    let mut text = String::with_capacity(room);
    let mut line = 1;
    for character in characters {
        match character {
            None => {
                let problem = BROKEN_UTF_16;
                return Err(NotText { line, problem });
            }
            Some('\0') => {
                let problem = NO_TEXT;
                return Err(NotText { line, problem });
            }
            // Also where files were put one behind the other.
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

/// What stands in a line of a text that nobody sees, or takes for something else, and parsers stumble over.
pub fn oddity(text: &str, line: usize) -> Option<&'static str> {
    let line = text.lines().nth(line.saturating_sub(1))?;
    let curly = ['\u{2018}', '\u{2019}', '\u{201c}', '\u{201d}', '\u{201e}'];
    if line.contains(BYTE_ORDER_MARK) {
        Some(
            "the line contains an invisible byte order mark: save the file as UTF-8 without a byte order mark",
        )
    } else if line.contains(|c: char| c.is_whitespace() && !c.is_ascii()) {
        Some(
            "the line contains a non-ASCII space, which often comes from copying a web page: retype the line",
        )
    } else if line.contains(curly) {
        Some(
            "the line contains curly quotes, which often come from a word processor: replace them with straight quotes",
        )
    } else {
        None
    }
}

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";

const NO_BEGIN: &str = "the PEM block that ends here has a missing or corrupt first line (-----BEGIN ...-----): copy the complete file \
     again";
const NO_END: &str = "the PEM block that starts here has no last line (-----END ...-----), so the file is truncated or lines are \
     missing: copy the complete file again";
const NO_DASHES: &str =
    "this PEM BEGIN or END line must end with five dashes: copy the complete file again";
const OF_OPENSSL: &str = "the certificate that starts here is in an OpenSSL-specific format: convert it to standard PEM with `openssl x509 \
     -in FILE`";
const IS_DER: &str = "the file is DER, not PEM: convert a certificate with `openssl x509 -inform DER -in FILE`, or a key with `openssl \
     pkey -inform DER -in FILE`";
const NO_BASE64: &str = "the PEM block contains invalid base64: copy the complete file again";

/// The text of a file in PEM (RFC 7468) as every reader takes it: each line of a block on a line of its own,
/// whatever an editor or a form made of them. Readers skip a block without a word whose first line they do not
/// see; here a block that is not whole is an error. Outside of blocks anything may stand, in any encoding.
pub fn decode_pem(bytes: &[u8]) -> Result<String, NotText> {
    // A sequence of more than 127 bytes, as every certificate and key is.
    if let [0x30, 0x81..=0x84, ..] = bytes {
        let (line, problem) = (1, IS_DER);
        return Err(NotText { line, problem });
    }
    let text = match decode(bytes) {
        Err(NotText { problem, .. }) if problem == OLD_ENCODING => {
            let ascii = |&byte: &u8| Some(if byte.is_ascii() { byte.into() } else { '?' });
            collect(bytes.iter().map(ascii), bytes.len())
        }
        text => text,
    }?;
    // Each mark may get line ends of its own, before it and behind it.
    let marks = text.matches(DASHES).count();
    let mut plain = String::with_capacity(text.len() + marks + 1);
    let mut open: Option<(usize, &str)> = None;
    for (text, line) in text.lines().zip(1..) {
        let mut rest = text.trim();
        loop {
            let (part, behind) = next_part(rest);
            let label = |mark: &str| {
                let label = part.strip_prefix(mark)?;
                Some(label.strip_suffix(DASHES).ok_or(NotText {
                    line,
                    problem: NO_DASHES,
                }))
            };
            if let Some(label) = label(BEGIN).transpose()? {
                if matches!(label, "TRUSTED CERTIFICATE" | "X509 CERTIFICATE") {
                    let problem = OF_OPENSSL;
                    return Err(NotText { line, problem });
                }
                if let Some((line, _)) = open.replace((line, label)) {
                    let problem = NO_END;
                    return Err(NotText { line, problem });
                }
            } else if let Some(label) = label(END).transpose()? {
                match open.take() {
                    None => {
                        let problem = NO_BEGIN;
                        return Err(NotText { line, problem });
                    }
                    Some((line, begun)) if begun != label => {
                        let problem = NO_END;
                        return Err(NotText { line, problem });
                    }
                    Some(_) => {}
                }
            } else if open.is_some() && !is_of_a_block(part) {
                let problem = NO_BASE64;
                return Err(NotText { line, problem });
            }
            plain.push_str(part);
            plain.push('\n');
            rest = behind.trim_start();
            if rest.is_empty() {
                break;
            }
        }
    }
    match open {
        Some((line, _)) => {
            let problem = NO_END;
            Err(NotText { line, problem })
        }
        None => Ok(plain),
    }
}

/// A line's first part, and what follows it: a block's first or last line, or a word, since lines of a block may
/// have been joined with blanks. A line without marks that has a colon is one part.
fn next_part(line: &str) -> (&str, &str) {
    let marks = [BEGIN, END].into_iter().filter_map(|mark| line.find(mark));
    let mark = marks.min().unwrap_or(line.len());
    let text = &line[..mark];
    let end = if text.is_empty() {
        let dashes = line.get(DASHES.len()..).and_then(|line| line.find(DASHES));
        dashes.map_or(line.len(), |at| at + 2 * DASHES.len())
    } else if text.contains(':') {
        mark
    } else {
        text.find(char::is_whitespace).unwrap_or(mark)
    };
    let (part, behind) = line.split_at(end);
    (part.trim_end(), behind)
}

/// Whether a line may stand in a block: base64, or a header such as `Proc-Type: 4,ENCRYPTED`.
fn is_of_a_block(line: &str) -> bool {
    let base64 = |byte: u8| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte);
    line.bytes().all(base64) || line.contains(": ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf_16(text: &str, bytes_of: fn(u16) -> [u8; 2]) -> Vec<u8> {
        let marked = format!("{BYTE_ORDER_MARK}{text}");
        marked.encode_utf16().flat_map(bytes_of).collect()
    }

    /// Catches a file that is read as another text because of the program that saved it.
    #[test]
    fn one_text_however_it_was_saved() {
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

    /// Catches bytes of another encoding that are taken for text, or refused without saying where.
    #[test]
    fn what_is_no_text_is_named_with_its_line() {
        let unmarked = utf_16("a = é\n", u16::to_le_bytes).split_off(2);
        let mut cut = utf_16("a\n😀", u16::to_le_bytes);
        cut.truncate(cut.len() - 1);
        for (bytes, line, problem) in [
            (&b"a\nb\ncaf\xe9 = 1\n"[..], 3, OLD_ENCODING),
            (b"a\0", 1, NO_TEXT),
            (&unmarked, 1, NO_TEXT),
            (&cut, 2, BROKEN_UTF_16),
            (b"\xff\xfe\0\0a\0\0\0", 1, NO_TEXT),
        ] {
            assert_eq!(decode(bytes), Err(NotText { line, problem }), "{bytes:?}");
        }
    }

    /// Catches a cause that nobody can see, and is not named.
    #[test]
    fn odd_characters_are_named() {
        let text = "a: 1\nb:\u{a0}2\nc = \u{201c}d\u{201d}\n\u{feff}\n";
        let named = |line| oddity(text, line).unwrap_or_default();
        assert_eq!([named(0), named(1), named(9)], [""; 3]);
        assert!(named(2).contains("non-ASCII space") && named(3).contains("quotes"));
        assert!(named(4).contains("byte order mark"));
    }

    /// Catches a block in PEM that readers do not see, and one that is refused for what stands around it.
    #[test]
    fn every_block_begins_a_line() {
        let block = "-----BEGIN X-----\r\nAAAA\r\n-----END X-----";
        let indented = block.replace('\n', "\n  ");
        let saved = format!("{BYTE_ORDER_MARK}{block}{block}\n  {indented}");
        let plain = "-----BEGIN X-----\nAAAA\n-----END X-----\n";
        assert_eq!(decode_pem(saved.as_bytes()), Ok(plain.repeat(3)));
        // As forms and variables make it.
        let joined = block.replace("\r\n", " ");
        assert_eq!(decode_pem(joined.as_bytes()).as_deref(), Ok(plain));
        let in_windows_1252 = [b"caf\xe9\r\n", block.as_bytes()].concat();
        let read = decode_pem(&in_windows_1252);
        assert_eq!(read, Ok(format!("caf?\n{plain}")));
        let key = "-----BEGIN K-----\nProc-Type: 4,ENCRYPTED\n\nAA==\n-----END K-----\n";
        assert_eq!(decode_pem(key.as_bytes()).as_deref(), Ok(key));
    }

    /// Catches a block that is passed over since a part of it is missing, and a file that is refused without saying
    /// where to look.
    #[test]
    fn blocks_that_are_not_whole_are_named() {
        let block = "-----BEGIN X-----\nAAAA\n-----END X-----\n";
        for (damaged, line, problem) in [
            (block.replace("-----BEGIN X-----\n", ""), 5, NO_BEGIN),
            (block.replace("-----BEGIN", "----BEGIN"), 6, NO_BEGIN),
            (block.replace("-----END X-----\n", ""), 4, NO_END),
            (format!("-----BEGIN X-----\n{block}"), 4, NO_END),
            (block.replace("END X", "END Y"), 4, NO_END),
            (block.replace("BEGIN X-----", "BEGIN X----"), 4, NO_DASHES),
            (block.replace("AAAA", "AA\nA\u{e9}A"), 6, NO_BASE64),
            (block.replace('X', "X509 CERTIFICATE"), 4, OF_OPENSSL),
        ] {
            let read = decode_pem(format!("{block}{damaged}").as_bytes());
            assert_eq!(read, Err(NotText { line, problem }), "{damaged}");
        }
        let old = [block.as_bytes(), b"-----BEGIN X-----\nA\xe9A\n"].concat();
        let (line, problem) = (5, NO_BASE64);
        assert_eq!(decode_pem(&old), Err(NotText { line, problem }));
        let (line, problem) = (1, IS_DER);
        let der = decode_pem(b"\x30\x82\x01\0");
        assert_eq!(der, Err(NotText { line, problem }));
    }
}
