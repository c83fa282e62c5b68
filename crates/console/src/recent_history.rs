//! Keeps the last ten minutes of a cluster's timeline: the role and condition of each node, the active faults, and
//! request metrics.
//!
//! A page can therefore show a fault that happened before the page was opened. Background tasks take the samples, so
//! sampling adds no cost to requests.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::join;
use keyrum_runtime::{World, lock};
use keyrum_server::{RequestMetrics, RequestTotals};
use keyrum_types::{Clock, UnixMillis};
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::backend::Backend;
use crate::cluster_sample::ClusterSample;

/// How long samples are kept.
const RETENTION_MS: u64 = 10 * 60_000;

/// The intervals between samples of the cluster, of its faults, and of both while a page is watching.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const FAULTS_SAMPLE_INTERVAL: Duration = Duration::from_secs(4);
const WATCHED_SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// How long after its last query a page counts as watching.
const WATCHING_TIMEOUT_MS: u64 = 5000;

/// The samples of the last ten minutes.
#[derive(Default)]
pub(super) struct RecentHistory {
    timeline: Mutex<Timeline>,
    /// Wakes the sampling tasks early.
    wake: watch::Sender<()>,
}

#[derive(Default)]
struct Timeline {
    /// The time of the last query.
    last_queried: UnixMillis,
    /// The most recent sample of the cluster.
    latest: Option<ClusterSample>,
    /// The roles of the nodes, with an entry for each change.
    cluster: VecDeque<(UnixMillis, Value)>,
    /// The active faults, with an entry for each change.
    faults: VecDeque<(UnixMillis, Value)>,
    /// The request metrics of each second that had requests.
    calls: VecDeque<(UnixMillis, RequestTotals)>,
}

impl RecentHistory {
    /// Takes the next samples at once, so that the page shows the effect of its action.
    pub(super) fn sample_now(&self) {
        self.wake.send_replace(());
    }

    /// Returns the samples after the Unix time `since`, in milliseconds. For the cluster and its faults, also returns
    /// the state at that time.
    pub(super) fn samples_since(&self, since: u64, clock: &dyn Clock) -> Value {
        let mut timeline = lock(&self.timeline);
        // Read the clock under the lock, so that no sample is missed between two responses.
        let now = clock.now();
        timeline.last_queried = now;

        // Include the last change at or before `since`, because it is the state at that time.
        let changes_json = |changes: &VecDeque<(UnixMillis, Value)>| {
            let first_newer = changes.partition_point(|(at, _)| at.0 <= since);
            changes
                .iter()
                .skip(first_newer.saturating_sub(1))
                .map(|(at, entry)| json!({ "at_ms": at.0, "was": entry }))
                .collect::<Vec<_>>()
        };
        let calls = timeline.calls.iter().filter(|(at, _)| at.0 > since).map(|(at, calls)| {
            json!({
                "at_ms": at.0,
                "done": calls.succeeded,
                "refused": calls.rejected,
                "failed": calls.failed,
                "half_ms": calls.latency_quantile_ms(0.5),
                "most_ms": calls.latency_quantile_ms(0.99),
            })
        });

        json!({
            "now_ms": now.0,
            "regions": timeline.latest.as_ref().map(ClusterSample::full_json),
            "cluster": changes_json(&timeline.cluster),
            "faults": changes_json(&timeline.faults),
            "calls": calls.collect::<Vec<_>>(),
        })
    }
}

/// The view that a sampling task polls.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PolledView {
    Cluster,
    /// The active faults. They are polled separately, because that query waits for paused nodes.
    Faults,
}

/// Samples the cluster and its faults on a new thread, until the console is dropped.
///
/// A sample reads files, which must not block the threads of a node. Moving each read to a blocking thread would raise
/// the CPU time of an idle cluster by 8%.
pub(super) fn start_sampling_views(world: World, backend: Weak<Backend>, history: Weak<RecentHistory>) {
    let warn = |error: std::io::Error| {
        tracing::warn!(%error, "cannot start sampling the cluster, so the console's timeline stays empty");
    };

    let sample = move || {
        let sampler = |view| sample_view(world.clone(), view, backend.clone(), history.clone());
        match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                runtime.block_on(join(sampler(PolledView::Cluster), sampler(PolledView::Faults)));
            }
            Err(error) => warn(error),
        }
    };
    if let Err(error) = std::thread::Builder::new().name("keyrum-console".to_owned()).spawn(sample) {
        warn(error);
    }
}

