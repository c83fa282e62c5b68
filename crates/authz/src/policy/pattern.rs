//! Parses and matches the strings of a policy that can contain wildcards and policy variables.
//!
//! Each string is parsed once, and can then be matched many times.
//!
//! Source: IAM User Guide, "IAM policy elements: Variables and tags" and "IAM JSON policy elements: Resource".

use std::borrow::Cow;

use keyrum_types::ArnParts;
use keyrum_types::unicode::is_whitespace;

/// The number of colon-separated parts in `arn:partition:service:region:account:resource`.
const ARN_PARTS: usize = 6;

/// Supplies the values of policy variables.
pub(crate) trait Variables {
    /// Returns the value of a condition key, given its lowercase name. Returns `None` if the key is absent or
    /// multivalued.
    fn variable(&self, key: &str) -> Option<Cow<'_, str>>;
}

/// A token of a policy string.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Token {
    Text(String),
    /// `*`, which matches any sequence of characters.
    AnySequence,
    /// `?`, which matches one character.
    AnyChar,
    /// `${key}` or `${key, 'default'}`. The key is in lowercase.
    Variable(String, Option<String>),
}

/// A string in a policy is invalid: a variable has unbalanced braces or quotes, or the string does not have the type
/// that its operator requires.
#[derive(Debug)]
pub(crate) struct InvalidValue;

/// Splits a string into tokens. `${*}`, `${?}` and `${$}` are escapes for the literal characters. `supports_variables`
/// is false for the older policy `Version`, which has neither variables nor escapes.
fn tokenize(text: &str, supports_variables: bool) -> Result<Vec<Token>, InvalidValue> {
    let mut tokens = Vec::new();
    let mut plain = String::new();
    let mut rest = text;

    while let Some(next) = rest.chars().next() {
        let mut consumed = next.len_utf8();
        let special = match next {
            '*' => Some(Token::AnySequence),
            '?' => Some(Token::AnyChar),
            '$' if supports_variables && rest.starts_with("${") => {
                let (token, length) = parse_variable(&rest[2..]).ok_or(InvalidValue)?;
                consumed = "${".len() + length;
                match token {
                    Token::Text(escaped) => {
                        plain.push_str(&escaped);
                        None
                    }
                    token => Some(token),
                }
            }
            other => {
                plain.push(other);
                None
            }
        };

        if let Some(token) = special {
            if !plain.is_empty() {
                tokens.push(Token::Text(std::mem::take(&mut plain)));
            }
            tokens.push(token);
        }
        rest = &rest[consumed..];
    }

    if !plain.is_empty() {
        tokens.push(Token::Text(plain));
    }
    Ok(tokens)
}

/// Parses the variable or escape that follows `${`. Also returns its length, including the closing brace.
fn parse_variable(rest: &str) -> Option<(Token, usize)> {
    if let Some(escaped @ ("*" | "?" | "$")) = rest.get(..1)
        && rest[1..].starts_with('}')
    {
        return Some((Token::Text(escaped.to_owned()), 2));
    }
    let end = rest.find(['}', ','])?;
    let key = rest[..end].trim_matches(is_whitespace);
    if key.is_empty() || key.contains(['$', '{', '\'', '*', '?']) {
        return None;
    }
    let key = key.to_ascii_lowercase();
    if rest[end..].starts_with('}') {
        return Some((Token::Variable(key, None), end + 1));
    }
    let quoted = rest[end + 1..].trim_start_matches(is_whitespace);
    let default = quoted.strip_prefix('\'')?;
    let close = default.find('\'')?;
    let after = default[close + 1..].trim_start_matches(is_whitespace);
    let after = after.strip_prefix('}')?;
    let token = Token::Variable(key, Some(default[..close].to_owned()));
    Some((token, rest.len() - after.len()))
}

/// Replaces each variable with its value, or returns `None` if a variable has no value. A `*` in a value is literal.
fn substitute_variables(tokens: &[Token], variables: &dyn Variables) -> Option<Vec<Token>> {
    tokens
        .iter()
        .map(|token| match token {
            Token::Variable(key, default) => match variables.variable(key) {
                Some(value) => Some(Token::Text(value.into_owned())),
                None => default.clone().map(Token::Text),
            },
            other => Some(other.clone()),
        })
        .collect()
}

