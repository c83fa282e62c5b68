//! Measures the impact of each fault on the clients of each Region, which a mean over the whole run would hide.
//!
//! A call is *served* if KMS executed or rejected it.

use keyrum_terminal::output::columns;
use serde::{Deserialize, Serialize};

use super::{
    FAILOVER_GRACE_US, Period, availability, elections, failovers, format_rounded, has_primary, measured_calls,
    outages, periods_violating,
};
use crate::experiment::Experiment;

/// A fault shorter than this, such as a restart, has its effects after its end, so a longer period is measured.
const BRIEF_FAULT_US: u64 = 100_000;

/// The maximum number of rows in the terminal's table.
const ROWS_MAX: usize = 15;

/// The effect of one fault in one Region. An outage that overlaps several faults counts for each of them.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FaultImpact {
    /// The fault's description.
    pub fault: String,
    /// When the fault was injected, in milliseconds since the start of the run.
    pub at_ms: u64,
    /// The Region whose clients were measured.
    pub region: String,
    /// The number of calls that overlapped the fault.
    pub calls: usize,
    /// The number of those calls that KMS neither executed nor rejected.
    pub failed: usize,
    /// The availability of those calls.
    pub available_percent: Option<f64>,
    /// The longest time without a served write, if any write was sent.
    pub write_outage_ms: Option<f64>,
    /// The longest time without a served read, if any read was sent.
    pub read_outage_ms: Option<f64>,
    /// The time until the Region had a new leader.
    pub failover_ms: Option<f64>,
    /// The longest time for which a multi-Region key had no primary.
    pub no_primary_ms: Option<f64>,
}

impl FaultImpact {
    /// The headers of [`Self::cells`].
    pub const COLUMNS: [&str; 10] = [
        "fault",
        "at",
        "Region",
        "calls",
        "failed",
        "availability",
        "write outage",
        "read outage",
        "failover",
        "no primary",
    ];

    /// Returns the impact as a table row.
    pub fn cells(&self) -> [String; 10] {
        let with_unit = |value: Option<f64>, unit| {
            value.map_or("-".to_owned(), |value| format!("{} {unit}", format_rounded(value)))
        };
        [
            self.fault.clone(),
            with_unit(Some(self.at_ms as f64 / 1e3), "s"),
            self.region.clone(),
            self.calls.to_string(),
            self.failed.to_string(),
            with_unit(self.available_percent, "%"),
            with_unit(self.write_outage_ms, "ms"),
            with_unit(self.read_outage_ms, "ms"),
            with_unit(self.failover_ms, "ms"),
            with_unit(self.no_primary_ms, "ms"),
        ]
    }

    /// Returns the longest outage or period without a primary, in milliseconds.
    fn severity(&self) -> f64 {
        [self.write_outage_ms, self.read_outage_ms, self.no_primary_ms].into_iter().flatten().fold(0.0, f64::max)
    }
}

/// Returns the impact of each fault in its own Region, and in every other Region that clients called meanwhile.
pub fn impacts(experiment: &Experiment) -> Vec<FaultImpact> {
    let calls = measured_calls(experiment);
    let no_primary_periods = periods_violating(experiment, has_primary);
    let failovers = failovers(experiment, &elections(experiment));

    let mut regions: Vec<&str> = calls.iter().map(|call| call.region).collect();
    regions.extend(experiment.faults.iter().filter_map(|fault| fault.region.as_deref()));
    regions.sort_unstable();
    regions.dedup();
    // The write outages and the read outages of each Region, over the whole run.
    let outages: Vec<_> =
        regions.iter().map(|region| [true, false].map(|is_write| outages(&calls, region, is_write))).collect();

    let mut impacts = Vec::new();
    for (fault_index, fault) in experiment.faults.iter().enumerate().filter(|(_, fault)| fault.skipped.is_none()) {
        let from_us = fault.from_us;
        let until_us = fault.until_us.unwrap_or(experiment.ended_us);
        let until_us = if until_us < from_us + BRIEF_FAULT_US { from_us + FAILOVER_GRACE_US } else { until_us };
        let longest_ms = |periods: &[Period]| {
            let overlapping = periods.iter().filter(|period| period.overlaps(from_us, until_us));
            overlapping.map(Period::length_us).max().map(|us| us as f64 / 1e3)
        };

        for (region, [write_outages, read_outages]) in regions.iter().zip(&outages) {
            let overlapping_calls: Vec<_> = calls
                .iter()
                .filter(|call| call.region == *region && call.start_us <= until_us && from_us <= call.end_us)
                .copied()
                .collect();
            if overlapping_calls.is_empty() && fault.region.as_deref() != Some(region) {
                continue;
            }

            // Without an outage, the value is zero if such calls were sent, and absent otherwise.
            let has_writes = overlapping_calls.iter().any(|call| call.is_write);
            let has_reads = overlapping_calls.iter().any(|call| !call.is_write);
            impacts.push(FaultImpact {
                fault: fault.description.clone(),
                at_ms: from_us / 1_000,
                region: (*region).to_owned(),
                calls: overlapping_calls.len(),
                failed: overlapping_calls.iter().filter(|call| !call.is_served).count(),
                available_percent: availability(&overlapping_calls),
                write_outage_ms: longest_ms(write_outages).or(has_writes.then_some(0.0)),
                read_outage_ms: longest_ms(read_outages).or(has_reads.then_some(0.0)),
                failover_ms: failovers
                    .get(&fault_index)
                    .filter(|(failover_region, _)| failover_region == region)
                    .map(|(_, us)| *us as f64 / 1e3),
                no_primary_ms: longest_ms(&no_primary_periods),
            });
        }
    }
    impacts
}

/// Returns the worst impacts as an indented table, in order of time.
pub fn impact_table(impacts: &[FaultImpact]) -> String {
    if impacts.is_empty() {
        return String::new();
    }
    let mut worst: Vec<&FaultImpact> = impacts.iter().collect();
    worst.sort_by(|one, other| other.severity().total_cmp(&one.severity()));
    worst.truncate(ROWS_MAX);
    worst.sort_by_key(|impact| (impact.at_ms, &impact.region));
    let rows = [FaultImpact::COLUMNS.map(str::to_owned)].into_iter().chain(worst.iter().map(|impact| impact.cells()));
    let mut table: String = columns(&rows.collect::<Vec<_>>()).lines().map(|line| format!("    {line}\n")).collect();
    if impacts.len() > ROWS_MAX {
        table += &format!("    These are the worst {ROWS_MAX} of {} rows; --output shows more.\n", impacts.len());
    }
    table
}
