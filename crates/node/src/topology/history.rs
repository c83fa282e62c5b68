//! Parses the `history` setting, which determines how much event history a node keeps.

use std::fmt;

use serde::Deserialize;
use serde::de::{self, Deserializer, Visitor};

/// The default limit on the size of a node's history, in bytes.
pub const HISTORY_BYTES_MAX: u64 = 1 << 30;

/// The amount of event history that a node keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum HistoryLimit {
    /// The default: at most [`HISTORY_BYTES_MAX`] bytes.
    #[default]
    Bounded,
    /// The whole history, from the first log entry.
    All,
    /// The events of this many log entries.
    Entries(u64),
    /// At most this many bytes.
    Bytes(u64),
}

impl<'de> Deserialize<'de> for HistoryLimit {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct HistoryVisitor;
        impl Visitor<'_> for HistoryVisitor {
            type Value = HistoryLimit;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("\"all\", a size such as \"200MiB\", or a number of log entries")
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<HistoryLimit, E> {
                match text {
                    "all" => Ok(HistoryLimit::All),
                    _ => parse_size(text)
                        .map(HistoryLimit::Bytes)
                        .ok_or_else(|| E::invalid_value(de::Unexpected::Str(text), &self)),
                }
            }

            fn visit_i64<E: de::Error>(self, number: i64) -> Result<HistoryLimit, E> {
                u64::try_from(number)
                    .map(HistoryLimit::Entries)
                    .map_err(|_| E::invalid_value(de::Unexpected::Signed(number), &self))
            }
        }
        deserializer.deserialize_any(HistoryVisitor)
    }
}

/// Parses a size with a unit, such as `200MiB`, `2 GB` or Kubernetes' `1Gi`.
fn parse_size(text: &str) -> Option<u64> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit())?);
    let factor: u64 = match unit.trim_start().to_ascii_lowercase().as_str() {
        "kb" => 1000,
        "mb" => 1_000_000,
        "gb" => 1_000_000_000,
        "kib" | "ki" => 1 << 10,
        "mib" | "mi" => 1 << 20,
        "gib" | "gi" => 1 << 30,
        _ => return None,
    };
    number.parse::<u64>().ok()?.checked_mul(factor)
}

#[cfg(test)]
mod tests {
    /// Catches a size that is parsed incorrectly, and a typo that is accepted as a size.
    #[test]
    fn sizes_need_a_unit() {
        let parsed = ["200MiB", "2 GB", "1Gi"].map(super::parse_size);
        assert_eq!(parsed, [Some(200 << 20), Some(2_000_000_000), Some(1 << 30)]);
        for text in ["200", "MiB", "1.5GiB", "-1MiB", "5m", "99999999999999GiB"] {
            assert_eq!(super::parse_size(text), None, "{text}");
        }
    }
}