fn has_variables(tokens: &[Token]) -> bool {
    tokens.iter().any(|token| matches!(token, Token::Variable(..)))
}

/// The case sensitivity of a comparison.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Case {
    Sensitive,
    /// Deviation from AWS: only ASCII letters are folded, because Unicode's case tables change between versions.
    Insensitive,
}

impl Case {
    fn equals(self, one: &str, other: &str) -> bool {
        match self {
            Self::Sensitive => one == other,
            Self::Insensitive => one.eq_ignore_ascii_case(other),
        }
    }
}

/// A string in which wildcards are ordinary characters, as for `StringEquals`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Literal {
    Fixed(Box<str>),
    WithVariables(LiteralTokens),
}

/// The tokens of a literal that contains variables.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LiteralTokens(Box<[Token]>);

impl Literal {
    pub(crate) fn parse(text: &str, supports_variables: bool) -> Result<Self, InvalidValue> {
        let tokens = tokenize(text, supports_variables)?;
        Ok(if has_variables(&tokens) {
            Self::WithVariables(LiteralTokens(tokens.into()))
        } else {
            Self::Fixed(joined(&tokens).into())
        })
    }

    /// Returns whether the literal equals `text` after its variables are replaced, or `None` if a variable has no
    /// value.
    pub(crate) fn equals(&self, text: &str, case: Case, variables: &dyn Variables) -> Option<bool> {
        let tokens = match self {
            Self::Fixed(expected) => return Some(case.equals(expected, text)),
            Self::WithVariables(LiteralTokens(tokens)) => tokens,
        };

        // `rest` becomes `None` at the first mismatch. The loop continues, because a later variable may have no value.
        let mut rest = Some(text);
        for token in tokens {
            let expected = match token {
                Token::Text(expected) => Cow::Borrowed(expected.as_str()),
                Token::AnySequence => Cow::Borrowed("*"),
                Token::AnyChar => Cow::Borrowed("?"),
                Token::Variable(key, default) => match (variables.variable(key), default) {
                    (Some(value), _) => value,
                    (None, Some(default)) => Cow::Borrowed(default.as_str()),
                    (None, None) => return None,
                },
            };
            rest = rest.and_then(|rest| {
                let (prefix, rest) = rest.split_at_checked(expected.len())?;
                case.equals(prefix, &expected).then_some(rest)
            });
        }
        Some(rest == Some(""))
    }
}

/// Joins tokens that contain no variable back into a string.
fn joined(tokens: &[Token]) -> String {
    tokens
        .iter()
        .map(|token| match token {
            Token::Text(text) => text.as_str(),
            Token::AnySequence => "*",
            Token::AnyChar => "?",
            Token::Variable(..) => unreachable!("the caller checked that there are no variables"),
        })
        .collect()
}

/// A string that can contain wildcards and variables.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Pattern {
    /// `*`
    Any,
    Exact(Box<str>),
    Glob(Glob),
    /// A pattern that can only be built once the values of its variables are known.
    WithVariables(PatternTokens),
}

/// The tokens of a pattern that contains variables.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PatternTokens(Box<[Token]>);

impl Pattern {
    pub(crate) fn parse(text: &str, supports_variables: bool) -> Result<Self, InvalidValue> {
        Ok(Self::from_tokens(tokenize(text, supports_variables)?))
    }

    /// Parses an ARN that lacks some of its six parts, and appends `*` for each missing part. Returns `None` if the ARN
    /// is complete, or if it ends with `*`, which already matches the rest.
    pub(crate) fn complete_arn(arn: &str, supports_variables: bool) -> Option<Self> {
        let mut tokens = tokenize(arn, supports_variables).ok()?;
        // Colons inside a variable's braces are not counted, because they are not in text tokens.
        let colons = tokens.iter().map(|token| match token {
            Token::Text(text) => text.matches(':').count(),
            Token::AnySequence | Token::AnyChar | Token::Variable(..) => 0,
        });
        let missing = (ARN_PARTS - 1).saturating_sub(colons.sum());
        if missing == 0 || tokens.last() == Some(&Token::AnySequence) {
            return None;
        }
        for _ in 0..missing {
            tokens.extend([Token::Text(":".to_owned()), Token::AnySequence]);
        }
        Some(Self::from_tokens(tokens))
    }

