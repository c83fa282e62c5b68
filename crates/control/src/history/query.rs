//! The parameters of a history query, and their parsing and formatting.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

use keyrum_consensus::HistoryFilter;
use keyrum_endpoint::api_faults::operation_named;
use keyrum_server::sts::percent_encode;
use keyrum_state::Command;
use keyrum_store::IndexRange;
use keyrum_types::{AliasName, KeyId, LogIndex, PrincipalName, Region};
use serde::{Deserialize, Serialize};

use crate::ControlError;
use crate::date_time::parse_date_time;

/// The maximum number of entries in a page.
pub const LIMIT_MAX: usize = 1000;
/// The number of entries in a page if the query sets no limit.
const LIMIT_DEFAULT: usize = 100;
/// The smallest number that is accepted as a Unix time. A smaller one is more likely a year, or a duration without a
/// unit.
const UNIX_SECONDS_MIN: u64 = 100_000_000;
/// A Unix time below this number is read as seconds, and any other as milliseconds.
const UNIX_SECONDS_MAX: u64 = 100_000_000_000;

/// An inclusive range that ends before it starts.
const EMPTY_RANGE: IndexRange = (1, 0);

/// A query that selects one page of the event history.
#[derive(Debug, Clone)]
pub struct HistoryQuery {
    /// The Region to search. It is optional with `all_regions`.
    pub region: Option<Region>,
    /// Selects only the events of this key.
    pub key_id: Option<KeyId>,
    /// Selects only the events of this alias.
    pub alias: Option<AliasName>,
    /// Selects only the entries of this caller.
    pub principal: Option<String>,
    /// Selects only the entries of this operation.
    pub operation: Option<String>,
    /// Selects only the entries at or after this time.
    pub since: Option<TimeBound>,
    /// Selects only the entries at or before this time.
    pub until: Option<TimeBound>,
    /// Whether to merge all Regions' entries of a multi-Region key.
    pub all_regions: bool,
    /// Whether to start with the oldest entry.
    pub oldest_first: bool,
    /// The maximum number of entries in the page.
    pub limit: usize,
    /// The position from which to continue, taken from a previous page.
    pub cursor: Option<Cursor>,
}

impl Default for HistoryQuery {
    fn default() -> Self {
        Self {
            region: None,
            key_id: None,
            alias: None,
            principal: None,
            operation: None,
            since: None,
            until: None,
            all_regions: false,
            oldest_first: false,
            limit: LIMIT_DEFAULT,
            cursor: None,
        }
    }
}

impl HistoryQuery {
    /// Parses the query parameters of a URL.
    pub fn from_pairs(pairs: impl IntoIterator<Item = (String, String)>) -> Result<Self, ControlError> {
        let mut query = Self::default();
        for (name, value) in pairs {
            let set = query.set(&name, &value);
            set.map_err(|cause| ControlError::Invalid(format!("invalid query parameter {name}={value:?}: {cause}")))?;
        }
        Ok(query)
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        match name {
            "region" => self.region = Some(value.parse().map_err(|_| "expected a Region name, such as us-east-1")?),
            "key_id" => self.key_id = Some(parse_key(value)?),
            "alias" => self.alias = Some(parse_alias(value)?),
            "principal" => self.principal = Some(parse_principal(value)?),
            "operation" => self.operation = Some(parse_operation(value)?),
            "since" => self.since = Some(value.parse()?),
            "until" => self.until = Some(value.parse()?),
            "cursor" => self.cursor = Some(value.to_owned().try_into()?),
            "all_regions" => self.all_regions = value.parse().map_err(|_| "expected true or false")?,
            "order" if value == "newest" || value == "oldest" => self.oldest_first = value == "oldest",
            "order" => return Err("expected newest or oldest".to_owned()),
            "limit" => {
                let limit = value.parse().ok().filter(|limit| (1..=LIMIT_MAX).contains(limit));
                self.limit = limit.ok_or_else(|| format!("expected a number from 1 to {LIMIT_MAX}"))?;
            }
            _ => {
                let known =
                    "region, key_id, alias, principal, operation, since, until, all_regions, order, limit and cursor";
                return Err(format!("the parameters are {known}"));
            }
        }
        Ok(())
    }

    /// Returns the query as URL parameters, which [`from_pairs`](Self::from_pairs) can parse.
    pub fn to_url_query(&self) -> String {
        fn text(value: Option<&impl ToString>) -> Option<String> {
            value.map(ToString::to_string)
        }
        let order = if self.oldest_first { "oldest" } else { "newest" };
        let mut url = format!("order={order}&limit={}&all_regions={}", self.limit, self.all_regions);
        for (name, value) in [
            ("region", text(self.region.as_ref())),
            ("key_id", text(self.key_id.as_ref())),
            ("alias", text(self.alias.as_ref())),
            ("principal", text(self.principal.as_ref())),
            ("operation", self.operation.clone()),
            ("since", text(self.since.as_ref())),
            ("until", text(self.until.as_ref())),
            ("cursor", self.cursor.clone().map(String::from)),
        ] {
            let Some(value) = value else { continue };
            let _ = write!(url, "&{name}={}", percent_encode(value));
        }
        url
    }

