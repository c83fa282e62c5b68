//! The `one-primary` checker: a multi-Region key never has two primaries at the same time.
//!
//! The checker uses one of three methods, depending on what the run could observe:
//!
//! - A simulation observes all Regions at the same instant, so any two simultaneous primaries are a violation.
//! - Real processes are polled one after the other, so the previous primary may appear to step down after the new one
//!   took over. If the Regions' logs were read, they decide: one Region must have learned through messages that the
//!   other stepped down before it took over. The `consistent_cut` module computes this.
//! - For real processes without logs, two primaries are a violation only if both remain after the cluster has recovered
//!   and the clients have stopped. Two primaries that appear only briefly make the verdict unknown.
//!
//! The check of the logs needs each Region's complete log, so its verdict is unknown if no node still has the beginning
//! of a log.

use std::collections::{BTreeMap, BTreeSet};

use crate::experiment::Experiment;
use crate::formatting::count;
use crate::{History, ResultBuilder, consistent_cut};

/// Checks `one-primary`.
pub(crate) fn check(experiment: &History<'_>) -> ResultBuilder {
    let mut builder = ResultBuilder::new("one-primary");
    if !experiment.logs.is_empty() {
        check_logs(&mut builder, experiment);
        return builder;
    }

    // Replay the observations, and track the Regions in which each key is the primary.
    let mut primaries: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    let mut transient_conflicts = BTreeSet::new();
    let mut reported = BTreeSet::new();
    let observations = &experiment.members;
    builder.checked(observations.len());
    for (nth, observation) in observations.iter().enumerate() {
        let regions = primaries.entry(&observation.key).or_default();
        if observation.primary && observation.state.is_some() {
            regions.insert(&observation.region)
        } else {
            regions.remove(observation.region.as_str())
        };

        // Observations with the same time form one snapshot, so check only after the last of them.
        let same_time = observations.get(nth + 1).is_some_and(|next| next.at_us == observation.at_us);
        if same_time {
            continue;
        }
        for (key, regions) in primaries.iter().filter(|(_, regions)| regions.len() > 1) {
            if !experiment.simulated {
                transient_conflicts.insert(*key);
            } else if reported.insert((*key, regions.clone())) {
                let at = observation.at_us;
                builder.report_violation(
                    format_args!("multi-Region key {key} has primaries in {} at {at} \u{b5}s", join_regions(regions)),
                    Vec::new(),
                );
            }
        }
    }

    // On real processes, only two primaries that remain at the end are a violation.
    if !experiment.simulated {
        if experiment.healed_at_us.is_some() {
            for (key, regions) in primaries.iter().filter(|(_, regions)| regions.len() > 1) {
                transient_conflicts.remove(*key);
                let message = format_args!(
                    "multi-Region key {key} has primaries in {} after the cluster recovered",
                    join_regions(regions)
                );
                builder.report_violation(message, Vec::new());
            }
        }
        if !transient_conflicts.is_empty() {
            let keys: Vec<_> = transient_conflicts.into_iter().collect();
            builder.unknown(format!(
                "{} briefly appeared to have two primaries, possibly because the Regions are \
                 polled one after the other",
                keys.join(", ")
            ));
        }
    }

    builder.add_remark(format!(
        "{} of {}",
        count(observations.len(), "state change", "state changes"),
        count(primaries.len(), "multi-Region key", "multi-Region keys")
    ));
    builder
}

/// Checks `one-primary` on the Regions' logs.
fn check_logs(builder: &mut ResultBuilder, experiment: &Experiment) {
    let periods = match consistent_cut::primary_periods(&experiment.logs) {
        Ok(periods) => periods,
        Err(reason) => return builder.unknown(reason),
    };
    let mut families: BTreeMap<&str, Vec<&consistent_cut::PrimaryPeriod>> = BTreeMap::new();
    for period in &periods {
        families.entry(period.key).or_default().push(period);
    }

    for (key, periods) in &families {
        for (nth, one) in periods.iter().enumerate() {
            for other in &periods[..nth] {
                if one.may_overlap(other) {
                    let message = format_args!(
                        "multi-Region key {key} has primaries in {other} and in {one}, and \
                         neither Region had been notified that the other had stopped being the \
                         primary"
                    );
                    builder.report_violation(message, Vec::new());
                }
            }
        }
    }

    builder.checked(periods.len());
    builder.add_remark(format!(
        "{} of {}, according to the logs of {}",
        count(periods.len(), "primary", "primaries"),
        count(families.len(), "multi-Region key", "multi-Region keys"),
        count(experiment.logs.len(), "Region", "Regions")
    ));
}

fn join_regions(regions: &BTreeSet<&str>) -> String {
    regions.iter().copied().collect::<Vec<_>>().join(" and ")
}
