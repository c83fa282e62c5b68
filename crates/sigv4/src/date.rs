//! Converts between Unix time and the timestamp formats of signed requests.

use time::{Date, Month, OffsetDateTime};

/// The last second of the year 9999. Later times are formatted as this one.
pub const LAST_SECOND: u64 = 253_402_300_799;

/// A signature's timestamp: `YYYYMMDDTHHMMSSZ`, the basic format of ISO 8601.
pub type Timestamp = [u8; 16];

/// Parses `YYYYMMDDTHHMMSSZ` as Unix seconds, or returns `None` if the text is invalid.
pub fn parse_basic(text: &str) -> Option<u64> {
    let text: &Timestamp = text.as_bytes().try_into().ok()?;
    if text[8] != b'T' || text[15] != b'Z' {
        return None;
    }
    unix_seconds(
        [parse_digits(&text[..4])?, parse_digits(&text[4..6])?, parse_digits(&text[6..8])?],
        [parse_digits(&text[9..11])?, parse_digits(&text[11..13])?, parse_digits(&text[13..15])?],
    )
}

/// Formats Unix seconds as `YYYY-MM-DDTHH:MM:SSZ`, the extended format of ISO 8601.
pub fn iso(seconds: u64) -> String {
    extended(seconds).into_iter().map(char::from).collect()
}

/// Returns the bytes of [`iso`] without allocating.
pub fn extended(seconds: u64) -> [u8; 20] {
    fill(*b"0000-00-00T00:00:00Z", seconds)
}

/// Formats Unix seconds as `YYYYMMDDTHHMMSSZ`.
pub fn basic(seconds: u64) -> Timestamp {
    fill(*b"00000000T000000Z", seconds)
}

/// Replaces the 14 zeros of a pattern with the digits of a time.
fn fill<const N: usize>(mut pattern: [u8; N], at: u64) -> [u8; N] {
    let at = OffsetDateTime::from_unix_timestamp(at.min(LAST_SECOND).cast_signed());
    let at = at.expect("the year is at most 9999");
    let ((year, month, day), (hour, minute, second)) = (at.to_calendar_date(), at.to_hms());
    // Each of these values supplies two digits.
    let pairs = [(year / 100) as u8, (year % 100) as u8, month.into(), day, hour, minute, second];
    let digits = pairs.into_iter().flat_map(|pair| [pair / 10, pair % 10]);
    for (zero, digit) in pattern.iter_mut().filter(|byte| **byte == b'0').zip(digits) {
        *zero += digit;
    }
    pattern
}

/// Parses a `Date` header, such as `Sun, 06 Nov 1994 08:49:37 GMT`, as Unix seconds.
pub fn parse_http(text: &str) -> Option<u64> {
    let time = httpdate::parse_http_date(text).ok()?;
    Some(time.duration_since(std::time::UNIX_EPOCH).ok()?.as_secs())
}

/// Returns a timestamp as a string slice.
pub fn as_str(stamp: &Timestamp) -> &str {
    std::str::from_utf8(stamp).expect("digits and two letters are ASCII")
}

fn parse_digits(digits: &[u8]) -> Option<u64> {
    digits.iter().try_fold(0, |value, &digit| digit.is_ascii_digit().then(|| value * 10 + u64::from(digit - b'0')))
}

/// Converts a UTC date and time to Unix seconds. Returns `None` if they do not exist or are before 1970.
fn unix_seconds([year, month, day]: [u64; 3], [hour, minute, second]: [u64; 3]) -> Option<u64> {
    let to_u8 = |number: u64| u8::try_from(number).ok();
    let month = Month::try_from(to_u8(month)?).ok()?;
    let date = Date::from_calendar_date(year.try_into().ok()?, month, to_u8(day)?).ok()?;
    let time = date.with_hms(to_u8(hour)?, to_u8(minute)?, to_u8(second)?).ok()?;
    time.assume_utc().unix_timestamp().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches off-by-one-day errors in parsing or formatting around leap days and year boundaries.
    #[test]
    fn dates_round_trip() {
        for (at, stamp) in [
            (0, "19700101T000000Z"),
            (784_111_777, "19941106T084937Z"),
            (951_782_399, "20000228T235959Z"),
            (951_782_400, "20000229T000000Z"),
            (1_440_938_160, "20150830T123600Z"),
            (1_798_761_599, "20261231T235959Z"),
            (4_107_542_400, "21000301T000000Z"),
        ] {
            assert_eq!(parse_basic(stamp), Some(at), "{stamp}");
            assert_eq!(as_str(&basic(at)), stamp);
        }
        for day in 0..80_000 {
            let at = day * 86_400 + day;
            assert_eq!(parse_basic(as_str(&basic(at))), Some(at), "{at}");
        }
        assert_eq!(as_str(&basic(u64::MAX)).len(), 16);
        let http = "Sun, 06 Nov 1994 08:49:37 GMT";
        assert_eq!(parse_http(http), Some(784_111_777));
        // RFC 9110, section 5.6.7, requires a recipient to accept this obsolete format too.
        assert_eq!(parse_http("Sunday, 06-Nov-94 08:49:37 GMT"), Some(784_111_777));
    }

    /// Catches invalid text that is accepted as a date.
    #[test]
    fn invalid_dates_are_rejected() {
        for text in [
            "",
            "20150830",
            "20150830T123600",
            "20150830T123600ZZ",
            "2015-08-30T12:36:00Z",
            "20150830t123600z",
            "20150230T123600Z",
            "20151301T123600Z",
            "20150830T243600Z",
            "20150830T126000Z",
            "20150830T123660Z",
            "+0150830T123600Z",
            "19691231T235959Z",
            "2015083\u{661}T12360Z",
        ] {
            assert_eq!(parse_basic(text), None, "{text}");
        }
        for text in ["Sun, 06 Nov 1994 08:49:37 UTC", "Sun, 06 Nov 1994 08.49.37 GMT", "Sun, 06 nov 1994 08:49:37 GMT"]
        {
            assert_eq!(parse_http(text), None, "{text}");
        }
    }
}
