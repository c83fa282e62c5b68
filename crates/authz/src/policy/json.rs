//! A JSON parser for policies.
//!
//! The validity of a policy is part of replicated results, so a library upgrade must not be able to change it. The
//! parser rejects duplicate members, because one of two `Condition` members would otherwise be silently ignored. It
//! keeps numbers as written, because conditions compare them exactly.
//!
//! The error texts are stored in replicated results and must not change. The `wording` module translates them for
//! display.

use std::collections::BTreeMap;

use keyrum_types::unicode::Quoted;

/// A JSON value. Members keep their order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Json {
    Null,
    Bool(bool),
    /// A number, exactly as written.
    Number(String),
    Text(String),
    List(Vec<Json>),
    Object(Vec<(String, Json)>),
}

/// A JSON syntax error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct JsonError {
    /// The line that contains the error, starting at 1.
    pub(crate) line: u32,
    /// The line at which the parser detected the error. Replicated results report this line.
    pub(crate) detected_line: u32,
    /// A short description of the error.
    pub(crate) cause: String,
}

/// The maximum nesting depth, which bounds the parser's recursion. A well-formed policy needs six levels.
const DEPTH_MAX: u32 = 32;

impl Json {
    /// Parses a text that consists of one JSON value. Rejects deep nesting and duplicate members.
    pub(crate) fn parse(text: &str) -> Result<Self, JsonError> {
        let allows_duplicates = false;
        Self::parse_document(text, allows_duplicates)
    }

    /// Parses like [`Json::parse`], but accepts duplicate members and keeps the last one.
    pub(crate) fn parse_allowing_duplicates(text: &str) -> Result<Self, JsonError> {
        let allows_duplicates = true;
        Self::parse_document(text, allows_duplicates)
    }

    fn parse_document(text: &str, allows_duplicates: bool) -> Result<Self, JsonError> {
        let mut parser =
            Parser { text, bytes: text.as_bytes(), at: 0, allows_duplicates, error: None, duplicate_offset: None };
        if let Some(value) = parser.value(DEPTH_MAX) {
            parser.skip_whitespace();
            if parser.at == text.len() {
                return Ok(value);
            }
            parser.fail::<()>(parser.at, "something follows behind the end");
        }
        let (at, cause) = parser.error.unwrap_or((parser.at, String::new()));
        let line_of = |at: usize| {
            let breaks = text.bytes().take(at).filter(|byte| *byte == b'\n');
            u32::try_from(breaks.count() + 1).unwrap_or(u32::MAX)
        };
        Err(JsonError { line: line_of(parser.duplicate_offset.unwrap_or(at)), detected_line: line_of(at), cause })
    }

    pub(crate) fn text(&self) -> Option<&str> {
        match self {
            Self::Text(text) => Some(text),
            _ => None,
        }
    }

    /// Returns the elements of an array, or any other value as a single element.
    pub(crate) fn items(&self) -> &[Json] {
        match self {
            Self::List(items) => items,
            one => std::slice::from_ref(one),
        }
    }
}

/// A recursive-descent parser. `at` is the byte offset of the next unread byte. A method returns `None` on an error.
struct Parser<'t> {
    text: &'t str,
    bytes: &'t [u8],
    at: usize,
    allows_duplicates: bool,
    /// The offset and the description of the first error.
    error: Option<(usize, String)>,
    /// If the error is a duplicate member, the offset of its second occurrence.
    duplicate_offset: Option<usize>,
}

