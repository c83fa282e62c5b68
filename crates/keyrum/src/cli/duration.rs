//! Parses the durations that several commands accept.

use std::time::Duration;

/// Parses a duration that is a positive, whole number of milliseconds.
pub(super) fn parse_whole_millis(text: &str) -> Result<Duration, String> {
    let duration = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    if duration.subsec_nanos() % 1_000_000 != 0 || duration.is_zero() {
        return Err("expected a duration in whole milliseconds, at least 1ms".to_owned());
    }
    Ok(duration)
}
