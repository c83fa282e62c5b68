//! Injects API faults at the endpoint of a test cluster, so that users can test how an application handles errors,
//! delays and missing responses.
//!
//! The faults belong to the endpoint, not to a node. A fault for "the next three requests" therefore affects exactly
//! three, whichever nodes would serve them, and failover cannot bypass a withheld response. Only a node can resolve a
//! request's key and caller, so the endpoint queries a node whenever an active fault needs those names.
//!
//! Faults are not persisted. A restarted endpoint has none.

mod definition;
mod forwarded;
mod intercept;
mod key_and_caller;
mod messages;
mod operations;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arc_swap::ArcSwap;
use keyrum_runtime::{lock, spawn};
use keyrum_server::ApiError;
use keyrum_server::http::{Breakage, cancellable};
use keyrum_types::Region;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use crate::call_log::CallLog;
pub use definition::{
    ActiveApiFault, ApiFault, ApiFaultEffect, ApiFaultInjection, InvalidApiFault, operation_named,
    operations_selected_by,
};
pub(crate) use key_and_caller::KeyAndCallerNames;
pub use key_and_caller::can_name_key;
pub use operations::ApiOperation;

/// The response header that marks an injected response. Its value is the fault's number.
pub const FAULT_HEADER: &str = "x-keyrum-fault";

/// The error that is logged for a request whose response a fault withholds. No client receives it.
pub const NO_RESPONSE: &str = "NoResponse";

/// The error that is logged for a request whose connection a fault resets.
const CONNECTION_RESET: &str = "ConnectionReset";

/// The active API faults of a test cluster's endpoint, and the log of the calls that the endpoint has received.
#[derive(Default)]
pub struct ApiFaults {
    entries: ArcSwap<Vec<Arc<FaultEntry>>>,
    /// The faults that have ended since [`Self::take_counts`], by number.
    ended: Mutex<BTreeMap<u64, ApiFaultCount>>,
    /// The greatest fault number that has been reserved.
    reserved: AtomicU64,
    /// Whether the endpoint forwards other services.
    has_upstream: AtomicBool,
    /// The log of the KMS calls that the endpoint has received.
    pub log: CallLog,
}

/// An active fault and its counters.
struct FaultEntry {
    number: u64,
    fault: ApiFault,
    operations: Vec<&'static str>,
    since: Instant,
    until: Option<Instant>,
    /// The number of the first call that arrived under the fault.
    first_call: u64,
    /// How many more requests the fault may affect. `None` means no limit.
    remaining: Option<AtomicU64>,
    /// The number of requests that have arrived, for any service and Region.
    requests: AtomicU64,
    /// The number of requests that matched the fault.
    matched: AtomicU64,
    /// The number of matching requests that the fault was applied to.
    affected: AtomicU64,
    cleared: watch::Sender<bool>,
}

/// How many requests an API fault has affected, and which calls arrived while it was active.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ApiFaultCount {
    /// The number that identifies the fault.
    pub number: u64,
    /// Whether the fault is still active. Otherwise the counts are final.
    pub is_active: bool,
    /// The number of requests that arrived while the fault was active, for any service and Region.
    pub requests: u64,
    /// The number of requests that matched the fault's filters.
    pub matched: u64,
    /// The number of matching requests that the fault affected.
    pub affected: u64,
    /// The numbers of the logged calls that arrived while the fault was active.
    pub calls: Range<u64>,
}

/// The result of [`ApiFaults::take_counts`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct EndpointCounts {
    /// The active faults, and those that have ended since the last such result.
    pub faults: Vec<ApiFaultCount>,
    /// The Regions that have received a request for KMS or STS since the last reset.
    pub called_regions: BTreeSet<Region>,
}

/// The error or connection failure that a fault injects in place of the real response.
pub struct InjectedError {
    /// The fault's number.
    pub number: u64,
    /// The error that the client receives.
    pub error: ApiError,
    /// If set, the connection breaks in this way, and the client does not receive `error`.
    pub breakage: Option<Breakage>,
}

