//! Streams updates to an open console page.
//!
//! Each stream polls a *view* (a named JSON document of the console), and sends the result when it has changed. Each
//! result contains a *cursor*, a time or a position in the feed, which the next poll passes back to get only newer data.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use keyrum_server::http::EventStream;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::Console;

/// The longest time between two updates, even without a change. This keeps the page's timeline moving, and detects
/// clients that have disconnected.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

/// A view that a page can subscribe to.
pub(super) struct LiveView {
    name: &'static str,
    /// The response member that holds the cursor for the next poll.
    cursor_member: &'static str,
    /// The query parameter that takes the cursor.
    cursor_parameter: &'static str,
    poll_interval: Duration,
}

/// The timeline of the last ten minutes (`minutes`), and the recent KMS requests (`calls`).
const LIVE_VIEWS: [LiveView; 2] = [
    LiveView {
        name: "minutes",
        cursor_member: "now_ms",
        cursor_parameter: "since",
        poll_interval: Duration::from_millis(500),
    },
    LiveView { name: "calls", cursor_member: "last", cursor_parameter: "after", poll_interval: Duration::from_secs(1) },
];

impl LiveView {
    pub(super) fn find_by_name(name: &str) -> Option<&'static Self> {
        LIVE_VIEWS.iter().find(|view| view.name == name)
    }

    /// Returns a stream of the view's updates. The stream ends when the view returns an error. The page then reconnects
    /// and receives that error.
    pub(super) fn subscribe(&'static self, console: Arc<Console>, query: BTreeMap<String, String>) -> EventStream {
        let subscription = Subscription { view: self, console, query, previous: Value::Null, last_sent: None };
        stream::unfold(subscription, Subscription::next_update).boxed()
    }
}

/// The state of one page's stream.
struct Subscription {
    view: &'static LiveView,
    console: Arc<Console>,
    query: BTreeMap<String, String>,
    /// The last update that was sent, without its cursor.
    previous: Value,
    last_sent: Option<Instant>,
}

impl Subscription {
    /// Waits for the next update, and returns it together with the subscription.
    async fn next_update(mut self) -> Option<(String, Self)> {
        let view = self.view;
        loop {
            if self.last_sent.is_some() {
                sleep(view.poll_interval).await;
            }
            let response = self.console.view(view.name, self.query.clone()).await;
            if response.status != 200 {
                return None;
            }

            let mut update: Value = serde_json::from_str(&response.json).ok()?;
            // Take the cursor out of the update, so that a new cursor alone does not count as a change.
            let cursor = match update[view.cursor_member].take() {
                Value::String(text) => text,
                number => number.to_string(),
            };

            let is_heartbeat_due = self.last_sent.is_none_or(|sent_at| sent_at.elapsed() >= HEARTBEAT_INTERVAL);
            if update != self.previous || is_heartbeat_due {
                self.query.insert(view.cursor_parameter.to_owned(), cursor);
                self.previous = update;
                self.last_sent = Some(Instant::now());
                return Some((response.json, self));
            }
        }
    }
}
