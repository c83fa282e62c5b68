//! The typed values that conditions compare: numbers, dates and IP address ranges.
//!
//! Numbers are never converted to floats. All nodes must agree exactly, and a float cannot represent a value such as
//! 0.1.

use std::cmp::Ordering;
use std::net::IpAddr;

/// A decimal number of any length, compared exactly.
///
/// Leading and trailing zeros are removed, so equal numbers have equal fields.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Decimal<'t> {
    negative: bool,
    whole: &'t str,
    fraction: &'t str,
}

impl<'t> Decimal<'t> {
    /// Parses `[+-]digits[.digits]`. AWS documents integers and decimals for numeric conditions.
    pub(crate) fn parse(text: &'t str) -> Option<Self> {
        let (negative, digits) = match text.strip_prefix('-') {
            Some(rest) => (true, rest),
            None => (false, text.trim_prefix('+')),
        };
        let (whole, fraction) = digits.split_once('.').unwrap_or((digits, "0"));
        let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
        if !is_digits(whole) || !is_digits(fraction) {
            return None;
        }
        let whole = whole.trim_start_matches('0');
        let fraction = fraction.trim_end_matches('0');
        let is_zero = whole.is_empty() && fraction.is_empty();
        Some(Self { negative: negative && !is_zero, whole, fraction })
    }

    fn cmp_magnitude(&self, other: &Self) -> Ordering {
        // Without leading zeros, the longer whole part is the larger one.
        self.whole
            .len()
            .cmp(&other.whole.len())
            .then_with(|| self.whole.cmp(other.whole))
            .then_with(|| self.fraction.cmp(other.fraction))
    }
}

impl Ord for Decimal<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        match (self.negative, other.negative) {
            (false, false) => self.cmp_magnitude(other),
            (true, true) => other.cmp_magnitude(self),
            (true, false) => Ordering::Less,
            (false, true) => Ordering::Greater,
        }
    }
}

impl PartialOrd for Decimal<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// A point in time, as seconds since the Unix epoch and nanoseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Timestamp {
    seconds: i64,
    nanos: u32,
}

impl Timestamp {
    /// Parses Unix seconds, or a date in the W3C profile of ISO 8601: `2026-07-01`, `2026-07-01T12:30Z` or
    /// `2026-07-01T12:30:15.5+02:00`. Digits below a nanosecond are ignored.
    ///
    /// Deviation from AWS: a year alone, such as `2026`, is interpreted as that many seconds.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        // Any number of up to 18 digits fits in an `i64`.
        if text.len() <= 18
            && let digits = text.trim_prefix('-')
            && !digits.is_empty()
            && digits.bytes().all(|b| b.is_ascii_digit())
        {
            let seconds = text.parse().ok()?;
            return Some(Self { seconds, nanos: 0 });
        }

        let (date, time) = match text.split_once('T') {
            Some((date, time)) => (date, Some(time)),
            None => (text, None),
        };
        let mut fields = date.split('-');
        let year = fixed_width_number(fields.next()?, 4)?;
        let month = fixed_width_number(fields.next()?, 2)?;
        let day = fields.next().map_or(Some(1), |day| fixed_width_number(day, 2))?;
        let last_day = days_in_month(year, month)?;
        if fields.next().is_some() || day < 1 || day > last_day {
            return None;
        }

        let midnight = days_from_civil(year, month, day) * 86_400;
        let (seconds_of_day, nanos) = time.map_or(Some((0, 0)), time_of_day)?;
        Some(Self { seconds: midnight + seconds_of_day, nanos })
    }
}