impl ApiFaults {
    /// Injects a fault and returns its number. That is the requested number, unless an active fault has the same or a
    /// greater one.
    pub fn inject(self: &Arc<Self>, injection: ApiFaultInjection) -> Result<u64, InvalidApiFault> {
        let operations = injection.check()?;

        let now = Instant::now();
        let greatest_active = self.entries.load().iter().map(|entry| entry.number).max();
        let number = injection.number.max(greatest_active.map_or(1, |number| number + 1));
        let fault = injection.fault;
        let entry = Arc::new(FaultEntry {
            number,
            fault,
            operations,
            since: now,
            until: injection.for_ms.map(|ms| now + Duration::from_millis(ms)),
            first_call: self.log.next_number(),
            remaining: injection.times.map(AtomicU64::new),
            requests: AtomicU64::new(0),
            matched: AtomicU64::new(0),
            affected: AtomicU64::new(0),
            cleared: watch::Sender::new(false),
        });

        self.entries.rcu(|entries| {
            let mut entries = Vec::clone(entries);
            entries.push(entry.clone());
            entries
        });

        // Clear a timed fault when it expires.
        if let Some(until) = entry.until {
            let faults = Arc::downgrade(self);
            spawn(async move {
                sleep_until(until).await;
                if let Some(faults) = faults.upgrade() {
                    faults.clear_where(|other| Arc::ptr_eq(other, &entry));
                }
            });
        }
        Ok(number)
    }

    /// Reserves the fault numbers up to `number`, so that the control plane does not reuse them. Returns the greatest
    /// reserved number.
    pub fn reserve(&self, number: u64) -> u64 {
        self.reserved.fetch_max(number, Ordering::Relaxed).max(number)
    }

    /// Clears one fault, or all faults, and returns their final counters. Requests that wait for a cleared fault
    /// resume.
    pub fn clear(&self, number: Option<u64>) -> Vec<ActiveApiFault> {
        self.clear_where(|entry| number.is_none_or(|number| entry.number == number))
    }

    fn clear_where(&self, should_clear: impl Fn(&Arc<FaultEntry>) -> bool) -> Vec<ActiveApiFault> {
        // With this lock, `take_counts` finds each fault either active or ended.
        let mut ended = lock(&self.ended);
        let before = self.entries.rcu(|entries| {
            let left = entries.iter().filter(|entry| !should_clear(entry));
            left.cloned().collect::<Vec<_>>()
        });
        let cleared = before.iter().filter(|entry| should_clear(entry));
        let statuses = cleared.map(|entry| {
            ended.insert(entry.number, self.count_of(entry, false));
            entry.cleared.send_replace(true);
            self.status_of(entry)
        });
        statuses.collect()
    }

    /// Returns the active faults, ordered by number.
    pub fn active(&self) -> Vec<ActiveApiFault> {
        self.entries.load().iter().map(|entry| self.status_of(entry)).collect()
    }

    /// Returns the counts of the active faults, and of those that have ended since the last call.
    pub fn take_counts(&self) -> EndpointCounts {
        let mut ended = lock(&self.ended);
        let mut faults = Vec::from_iter(std::mem::take(&mut *ended).into_values());
        faults.extend(self.entries.load().iter().map(|entry| self.count_of(entry, true)));
        EndpointCounts { faults, called_regions: self.log.called_regions() }
    }

    fn count_of(&self, entry: &FaultEntry, is_active: bool) -> ApiFaultCount {
        ApiFaultCount {
            number: entry.number,
            is_active,
            requests: entry.requests.load(Ordering::Relaxed),
            matched: entry.matched.load(Ordering::Relaxed),
            affected: entry.affected.load(Ordering::Relaxed),
            calls: entry.first_call..self.log.next_number(),
        }
    }

    fn status_of(&self, entry: &FaultEntry) -> ActiveApiFault {
        let now = Instant::now();
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        ActiveApiFault {
            number: entry.number,
            fault: entry.fault.clone(),
            since_ms: millis(now - entry.since),
            left_ms: entry.until.map(|until| millis(until - now)),
            times_left: entry.remaining.as_ref().map(count),
            met: count(&entry.matched),
            answered: count(&entry.affected),
            has_upstream: self.has_upstream.load(Ordering::Relaxed),
        }
    }

