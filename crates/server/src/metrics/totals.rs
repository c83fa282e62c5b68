//! All calls of a listener together, to see how they change.

use prometheus::proto::MetricFamily;

use super::calls::{Calls, DONE, TIMES};

/// What nobody but the cluster is to blame for.
const FAILURES: [&str; 5] = [
    "DependencyTimeoutException",
    "InternalFailure",
    "KMSInternalException",
    "KeyUnavailableException",
    "ServiceUnavailable",
];

/// The calls since the listener's start.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Totals {
    /// Requests that succeeded.
    pub done: u64,
    /// Requests that were rejected.
    pub refused: u64,
    /// Requests that failed because of the cluster.
    pub failed: u64,
    /// By the time they took: up to each of [`TIMES`], and above the last.
    times: [u64; TIMES.len() + 1],
}

impl Totals {
    /// Reads the counters of a listener.
    pub fn of(calls: &Calls) -> Self {
        let mut totals = Self::default();
        for family in calls.gather() {
            totals.add(&family);
        }
        totals
    }

    fn add(&mut self, family: &MetricFamily) {
        for metric in family.get_metric() {
            let labels = metric.get_label().iter();
            let mut results = labels
                .filter(|label| label.name() == "result")
                .map(|label| label.value());
            if let Some(result) = results.next() {
                let counted = metric.get_counter().get_value() as u64;
                match result {
                    DONE => self.done += counted,
                    name if FAILURES.contains(&name) => self.failed += counted,
                    _ => self.refused += counted,
                }
                continue;
            }
            let histogram = metric.get_histogram();
            let mut below = 0;
            for (own, bucket) in self.times.iter_mut().zip(histogram.get_bucket()) {
                *own += bucket.cumulative_count() - below;
                below = bucket.cumulative_count();
            }
            self.times[TIMES.len()] += histogram.get_sample_count() - below;
        }
    }

    /// What came after `former`.
    pub fn since(&self, former: &Self) -> Self {
        let times = std::array::from_fn(|nth| self.times[nth].saturating_sub(former.times[nth]));
        Self {
            done: self.done.saturating_sub(former.done),
            refused: self.refused.saturating_sub(former.refused),
            failed: self.failed.saturating_sub(former.failed),
            times,
        }
    }

    /// How many milliseconds this part of the calls took at most, about: between two of [`TIMES`] they are taken to
    /// lie evenly. `None` without calls.
    pub fn milliseconds(&self, part: f64) -> Option<f64> {
        let all: u64 = self.times.iter().sum();
        let mut missing = all as f64 * part;
        let last = TIMES[TIMES.len() - 1];
        let (mut from, to) = (0.0, TIMES.into_iter().chain([last]));
        for (to, count) in to.zip(self.times) {
            let count = count as f64;
            if count > 0.0 && missing <= count {
                return Some((from + (to - from) * missing / count) * 1000.0);
            }
            missing -= count;
            from = to;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::Call;
    use crate::model::Model;

    /// Catches calls that are taken for another result, and times that no call took.
    #[test]
    fn calls_are_told_by_result_and_time() {
        let calls = Calls::new();
        let end = |error| {
            let mut call = Call::kms(&Model::get().operations()[0]);
            call.is_for(&"us-east-1".parse().unwrap());
            calls.end(&call, error);
        };
        end(None);
        let former = Totals::of(&calls);
        for error in [
            None,
            None,
            Some("NotFoundException"),
            Some("KMSInternalException"),
        ] {
            end(error);
        }
        let since = Totals::of(&calls).since(&former);
        assert_eq!((since.done, since.refused, since.failed), (2, 1, 1));
        assert_eq!(since.times.iter().sum::<u64>(), 4);
        // They ended at once.
        assert!(since.milliseconds(0.99).unwrap() < 100.0, "{since:?}");
        assert_eq!(Totals::default().milliseconds(0.5), None);
        let mut slow = Totals::default();
        slow.times[TIMES.len()] = 1;
        assert_eq!(slow.milliseconds(0.5), Some(5000.0));
    }
}
