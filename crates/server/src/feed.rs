//! The latest calls, for whoever watches them.
//!
//! They are in memory alone, a bounded number of them, and only while somebody may look: a console is there, or an
//! operator has asked lately. What is kept of a call is less than an audit record has. Calls that failed have room of
//! their own, so that a thousand good ones do not push them out.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use keyrum_runtime::lock;
use keyrum_types::{KeyId, Region, UnixMillis};
use serde_json::{Value, json};

/// How many calls that succeeded are kept, and how many that failed.
const DONE_MAX: usize = 2000;
const FAILED_MAX: usize = 500;

/// Most calls of one answer; the rest is counted.
const SHOWN_MAX: usize = 100;

/// How long after somebody looked calls go on being kept.
const WATCHED_MS: u64 = 60_000;

/// Longest text that is kept of what a caller wrote, in bytes.
const TEXT_MAX: usize = 512;

/// How many calls are explained at a time. More would take the place of calls.
const EXPLAINED_MAX: usize = 4;

/// The latest calls of a listener. Clones share them.
#[derive(Clone)]
pub struct Feed(Arc<Inner>);

struct Inner {
    /// Until when calls are kept, in milliseconds since 1970.
    until: AtomicU64,
    kept: Mutex<Kept>,
    explaining: AtomicUsize,
}

#[derive(Default)]
struct Kept {
    /// How many there were.
    count: u64,
    /// Oldest first.
    done: VecDeque<Seen>,
    failed: VecDeque<Seen>,
}

/// A call that was answered.
#[derive(Debug, Clone, Default)]
pub(crate) struct Seen {
    /// They count from 1.
    pub(crate) number: u64,
    pub(crate) at: UnixMillis,
    pub(crate) took: Duration,
    pub(crate) operation: &'static str,
    pub(crate) region: Option<Region>,
    /// An ARN; empty if nobody was told by the signature.
    pub(crate) principal: String,
    pub(crate) agent: String,
    pub(crate) key: Named,
    /// An error's name and text.
    pub(crate) error: Option<(&'static str, String)>,
    /// Why it was denied.
    pub(crate) why: Option<Arc<Value>>,
}

/// A key as it is known.
#[derive(Debug, Clone, Default)]
pub(crate) enum Named {
    /// There is none, or the request does not say.
    #[default]
    Not,
    Id(KeyId),
    /// What the request calls it.
    Text(String),
}

impl Named {
    fn text(&self) -> Cow<'_, str> {
        match self {
            Self::Not => "".into(),
            Self::Id(id) => id.to_string().into(),
            Self::Text(text) => text.into(),
        }
    }
}

/// What is looked for; each text is part of what is found.
#[derive(Default)]
struct Filter {
    after: u64,
    /// One call alone.
    number: Option<u64>,
    region: String,
    operation: String,
    principal: String,
    key: String,
    /// `ok`, `failed`, `denied`, or a part of an error's name.
    result: String,
}

impl Feed {
    /// One that keeps calls `always`, or else while somebody looks.
    pub fn new(always: bool) -> Self {
        Self(Arc::new(Inner {
            until: AtomicU64::new(if always { u64::MAX } else { 0 }),
            kept: Mutex::default(),
            explaining: AtomicUsize::new(0),
        }))
    }

    /// Whether a call of this moment is kept.
    pub(crate) fn is_watched(&self, at: UnixMillis) -> bool {
        at.0 < self.0.until.load(Ordering::Relaxed)
    }

    /// Keeps a call; gives its number.
    pub(crate) fn put(&self, mut seen: Seen) -> u64 {
        shorten(&mut seen.principal);
        shorten(&mut seen.agent);
        if let Named::Text(text) = &mut seen.key {
            shorten(text);
        }
        let mut kept = lock(&self.0.kept);
        kept.count += 1;
        seen.number = kept.count;
        let (list, room) = match seen.error {
            None => (&mut kept.done, DONE_MAX),
            Some(_) => (&mut kept.failed, FAILED_MAX),
        };
        let former = (list.len() >= room).then(|| list.pop_front());
        let number = seen.number;
        list.push_back(seen);
        drop(kept);
        // Not while others wait.
        drop(former);
        number
    }