    /// Notes for each active fault that a request for an AWS service has arrived, whatever becomes of it.
    pub(crate) fn count_request(&self) {
        for entry in self.entries.load().iter() {
            entry.requests.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns whether any fault is active.
    pub fn has_active(&self) -> bool {
        !self.entries.load().is_empty()
    }

    /// Returns whether a fault for this operation and Region needs the names of the request's key and caller.
    fn needs_names(&self, operation: &str, region: &Region) -> bool {
        let entries = self.entries.load();
        let mut covering = entries.iter().filter(|e| e.covers(operation, region));
        covering.any(|entry| entry.fault.needs_names())
    }

    /// Applies the matching faults to a request, either before or after it is `executed`. This waits for any injected
    /// delay or silence (a response that is withheld until the fault is cleared), and returns the error to inject, if
    /// any.
    ///
    /// `on_silence` receives the number of a fault that withholds the response. It runs before the wait, because
    /// the client may disconnect during it.
    pub(crate) async fn apply<F: Future<Output = ()>>(
        &self,
        operation: &str,
        region: &Region,
        names: &KeyAndCallerNames,
        executed: bool,
        on_silence: impl Fn(u64) -> F,
    ) -> Option<InjectedError> {
        let entries = self.entries.load_full();
        for entry in entries.iter() {
            let is_match = entry.fault.acts_after_execution() == executed
                && entry.covers(operation, region)
                && entry.fault.matches_names(names);
            if !is_match || !entry.try_affect() {
                continue;
            }

            match &entry.fault.answer {
                effect @ (ApiFaultEffect::Error(_) | ApiFaultEffect::Reset | ApiFaultEffect::Truncate) => {
                    return effect.injected_error_with_names(entry.number, operation, executed, names);
                }
                ApiFaultEffect::Silence => {
                    on_silence(entry.number).await;
                    cancellable(entry.cleared()).await;
                    // The client may have given up by now, so the request must not take effect late.
                    if !executed {
                        let unavailable = ApiFaultEffect::Error("ServiceUnavailable".to_owned());
                        return unavailable.injected_error(entry.number, operation, executed);
                    }
                }
                ApiFaultEffect::SlowMs(by_ms) => {
                    let _ = cancellable(timeout(Duration::from_millis(*by_ms), entry.cleared())).await;
                }
            }
        }
        None
    }

    /// Applies the matching faults to a request that does not pass through an endpoint, such as one from a client of
    /// the fault-injection lab. Returns the error to inject, if any.
    /// `names` is a node's response to the request with the header `RESOLVE_NAMES_HEADER`, or null.
    pub async fn apply_without_endpoint(
        &self,
        operation: &str,
        region: &Region,
        names: &serde_json::Value,
        executed: bool,
    ) -> Option<InjectedError> {
        let names = serde_json::from_value(names.clone()).unwrap_or_default();
        self.apply(operation, region, &names, executed, |_| ready(())).await
    }

    /// Returns whether an active fault selects requests by their key or caller.
    pub fn filters_by_name(&self) -> bool {
        self.entries.load().iter().any(|entry| entry.fault.key.is_some() || entry.fault.caller.is_some())
    }
}

impl FaultEntry {
    /// Returns whether the fault covers this operation and Region.
    fn covers(&self, operation: &str, region: &Region) -> bool {
        let fault_region = self.fault.region.as_ref();
        fault_region.is_none_or(|fault_region| fault_region == region) && self.operations.contains(&operation)
    }

    /// Counts a matching request, and returns whether the fault affects it.
    fn try_affect(&self) -> bool {
        let sequence = self.matched.fetch_add(1, Ordering::Relaxed);
        if !self.fault.is_sampled(sequence) {
            return false;
        }
        let try_decrement = |left: &AtomicU64| {
            let decrement = |left: u64| left.checked_sub(1);
            left.try_update(Ordering::Relaxed, Ordering::Relaxed, decrement).is_ok()
        };
        let is_affected = self.remaining.as_ref().is_none_or(try_decrement);
        self.affected.fetch_add(u64::from(is_affected), Ordering::Relaxed);
        is_affected
    }

    /// Waits until the fault is cleared.
    async fn cleared(&self) {
        // This cannot fail, because the entry owns the sender.
        let _ = self.cleared.subscribe().wait_for(|cleared| *cleared).await;
    }
}

impl ApiFault {
    /// Returns whether the seed selects the matching request with this sequence number.
    fn is_sampled(&self, sequence: u64) -> bool {
        if self.share >= 1.0 {
            return true;
        }
        // The first four bytes of the hash are a uniform `u32`, which is below the threshold for the fraction `share`
        // of requests.
        let input = [self.seed.to_be_bytes(), sequence.to_be_bytes()].concat();
        let hash = digest(&SHA256, &input);
        let (first, _) = hash.as_ref().split_at(4);
        let sample = first.iter().fold(0, |sum, byte| sum << 8 | u32::from(*byte));
        f64::from(sample) < self.share * (f64::from(u32::MAX) + 1.0)
    }
}