/// Parses `hh:mm[:ss[.s]]` followed by `Z` or an offset. Returns the seconds after midnight UTC, and the nanoseconds.
fn time_of_day(time: &str) -> Option<(i64, u32)> {
    let (clock, offset) = match time.strip_suffix('Z') {
        Some(clock) => (clock, 0),
        None => {
            let at = time.rfind(['+', '-'])?;
            let (hours, minutes) = time[at + 1..].split_once(':')?;
            let (hours, minutes) = (fixed_width_number(hours, 2)?, fixed_width_number(minutes, 2)?);
            let sign = if time[at..].starts_with('-') { -1 } else { 1 };
            if hours > 23 || minutes > 59 {
                return None;
            }
            (&time[..at], sign * (hours * 3600 + minutes * 60))
        }
    };

    let mut fields = clock.split(':');
    let hours = fixed_width_number(fields.next()?, 2)?;
    let minutes = fixed_width_number(fields.next()?, 2)?;
    let (seconds, fraction) = match fields.next() {
        None => (0, ""),
        Some(seconds) => match seconds.split_once('.') {
            None => (fixed_width_number(seconds, 2)?, ""),
            Some((seconds, fraction)) if !fraction.is_empty() => (fixed_width_number(seconds, 2)?, fraction),
            Some(_) => return None,
        },
    };

    // Second 60 is a leap second.
    let is_valid = hours <= 23 && minutes <= 59 && seconds <= 60 && fields.next().is_none();
    if !is_valid || !fraction.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }

    // Pad or truncate the fraction to nine digits.
    let nanos: u32 = format!("{:0<9.9}", fraction).parse().ok()?;
    Some((hours * 3600 + minutes * 60 + seconds - offset, nanos))
}

fn fixed_width_number(text: &str, digits: usize) -> Option<i64> {
    let is_number = text.len() == digits && text.bytes().all(|b| b.is_ascii_digit());
    if is_number { text.parse().ok() } else { None }
}

fn days_in_month(year: i64, month: i64) -> Option<i64> {
    let leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    Some(match month {
        1 | 3 | 5 | 7 | 8 | 10 | 12 => 31,
        4 | 6 | 9 | 11 => 30,
        2 => 28 + i64::from(leap),
        _ => return None,
    })
}

/// Returns the days since 1970-01-01 in the proleptic Gregorian calendar. The year has at most four digits.
fn days_from_civil(year: i64, month: i64, day: i64) -> i64 {
    // This is Howard Hinnant's `days_from_civil` algorithm. Each year starts in March, so that the leap day is its last
    // day. Five months from March have 153 days, and 719,468 days lie between 0000-03-01 and 1970-01-01.
    let year = year - i64::from(month <= 2);
    let day_of_year = (153 * ((month + 9) % 12) + 2) / 5 + day - 1;
    let leap_days = year.div_euclid(4) - year.div_euclid(100) + year.div_euclid(400);
    year * 365 + leap_days + day_of_year - 719_468
}

/// A range of IP addresses in CIDR notation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct IpRange {
    base: IpAddr,
    prefix_length: u8,
}

