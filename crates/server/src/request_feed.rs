//! Keeps recent requests in memory, for the console and for `POST /calls` of the admin API.
//!
//! Requests are recorded only while the console is enabled, or for one minute after an operator has queried them.
//! Recording a request costs one lock and a few strings, and an entry contains less than an audit record. The number of
//! entries is bounded. Failed requests have their own buffer, so that successful ones cannot push them out.
//!
//! For a request that was denied access, the feed also stores an explanation. Unless the call log has needed it
//! already, it is worded in the background, for at most four requests at a time.

mod recorder;

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use keyrum_runtime::lock;
use keyrum_types::{KeyId, PrincipalName, Region, UnixMillis};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::decision::{CallFacts, truncate};
use crate::http::RequestUid;
pub use recorder::FeedRecorder;

/// The maximum number of successful requests to keep.
const SUCCEEDED_MAX: usize = 2000;
/// The maximum number of failed requests to keep.
const FAILED_MAX: usize = 500;

/// The maximum number of requests in one response. Further matches are only counted.
const PAGE_SIZE: usize = 100;

/// How long recording continues after a query, in milliseconds.
const RECORDING_MS: u64 = 60_000;

/// The response to `POST /calls`. Requests are numbered in sequence, and a query's cursor `after` is the last number
/// that the client has seen. The counts cover the requests after the cursor.
#[derive(Serialize, Deserialize)]
pub struct FeedPage {
    /// The sequence number of the newest request, which is the cursor for the next query.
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

/// The maximum stored length of a string that a caller provided, in bytes.
const TEXT_BYTES_MAX: usize = 512;

/// The maximum number of denials that are explained concurrently. More would take CPU time away from requests.
const EXPLANATIONS_IN_PROGRESS_MAX: usize = 4;

/// The recent requests of one listener. Clones share the same entries.
#[derive(Clone)]
pub struct RequestFeed(Arc<Inner>);

struct Inner {
    /// The time at which recording stops, in milliseconds since 1970.
    record_until_ms: AtomicU64,
    entries: Mutex<Entries>,
    explanations_in_progress: AtomicUsize,
}

#[derive(Default)]
struct Entries {
    /// The number of requests that have been recorded so far.
    count: u64,
    /// The successful requests, oldest first. `failed` has the same order.
    succeeded: VecDeque<FeedEntry>,
    failed: VecDeque<FeedEntry>,
}

/// A completed request.
#[derive(Debug, Clone, Default)]
struct FeedEntry {
    /// The sequence number, starting at 1.
    number: u64,
    request_id: RequestUid,
    at: UnixMillis,
    duration: Duration,
    operation: &'static str,
    region: Option<Region>,
    /// The caller's ARN. Empty if the request failed before the caller was identified.
    principal: String,
    /// Whether the caller is a session of a role that does not exist.
    is_undeclared_role: bool,
    pub(crate) user_agent: String,
    key: RequestKey,
    facts: CallFacts,
    via_service: Option<String>,
    source_arn: Option<String>,
    /// The error's name and message, if the request failed.
    error: Option<(&'static str, String)>,
    /// The explanation, if the request was denied access.
    explanation: Option<Arc<Value>>,
    /// The number of the injected fault that failed the request.
    fault: Option<u64>,
}

/// The key that a request refers to.
#[derive(Debug, Clone, Default)]
enum RequestKey {
    /// The request has no key, or does not name it.
    #[default]
    Absent,
    Id(KeyId),
    /// An identifier that could not be resolved, as the request wrote it.
    Unresolved(String),
}

impl RequestKey {
    fn text(&self) -> Cow<'_, str> {
        match self {
            Self::Absent => "".into(),
            Self::Id(id) => id.to_string().into(),
            Self::Unresolved(text) => text.into(),
        }
    }
}

/// Selects entries. Each string matches as a case-insensitive substring, and an empty string matches everything.
#[derive(Default)]
struct Filter {
    /// Only requests with a higher sequence number match.
    after: u64,
    /// If set, only the request with this sequence number matches.
    number: Option<u64>,
    region: String,
    operation: String,
    principal: String,
    /// The same filter, if it names a principal. A role then matches its sessions.
    principal_name: Option<PrincipalName>,
    /// Alternatives, of which one must match. The query separates them with commas.
    keys: Vec<String>,
    /// `ok`, `failed`, `denied`, or a part of an error's name.
    result: String,
}

impl RequestFeed {
    /// Creates a feed. Unless `always` is set, it records requests only for a while after each query.
    pub fn new(always: bool) -> Self {
        Self(Arc::new(Inner {
            record_until_ms: AtomicU64::new(if always { u64::MAX } else { 0 }),
            entries: Mutex::default(),
            explanations_in_progress: AtomicUsize::new(0),
        }))
    }

