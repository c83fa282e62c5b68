//! What an open page is told without asking again: something is looked at every now and then, and sent if it changed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use keyrum_server::http::Live;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::Console;

/// After this time it is sent also if nothing changed: what is drawn moves on, and who has gone is noticed.
const LATEST: Duration = Duration::from_secs(5);

/// Something that can be followed.
pub(super) struct Followed {
    name: &'static str,
    /// The member of an answer from which the next one goes on.
    until: &'static str,
    /// The query's name for that.
    since: &'static str,
    every: Duration,
}

const ALL: [Followed; 2] = [
    Followed {
        name: "minutes",
        until: "now_ms",
        since: "since",
        every: Duration::from_millis(500),
    },
    Followed {
        name: "calls",
        until: "last",
        since: "after",
        every: Duration::from_secs(1),
    },
];

impl Followed {
    pub(super) fn named(name: &str) -> Option<&'static Self> {
        ALL.iter().find(|followed| followed.name == name)
    }

    /// Tells of it until it cannot be shown: then the page asks anew, and is told why.
    pub(super) fn tell(
        &'static self,
        console: Arc<Console>,
        query: BTreeMap<String, String>,
    ) -> Live {
        let begun = Following {
            followed: self,
            console,
            query,
            former: Value::Null,
            told: None,
        };
        stream::unfold(begun, Following::next).boxed()
    }
}

struct Following {
    followed: &'static Followed,
    console: Arc<Console>,
    query: BTreeMap<String, String>,
    /// What was told last, without the time.
    former: Value,
    told: Option<Instant>,
}

impl Following {
    async fn next(mut self) -> Option<(String, Self)> {
        let followed = self.followed;
        loop {
            if self.told.is_some() {
                sleep(followed.every).await;
            }
            let answer = self.console.show(followed.name, self.query.clone()).await;
            if answer.status != 200 {
                return None;
            }
            let mut told: Value = serde_json::from_str(&answer.json).ok()?;
            let until = match told[followed.until].take() {
                Value::String(text) => text,
                number => number.to_string(),
            };
            if told != self.former || self.told.is_none_or(|told| told.elapsed() >= LATEST) {
                self.query.insert(followed.since.to_owned(), until);
                self.former = told;
                self.told = Some(Instant::now());
                return Some((answer.json, self));
            }
        }
    }
}