impl IpRange {
    /// Parses `address/prefix_length`. Without a prefix length, the range is a single address.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (address, bits) = match text.split_once('/') {
            None => (text, None),
            Some((address, bits)) => (address, Some(bits)),
        };
        let base: IpAddr = address.parse().ok()?;
        let address_bits = if base.is_ipv4() { 32 } else { 128 };
        let bits = match bits {
            None => address_bits,
            Some(bits) if bits.bytes().all(|b| b.is_ascii_digit()) => bits.parse().ok()?,
            Some(_) => return None,
        };
        (bits <= address_bits).then_some(Self { base, prefix_length: bits })
    }

    /// Returns whether the range contains `address`. An IPv4 range never contains an IPv6 address, and vice versa.
    pub(crate) fn contains(&self, address: IpAddr) -> bool {
        // Shift IPv4 bits to the top of the `u128`, so that the leading zeros count the common prefix.
        let differing_bits = match (self.base, address) {
            (IpAddr::V4(base), IpAddr::V4(address)) => u128::from(base.to_bits() ^ address.to_bits()) << 96,
            (IpAddr::V6(base), IpAddr::V6(address)) => base.to_bits() ^ address.to_bits(),
            _ => return false,
        };
        differing_bits.leading_zeros() >= u32::from(self.prefix_length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches numbers that are compared as strings or as floats.
    #[test]
    fn decimals_are_exact() {
        let cmp = |a, b| Decimal::parse(a).unwrap().cmp(&Decimal::parse(b).unwrap());
        for (a, b, order) in [
            ("7", "07", Ordering::Equal),
            ("1.50", "+1.5", Ordering::Equal),
            ("-0", "0.0", Ordering::Equal),
            ("9", "10", Ordering::Less),
            ("-9", "-10", Ordering::Greater),
            ("-1", "1", Ordering::Less),
            ("0.1", "0.09", Ordering::Greater),
            ("9007199254740993", "9007199254740992", Ordering::Greater),
            ("0.1000000000000000055511151231257827", "0.1", Ordering::Greater),
        ] {
            assert_eq!(cmp(a, b), order, "{a} {b}");
            assert_eq!(cmp(b, a), order.reverse(), "{b} {a}");
        }
        for bad in ["", "-", ".5", "5.", "1e3", "0x1", " 1", "1 ", "１", "--1", "inf"] {
            assert_eq!(Decimal::parse(bad), None, "{bad}");
        }
    }

    /// Catches a wrong date, an offset with the wrong sign, and an invalid date that is accepted.
    #[test]
    fn timestamps_are_parsed() {
        let seconds = |text| Timestamp::parse(text).map(|timestamp| timestamp.seconds);
        for (text, want) in [
            ("0", 0),
            ("-1", -1),
            ("1700000000", 1_700_000_000),
            ("1970-01-01T00:00:00Z", 0),
            ("2000-03-01", 951_868_800),
            ("2000-02", 949_363_200),
            ("2023-11-14T22:13:20Z", 1_700_000_000),
            ("2023-11-14T22:13:20.999Z", 1_700_000_000),
            ("2023-11-15T00:13:20+02:00", 1_700_000_000),
            ("2023-11-14T17:13:20-05:00", 1_700_000_000),
            ("2023-11-14T22:13Z", 1_699_999_980),
            ("0000-03-01T00:00:00Z", -62_162_035_200),
            ("9999-12-31T23:59:59Z", 253_402_300_799),
        ] {
            assert_eq!(seconds(text), Some(want), "{text}");
        }
        assert!(Timestamp::parse("2023-11-14T22:13:20.5Z") > Timestamp::parse("2023-11-14T22:13:20Z"));
        assert!(Timestamp::parse("2023-11-14T22:13:20.5Z") > Timestamp::parse("1700000000"));
        for bad in [
            "",
            "-",
            "x",
            "2023-13-01",
            "2023-02-29",
            "2023-11-14T",
            "2023-11-14T22:13:20",
            "2023-11-14T24:00:00Z",
            "2023-11-14T22:13:20.Z",
            "2023-11-14T22:13:20+2:00",
            "2023-1-14",
            "2023-11-14-1",
            "2023-00-01",
            "2023-01-00",
            "20231114T221320Z",
            "2023-11-14 22:13:20Z",
            "2023-11-14T22:1é:20Z",
        ] {
            assert_eq!(Timestamp::parse(bad), None, "{bad}");
        }
    }

    /// Catches a range that is too wide or too narrow, or that mixes IPv4 and IPv6.
    #[test]
    fn ip_ranges_contain_their_addresses() {
        for (range, address, inside) in [
            ("203.0.113.0/24", "203.0.113.255", true),
            ("203.0.113.0/24", "203.0.114.0", false),
            ("203.0.113.77/24", "203.0.113.1", true),
            ("203.0.113.7", "203.0.113.7", true),
            ("203.0.113.7", "203.0.113.6", false),
            ("0.0.0.0/0", "255.1.2.3", true),
            ("0.0.0.0/0", "::1", false),
            ("::/0", "1.2.3.4", false),
            ("2001:db8::/33", "2001:db8:7fff::1", true),
            ("2001:db8::/33", "2001:db8:8000::1", false),
            ("2001:db8::1", "2001:DB8:0:0::1", true),
            ("10.0.0.0/31", "10.0.0.2", false),
        ] {
            let contains = IpRange::parse(range).unwrap().contains(address.parse().unwrap());
            assert_eq!(contains, inside, "{range} {address}");
        }
        for bad in ["", "x", "1.2.3", "1.2.3.4/33", "::/129", "1.2.3.4/", "1.2.3.4/+8", "1.2.3.4/8/8"] {
            assert_eq!(IpRange::parse(bad), None, "{bad}");
        }
    }
}