    fn from_tokens(tokens: Vec<Token>) -> Self {
        if has_variables(&tokens) {
            return Self::WithVariables(PatternTokens(tokens.into()));
        }
        match &tokens[..] {
            [] => Self::Exact("".into()),
            [Token::Text(text)] => Self::Exact(text.as_str().into()),
            wildcards if wildcards.iter().all(|token| *token == Token::AnySequence) => Self::Any,
            tokens => Self::Glob(Glob::from_tokens(tokens)),
        }
    }

    /// Returns whether `text` matches, or `None` if a variable has no value.
    pub(crate) fn matches(&self, text: &str, variables: &dyn Variables) -> Option<bool> {
        match self {
            Self::WithVariables(PatternTokens(tokens)) => {
                Some(Self::from_tokens(substitute_variables(tokens, variables)?).matches_resolved(text))
            }
            pattern_without_variables => Some(pattern_without_variables.matches_resolved(text)),
        }
    }

    /// Returns whether `text` matches a pattern that has no variables.
    pub(crate) fn matches_resolved(&self, text: &str) -> bool {
        match self {
            Self::Any => true,
            Self::Exact(exact) => **exact == *text,
            Self::Glob(glob) => glob.matches(text),
            Self::WithVariables(_) => false,
        }
    }
}

/// The part of a pattern between two `*` wildcards, as literal strings that are separated by `?` wildcards.
type Segment = Box<[Box<str>]>;

/// A wildcard pattern, split into segments at each `*`.
///
/// Each segment is matched at its leftmost position, without backtracking. That is correct because an earlier match
/// leaves more text for the later segments. The search for a segment without `?` takes linear time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Glob {
    first: Segment,
    middle: Box<[Segment]>,
    /// `None` if the pattern has no `*`, in which case `first` is the whole pattern.
    last: Option<Segment>,
}

impl Glob {
    fn from_tokens(tokens: &[Token]) -> Self {
        let mut segments: Vec<Segment> = tokens.split(|token| *token == Token::AnySequence).map(segment).collect();
        let first = segments.remove(0);
        let last = segments.pop();
        segments.retain(|segment| !is_empty(segment));
        Self { first, middle: segments.into(), last }
    }

    fn matches(&self, text: &str) -> bool {
        let Some(rest) = strip_segment_prefix(&self.first, text) else {
            return false;
        };
        let Some(last) = &self.last else {
            return rest.is_empty();
        };
        let mut rest = rest;
        for segment in &self.middle {
            match find_segment(segment, rest) {
                Some(found) => rest = found,
                None => return false,
            }
        }
        ends_with_segment(last, rest)
    }
}

/// Builds a segment from the tokens between two `*` wildcards. For example, `a?b` becomes `["a", "b"]`.
fn segment(tokens: &[Token]) -> Segment {
    let mut texts = vec![String::new()];
    for token in tokens {
        match token {
            Token::Text(text) => {
                texts.last_mut().expect("the vector starts with one element and only grows").push_str(text)
            }
            Token::AnyChar => texts.push(String::new()),
            Token::AnySequence | Token::Variable(..) => {
                unreachable!("the tokens were split at each `*`, and variables were substituted")
            }
        }
    }
    texts.into_iter().map(String::into_boxed_str).collect()
}

fn is_empty(segment: &Segment) -> bool {
    matches!(&segment[..], [only] if only.is_empty())
}

