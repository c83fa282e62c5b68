//! Keeps recent requests in memory, for the console and for `POST /calls` of the admin API.
//!
//! Requests are recorded only while the console is enabled, or for one minute after an operator has queried them.
//! Recording a request costs one lock and a few strings, and an entry contains less than an audit record. The number of
//! entries is bounded. Failed requests have their own buffer, so that successful ones cannot push them out.
//!
//! For a request that was denied access, the feed also stores an explanation. Unless the call log has needed it
//! already, it is worded in the background, for at most four requests at a time.

mod entry;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use keyrum_runtime::{BoxFuture, lock, spawn};
use keyrum_types::{PrincipalName, Region, UnixMillis};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::explain::ExplainedDenial;
use crate::{ApiRequest, CallOutcome};
use entry::FeedEntry;

/// The maximum number of successful requests to keep.
const SUCCEEDED_MAX: usize = 2000;
/// The maximum number of failed requests to keep.
const FAILED_MAX: usize = 500;

/// The maximum number of requests in one response. Further matches are only counted.
const PAGE_SIZE: usize = 100;

/// How long recording continues after a query, in milliseconds.
const RECORDING_MS: u64 = 60_000;

/// How many cursors each millisecond has. A feed would have to record that many requests per millisecond to reach the
/// cursors of its successor.
const CURSORS_PER_MS: u64 = 1000;

/// The response to `POST /calls`. A query's cursor `after` is the `last` of the previous response. The counts cover the
/// requests after the cursor.
#[derive(Serialize, Deserialize)]
pub struct FeedPage {
    /// The cursor for the next query.
    pub last: u64,
    /// The newest matching requests, oldest first.
    pub calls: Vec<RecentCall>,
    /// The number of requests, whether they match or not.
    pub all: u64,
    /// The number of matching requests.
    pub found: u64,
    /// The number of requests that were evicted, so that it is unknown whether they match.
    pub gone: u64,
}

/// One request of a [`FeedPage`].
#[derive(Serialize, Deserialize)]
pub struct RecentCall {
    /// The request's sequence number in this feed.
    pub number: u64,
    /// The time of the request, in milliseconds since 1970.
    pub at_ms: u64,
    /// An object with the remaining fields, which only the console's page reads.
    #[serde(flatten)]
    pub details: Value,
}

/// The maximum number of denials that are explained concurrently. More would take CPU time away from requests.
const EXPLANATIONS_IN_PROGRESS_MAX: usize = 4;

/// The recent requests of one listener. Clones share the same entries.
#[derive(Clone)]
pub struct RequestFeed(Arc<FeedState>);

struct FeedState {
    /// The time at which recording stops, in milliseconds since 1970.
    record_until_ms: AtomicU64,
    entries: Mutex<Entries>,
    explanations_in_progress: AtomicUsize,
}

#[derive(Default)]
struct Entries {
    /// The number of requests that have been recorded so far.
    count: u64,
    /// The cursor before the first request. It derives from that request's time, so that the cursor of an earlier process
    /// lies outside this feed, and skips none of its requests.
    first_cursor: u64,
    /// The successful requests, oldest first. `failed` has the same order.
    succeeded: VecDeque<FeedEntry>,
    failed: VecDeque<FeedEntry>,
}

/// Selects entries. Each string matches as a case-insensitive substring, and an empty string matches everything.
#[derive(Default)]
struct Filter {
    /// Only requests after this cursor match.
    after: u64,
    /// If set, only the request with this sequence number matches.
    number: Option<u64>,
    /// If set, only requests with this number in the call log match.
    call: Option<u64>,
    region: String,
    operation: String,
    principal: String,
    /// The same filter, if it names a principal. A role then matches its sessions.
    principal_name: Option<PrincipalName>,
    /// Alternatives, of which one must match the key or the alias. The query separates them with commas.
    keys: Vec<String>,
    /// `ok`, `failed`, `denied`, or a part of an error's name.
    result: String,
}

impl RequestFeed {
    /// Creates a feed. Unless `always` is set, it records requests only for a while after each query.
    pub fn new(always: bool) -> Self {
        Self(Arc::new(FeedState {
            record_until_ms: AtomicU64::new(if always { u64::MAX } else { 0 }),
            entries: Mutex::default(),
            explanations_in_progress: AtomicUsize::new(0),
        }))
    }

    /// Returns whether a request that arrives at this time is recorded.
    pub fn is_recording(&self, at: UnixMillis) -> bool {
        at.0 < self.0.record_until_ms.load(Ordering::Relaxed)
    }

    /// Adds a KMS call that has ended, and starts to explain a denial in the background. `call` is its number in the
    /// call log.
    pub fn add(
        &self,
        request: &ApiRequest<'_>,
        call: Option<u64>,
        outcome: &CallOutcome,
        duration: Duration,
        explanation: Option<BoxFuture<'static, ExplainedDenial>>,
    ) {
        let number = self.record(FeedEntry::new(request, call, outcome, duration));
        if let Some(explanation) = explanation {
            let feed = self.clone();
            let explanation = async move { json!(explanation.await.explanation) };
            spawn(async move { feed.explain(number, explanation).await });
        }
    }

