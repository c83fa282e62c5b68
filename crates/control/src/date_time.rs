//! Parses the dates and times that users write in options and files.

use std::time::{Duration, UNIX_EPOCH};

use keyrum_types::UnixMillis;

/// Parses an RFC 3339 time. The seconds, the time of day and the offset are optional, and the default is midnight UTC.
pub fn parse_date_time(text: &str) -> Option<UnixMillis> {
    let text = text.trim();
    let (date, time) = text.split_once(['T', ' ']).unwrap_or((text, "00:00"));
    let (time, offset) = time.split_at(time.find(['+', '-']).unwrap_or(time.len()));
    let time = time.trim_end_matches(['Z', 'z']);

    let seconds = if time.len() == "00:00".len() { ":00" } else { "" };
    let local = humantime::parse_rfc3339_weak(&format!("{date}T{time}{seconds}")).ok()?;
    let local = local.duration_since(UNIX_EPOCH).ok()?;

    let utc = match offset.split_at_checked(1) {
        Some(("-", offset)) => local.checked_add(parse_offset(offset)?)?,
        Some((_, offset)) => local.checked_sub(parse_offset(offset)?)?,
        None => local,
    };
    utc.as_millis().try_into().ok().map(UnixMillis)
}

/// Parses an offset from UTC without its sign: `01:30`, `1:30` or `0130`.
fn parse_offset(text: &str) -> Option<Duration> {
    let (hours, minutes) = match text.split_once(':') {
        Some(pieces) => pieces,
        None if text.len() == "0000".len() => text.split_at_checked(2)?,
        None => return None,
    };
    let (hours, minutes): (u32, u32) = (hours.parse().ok()?, minutes.parse().ok()?);
    Some(Duration::from_secs(3600 * u64::from(hours) + 60 * u64::from(minutes)))
}