/// If `text` starts with a match of the segment, returns the rest of the text.
fn strip_segment_prefix<'t>(segment: &Segment, text: &'t str) -> Option<&'t str> {
    let (first, others) = segment.split_first()?;
    let mut rest = text.strip_prefix(&**first)?;
    for literal in others {
        // Skip the character that the `?` before this literal matches.
        let mut chars = rest.chars();
        chars.next()?;
        rest = chars.as_str().strip_prefix(&**literal)?;
    }
    Some(rest)
}

/// Returns the text after the first match of the segment.
fn find_segment<'t>(segment: &Segment, text: &'t str) -> Option<&'t str> {
    if let [only] = &segment[..] {
        return position(text, only).map(|at| &text[at + only.len()..]);
    }
    let char_boundaries = text.char_indices().map(|(at, _)| at);
    char_boundaries.chain([text.len()]).find_map(|at| strip_segment_prefix(segment, &text[at..]))
}

/// Returns the first position of `needle`, which must not be empty. The standard library's search is linear but has a
/// high setup cost, so short texts use a simple loop.
fn position(text: &str, needle: &str) -> Option<usize> {
    const SHORT_BYTES: usize = 256;
    if text.len() > SHORT_BYTES {
        return text.find(needle);
    }
    let first_byte = needle.as_bytes()[0];
    let last_start = text.len().checked_sub(needle.len())?;
    let bytes = text.as_bytes();
    (0..=last_start).find(|at| bytes[*at] == first_byte && bytes[*at..].starts_with(needle.as_bytes()))
}

/// Returns whether `text` ends with a match of the segment.
fn ends_with_segment(segment: &Segment, text: &str) -> bool {
    let mut rest = text;
    for (index, literal) in segment.iter().rev().enumerate() {
        if index > 0 {
            // Skip the character that the `?` after this literal matches.
            let mut chars = rest.chars();
            if chars.next_back().is_none() {
                return false;
            }
            rest = chars.as_str();
        }
        match rest.strip_suffix(&**literal) {
            Some(before) => rest = before,
            None => return false,
        }
    }
    true
}

/// An ARN pattern whose six parts are matched separately.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ArnPattern {
    /// `*` alone.
    Any,
    Parts(Box<[Pattern; ARN_PARTS]>),
    /// The pattern is not an ARN, so it matches nothing.
    Nothing,
}

impl ArnPattern {
    pub(crate) fn parse(text: &str, supports_variables: bool) -> Result<Self, InvalidValue> {
        let tokens = tokenize(text, supports_variables)?;
        if tokens == [Token::AnySequence] {
            return Ok(Self::Any);
        }

        // Split only at literal colons, and not at those in a variable's name or value.
        let mut fields = vec![Vec::new()];
        for token in tokens {
            let Token::Text(text) = token else {
                fields.last_mut().expect("the vector starts with one element and only grows").push(token);
                continue;
            };
            let separators_left = ARN_PARTS - fields.len();
            for (index, piece) in text.splitn(separators_left + 1, ':').enumerate() {
                if index > 0 {
                    fields.push(Vec::new());
                }
                if !piece.is_empty() {
                    let piece = Token::Text(piece.to_owned());
                    fields.last_mut().expect("the vector starts with one element and only grows").push(piece);
                }
            }
        }

        let patterns: Vec<Pattern> = fields.into_iter().map(Pattern::from_tokens).collect();
        Ok(match patterns.try_into() {
            Ok(parts) => Self::Parts(Box::new(parts)),
            Err(_) => Self::Nothing,
        })
    }

    /// Returns whether `text` is an ARN that matches, or `None` if a variable has no value.
    pub(crate) fn matches(&self, text: &str, variables: &dyn Variables) -> Option<bool> {
        let Some(ArnParts { partition, service, region, account, resource }) = ArnParts::parse(text) else {
            return Some(false);
        };
        match self {
            Self::Any => Some(true),
            Self::Nothing => Some(false),
            Self::Parts(parts) => {
                for (pattern, field) in parts.iter().zip(["arn", partition, service, region, account, resource]) {
                    if !pattern.matches(field, variables)? {
                        return Some(false);
                    }
                }
                Some(true)
            }
        }
    }
}

#[cfg(test)]
mod tests;
