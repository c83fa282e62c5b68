//! Joins an application's *hedges*: requests to a second Region that are sent while the first one still waits.
//!
//! One such request proves nothing, because two threads may use two Regions. An application hedges if most of its calls of
//! one KMS operation to one Region look like that, apart from its fallbacks.

use std::collections::{BTreeMap, BTreeSet};

use super::Attempts;
use crate::experiment::{Experiment, is_write};

/// Fewer overlapping requests than this may be chance.
const HEDGES_MIN: usize = 3;

/// The Region and the KMS operation of a call.
pub(super) type Target<'e> = (&'e str, &'e str);

fn target_of<'e>(call: &Attempts<'e>) -> Target<'e> {
    (call.first.region.as_str(), call.first.operation.as_str())
}

/// Returns the targets of the application's hedges. `operations` are its `calls` with their fallbacks joined.
pub(super) fn targets<'e>(
    experiment: &Experiment,
    calls: &[Attempts<'e>],
    operations: &[Attempts<'e>],
) -> BTreeSet<Target<'e>> {
    let originals = find_originals(experiment, calls, |_| true);
    let identity = |call: &Attempts<'e>| (call.first.start_us, target_of(call));
    let no_fallbacks = BTreeSet::from_iter(operations.iter().map(identity));

    // Each target has the numbers of its possible hedges, and of its other calls.
    let mut counts: BTreeMap<Target<'e>, (usize, usize)> = BTreeMap::new();
    for (index, call) in calls.iter().enumerate() {
        if experiment.is_by_application(call.first) && no_fallbacks.contains(&identity(call)) {
            let (hedges, others) = counts.entry(target_of(call)).or_default();
            if originals.contains_key(&index) {
                *hedges += 1;
            } else {
                *others += 1;
            }
        }
    }
    counts.retain(|_, (hedges, others)| *hedges >= HEDGES_MIN && *hedges > *others);
    counts.into_keys().collect()
}

/// Joins each hedge to one of `targets` with its original, which then ends with the first success.
pub(super) fn join<'e>(
    experiment: &Experiment,
    calls: Vec<Attempts<'e>>,
    targets: &BTreeSet<Target<'e>>,
) -> Vec<Attempts<'e>> {
    let originals = find_originals(experiment, &calls, |target| targets.contains(&target));
    let mut joined: BTreeMap<usize, Attempts<'e>> = BTreeMap::new();
    for (index, call) in calls.into_iter().enumerate() {
        let Some(original) = originals.get(&index).and_then(|original| joined.get_mut(original)) else {
            joined.insert(index, call);
            continue;
        };
        if call.last.outcome.response().is_some() && (call.end_us < original.end_us || !original.is_served()) {
            original.extend(&call);
        }
    }
    joined.into_values().collect()
}

/// Maps the index of each call that may be a hedge to that of its original, which is the equal call that has waited longest.
fn find_originals<'e>(
    experiment: &Experiment,
    calls: &[Attempts<'e>],
    may_be_hedge: impl Fn(Target<'e>) -> bool,
) -> BTreeMap<usize, usize> {
    let mut originals = BTreeMap::new();
    let mut waiting: Vec<usize> = Vec::new();
    for (index, call) in calls.iter().enumerate() {
        if !experiment.is_by_application(call.first) || is_write(&call.first.operation) {
            continue;
        }

        waiting.retain(|earlier| calls[*earlier].end_us > call.first.start_us);
        if may_be_hedge(target_of(call))
            && let Some(position) = waiting.iter().position(|earlier| calls[*earlier].is_repeated_elsewhere_by(call))
        {
            originals.insert(index, waiting.remove(position));
        } else {
            waiting.push(index);
        }
    }
    originals
}
