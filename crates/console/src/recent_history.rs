//! The last ten minutes of a cluster, for pages that are opened later: who led, what stood still, which faults were
//! in force, and how many calls there were.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use keyrum_runtime::{World, lock};
use keyrum_server::{Calls, Totals};
use keyrum_types::{Clock, UnixMillis};
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::backend::Backend;
use crate::sample::ClusterSample;

/// How far back it reaches.
const KEPT_MS: u64 = 10 * 60_000;

/// Between two looks; half of it while somebody watches.
const EVERY: Duration = Duration::from_secs(1);
const FAULTS_EVERY: Duration = Duration::from_secs(4);

/// For so long after a question somebody watches.
const WATCHED_MS: u64 = 5000;

/// What is known.
#[derive(Default)]
pub(super) struct RecentHistory {
    timeline: Mutex<Timeline>,
    /// Ends the samplers' pauses.
    wake: watch::Sender<()>,
}

#[derive(Default)]
struct Timeline {
    /// When it was asked for last.
    asked: UnixMillis,
    /// The Regions as they were at the last look.
    latest: Option<ClusterSample>,
    /// The cluster whenever it was another than before.
    cluster: VecDeque<(UnixMillis, Value)>,
    /// The faults whenever they were others than before.
    faults: VecDeque<(UnixMillis, Value)>,
    /// The calls of each second that had some.
    calls: VecDeque<(UnixMillis, Totals)>,
}

impl RecentHistory {
    /// Takes the next samples at once, so that the page shows the effect of its action.
    pub(super) fn sample_now(&self) {
        self.wake.send_replace(());
    }

    /// What came after `since`; of the cluster and its faults also how they were then.
    pub(super) fn tell(&self, since: u64, clock: &dyn Clock) -> Value {
        let mut kept = lock(&self.timeline);
        // Nothing is noted meanwhile, so nothing falls between two answers.
        let now = clock.now();
        kept.asked = now;
        let changes = |changes: &VecDeque<(UnixMillis, Value)>| {
            let old = changes.partition_point(|(at, _)| at.0 <= since);
            let changes = changes.iter().skip(old.saturating_sub(1));
            let changes = changes.map(|(at, was)| json!({ "at_ms": at.0, "was": was }));
            changes.collect::<Vec<_>>()
        };
        let calls = kept.calls.iter().filter(|(at, _)| at.0 > since);
        let calls = calls.map(|(at, calls)| {
            json!({
                "at_ms": at.0,
                "done": calls.done,
                "refused": calls.refused,
                "failed": calls.failed,
                "half_ms": calls.milliseconds(0.5),
                "most_ms": calls.milliseconds(0.99),
            })
        });
        json!({
            "now_ms": now.0,
            "regions": kept.latest.as_ref().map(ClusterSample::in_full),
            "cluster": changes(&kept.cluster),
            "faults": changes(&kept.faults),
            "calls": calls.collect::<Vec<_>>(),
        })
    }
}

/// What is looked at.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PolledView {
    Cluster,
    /// Nodes that stand still are waited for.
    Faults,
}

/// Looks at the cluster again and again, for as long as somebody has its minutes.
pub(super) async fn watch(
    world: World,
    looked: PolledView,
    cluster: Weak<Backend>,
    minutes: Weak<RecentHistory>,
) {
    let every = match looked {
        PolledView::Cluster => EVERY,
        PolledView::Faults => FAULTS_EVERY,
    };
    let Some(mut wake) = minutes.upgrade().map(|minutes| minutes.wake.subscribe()) else {
        return;
    };
    loop {
        let Some(cluster) = cluster.upgrade() else {
            return;
        };
        let (sample, faults) = match looked {
            PolledView::Cluster => (cluster.sample().await.ok(), None),
            PolledView::Faults => (None, show(&cluster, "faults").await),
        };
        drop(cluster);
        let Some(minutes) = minutes.upgrade() else {
            return;
        };
        let is_watched = {
            let mut kept = lock(&minutes.timeline);
            let now = world.clock.now();
            if let Some(sample) = sample {
                note(&mut kept.cluster, now, sample.roles());
                kept.latest = Some(sample);
            }
            if let Some(mut faults) = faults {
                note(&mut kept.faults, now, faults["faults"].take());
            }
            now.0.saturating_sub(kept.asked.0) < WATCHED_MS
        };
        drop(minutes);
        let pause = if is_watched { every / 2 } else { every };
        tokio::select! {
            () = world.sleep_aligned(pause) => {}
            _ = wake.changed() => {}
        }
    }
}

/// Counts a listener's calls again and again, for as long as it is there.
pub(super) async fn watch_calls(world: World, calls: Weak<Calls>, minutes: Weak<RecentHistory>) {
    let mut former = None;
    loop {
        world.sleep_aligned(EVERY).await;
        let (Some(calls), Some(minutes)) = (calls.upgrade(), minutes.upgrade()) else {
            return;
        };
        let totals = Totals::of(&calls);
        let since = totals.since(former.as_ref().unwrap_or(&totals));
        let mut kept = lock(&minutes.timeline);
        let now = world.clock.now();
        if since != Totals::default() {
            kept.calls.push_back((now, since));
        }
        let begin = now.0.saturating_sub(KEPT_MS);
        while kept.calls.front().is_some_and(|(at, _)| at.0 < begin) {
            kept.calls.pop_front();
        }
        former = Some(totals);
    }
}

async fn show(cluster: &Arc<Backend>, what: &str) -> Option<Value> {
    let answer = cluster.show(what, BTreeMap::new()).await;
    let told = (answer.status == 200).then(|| serde_json::from_str(&answer.json));
    told.and_then(Result::ok)
}

/// Keeps what is another than before, and the last one from before the time that is kept.
fn note(changes: &mut VecDeque<(UnixMillis, Value)>, now: UnixMillis, is: Value) {
    if changes.back().is_none_or(|(_, was)| *was != is) {
        changes.push_back((now, is));
    }
    let begin = now.0.saturating_sub(KEPT_MS);
    while changes.get(1).is_some_and(|(at, _)| at.0 < begin) {
        changes.pop_front();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a past that grows without end, or that forgets how it was when the time that is kept began.
    #[test]
    fn what_was_before_the_time_that_is_kept_goes() {
        let mut changes = VecDeque::new();
        for minute in 0..30 {
            note(&mut changes, UnixMillis(minute * 60_000), json!(minute / 5));
        }
        let kept: Vec<_> = changes.iter().map(|(_, was)| was.clone()).collect();
        assert_eq!(kept, [json!(3), json!(4), json!(5)]);
        let minutes = RecentHistory::default();
        lock(&minutes.timeline).cluster = changes;
        let told = minutes.tell(26 * 60_000, &*World::real().clock);
        assert_eq!(told["cluster"].as_array().unwrap().len(), 1);
    }
}
