//! Decides which faults `keyrum lab explore` injects at which calls. The `driver` runs the resulting *cases*, each of
//! which is one fault at one call.
//!
//! For example, the user's program calls Encrypt ten times in a loop. That is one [`DistinctCall`] with ten
//! [`Occurrence`]s. The first gets every fault that applies, such as `throttle`, but not `error-after`, which is for
//! writes. The second gets only `key-disabled`, `burst` and `outage`. The other eight get none. Each occurrence with
//! faults becomes a [`PlannedCall`], which the report shows as a row with a column for each fault.
//!
//! This module chooses the occurrences and their IDs, and `faults` chooses the faults of one occurrence.
//!
//! The first level of an exploration has the calls of two runs without faults (the *baseline*). The second level has
//! the calls that appear only in the run of a first-level case, their *parent*.

mod faults;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use keyrum_server::ApiAction;

use self::faults::{CONNECTIONS_MAX, FaultRules, Occurrence, OneTimeFaults};
use crate::ExploreOptions;
use crate::distinct::{CallMatcher, DistinctCall, distinct_calls};
use crate::fault::Fault;
use crate::identity::{CallIdentity, CallShape, ObservedCall, StableValues, variant_suffix};
use crate::pattern::any_matches;
use crate::properties::properties;

/// The faults of the second call in a loop.
const MIDDLE_OF_LOOP_FAULTS: [Fault; 3] = [Fault::KeyDisabled, Fault::Burst, Fault::Outage];

/// The faults of the second level. `observations` relies on there being no stale read or slow transition here.
const SECOND_LEVEL_FAULTS: [Fault; 7] =
    [Fault::Throttle, Fault::ErrorBefore, Fault::ErrorAfter, Fault::Reset, Fault::Burst, Fault::Outage, Fault::Silence];

/// One fault at one call.
#[derive(Clone)]
pub(crate) struct PlannedCase {
    pub(crate) call: Arc<PlannedCall>,
    pub(crate) fault: Fault,
}

/// A row of the matrix: a call, with the faults that apply to it.
#[derive(Clone)]
pub(crate) struct PlannedCall {
    /// The row's ID, such as `us-east-1/Encrypt/3fa1.2`.
    pub(crate) id: String,
    /// A description that distinguishes the call from other calls of the same operation.
    pub(crate) detail: String,
    /// Recognizes the call's occurrences in later runs.
    pub(crate) matcher: CallMatcher,
    /// The number of similar calls that this one stands for, and that get no faults themselves.
    pub(crate) merged: usize,
    /// The occurrence at which to inject the faults, counted from 1.
    pub(crate) faulted_occurrence: usize,
    /// How often the call occurred in the first run that made it.
    pub(crate) occurrences: usize,
    /// The time from the call's first occurrence in that run to its last.
    pub(crate) loop_duration: Duration,
    /// Whether the call succeeded in that run.
    pub(crate) usually_succeeds: bool,
    /// Whether the call is *self-managed*: the program counts it, or injects its own fault into it. Its cases are
    /// skipped.
    pub(crate) is_self_managed: bool,
    /// The earlier write that the `stale-read` fault hides from this call, as if it had not propagated yet.
    pub(crate) hidden_write: Option<CallIdentity>,
    /// The case without which the program does not make this call.
    pub(crate) parent: Option<PlannedCase>,
    pub(crate) faults: Vec<Fault>,
}

impl PlannedCall {
    pub(crate) fn operation(&self) -> ApiAction {
        self.matcher.identity.operation
    }

    pub(crate) fn region(&self) -> &str {
        &self.matcher.identity.region
    }

    /// Returns the mean time between two occurrences.
    pub(crate) fn interval(&self) -> Duration {
        // There is one gap fewer than occurrences. A single occurrence has a duration of zero, which is divided by 1.
        self.loop_duration / u32::try_from(self.occurrences.max(2) - 1).unwrap_or(u32::MAX)
    }
}