impl Parser<'_> {
    /// Records an error at the offset `at`, unless there already is one, and returns `None`.
    fn fail<T>(&mut self, at: usize, cause: impl Into<String>) -> Option<T> {
        self.error.get_or_insert_with(|| (at, cause.into()));
        None
    }

    fn peek(&self) -> Option<u8> {
        self.bytes.get(self.at).copied()
    }

    fn skip_whitespace(&mut self) {
        while let Some(b' ' | b'\t' | b'\n' | b'\r') = self.peek() {
            self.at += 1;
        }
    }

    /// Skips whitespace, and consumes `byte` if it comes next.
    fn consume(&mut self, byte: u8) -> bool {
        self.skip_whitespace();
        let is_next = self.peek() == Some(byte);
        self.at += usize::from(is_next);
        is_next
    }

    fn keyword(&mut self, word: &str, value: Json) -> Option<Json> {
        if !self.bytes[self.at..].starts_with(word.as_bytes()) {
            return self.fail(self.at, NO_VALUE);
        }
        self.at += word.len();
        Some(value)
    }

    /// Parses any value. `depth` is the number of nesting levels that are still allowed.
    fn value(&mut self, depth: u32) -> Option<Json> {
        self.skip_whitespace();
        match self.peek() {
            None => self.fail(self.at, "the text ends too early"),
            Some(b'{' | b'[') if depth == 0 => self.fail(self.at, "too many brackets are open"),
            Some(b'"') => self.string().map(Json::Text),
            Some(b'{') => self.object(depth - 1),
            Some(b'[') => self.list(depth - 1),
            Some(b't') => self.keyword("true", Json::Bool(true)),
            Some(b'f') => self.keyword("false", Json::Bool(false)),
            Some(b'n') => self.keyword("null", Json::Null),
            Some(_) => {
                let start = self.at;
                self.number().or_else(|| self.fail(start, NO_VALUE))
            }
        }
    }

    fn object(&mut self, depth: u32) -> Option<Json> {
        let mut members: Vec<(String, Json)> = Vec::new();
        let mut offsets = Vec::new();
        self.at += 1;
        if self.consume(b'}') {
            return Some(Json::Object(members));
        }

        loop {
            self.skip_whitespace();
            if self.peek() != Some(b'"') {
                return self.fail(self.at, "a name in quotes is missing");
            }
            offsets.push(self.at);
            let name = self.string()?;
            let end = self.at;
            if !self.consume(b':') {
                return self.fail(end, format!("a colon is missing behind {}", Quoted(&name)));
            }

            let value = self.value(depth)?;
            members.push((name, value));
            if self.consume_end_or_comma(b'}')? {
                return self.finish_object(members, &offsets);
            }
        }
    }

    /// Consumes the closing `bracket` and returns true, or consumes a comma and returns false. Anything else is an
    /// error.
    fn consume_end_or_comma(&mut self, bracket: u8) -> Option<bool> {
        let end = self.at;
        if self.consume(bracket) {
            return Some(true);
        }
        if self.consume(b',') {
            return Some(false);
        }
        let missing = match self.peek() {
            None => format!("{} is missing", char::from(bracket)),
            Some(_) => "a comma is missing".to_owned(),
        };
        self.fail(end, missing)
    }

    /// Builds an object from its members, and handles duplicates. `offsets` holds the start of each member.
    fn finish_object(&mut self, members: Vec<(String, Json)>, offsets: &[usize]) -> Option<Json> {
        let Some(name) = duplicate_name(&members) else {
            return Some(Json::Object(members));
        };
        if !self.allows_duplicates {
            let mut occurrences = members.iter().zip(offsets).filter(|((member_name, _), _)| member_name == name);
            self.duplicate_offset = occurrences.nth(1).map(|(_, offset)| *offset);
            return self.fail(self.at, format!("{} is there twice", Quoted(name)));
        }
        // Collecting into a map keeps the last value of each name.
        let last: BTreeMap<String, Json> = members.into_iter().collect();
        Some(Json::Object(last.into_iter().collect()))
    }

    fn list(&mut self, depth: u32) -> Option<Json> {
        let mut items = Vec::new();
        self.at += 1;
        if self.consume(b']') {
            return Some(Json::List(items));
        }
        loop {
            items.push(self.value(depth)?);
            if self.consume_end_or_comma(b']')? {
                return Some(Json::List(items));
            }
        }
    }

    fn digits(&mut self) -> Option<()> {
        let start = self.at;
        while self.peek().is_some_and(|b| b.is_ascii_digit()) {
            self.at += 1;
        }
        (self.at > start).then_some(())
    }

    fn number(&mut self) -> Option<Json> {
        let start = self.at;
        self.at += usize::from(self.peek() == Some(b'-'));
        let leading_zero = self.peek() == Some(b'0');
        let digits_from = self.at;
        self.digits()?;
        if leading_zero && self.at > digits_from + 1 {
            return None;
        }
        if self.peek() == Some(b'.') {
            self.at += 1;
            self.digits()?;
        }
        if let Some(b'e' | b'E') = self.peek() {
            self.at += 1;
            self.at += usize::from(matches!(self.peek(), Some(b'+' | b'-')));
            self.digits()?;
        }
        Some(Json::Number(self.text[start..self.at].to_owned()))
    }

    /// Parses a string. The next byte must be its opening quote.
    fn string(&mut self) -> Option<String> {
        let opened = self.at;
        self.at += 1;
        let mut text = String::new();

        loop {
            let start = self.at;
            while !matches!(self.peek(), None | Some(b'"' | b'\\' | 0..0x20)) {
                self.at += 1;
            }
            // Both ends are next to ASCII bytes, so they are character boundaries.
            text.push_str(&self.text[start..self.at]);

            match self.peek() {
                Some(b'"') => {
                    self.at += 1;
                    return Some(text);
                }
                Some(b'\\') => {
                    let backslash = self.at;
                    self.at += 1;
                    let Some(escaped) = self.escape() else {
                        return self.fail(backslash, "a backslash stands before what is no escape");
                    };
                    text.push(escaped);
                }
                Some(_) | None => return self.fail(opened, "a quote is not closed"),
            }
        }
    }

    /// Parses the escape sequence after a backslash. A `\u` escape in the range D800 to DBFF is a UTF-16 high
    /// surrogate, and must be followed by an escaped low surrogate (DC00 to DFFF).
    fn escape(&mut self) -> Option<char> {
        let escape = self.peek()?;
        self.at += 1;
        Some(match escape {
            b'"' | b'\\' | b'/' => escape.into(),
            b'b' => '\u{8}',
            b'f' => '\u{c}',
            b'n' => '\n',
            b'r' => '\r',
            b't' => '\t',
            b'u' => {
                let first = self.four_hex()?;
                if !(0xd800..0xdc00).contains(&first) {
                    return char::from_u32(first);
                }
                if self.bytes.get(self.at..self.at + 2)? != b"\\u" {
                    return None;
                }
                self.at += 2;
                let second = self.four_hex()?;
                let low = second.checked_sub(0xdc00).filter(|low| *low < 0x400)?;
                return char::from_u32(0x1_0000 + ((first - 0xd800) << 10) + low);
            }
            _ => return None,
        })
    }

    fn four_hex(&mut self) -> Option<u32> {
        let digits = self.bytes.get(self.at..self.at + 4)?;
        self.at += 4;
        digits.iter().try_fold(0, |sum, digit| Some(sum * 16 + char::from(*digit).to_digit(16)?))
    }
}