    /// Stores an entry, and returns its sequence number.
    fn record(&self, mut entry: FeedEntry) -> u64 {
        let mut entries = lock(&self.0.entries);
        if entries.count == 0 {
            entries.first_cursor = entry.at.0 * CURSORS_PER_MS;
        }
        entries.count += 1;
        entry.number = entries.count;
        let (list, capacity) = match entry.error {
            None => (&mut entries.succeeded, SUCCEEDED_MAX),
            Some(_) => (&mut entries.failed, FAILED_MAX),
        };
        let evicted = if list.len() >= capacity { list.pop_front() } else { None };
        let number = entry.number;
        assert!(list.back().is_none_or(|last| last.number < number), "readers find an entry by its ascending number");
        list.push_back(entry);
        drop(entries);
        // Free the evicted entry outside the lock.
        drop(evicted);
        number
    }

    /// Attaches an explanation to a denied request, unless too many explanations are in progress.
    async fn explain(&self, number: u64, explanation: impl Future<Output = Value>) {
        struct InProgressGuard<'f>(&'f AtomicUsize);
        impl Drop for InProgressGuard<'_> {
            fn drop(&mut self) {
                self.0.fetch_sub(1, Ordering::Relaxed);
            }
        }
        let explaining = &self.0.explanations_in_progress;
        let guard = InProgressGuard(explaining);
        if explaining.fetch_add(1, Ordering::Relaxed) >= EXPLANATIONS_IN_PROGRESS_MAX {
            return;
        }
        let explanation = Arc::new(explanation.await);
        drop(guard);
        let mut entries = lock(&self.0.entries);
        if let Ok(at) = entries.failed.binary_search_by_key(&number, |entry| entry.number) {
            entries.failed[at].explanation = Some(explanation);
        }
    }

    /// Returns the newest requests that match a query, oldest first, with counts of the omitted ones. Also extends the
    /// recording period. The error is a message that describes an invalid query.
    pub fn page(&self, query: impl IntoIterator<Item = (String, String)>, now: UnixMillis) -> Result<FeedPage, String> {
        let filter = Filter::parse(query)?;
        // `fetch_max` leaves a feed that always records unchanged.
        self.0.record_until_ms.fetch_max(now.0 + RECORDING_MS, Ordering::Relaxed);

        let entries = lock(&self.0.entries);
        let count = entries.count;
        let first_cursor = entries.first_cursor;
        let after = filter.after.checked_sub(first_cursor).filter(|after| *after <= count).unwrap_or(0);

        // Take up to a page of the newest matches from each list. After merging, only the newest page is kept.
        let mut retained = 0;
        let mut matching = 0;
        let mut shown = Vec::new();
        for list in [&entries.succeeded, &entries.failed] {
            let mut slots_left = PAGE_SIZE;
            let newest_first = list.iter().rev();
            for entry in newest_first.take_while(|entry| entry.number > after) {
                retained += 1;
                if !filter.matches(entry) {
                    continue;
                }
                matching += 1;
                if slots_left > 0 {
                    slots_left -= 1;
                    shown.push(entry.clone());
                }
            }
        }
        drop(entries);

        shown.sort_unstable_by_key(|entry| entry.number);
        let skipped = shown.len().saturating_sub(PAGE_SIZE);
        Ok(FeedPage {
            last: first_cursor + count,
            calls: shown[skipped..].iter().map(FeedEntry::to_call).collect(),
            all: count - after,
            found: matching,
            gone: count - after - retained,
        })
    }
}

impl Filter {
    fn parse(query: impl IntoIterator<Item = (String, String)>) -> Result<Self, String> {
        let mut filter = Self::default();
        for (name, value) in query {
            let text = value.trim().to_lowercase();
            let not_a_number = || format!("the query parameter {name}={value} is not a number");
            match name.as_str() {
                "after" => filter.after = value.parse::<u64>().map_err(|_| not_a_number())?,
                "number" => filter.number = Some(value.parse::<u64>().map_err(|_| not_a_number())?),
                "call" => filter.call = Some(value.parse::<u64>().map_err(|_| not_a_number())?),
                "region" => filter.region = text,
                "operation" => filter.operation = text,
                "principal" => {
                    filter.principal = text;
                    filter.principal_name = value.trim().parse().ok();
                }
                "key" => filter.keys = text.split(',').filter(|key| !key.is_empty()).map(str::to_owned).collect(),
                "result" => filter.result = text,
                _ => return Err(format!("unknown query parameter {name}")),
            }
        }
        Ok(filter)
    }