    /// Rejects invalid combinations of parameters.
    pub fn check(&self) -> Result<(), ControlError> {
        let is_reversed = match self.since.zip(self.until) {
            Some((TimeBound::At(since), TimeBound::At(until))) => since > until,
            Some((TimeBound::Ago(since), TimeBound::Ago(until))) => since < until,
            _ => false,
        };
        let cursor_regions = self.cursor.iter().flat_map(|cursor| cursor.positions.keys());
        let problem = if self.all_regions && !self.key_id.is_some_and(|id| id.is_multi_region()) {
            "a query of all Regions needs the ID of a multi-Region key, which starts with mrk-"
        } else if !self.all_regions && self.region.is_none() {
            "name a Region, or query all Regions for a multi-Region key"
        } else if is_reversed {
            "the start time (since) is later than the end time (until)"
        } else if !self.all_regions && self.cursor.is_some() && !cursor_regions.eq(&self.region) {
            "the cursor belongs to a query of another Region"
        } else {
            return Ok(());
        };
        Err(ControlError::Invalid(problem.to_owned()))
    }

    /// Returns the time that counts as "now" for relative times, or `None` if the query has none. This is the Region's
    /// current time, `now_ms`, on the first page, and the time stored in the cursor on later pages.
    pub(super) fn reference_ms(&self, region: &Region, now_ms: u64) -> Option<u64> {
        let is_relative = [self.since, self.until].iter().any(|bound| matches!(bound, Some(TimeBound::Ago(_))));
        let first_page = self.cursor.as_ref().and_then(|cursor| cursor.clocks.get(region));
        is_relative.then(|| first_page.copied().unwrap_or(now_ms))
    }

    /// Returns the filter to send to a node, with relative times resolved against `reference_ms`.
    pub(super) fn filter(&self, reference_ms: Option<u64>) -> HistoryFilter {
        let resolve = |bound: TimeBound| match bound {
            TimeBound::At(ms) => ms,
            TimeBound::Ago(ms) => reference_ms.unwrap_or(0).saturating_sub(ms),
        };
        HistoryFilter {
            key_id: self.key_id,
            alias: self.alias.clone(),
            principal: self.principal.clone(),
            operation: self.operation.clone(),
            since_ms: self.since.map(resolve),
            until_ms: self.until.map(resolve),
        }
    }

    /// Returns the inclusive range of a Region's log indexes that remains to be searched after the cursor, up to
    /// `through`.
    pub(super) fn range(&self, region: &Region, through: LogIndex) -> IndexRange {
        let Some(cursor) = &self.cursor else {
            return (0, through);
        };
        let position = cursor.position(region).unwrap_or(0);
        if self.oldest_first {
            (position, through)
        } else if position == 0 {
            EMPTY_RANGE
        } else {
            (0, through.min(position - 1))
        }
    }
}

/// A position in the logs of one or more Regions. For each Region, it holds the first log index after the position.
///
/// The text form is `REGION.INDEX` or `REGION.INDEX.CLOCK_MS` for each Region, joined by underscores.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Cursor {
    pub(super) positions: BTreeMap<Region, LogIndex>,
    /// Each Region's time when the first page was read, so that a relative time means the same on every page.
    pub(super) clocks: BTreeMap<Region, u64>,
}

impl Cursor {
    /// Returns the first log index of a Region after this position.
    pub fn position(&self, region: &Region) -> Option<LogIndex> {
        self.positions.get(region).copied()
    }
}

impl FromIterator<(Region, LogIndex)> for Cursor {
    fn from_iter<I: IntoIterator<Item = (Region, LogIndex)>>(positions: I) -> Self {
        Self { positions: positions.into_iter().collect(), clocks: BTreeMap::new() }
    }
}

impl From<Cursor> for String {
    fn from(cursor: Cursor) -> Self {
        let positions = cursor.positions.iter().map(|(region, index)| match cursor.clocks.get(region) {
            Some(now_ms) => format!("{region}.{index}.{now_ms}"),
            None => format!("{region}.{index}"),
        });
        positions.collect::<Vec<_>>().join("_")
    }
}

impl TryFrom<String> for Cursor {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let mut cursor = Self::default();
        let read = text.split('_').try_for_each(|element| {
            let mut fields = element.splitn(3, '.');
            let region: Region = fields.next()?.parse().ok()?;
            cursor.positions.insert(region.clone(), fields.next()?.parse().ok()?);
            if let Some(now_ms) = fields.next() {
                cursor.clocks.insert(region, now_ms.parse().ok()?);
            }
            Some(())
        });
        read.map(|()| cursor).ok_or_else(|| "expected the `next` or `end` value of an earlier response".to_owned())
    }
}

/// The start or end of a query's time range, on a Region's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimeBound {
    /// An absolute time, in milliseconds since 1970.
    At(u64),
    /// A relative time, in milliseconds before now.
    Ago(u64),
}