/// The error for a position at which no JSON value starts, such as an unquoted string.
const NO_VALUE: &str = "this is no value; texts stand in quotes";

/// Returns a member name that occurs more than once.
fn duplicate_name(members: &[(String, Json)]) -> Option<&str> {
    let mut names: Vec<&str> = members.iter().map(|(name, _)| name.as_str()).collect();
    names.sort_unstable();
    let pair = names.windows(2).find(|pair| pair[0] == pair[1])?;
    Some(pair[0])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Catches a value that is parsed incorrectly, and an invalid or ambiguous document that is accepted.
    #[test]
    fn parses_valid_documents_and_rejects_others() {
        let text = |text: &str| Json::Text(text.to_owned());
        for (input, value) in [
            (" null ", Json::Null),
            ("true", Json::Bool(true)),
            ("-0.50e+3", Json::Number("-0.50e+3".to_owned())),
            (r#""a\n\u00e9\ud83d\ude00\/é""#, text("a\né😀/é")),
            ("[]", Json::List(vec![])),
            ("[1 , \"x\"]", Json::List(vec![Json::Number("1".to_owned()), text("x")])),
            (
                r#"{"b":{},"a":[false]}"#,
                Json::Object(vec![
                    ("b".to_owned(), Json::Object(vec![])),
                    ("a".to_owned(), Json::List(vec![Json::Bool(false)])),
                ]),
            ),
        ] {
            assert_eq!(Json::parse(input), Ok(value), "{input}");
        }
        let deepest = format!("{}{}", "[".repeat(32), "]".repeat(32));
        assert!(Json::parse(&deepest).is_ok());
        for bad in [
            "",
            " ",
            "{",
            "[1,]",
            "{\"a\":1,}",
            "{\"a\" 1}",
            "{a:1}",
            "01",
            "-",
            "1.",
            ".5",
            "1e",
            "+1",
            "tru",
            "nul",
            "\"a",
            "\"\n\"",
            r#""\x""#,
            r#""\u12""#,
            r#""\ud800""#,
            r#""\ud800\u0041""#,
            r#""\udc00""#,
            "1 2",
            "{} {}",
            r#"{"a":1,"a":1}"#,
            &format!("[{deepest}]"),
        ] {
            assert!(Json::parse(bad).is_err(), "{bad}");
        }
    }

    /// Catches an error with the wrong line or description.
    #[test]
    fn errors_report_their_line() {
        for (text, line, cause) in [
            ("{\n\"a\": 1\n\"b\": 2}", 2, "a comma is missing"),
            ("{\"a\": [1\n2]}", 1, "a comma is missing"),
            ("{\"a\": [1\n", 1, "] is missing"),
            ("{\"a\": 1,\n}", 2, "a name in quotes is missing"),
            ("{\"a\"\n1}", 1, "a colon is missing behind \"a\""),
            ("{\"a\":\nx}", 2, NO_VALUE),
            ("{\"a\":\ntru}", 2, NO_VALUE),
            ("\n{\"a\": \"b\n}", 2, "a quote is not closed"),
            ("{}\n}", 2, "something follows behind the end"),
            ("{\"a\": 1,\n\"a\": 2,\n\"b\": 3\n}", 2, "\"a\" is there twice"),
            ("\n\n", 3, "the text ends too early"),
            (r#""\x""#, 1, "a backslash stands before what is no escape"),
        ] {
            let error = Json::parse(text).unwrap_err();
            assert_eq!((error.line, &*error.cause), (line, cause), "{text}");
        }
    }

    fn from_serde(value: serde_json::Value) -> Json {
        use serde_json::Value;
        match value {
            Value::Null => Json::Null,
            Value::Bool(flag) => Json::Bool(flag),
            Value::Number(number) => Json::Number(number.to_string()),
            Value::String(text) => Json::Text(text),
            Value::Array(items) => Json::List(items.into_iter().map(from_serde).collect()),
            Value::Object(members) => {
                let members = members.into_iter();
                Json::Object(members.map(|(name, value)| (name, from_serde(value))).collect())
            }
        }
    }

    /// Sorts members, and formats numbers as `serde_json` does.
    fn normalized(json: Json) -> Json {
        match json {
            Json::List(items) => Json::List(items.into_iter().map(normalized).collect()),
            Json::Object(members) => {
                let members = members.into_iter();
                let mut members: Vec<_> = members.map(|(n, value)| (n, normalized(value))).collect();
                members.sort_by(|a, b| a.0.cmp(&b.0));
                Json::Object(members)
            }
            Json::Number(number) => Json::Number(from_serde(serde_json::from_str(&number).unwrap()).text_of_number()),
            other => other,
        }
    }

    impl Json {
        fn text_of_number(self) -> String {
            match self {
                Json::Number(number) => number,
                other => panic!("{other:?}"),
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(5_000))]

        /// Catches a document that is parsed differently than by `serde_json`.
        #[test]
        fn agrees_with_serde_json(
            text in prop_oneof![
                r#"[{}\[\]":,0-2 a-b\\.eE+-]{0,12}"#,
                r#"\{("[ab]":("x"|1|\[\]|null) ?,?){0,3}\}"#,
                r#""(\\u[dD][89a-f]00|\\n|é|\\u00e9|x){0,4}""#,
                r#"-?[0-9]{1,3}(\.[0-9]{1,2})?([eE][+-]?[0-9])?"#,
            ],
        ) {
            let expected: Option<Json> = serde_json::from_str(&text).ok().map(from_serde).map(normalized);
            match Json::parse(&text) {
                Ok(own) => prop_assert_eq!(Some(normalized(own)), expected.clone()),
                // `serde_json` accepts duplicate members and keeps the last one.
                Err(_) => prop_assert!(expected.is_none() || text.matches(':').count() > 1, "{}", text),
            }
            prop_assert_eq!(Json::parse_allowing_duplicates(&text).ok().map(normalized), expected);
        }
    }
}