    fn matches(&self, entry: &FeedEntry) -> bool {
        let contains = |text: &str, wanted: &str| wanted.is_empty() || text.to_lowercase().contains(wanted);
        let has_key = |key: &String| {
            contains(&entry.key(), key) || entry.alias.as_deref().is_some_and(|alias| contains(alias, key))
        };
        let code = entry.error.as_ref().map(|(code, _)| *code);
        let result = match self.result.as_str() {
            "" => true,
            "ok" => code.is_none(),
            "failed" => code.is_some(),
            "denied" => code == Some("AccessDeniedException"),
            name => code.is_some_and(|code| contains(code, name)),
        };
        result
            && self.number.is_none_or(|number| number == entry.number)
            && self.call.is_none_or(|call| Some(call) == entry.call)
            && contains(entry.region.as_ref().map_or("", Region::as_str), &self.region)
            && contains(entry.operation, &self.operation)
            && (contains(entry.principal(), &self.principal)
                || self.principal_name.as_ref().is_some_and(|name| name.matches(entry.principal())))
            && (self.keys.is_empty() || self.keys.iter().any(has_key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::form::form_pairs;

    fn entry(operation: &'static str, error: Option<&'static str>) -> FeedEntry {
        FeedEntry {
            operation,
            named_caller: "arn:aws:iam::111122223333:user/Ada".to_owned(),
            error: error.map(|code| (code, String::new())),
            ..FeedEntry::default()
        }
    }

    /// Catches a feed that grows without bound, that lets successes evict failures, or that omits requests without
    /// counting them.
    #[test]
    fn the_feed_is_bounded_and_counts_omitted_requests() {
        let always_records = true;
        let feed = RequestFeed::new(always_records);
        feed.record(entry("Decrypt", Some("AccessDeniedException")));
        for _ in 0..3 * SUCCEEDED_MAX {
            feed.record(entry("Encrypt", None));
        }
        let page = |query| json!(feed.page(form_pairs(query), UnixMillis(1)).unwrap());
        let all = page("");
        let number = |name: &str, page_json: &Value| page_json[name].as_u64().unwrap() as usize;
        assert_eq!(number("all", &all), 3 * SUCCEEDED_MAX + 1);
        assert_eq!(number("gone", &all), 2 * SUCCEEDED_MAX);
        assert_eq!(number("found", &all), SUCCEEDED_MAX + 1);
        assert_eq!(all["calls"].as_array().unwrap().len(), PAGE_SIZE);
        let denied = page("result=denied&principal=user%2Fada&operation=decrypt");
        assert_eq!(denied["calls"][0]["number"], 1);
        assert_eq!(number("found", &denied), 1);
        // The feed has recorded 6001 requests, so one follows this cursor.
        assert_eq!(number("all", &page("after=6000")), 1);
        assert!(feed.page(form_pairs("page=1"), UnixMillis(1)).is_err());
    }

    /// Catches the cursor of an earlier process that skips the first requests of this one.
    #[test]
    fn a_cursor_from_before_a_restart_skips_nothing() {
        let started_at = |at_ms: u64, count: usize| {
            let always_records = true;
            let feed = RequestFeed::new(always_records);
            for _ in 0..count {
                feed.record(FeedEntry { at: UnixMillis(at_ms), ..entry("Encrypt", None) });
            }
            feed
        };
        let page = |feed: &RequestFeed, after: u64| {
            feed.page([("after".to_owned(), after.to_string())], UnixMillis(1)).unwrap()
        };
        let cursor = page(&started_at(5000, 6), 0).last;

        // The machine's clock may have gone either way.
        for restarted in [started_at(5001, 10), started_at(4000, 10)] {
            let resumed = page(&restarted, cursor);
            assert_eq!((resumed.calls.len(), resumed.gone), (10, 0));
            assert!(page(&restarted, resumed.last).calls.is_empty());
        }
    }

    /// Catches a call that is not found by the alias that it named, or by its number in the call log.
    #[test]
    fn a_call_is_found_by_its_alias_and_its_number() {
        let always_records = true;
        let feed = RequestFeed::new(always_records);
        feed.record(entry("Decrypt", None));
        feed.record(FeedEntry { call: Some(7), alias: Some("alias/Orders".to_owned()), ..entry("Encrypt", None) });
        for query in ["key=alias%2Ford", "call=7"] {
            let page = feed.page(form_pairs(query), UnixMillis(1)).unwrap();
            assert!(page.calls.iter().map(|call| call.number).eq([2]), "{query}");
        }
    }

    /// Catches requests that are recorded although no client queries them.
    #[test]
    fn without_a_console_recording_stops_after_the_last_query() {
        let always_records = false;
        let feed = RequestFeed::new(always_records);
        assert!(!feed.is_recording(UnixMillis(1)));
        feed.page([], UnixMillis(1)).unwrap();
        assert!(feed.is_recording(UnixMillis(RECORDING_MS)));
        assert!(!feed.is_recording(UnixMillis(RECORDING_MS + 1)));
    }
}