/// Plans the calls of both levels. Call `baseline_calls` once, before any `calls_after`, because earlier rows take IDs
/// and the faults that are given only once.
pub(crate) struct Planner<'r> {
    baselines: [&'r [ObservedCall]; 2],
    options: &'r ExploreOptions,
    /// The parameter values that both baseline runs share. Only these are used to recognize a call across runs.
    stable_values: Arc<StableValues>,
    /// The shapes of the baseline's calls, and of those that `calls_after` has found since. A *shape* is what a call
    /// has in common with its retries: its Region, operation, stable parameters, key and client.
    seen_shapes: BTreeSet<CallShape>,
    /// The IDs that distinct calls have taken.
    ids: BTreeSet<String>,
    /// The IDs of all rows, selected or not, against which `selectors` detects a misspelled `--call` or `--exclude`.
    pub(crate) candidates: BTreeSet<String>,
    one_time_faults: OneTimeFaults<'r>,
}

impl<'r> Planner<'r> {
    pub(crate) fn new(baselines: [&'r [ObservedCall]; 2], options: &'r ExploreOptions) -> Self {
        let stable_values = Arc::new(StableValues::from_baselines(baselines[0], baselines[1]));
        let calls = baselines.into_iter().flatten();
        Self {
            seen_shapes: calls.map(|call| stable_values.shape(call)).collect(),
            baselines,
            options,
            stable_values,
            ids: BTreeSet::new(),
            candidates: BTreeSet::new(),
            one_time_faults: OneTimeFaults::new(baselines[0]),
        }
    }

    /// Returns the shape of each baseline call, with its number of successes in the run that has fewer.
    pub(crate) fn usual_successes(&self) -> BTreeMap<CallShape, usize> {
        let mut successes: BTreeMap<CallShape, [usize; 2]> = BTreeMap::new();
        for (index, run) in self.baselines.iter().enumerate() {
            for call in *run {
                let counts = successes.entry(self.stable_values.shape(call)).or_default();
                counts[index] += usize::from(call.exchange.succeeded);
            }
        }
        let fewer = |(shape, [first, second]): (_, [usize; 2])| (shape, first.min(second));
        successes.into_iter().map(fewer).collect()
    }

    /// Plans the first level: returns the rows of the baseline's calls that the options select.
    pub(crate) fn baseline_calls(&mut self) -> Vec<Arc<PlannedCall>> {
        assert!(self.ids.is_empty(), "the first level is planned once, and before the second");

        let mut planned = Vec::new();
        for call in distinct_calls(self.baselines, &self.stable_values, self.options.repeats) {
            self.ids.insert(call.id.clone());
            let mut rows = self.plan_occurrences(&call);
            // The first row stands for the occurrences without a row, and for the `omitted_variants`: calls that differ
            // only in a detail such as the key, and were too many to explore.
            let merged = call.positions.len() + call.omitted_variants - rows.len();
            if let Some(first) = rows.first_mut() {
                first.merged = merged;
            }
            planned.extend(rows.into_iter().map(Arc::new));
        }
        planned
    }

    /// Returns a row for each occurrence of a call that gets faults of its own.
    fn plan_occurrences(&mut self, call: &DistinctCall<'_>) -> Vec<PlannedCall> {
        // Put the self-managed occurrences last, because their cases are skipped. Put the application's before the
        // test's own set-up, which gets fewer faults and must not stand for them.
        let mut occurrences = Vec::from_iter(Occurrence::all_of(call));
        occurrences.sort_by_key(|occurrence| (occurrence.call().exchange.is_self_managed, occurrence.is_test_setup()));
        let first_test = occurrences[0].call().exchange.test_start;

        // A failure in the middle of a loop can do different harm than one at its start. Explore that for cryptographic
        // calls, and for all calls if the user has a `--check` program that looks for harm.
        let explores_middle =
            self.options.check.is_some() || properties(call.matcher.identity.operation).is_cryptographic();

        // Choose each occurrence's ID suffix and faults.
        let mut rows = Vec::new();
        let mut connections = BTreeSet::new();
        for (repetition, occurrence) in (1..).zip(occurrences) {
            // Another connection within the first occurrence's test is another client. The first occurrence's own
            // connection takes one of the places.
            let exchange = &occurrence.call().exchange;
            let clients_before = connections.len();
            if exchange.test_start == first_test && connections.len() < CONNECTIONS_MAX {
                connections.insert(occurrence.connection());
            }
            let is_new_client = connections.len() > clients_before;

            // The first occurrence always gets a row. From a later self-managed one on, all the rest are self-managed.
            let (suffix, allowed): (_, &[Fault]) = match repetition {
                1 => (String::new(), &Fault::ALL),
                _ if exchange.is_self_managed => break,
                _ if repetition <= self.options.repeats => (format!(".{repetition}"), &Fault::ALL),
                _ if is_new_client => (format!("-client{}", connections.len()), &Fault::ALL),
                2 if explores_middle => (".2".to_owned(), &MIDDLE_OF_LOOP_FAULTS),
                _ => continue,
            };
            rows.extend(self.plan_row(call, occurrence, &suffix, allowed));
        }
        rows
    }

    /// Plans the second level: returns the rows of the selected calls that are new in a run of the case `parent`, such
    /// as a fallback to another Region. A call that failed did not help the program to recover, and is left out.
    pub(crate) fn calls_after(&mut self, parent: &PlannedCase, run: &[ObservedCall]) -> Vec<Arc<PlannedCall>> {
        let mut planned = Vec::new();
        let succeeded = run.iter().enumerate().filter(|(_, call)| call.exchange.succeeded);
        for (position, call) in succeeded {
            // Skip a call that the baseline, an earlier parent or this run has already made.
            if !self.seen_shapes.insert(self.stable_values.shape(call)) {
                continue;
            }

            // Give the call an ID. The plain ID comes from its *identity*: its Region, operation and stable parameters.
            // If that is taken, append a short hash of its *variant*, the finer details such as its key.
            let identity = self.stable_values.identify(call);
            let variant = self.stable_values.variant(call);
            let mut id = identity.id();
            if !self.ids.insert(id.clone()) {
                id = format!("{id}-{}", variant_suffix(&variant));
            }

            // Plan only this first occurrence, which needs no further suffix.
            let call = DistinctCall {
                id,
                detail: format!("under {} {}", parent.call.id, parent.fault),
                matcher: CallMatcher { identity, variant: Some(variant), stable_values: self.stable_values.clone() },
                run,
                positions: vec![position],
                omitted_variants: 0,
            };
            let occurrence = Occurrence { run, position, number: 1 };
            if let Some(row) = self.plan_row(&call, occurrence, "", &SECOND_LEVEL_FAULTS) {
                planned.push(Arc::new(PlannedCall { parent: Some(parent.clone()), ..row }));
            }
        }
        planned
    }

    /// Returns the row of an occurrence of `call`, with `suffix` after its ID and at most the faults in `allowed`.
    /// Returns `None` if the options leave it without a case.
    fn plan_row(
        &mut self,
        call: &DistinctCall<'_>,
        occurrence: Occurrence<'_>,
        suffix: &str,
        allowed: &[Fault],
    ) -> Option<PlannedCall> {
        // Apply `--call` and `--exclude`.
        let options = self.options;
        let id = format!("{}{suffix}", call.id);
        self.candidates.insert(id.clone());
        let is_selected = options.calls.is_empty() || any_matches(&options.calls, &id);
        if !is_selected || any_matches(&options.exclude, &id) {
            return None;
        }

        let rules = FaultRules { options, stable_values: &self.stable_values, id: &id, occurrence };
        let hidden_write = rules.hidden_write().map(|write| self.stable_values.identify(write));
        let mut faults = Vec::new();
        for &fault in allowed {
            if !options.selects(fault) || !rules.applies(fault) {
                continue;
            }
            if self.one_time_faults.try_reserve(fault, occurrence) {
                faults.push(fault);
            }
        }
        if faults.is_empty() {
            return None;
        }

        let exchange = &occurrence.call().exchange;
        let time_of = |index: usize| call.run[call.positions[index]].exchange.at;
        Some(PlannedCall {
            id,
            detail: call.detail.clone(),
            matcher: call.matcher.clone(),
            merged: 0,
            faulted_occurrence: occurrence.number,
            occurrences: call.positions.len(),
            loop_duration: time_of(call.positions.len() - 1).saturating_sub(time_of(0)),
            usually_succeeds: exchange.succeeded,
            is_self_managed: exchange.is_self_managed,
            hidden_write,
            parent: None,
            faults,
        })
    }
}