    /// Explains a call that was denied, unless too many are being explained.
    pub(crate) async fn explain(&self, number: u64, why: impl Future<Output = Value>) {
        struct Place<'f>(&'f AtomicUsize);
        impl Drop for Place<'_> {
            fn drop(&mut self) {
                self.0.fetch_sub(1, Ordering::Relaxed);
            }
        }
        let explaining = &self.0.explaining;
        let place = Place(explaining);
        if explaining.fetch_add(1, Ordering::Relaxed) >= EXPLAINED_MAX {
            return;
        }
        let why = Arc::new(why.await);
        drop(place);
        let mut kept = lock(&self.0.kept);
        if let Ok(at) = kept
            .failed
            .binary_search_by_key(&number, |seen| seen.number)
        {
            kept.failed[at].why = Some(why);
        }
    }

    /// The newest calls that fit a query, oldest first, with the number of those that are left out; or what is wrong
    /// with the query.
    pub fn page(
        &self,
        query: impl IntoIterator<Item = (String, String)>,
        now: UnixMillis,
    ) -> Result<Value, String> {
        let mut filter = Filter::default();
        for (name, value) in query {
            let text = value.trim().to_lowercase();
            match name.as_str() {
                "after" => {
                    filter.after = value
                        .parse()
                        .map_err(|_| format!("the query parameter after={value} is not a number"))?
                }
                "number" => {
                    let number = value.parse().map_err(|_| {
                        format!("the query parameter number={value} is not a number")
                    })?;
                    filter.number = Some(number);
                }
                "region" => filter.region = text,
                "operation" => filter.operation = text,
                "principal" => filter.principal = text,
                "key" => filter.key = text,
                "result" => filter.result = text,
                _ => return Err(format!("unknown query parameter {name}")),
            }
        }
        // One that always keeps them has no end that could be later.
        self.0
            .until
            .fetch_max(now.0 + WATCHED_MS, Ordering::Relaxed);
        let kept = lock(&self.0.kept);
        let count = kept.count;
        // After a restart the numbers begin anew.
        if filter.after > count {
            filter.after = 0;
        }
        let (mut held, mut found) = (0, 0);
        let mut shown = Vec::new();
        for list in [&kept.done, &kept.failed] {
            let mut room = SHOWN_MAX;
            let newest_first = list.iter().rev();
            for seen in newest_first.take_while(|seen| seen.number > filter.after) {
                held += 1;
                if !filter.fits(seen) {
                    continue;
                }
                found += 1;
                if room > 0 {
                    room -= 1;
                    shown.push(seen.clone());
                }
            }
        }
        drop(kept);
        shown.sort_unstable_by_key(|seen| seen.number);
        let skipped = shown.len().saturating_sub(SHOWN_MAX);
        let calls: Vec<_> = shown[skipped..].iter().map(Seen::told).collect();
        Ok(json!({
            "last": count,
            "calls": calls,
            "all": count - filter.after,
            "found": found,
            // Of these nobody knows whether they fit: newer ones took their places.
            "gone": count - filter.after - held,
        }))
    }
}

impl Filter {
    fn fits(&self, seen: &Seen) -> bool {
        let has = |text: &str, part: &str| part.is_empty() || text.to_lowercase().contains(part);
        let code = seen.error.as_ref().map(|(code, _)| *code);
        let result = match self.result.as_str() {
            "" => true,
            "ok" => code.is_none(),
            "failed" => code.is_some(),
            "denied" => code == Some("AccessDeniedException"),
            part => code.is_some_and(|code| has(code, part)),
        };
        result
            && self.number.is_none_or(|number| number == seen.number)
            && has(
                seen.region.as_ref().map_or("", Region::as_str),
                &self.region,
            )
            && has(seen.operation, &self.operation)
            && has(&seen.principal, &self.principal)
            && (self.key.is_empty() || has(&seen.key.text(), &self.key))
    }
}

impl Seen {
    fn told(&self) -> Value {
        json!({
            "number": self.number,
            "at_ms": self.at.0,
            "took_us": u64::try_from(self.took.as_micros()).unwrap_or(u64::MAX),
            "operation": self.operation,
            "region": self.region.as_ref().map(Region::as_str),
            "principal": self.principal,
            "agent": self.agent,
            "key": self.key.text(),
            "error": self.error.as_ref().map(|(code, _)| code),
            "message": self.error.as_ref().map(|(_, message)| message),
            "why": self.why.as_deref(),
        })
    }
}

fn shorten(text: &mut String) {
    if text.len() > TEXT_MAX {
        let end = text.floor_char_boundary(TEXT_MAX);
        text.truncate(end);
        text.push('…');
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::route::form_pairs;

    fn seen(operation: &'static str, error: Option<&'static str>) -> Seen {
        Seen {
            operation,
            principal: "arn:aws:iam::111122223333:user/Ada".to_owned(),
            error: error.map(|code| (code, String::new())),
            ..Seen::default()
        }
    }

    /// Catches a feed that grows, that loses what failed among what did not, or that leaves out calls without a word.
    #[test]
    fn a_bounded_number_is_kept_and_the_rest_is_counted() {
        let feed = Feed::new(true);
        feed.put(seen("Decrypt", Some("AccessDeniedException")));
        for _ in 0..3 * DONE_MAX {
            feed.put(seen("Encrypt", None));
        }
        let page = |query| feed.page(form_pairs(query), UnixMillis(1)).unwrap();
        let all = page("");
        let number = |name: &str, of: &Value| of[name].as_u64().unwrap() as usize;
        assert_eq!(number("all", &all), 3 * DONE_MAX + 1);
        assert_eq!(number("gone", &all), 2 * DONE_MAX);
        assert_eq!(number("found", &all), DONE_MAX + 1);
        assert_eq!(all["calls"].as_array().unwrap().len(), SHOWN_MAX);
        let denied = page("result=denied&principal=user%2Fada&operation=decrypt");
        assert_eq!(denied["calls"][0]["number"], 1);
        assert_eq!(number("found", &denied), 1);
        assert_eq!(number("all", &page("after=6000")), 1);
        assert!(feed.page(form_pairs("page=1"), UnixMillis(1)).is_err());
    }

    /// Catches calls that are kept for nobody.
    #[test]
    fn without_a_console_calls_are_kept_while_somebody_looks() {
        let feed = Feed::new(false);
        assert!(!feed.is_watched(UnixMillis(1)));
        feed.page([], UnixMillis(1)).unwrap();
        assert!(feed.is_watched(UnixMillis(WATCHED_MS)));
        assert!(!feed.is_watched(UnixMillis(WATCHED_MS + 1)));
    }
}
