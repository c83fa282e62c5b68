//! Escapes text for HTML, and formats times, numbers and JSON values for the report.

use std::fmt::{self, Write};

use serde_json::Value;

use crate::experiment::Outcome;

/// Displays text escaped for HTML. The result is safe both inside an element and inside a quoted attribute.
pub struct Html<'a>(pub &'a str);

impl fmt::Display for Html<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for c in self.0.chars() {
            match c {
                '&' => f.write_str("&amp;")?,
                '<' => f.write_str("&lt;")?,
                '>' => f.write_str("&gt;")?,
                '"' => f.write_str("&quot;")?,
                '\'' => f.write_str("&#39;")?,
                '\n' | '\t' => f.write_char(c)?,
                // HTML cannot represent other control characters.
                c if c.is_control() => f.write_char(char::REPLACEMENT_CHARACTER)?,
                c => f.write_char(c)?,
            }
        }
        Ok(())
    }
}

/// Returns the HTML of a heading. A browser would break a line at any hyphen, so a name such as `us-east-1` is kept whole.
pub(super) fn heading_html(text: &str) -> String {
    let word_html = |word: &str| {
        if word.contains('-') { format!("<span class=\"whole\">{}</span>", Html(word)) } else { Html(word).to_string() }
    };
    Vec::from_iter(text.split(' ').map(word_html)).join(" ")
}

/// Escapes JSON for a `<script>` element, so that it can neither end the element nor start a comment.
pub(super) fn escape_for_script(json: &str) -> String {
    let mut text = String::with_capacity(json.len());
    for c in json.chars() {
        match c {
            // These characters occur only inside JSON strings, where the escape has the same meaning.
            '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => {
                let _ = write!(text, "\\u{:04x}", u32::from(c));
            }
            c => text.push(c),
        }
    }
    text
}

/// Formats a time since the start of the run, such as `12.345 s`.
pub(super) fn format_time(us: u64) -> String {
    format!("{}.{:03} s", us / 1_000_000, us / 1000 % 1000)
}

/// Formats a duration with three digits, such as `0.350 ms`, `12.3 ms` or `1.23 s`.
pub(super) fn format_duration(us: u64) -> String {
    let (value, unit) = match us {
        0..999_500 => (us as f64 / 1e3, "ms"),
        _ => (us as f64 / 1e6, "s"),
    };
    match value {
        ..0.9995 => format!("{value:.3} {unit}"),
        ..9.995 => format!("{value:.2} {unit}"),
        ..99.95 => format!("{value:.1} {unit}"),
        _ => format!("{value:.0} {unit}"),
    }
}

/// Formats a number with thousands separators.
pub(super) fn format_number(value: u64) -> String {
    let digits = value.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a number with thousands separators, followed by the singular or plural of a noun.
pub(super) fn format_count(value: usize, singular: &str, plural: &str) -> String {
    let word = crate::formatting::noun(value, singular, plural);
    format!("{} {word}", format_number(value as u64))
}

/// Returns the first `chars_max` characters of a text, followed by an ellipsis if the text is longer.
pub(crate) fn truncate(text: &str, chars_max: usize) -> String {
    match text.char_indices().nth(chars_max) {
        None => text.to_owned(),
        Some((end, _)) => format!("{}…", &text[..end]),
    }
}

/// Truncates a text to the complete lines that fit into `chars_max` characters, because a partial value could mislead.
/// If even the first line is too long, returns its beginning.
pub(super) fn truncate_at_line(text: &str, chars_max: usize) -> String {
    let truncated = truncate(text, chars_max);
    match truncated.rfind('\n') {
        Some(end) if truncated != text => format!("{}\n…", &truncated[..end]),
        _ => truncated,
    }
}

/// The fields that show the state of a key. They are listed first, so that truncation does not remove them.
const STATE_FIELDS: [&str; 4] = ["KeyState", "Enabled", "Description", "Policy"];

/// Formats a JSON value for a reader: one line per field of an object, and strings without quotes. An object that only
/// wraps another object is replaced by the inner one.
pub(super) fn format_value(value: &Value) -> String {
    let plain = |value: &Value| match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    match value {
        Value::Null => String::new(),
        // Some responses wrap all fields in one object, such as DescribeKey's `KeyMetadata`.
        Value::Object(fields) if fields.len() == 1 && fields.values().all(Value::is_object) => {
            fields.values().map(format_value).collect()
        }
        Value::Object(fields) => {
            let rank = |name: &str| STATE_FIELDS.iter().position(|field| *field == name);
            let fields = fields.iter().filter(|(_, value)| !value.is_null());
            let mut fields: Vec<_> = fields.collect();
            fields.sort_by_key(|(name, _)| rank(name).unwrap_or(STATE_FIELDS.len()));
            let lines: Vec<String> =
                fields.into_iter().map(|(name, value)| format!("{name}: {}", plain(value))).collect();
            lines.join("\n")
        }
        other => plain(other),
    }
}

/// Formats the response or the error that a client received.
pub(super) fn format_outcome(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Done(response) => format_value(response),
        Outcome::Refused { error, message } if message.is_empty() => error.clone(),
        Outcome::Refused { error, message } => format!("{error}: {message}"),
        Outcome::NotDone(cause) | Outcome::Unknown(cause) => cause.to_string(),
    }
}