impl FromStr for TimeBound {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let to_ms = |duration: Duration| u64::try_from(duration.as_millis()).ok();
        let unix_time_to_ms = |number: u64| {
            if number < UNIX_SECONDS_MAX { number * 1000 } else { number }
        };
        let ago = || humantime::parse_duration(text.trim_suffix("ago")).ok().and_then(to_ms);
        // Try a Unix time, then a date, and then a duration before now.
        let at = text
            .parse()
            .ok()
            .filter(|number| *number >= UNIX_SECONDS_MIN)
            .map(unix_time_to_ms)
            .or_else(|| parse_date_time(text).map(|time| time.0));
        at.map(Self::At).or_else(|| ago().map(Self::Ago)).ok_or_else(|| {
            "expected a duration before now (15m, 2d), a UTC date or time (2026-03-01, 2026-03-01T14:30:00Z), a time \
             with an offset, or a Unix time"
                .to_owned()
        })
    }
}

impl fmt::Display for TimeBound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            // Write an early time as a date, because its number would be parsed as seconds or rejected.
            Self::At(ms) if ms < UNIX_SECONDS_MAX => {
                humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(ms)).fmt(f)
            }
            Self::At(ms) => write!(f, "{ms}"),
            Self::Ago(ms) => write!(f, "{ms}ms"),
        }
    }
}

/// Parses a key ID or a key ARN.
pub fn parse_key(text: &str) -> Result<KeyId, String> {
    let id = text.split_once(":key/").map_or(text, |(_, id)| id);
    id.parse().map_err(|_| {
        if text.contains("alias/") {
            "this is an alias; use the alias filter, or the ID of the key that it points to".to_owned()
        } else {
            "expected a key ID or a key ARN".to_owned()
        }
    })
}

/// Parses an alias name, with or without its prefix, or an alias ARN.
pub fn parse_alias(text: &str) -> Result<AliasName, String> {
    let name = text.strip_prefix("alias/").or(text.split_once(":alias/").map(|(_, name)| name));
    AliasName::new(&format!("alias/{}", name.unwrap_or(text))).map_err(|error| error.to_string())
}

/// Checks a principal filter. Besides a [`PrincipalName`], it may name a kind of principal that never calls Keyrum, such
/// as a federated user, and then matches no entry.
pub fn parse_principal(text: &str) -> Result<String, String> {
    let has_kind = PrincipalName::split_account(text).is_some_and(|(_, resource)| resource.contains('/'));
    match text.parse::<PrincipalName>() {
        Ok(name) => Ok(name.to_string()),
        Err(_) if has_kind => Ok(text.to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

/// Returns the name under which the history records an operation.
pub fn parse_operation(text: &str) -> Result<String, String> {
    let plain = text.trim_prefix("kms:").replace('-', "");
    if let Some(name) = Command::names().into_iter().find(|name| name.eq_ignore_ascii_case(&plain)) {
        return Ok(name.to_owned());
    }
    Err(match operation_named(text) {
        Ok(_) => format!(
            "{text} changes nothing, so the history does not record it; audit records and `keyrum test calls` do"
        ),
        Err(unknown) => unknown.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use keyrum_server::protocol::form::form_pairs;

    use super::*;

    /// Catches a time that is parsed in the wrong zone or unit, and a typo that is accepted as a time.
    #[test]
    fn times_parse_in_several_formats() {
        let noon = TimeBound::At(1_772_366_400_000);
        for text in [
            "2026-03-01T12:00:00Z",
            "2026-03-01 12:00",
            "2026-03-01T14:30:00+02:30",
            "2026-03-01T07:00:00.000-0500",
            "1772366400",
            "1772366400000",
        ] {
            assert_eq!(text.parse(), Ok(noon), "{text}");
        }
        assert_eq!("2026-03-01".parse(), Ok(TimeBound::At(1_772_323_200_000)));
        assert_eq!("1h 30m ago".parse(), Ok(TimeBound::Ago(5_400_000)));
        for text in ["", "yesterday", "2026", "2026-13-01", "2026-03-01T12:00+2", "-5m", "2026-03-01T12:00+ü"] {
            assert!(text.parse::<TimeBound>().is_err(), "{text}");
        }
    }

    /// Catches a parameter that is lost or changed when a query is converted to a URL and back.
    #[test]
    fn a_query_round_trips_through_its_url() {
        let url = "region=us-east-1&key_id=mrk-00000000000000000000000000000001&alias=a/b&since=5m&until=2026-03-01\
                   &principal=111122223333:user/a%2Bb%3Dc&operation=create-key&all_regions=true&order=oldest&limit=7\
                   &cursor=eu-west-1.4_us-east-1.9.1772366400000";
        let query = HistoryQuery::from_pairs(form_pairs(url)).unwrap();
        assert_eq!(query.principal, "111122223333:user/a+b=c".parse().ok());
        assert_eq!(query.operation.as_deref(), Some("CreateKey"));
        let again = HistoryQuery::from_pairs(form_pairs(&query.to_url_query())).unwrap();
        assert_eq!(format!("{again:?}"), format!("{query:?}"));
    }
}
