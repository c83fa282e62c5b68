//! Validates and interprets a scenario's `[[link]]` and `[[expect]]` tables, and answers the other questions that
//! involve several tables. For example, the time that a cluster may take to recover depends on its topology and its
//! slowest link.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keyrum_node::topology::link::{self, LinkPlan};
use keyrum_peers::SimulatedLink;
use keyrum_types::Region;
use toml::Spanned;

use super::{ExpectedVerdict, Scenario, ValidationError};
use crate::experiment::{CheckResult, CheckVerdict};
use crate::formatting::list;
use crate::history_checks::{LIVE_CHECKS, checkers};
use crate::state_checks::Finding;
use crate::workload::OPERATIONS;

/// The number of round trips that two Regions may need to finish their pending work after the last fault.
const SETTLING_ROUND_TRIPS: u32 = 60;

/// The extra recovery time for retransmissions, which is multiplied by a link's loss rate.
const SETTLING_WITH_LOSS: Duration = Duration::from_secs(1_200);

impl Scenario {
    /// Returns the verdict that the scenario expects of each checker that it names.
    pub fn expected(&self) -> BTreeMap<String, CheckVerdict> {
        self.expectations
            .iter()
            .map(Spanned::get_ref)
            .map(|expectation| {
                let holds = match expectation.verdict {
                    ExpectedVerdict::True => CheckVerdict::True,
                    ExpectedVerdict::False => CheckVerdict::False,
                    ExpectedVerdict::Unknown => CheckVerdict::Unknown,
                };
                (expectation.checker.clone(), holds)
            })
            .collect()
    }

    /// Returns the links between Regions.
    pub fn links(&self) -> impl Iterator<Item = &LinkPlan> {
        self.links.iter().map(Spanned::get_ref)
    }

    /// Returns the simulated links from a node of Region `from` to the nodes of each Region.
    pub fn distances(&self, from: &Region) -> BTreeMap<Region, SimulatedLink> {
        link::simulated_links(&self.links, self.topology.node_round_trip_ms, from)
    }

    /// Returns how much longer than a default cluster this cluster may take to recover after the last fault.
    pub fn settling_allowance(&self) -> Duration {
        let round_trips = |ms: u32| Duration::from_millis(ms.into()) * SETTLING_ROUND_TRIPS;
        let links = self
            .links()
            .map(|link| round_trips(link.round_trip_ms + link.jitter_ms) + SETTLING_WITH_LOSS.mul_f64(link.loss));
        self.topology.election_allowance()
            + self.topology.deployment().hold_allowance()
            + round_trips(self.topology.node_round_trip_ms)
            + links.max().unwrap_or_default()
    }

    /// Returns a failed check if a table's `operations` are ones that no built-in client calls. No seed can make such a
    /// fault take effect, so the scenario is invalid, and the run is not merely inconclusive.
    pub fn check_faults_are_reachable(&self) -> Option<CheckResult> {
        let is_called = |operation: &String| OPERATIONS.iter().any(|called| called.name() == operation);
        let findings = self.fault_tables.iter().map(Spanned::get_ref).filter_map(|fault| {
            let operations = fault.operations.as_ref()?;
            if operations.is_empty() || operations.iter().any(is_called) {
                return None;
            }
            let message = format!(
                "the `{}` fault never took effect, and cannot be exercised with any seed: no built-in workload calls {}. Choose another operation, or test your own application with `keyrum lab run FILE -- COMMAND`",
                fault.name,
                list(operations)
            );
            Some(Finding::new("scenario", message))
        });

        // A script can call any operation.
        let findings: Vec<Finding> = findings.filter(|_| self.script().is_none()).collect();
        (!findings.is_empty()).then(|| CheckResult::from_findings("scenario", findings))
    }

    /// Checks the links and the expectations. An error is a byte offset in the scenario file and a message.
    pub(super) fn check_links_and_expectations(&self) -> Result<(), ValidationError> {
        let names = self.topology.regions();
        let regions: Vec<Region> = names.iter().filter_map(|name| name.parse().ok()).collect();
        link::check(&self.links, &regions.iter().collect())?;

        let known: Vec<&str> = checkers().iter().map(|checker| checker.name).chain(LIVE_CHECKS).collect();
        let mut seen = BTreeSet::new();
        for expectation in &self.expectations {
            let (name, offset) = (&expectation.get_ref().checker, expectation.span().start);
            if !known.contains(&name.as_str()) {
                return Err((offset, format!("there is no checker {name:?}; the checkers are {}", list(known))));
            }
            if !seen.insert(name) {
                return Err((offset, format!("the checker {name} has two [[expect]] tables; keep one")));
            }
        }
        Ok(())
    }
}