/// Samples a view periodically, until the console is dropped.
async fn sample_view(world: World, view: PolledView, backend: Weak<Backend>, history: Weak<RecentHistory>) {
    let interval = match view {
        PolledView::Cluster => SAMPLE_INTERVAL,
        PolledView::Faults => FAULTS_SAMPLE_INTERVAL,
    };
    let Some(mut wake) = history.upgrade().map(|history| history.wake.subscribe()) else {
        return;
    };

    loop {
        let Some(backend) = backend.upgrade() else {
            return;
        };
        let (sample, faults) = match view {
            PolledView::Cluster => (backend.sample().await.ok(), None),
            PolledView::Faults => (None, fetch_view(&backend, "faults").await),
        };
        drop(backend);

        let Some(history) = history.upgrade() else {
            return;
        };
        let is_watched = {
            let mut timeline = lock(&history.timeline);
            let now = world.clock.now();
            if let Some(sample) = sample {
                let roles = sample.roles_json();
                // A fault may have changed the roles, and the timeline should not show it later than its effect.
                if timeline.cluster.back().is_some_and(|(_, previous)| *previous != roles) {
                    history.sample_now();
                }
                record_change(&mut timeline.cluster, now, roles);
                timeline.latest = Some(sample);
            }
            if let Some(mut faults) = faults {
                record_change(&mut timeline.faults, now, faults["faults"].take());
            }
            now.0.saturating_sub(timeline.last_queried.0) < WATCHING_TIMEOUT_MS
        };
        drop(history);

        let pause = if is_watched { WATCHED_SAMPLE_INTERVAL } else { interval };
        tokio::select! {
            () = world.sleep_aligned(pause) => {}
            _ = wake.changed() => {}
        }
    }
}

/// Samples a listener's request metrics every second, until the listener or the console is dropped.
pub(super) async fn sample_calls(world: World, calls: Weak<RequestMetrics>, history: Weak<RecentHistory>) {
    let mut previous = None;
    loop {
        world.sleep_aligned(SAMPLE_INTERVAL).await;
        let (Some(calls), Some(history)) = (calls.upgrade(), history.upgrade()) else {
            return;
        };
        let totals = RequestTotals::read(&calls);
        let delta = totals.since(previous.as_ref().unwrap_or(&totals));
        let mut timeline = lock(&history.timeline);
        let now = world.clock.now();
        if delta != RequestTotals::default() {
            timeline.calls.push_back((now, delta));
        }
        let window_start = now.0.saturating_sub(RETENTION_MS);
        while timeline.calls.front().is_some_and(|(at, _)| at.0 < window_start) {
            timeline.calls.pop_front();
        }
        previous = Some(totals);
    }
}

async fn fetch_view(backend: &Arc<Backend>, view: &str) -> Option<Value> {
    let response = backend.handle_get(view, BTreeMap::new()).await;
    if response.status != 200 {
        return None;
    }
    serde_json::from_str(&response.json).ok()
}

/// Appends `value` if it differs from the last entry. Removes the entries before the retention window, except the last
/// one, which is the state at the window's start.
fn record_change(changes: &mut VecDeque<(UnixMillis, Value)>, now: UnixMillis, value: Value) {
    if changes.back().is_none_or(|(_, entry)| *entry != value) {
        changes.push_back((now, value));
    }
    let window_start = now.0.saturating_sub(RETENTION_MS);
    while changes.get(1).is_some_and(|(at, _)| at.0 < window_start) {
        changes.pop_front();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a history that grows without bound, or that loses the state at the start of the retention window.
    #[test]
    fn entries_before_the_retention_window_are_removed() {
        // The value changes every five minutes. At minute 29, the window starts at minute 19, when the value was 3.
        let mut changes = VecDeque::new();
        for minute in 0..30 {
            record_change(&mut changes, UnixMillis(minute * 60_000), json!(minute / 5));
        }
        let timeline: Vec<_> = changes.iter().map(|(_, entry)| entry.clone()).collect();
        assert_eq!(timeline, [json!(3), json!(4), json!(5)]);
        // After minute 26 nothing changes, so only the state at that time is returned.
        let history = RecentHistory::default();
        lock(&history.timeline).cluster = changes;
        let json = history.samples_since(26 * 60_000, &*World::real().clock);
        assert_eq!(json["cluster"].as_array().unwrap().len(), 1);
    }
}