    /// Returns whether a request that arrives at this time is recorded.
    fn is_recording(&self, at: UnixMillis) -> bool {
        at.0 < self.0.record_until_ms.load(Ordering::Relaxed)
    }

    /// Stores an entry, and returns its sequence number.
    fn record(&self, mut entry: FeedEntry) -> u64 {
        truncate(&mut entry.principal, TEXT_BYTES_MAX);
        truncate(&mut entry.user_agent, TEXT_BYTES_MAX);
        if let RequestKey::Unresolved(text) = &mut entry.key {
            truncate(text, TEXT_BYTES_MAX);
        }
        let mut entries = lock(&self.0.entries);
        entries.count += 1;
        entry.number = entries.count;
        let (list, capacity) = match entry.error {
            None => (&mut entries.succeeded, SUCCEEDED_MAX),
            Some(_) => (&mut entries.failed, FAILED_MAX),
        };
        let evicted = (list.len() >= capacity).then(|| list.pop_front());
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
        let mut filter = Filter::parse(query)?;
        // `fetch_max` leaves a feed that always records unchanged.
        self.0.record_until_ms.fetch_max(now.0 + RECORDING_MS, Ordering::Relaxed);

        let entries = lock(&self.0.entries);
        let count = entries.count;
        // The client's `after` is from before a restart, which resets the sequence numbers.
        if filter.after > count {
            filter.after = 0;
        }

        // Take up to a page of the newest matches from each list. After merging, only the newest page is kept.
        let mut retained = 0;
        let mut matching = 0;
        let mut shown = Vec::new();
        for list in [&entries.succeeded, &entries.failed] {
            let mut slots_left = PAGE_SIZE;
            let newest_first = list.iter().rev();
            for entry in newest_first.take_while(|entry| entry.number > filter.after) {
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
            last: count,
            calls: shown[skipped..].iter().map(FeedEntry::to_call).collect(),
            all: count - filter.after,
            found: matching,
            gone: count - filter.after - retained,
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
        let contains = |text: &str, part: &str| part.is_empty() || text.to_lowercase().contains(part);
        let code = entry.error.as_ref().map(|(code, _)| *code);
        let result = match self.result.as_str() {
            "" => true,
            "ok" => code.is_none(),
            "failed" => code.is_some(),
            "denied" => code == Some("AccessDeniedException"),
            part => code.is_some_and(|code| contains(code, part)),
        };
        result
            && self.number.is_none_or(|number| number == entry.number)
            && contains(entry.region.as_ref().map_or("", Region::as_str), &self.region)
            && contains(entry.operation, &self.operation)
            && (contains(&entry.principal, &self.principal)
                || self.principal_name.as_ref().is_some_and(|name| name.matches(&entry.principal)))
            && (self.keys.is_empty() || self.keys.iter().any(|key| contains(&entry.key.text(), key)))
    }
}

impl FeedEntry {
    fn to_call(&self) -> RecentCall {
        let details = json!({
            "took_us": u64::try_from(self.duration.as_micros()).unwrap_or(u64::MAX),
            "request_id": self.request_id.to_string(),
            "operation": self.operation,
            "region": self.region.as_ref().map(Region::as_str),
            "principal": self.principal,
            "undeclared_role": self.is_undeclared_role,
            "agent": self.user_agent,
            "key": self.key.text(),
            "destination_key": self.facts.destination_key.map(|key| key.id.to_string()),
            "via_service": self.via_service,
            "source_arn": self.source_arn,
            "read_mode": self.facts.read_mode(),
            "lag": self.facts.is_lagging(),
            "error": self.error.as_ref().map(|(code, _)| code),
            "message": self.error.as_ref().map(|(_, message)| message),
            "why": self.explanation.as_deref(),
            "fault": self.fault,
        });
        RecentCall { number: self.number, at_ms: self.at.0, details }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::form::form_pairs;

    fn entry(operation: &'static str, error: Option<&'static str>) -> FeedEntry {
        FeedEntry {
            operation,
            principal: "arn:aws:iam::111122223333:user/Ada".to_owned(),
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
