//! Separate types for numbers that could be confused with each other.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The ID of a node in a Region's Raft group. It is at least 1, is unique in its Region, and is never reused.
pub type NodeId = u64;

/// A position in a Region's Raft log, starting at 0. Entries that openraft itself writes have indexes too.
pub type LogIndex = u64;

/// Milliseconds since 1970-01-01T00:00:00Z, ignoring leap seconds. Never negative.
///
/// The unit is milliseconds because KMS responses give dates as seconds with three decimal places.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct UnixMillis(pub u64);

impl UnixMillis {
    /// Milliseconds in one day of 24 hours; the unit of a key's waiting period.
    pub const DAY_MS: u64 = 24 * 60 * 60 * 1000;

    /// Returns this time plus `ms` milliseconds. The addition saturates instead of wrapping.
    pub fn plus_ms(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms))
    }

    /// Returns this time plus whole days of 24 hours.
    pub fn plus_days(self, days: u64) -> Self {
        self.plus_ms(days.saturating_mul(Self::DAY_MS))
    }
}

impl fmt::Display for UnixMillis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:03}", self.0 / 1000, self.0 % 1000)
    }
}

/// An AWS account ID. Its text form is 12 decimal digits, including leading zeros.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AccountId(u64);

/// The text is not 12 decimal digits.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("an account id must have 12 digits, not {text:?}")]
pub struct InvalidAccountId {
    /// The invalid text.
    pub text: String,
}

impl FromStr for AccountId {
    type Err = InvalidAccountId;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_twelve_digits = text.len() == 12 && text.bytes().all(|b| b.is_ascii_digit());
        match text.parse() {
            Ok(number) if is_twelve_digits => Ok(Self(number)),
            _ => Err(InvalidAccountId { text: text.to_owned() }),
        }
    }
}

impl AccountId {
    /// Returns the 12 ASCII digits. Every ARN contains them, and the standard number formatter would take longer than
    /// building the rest of the ARN.
    pub fn digits(self) -> [u8; 12] {
        let mut digits = [b'0'; 12];
        let mut rest = self.0;
        for digit in digits.iter_mut().rev() {
            *digit += (rest % 10) as u8;
            rest /= 10;
        }
        digits
    }
}

impl fmt::Display for AccountId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(std::str::from_utf8(&self.digits()).expect("digits are ASCII"))
    }
}

/// How long a key waits before it is deleted.
///
/// Unit: whole days, 7 to 30 inclusive; 30 if the caller does not specify it. Source: AWS KMS API Reference,
/// ScheduleKeyDeletion, `PendingWindowInDays`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WaitingDays(u8);

/// The waiting period is outside 7 to 30 days.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the waiting period before key deletion must be 7 to 30 days, not {days}")]
pub struct WaitingDaysOutOfRange {
    /// The rejected number of days.
    pub days: i64,
}

impl WaitingDays {
    /// The waiting period that AWS KMS uses if the caller does not specify one.
    pub const DEFAULT: Self = Self(30);

    /// Creates a waiting period, or fails if `days` is out of range.
    pub fn new(days: i64) -> Result<Self, WaitingDaysOutOfRange> {
        match u8::try_from(days) {
            Ok(days) if (7..=30).contains(&days) => Ok(Self(days)),
            _ => Err(WaitingDaysOutOfRange { days }),
        }
    }

    /// Returns the number of days.
    pub fn days(self) -> u8 {
        self.0
    }
}

/// How long a key's material stays current before it is rotated automatically.
///
/// Unit: whole days, 90 to 2560 inclusive; 365 if the caller does not specify it. Source: AWS KMS API Reference,
/// EnableKeyRotation, `RotationPeriodInDays`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "u16")]
pub struct RotationDays(u16);

/// The rotation period is outside 90 to 2560 days.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the key rotation period must be 90 to 2560 days, not {days}")]
pub struct RotationDaysOutOfRange {
    /// The rejected number of days.
    pub days: i64,
}

impl RotationDays {
    /// The rotation period that AWS KMS uses if the caller does not specify one.
    pub const DEFAULT: Self = Self(365);

    /// Creates a rotation period, or fails if `days` is out of range.
    pub fn new(days: i64) -> Result<Self, RotationDaysOutOfRange> {
        match u16::try_from(days) {
            Ok(days) if (90..=2560).contains(&days) => Ok(Self(days)),
            _ => Err(RotationDaysOutOfRange { days }),
        }
    }

    /// Returns the number of days.
    pub fn days(self) -> u16 {
        self.0
    }
}

impl TryFrom<u16> for RotationDays {
    type Error = RotationDaysOutOfRange;

    fn try_from(days: u16) -> Result<Self, Self::Error> {
        Self::new(days.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches an account ID that loses its leading zeros, and invalid text, such as a sign, that is accepted.
    #[test]
    fn account_ids_are_twelve_digits() {
        let zeros: AccountId = "000000000042".parse().unwrap();
        assert_eq!(zeros.to_string(), "000000000042");
        for bad in ["", "42", "+00000000042", "0000000000420", "00000000004x"] {
            assert!(bad.parse::<AccountId>().is_err(), "{bad}");
        }
    }

    /// Catches the acceptance of a waiting period that AWS KMS rejects.
    #[test]
    fn waiting_days_have_bounds() {
        assert!(WaitingDays::new(6).is_err());
        assert!(WaitingDays::new(31).is_err());
        assert!(WaitingDays::new(-1).is_err());
        assert_eq!(WaitingDays::new(7).unwrap().days(), 7);
    }

    /// Catches a rotation period that AWS KMS rejects but Keyrum accepts, and the reverse.
    #[test]
    fn rotation_days_have_bounds() {
        for days in [-1, 0, 89, 2561, 65_536 + 365] {
            assert!(RotationDays::new(days).is_err(), "{days}");
        }
        for days in [90, 365, 2560] {
            assert_eq!(i64::from(RotationDays::new(days).unwrap().days()), days);
        }
    }
}
