//! Validates and interprets a scenario's `[[link]]` and `[[expect]]` tables, and answers the other questions that
//! involve several tables. For example, the time that a cluster may take to recover depends on its topology and its
//! slowest link.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keyrum_node::topology::link::{self, LinkPlan};
use keyrum_peers::SimulatedLink;
use keyrum_state::FEATURE_LEVEL_SUPPORTED;
use keyrum_types::Region;
use toml::Spanned;

use super::question::AnswerItem;
use super::{ExecutionMode, ExpectedVerdict, Scenario, ValidationError, offset_if_true};
use crate::experiment::CheckVerdict;
use crate::formatting::list;
use crate::history_checks::{LIVE_CHECKS, checkers};
use crate::measure::Metric;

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
            .filter_map(|expectation| {
                let holds = match expectation.verdict {
                    ExpectedVerdict::True => CheckVerdict::True,
                    ExpectedVerdict::False => CheckVerdict::False,
                    ExpectedVerdict::Unknown => CheckVerdict::Unknown,
                    ExpectedVerdict::Any => return None,
                };
                Some((expectation.checker.clone(), holds))
            })
            .collect()
    }

    /// Returns whether an `[[expect]]` table accepts any verdict of a checker.
    pub fn accepts_any_verdict(&self, checker: &str) -> bool {
        let mut expectations = self.expectations.iter().map(Spanned::get_ref);
        expectations.any(|expectation| expectation.checker == checker && expectation.verdict == ExpectedVerdict::Any)
    }

    /// Returns whether an `[[expect]]` table or the answer names a checker.
    pub fn names_checker(&self, checker: &str) -> bool {
        let mut answer = self.question.iter().flat_map(|question| &question.answer);
        answer.any(|item| item.get_ref().checker.as_deref() == Some(checker))
            || self.expectations.iter().any(|expectation| expectation.get_ref().checker == checker)
    }

    /// Returns the checkers that run without affecting the result: those whose every verdict is accepted, and the
    /// optional ones that only the answer names.
    pub fn observed(&self) -> BTreeSet<String> {
        let expected = self.expected();
        let optional = checkers().into_iter().filter(|checker| !checker.is_guaranteed).map(|checker| checker.name);
        let mut named = Vec::from_iter(self.expectations.iter().map(|table| table.get_ref().checker.as_str()));
        for name in optional.filter(|name| self.names_checker(name)) {
            named.push(name);
        }
        named.into_iter().filter(|name| !expected.contains_key(*name)).map(str::to_owned).collect()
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

    /// Checks that the mode and the other settings allow `audit`, `conformance` and `stress`.
    pub(super) fn check_extra_checks(&self, execution_mode: ExecutionMode) -> Result<(), ValidationError> {
        for (name, what, field) in [
            ("audit", "a final audit", &self.audit),
            ("conformance", "reference models", &self.conformance),
            ("stress", "stress checks", &self.stress),
        ] {
            if let Some(offset) = offset_if_true(field.as_ref())
                && execution_mode != ExecutionMode::Simulation
            {
                return Err((
                    offset,
                    format!("only a simulation has {what}; remove `{name}`, or use `keyrum lab sim`"),
                ));
            }
        }

        let Some(offset) = offset_if_true(self.conformance.as_ref()) else {
            return Ok(());
        };
        if !self.has_audit() {
            return Err((offset, "`conformance` follows the final audit; add `audit = true`".to_owned()));
        }
        let emulation = &self.topology.emulation;
        let unsupported = [
            ("disaster", self.disaster.is_some()),
            ("[[link]]", !self.links.is_empty()),
            ("node_round_trip_ms", self.topology.node_round_trip_ms > 0),
            ("enforce_iam", emulation.enforce_iam == Some(true)),
            ("client_context", !emulation.client_context.is_empty()),
            ("hold_transient", !emulation.hold_transient().is_zero()),
            ("propagation_delay", !emulation.propagation_delay().is_zero()),
            ("request_quotas", emulation.quota_factor().is_some()),
        ];
        match unsupported.into_iter().find(|(_, is_set)| *is_set) {
            Some((name, _)) => Err((offset, format!("the reference models do not allow for `{name}`; remove one"))),
            None => Ok(()),
        }
    }

    /// Checks that the mode and the topology allow the scenario's disaster and its upgrade.
    pub(super) fn check_procedures(&self, execution_mode: ExecutionMode) -> Result<(), ValidationError> {
        let deployment = self.topology.deployment();
        if let Some(disaster) = &self.disaster {
            let offset = disaster.span().start;
            if execution_mode != ExecutionMode::Simulation {
                return Err((offset, "only a simulation can end with a disaster; use `keyrum lab sim`".to_owned()));
            }
            if self.script.is_some() {
                let message = "a disaster would run only after the script; remove `disaster`, and put the lines \
                    `NAME = backup`, `restore $NAME REGION` and `reconcile REGION` into the script";
                return Err((offset, message.to_owned()));
            }
            if !self.without().is_empty() {
                return Err((offset, "a disaster needs every safety mechanism; remove it, or `without`".to_owned()));
            }
            let checked = disaster.get_ref().check(deployment.regions.len(), &deployment.regions[0]);
            checked.map_err(|problem| (offset, format!("the disaster {problem}")))?;
        }

        if let Some(limits) = &self.limits
            && limits.get_ref().restarts_before_upgrade > 0
            && limits.get_ref().feature_level.is_none()
        {
            return Err((limits.span().start, "`restarts_before_upgrade` needs `feature_level`".to_owned()));
        }
        if let Some(limits) = &self.limits
            && limits.get_ref().feature_level.is_some_and(|level| level < FEATURE_LEVEL_SUPPORTED)
            && (deployment.identities.is_some() || !deployment.seed_files.is_empty())
        {
            let message = "seed files and identity files need the latest feature level; remove `feature_level`";
            return Err((limits.span().start, message.to_owned()));
        }
        Ok(())
    }

    /// Checks the links and the expectations. An error is a byte offset in the scenario file and a message.
    pub(super) fn check_links_and_expectations(&self) -> Result<(), ValidationError> {
        let names = self.topology.regions();
        let regions: Vec<Region> = names.iter().filter_map(|name| name.parse().ok()).collect();
        link::check(&self.links, &regions.iter().collect())?;

        let known: Vec<&str> = checkers().iter().map(|checker| checker.name).chain(LIVE_CHECKS).collect();
        for item in self.question.iter().flat_map(|question| &question.answer) {
            check_answer_item(item.get_ref(), &known).map_err(|message| (item.span().start, message))?;
        }

        let mut seen = BTreeSet::new();
        for expectation in &self.expectations {
            let name = &expectation.get_ref().checker;
            let offset = expectation.span().start;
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

/// Checks that an item of the answer names one metric, or one of these checkers.
fn check_answer_item(item: &AnswerItem, checkers: &[&str]) -> Result<(), String> {
    match (&item.metric, &item.checker) {
        (Some(name), None) => Metric::parse(name).map(drop),
        (None, Some(name)) if checkers.contains(&name.as_str()) => Ok(()),
        (None, Some(name)) => Err(format!("there is no checker {name:?}; the checkers are {}", list(checkers))),
        _ => Err("each part of `answer` needs either `metric` or `checker`".to_owned()),
    }
}