/// Returns the CSS class and the label for a call's outcome.
pub(super) fn outcome_style(outcome: &Outcome) -> (&'static str, &'static str) {
    match outcome {
        Outcome::Done(_) => ("done", "succeeded"),
        Outcome::Refused { .. } => ("refused", "rejected"),
        Outcome::NotDone(_) => ("undone", "not executed"),
        Outcome::Unknown(_) => ("unknown", "unknown"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Catches a heading that can break inside a Region's name, and one that is not escaped.
    #[test]
    fn a_heading_keeps_names_whole() {
        assert_eq!(heading_html("<a> in <us-east-1>"), "&lt;a&gt; in <span class=\"whole\">&lt;us-east-1&gt;</span>");
    }

    /// Catches durations that are formatted wrongly near a change of unit or precision.
    #[test]
    fn times_have_three_digits() {
        let cases = [
            (0, "0.000 ms"),
            (350, "0.350 ms"),
            (1000, "1.00 ms"),
            (9_994, "9.99 ms"),
            (9_996, "10.0 ms"),
            (99_960, "100 ms"),
            (999_499, "999 ms"),
            (999_500, "1.00 s"),
            (12_345_678, "12.3 s"),
            (615_000_000, "615 s"),
        ];
        for (us, text) in cases {
            assert_eq!(format_duration(us), text);
        }
        assert_eq!(format_time(62_004_999), "62.004 s");
        assert_eq!(format_number(1_234_567), "1,234,567");
        assert_eq!((format_number(0), format_number(100)), ("0".into(), "100".into()));
    }

    /// Catches text that is truncated inside a character, and fields that are not on separate lines.
    #[test]
    fn values_are_formatted_with_one_field_per_line() {
        let value = json!({"KeyId": "mrk-1", "Tags": [1, 2], "Gone": null, "On": true});
        assert_eq!(format_value(&value), "KeyId: mrk-1\nOn: true\nTags: [1,2]");
        assert_eq!(
            format_value(&json!({"KeyMetadata": {"KeyState": "Enabled", "On": true}})),
            "KeyState: Enabled\nOn: true"
        );
        let state = json!({"Arn": "a", "CreationDate": 1, "KeyState": "Enabled"});
        assert_eq!(format_value(&state), "KeyState: Enabled\nArn: a\nCreationDate: 1");
        assert_eq!(truncate_at_line(&format_value(&state), 22), "KeyState: Enabled\n…");
        assert_eq!(truncate_at_line(&format_value(&state), 99), format_value(&state));
        assert_eq!(truncate("añb", 2), "añ…");
        assert_eq!(truncate("añb", 3), "añb");
    }
}
