//! Runs the checks at the end of a simulated run, and completes its [`Verdict`].
//!
//! A *gap* is something that the run should have tested but did not, and makes the run inconclusive.
//!
//! No single node need have a Region's whole history. For example, a node that was removed has the entries 1 to 80, and
//! one that joined later may have only 60 to 200. Their histories must agree where they overlap, and are *merged* into
//! one. The checks that need every entry read that merged history.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};

use keyrum_consensus::HistoryEntry;
use keyrum_lab::experiment::{Call, Experiment, is_write};
use keyrum_lab::formatting::count;
use keyrum_lab::history_checks::untested_settings;
use keyrum_lab::scenario::Origin;
use keyrum_lab::state_checks::exercised::RunMetrics;
use keyrum_lab::state_checks::one_history::NodeHistory;
use keyrum_lab::state_checks::{
    Finding, channels, deletion_waits, exercised, integrity, never_twice, one_history, rotations,
};
use keyrum_state::{Event, FamilyChange, Feature, State};
use keyrum_types::{LogIndex, NodeId, RotationKind};

use super::{RUN, Run, describe};
use crate::Verdict;
use crate::cluster::NodeLocation;
use crate::node::NodeHandle;

type MergedHistory = BTreeMap<LogIndex, HistoryEntry>;

impl Run {
    /// Checks every Region's final state and event history, and the nodes' audit records. The checks that need every
    /// entry, such as that no request or message was applied twice, are skipped if part of a history was lost.
    pub(crate) fn check_final_state(&mut self) {
        let mut histories = Vec::new();
        let mut are_all_complete = true;
        for region in 0..self.monitors.len() {
            let (merged, is_complete) = self.merged_history(region);
            let trace_source = match region {
                0 => "run".to_owned(),
                other => self.inventory.region(other).to_string(),
            };
            let entry_count = merged.len();
            let Some(state) = self.state_of(region) else {
                continue;
            };

            if is_complete {
                // Check that no request was applied twice. Skip the entries that installed the initial keys and
                // identities, which no client caused. `with_calls` returns `None` if not all calls were recorded.
                let findings = self.recording.recorder.with_calls(|calls| {
                    never_twice::check(
                        calls.iter().filter(|call| call.region == state.region().as_str()),
                        merged.range(self.seeded.first_client_index(region)..).map(|(_, entry)| entry),
                    )
                });
                self.add_findings(region, findings.unwrap_or_default());
            } else {
                are_all_complete = false;
                self.metrics.histories_cut += 1;
                self.trace.line(&trace_source, "a part of the history went with the nodes that had it");
            }

            self.count_domain_keys(&state);
            if self.has_families() {
                count_multi_region_events(&merged, self.seeded.first_client_index(region), &mut self.metrics);
            }
            let keys = state.keys(self.cluster_map.account, None).count();
            self.trace.line(&trace_source, format_args!("{keys} keys, {entry_count} history entries"));
            histories.push((state, merged));
        }
        self.check_audit_trails();

        // Below this feature level, a key that rotates late keeps its schedule, and so may soon rotate again.
        let first_level = self.scenario.limits().feature_level;
        if are_all_complete && first_level.is_none_or(|level| Feature::OverdueRotationRestartsPeriod.applies_at(level))
        {
            self.findings.extend(rotations::check(histories.iter().map(|(_, history)| history.values())));
        }

        // Then check across Regions: each message was applied exactly once, and deletions kept their waiting periods.
        if self.has_families() && are_all_complete {
            let by_region = || histories.iter().map(|(state, history)| (state.region().clone(), history.values()));
            let final_states: Vec<&State> = histories.iter().map(|(state, _)| &**state).collect();
            self.findings.extend(channels::check_exactly_once(by_region().collect(), &final_states));
            self.findings.extend(deletion_waits::check(by_region().collect()));
        }
    }

    /// Checks that no node has written an audit record twice, even though a restarted node resumes its records from its
    /// event history. A run without any audit record would pass trivially, so that is a finding too.
    pub(super) fn check_audit_trails(&mut self) {
        let mut total = 0;
        for machine in &self.machines {
            let ids = machine.audit.borrow().event_ids();
            self.trace.line(&machine.location.host(), format_args!("{} audit records", ids.len()));
            total += ids.len();
            let repeated = ids.len() - BTreeSet::from_iter(&ids).len();
            if repeated > 0 {
                let message = format!("node {} wrote {repeated} audit records twice", machine.location);
                self.findings.push(Finding::new("audit", message));
            }
        }

        let has_writes =
            |calls: &[Call]| calls.iter().any(|call| call.outcome.response().is_some() && is_write(&call.operation));
        // A script can end before a restarted node has written its records again.
        if total == 0 && self.script.is_none() && self.recording.recorder.with_calls(has_writes) == Some(true) {
            let message = "clients sent requests, but no node wrote an audit record";
            self.findings.push(Finding::new("audit", message));
        }
    }

    fn add_findings(&mut self, region: usize, findings: Vec<Finding>) {
        let findings = findings.into_iter().map(|finding| finding.in_region(self.inventory.region(region)));
        self.findings.extend(findings);
    }

    /// Compares the digests and histories of a Region's nodes. Returns the merged history and whether it is complete.
    /// It is incomplete if all nodes that held some part of it have been replaced.
    pub(super) fn merged_history(&mut self, region: usize) -> (MergedHistory, bool) {
        // Start with the histories that `archive_history` saved for removed nodes.
        let mut histories = self.archived_histories[region].clone();
        let mut findings = Vec::new();
        for machine in self.machines.iter().filter(|machine| machine.location.region == region) {
            let node = machine.location.node;
            let process = machine.process.borrow();
            let Some(running) = &process.running else {
                continue;
            };

            // The state's digest and indexes must match its rows, and the states of the other nodes at that log index.
            let state = running.group.state();
            let index = *running.applied.borrow();
            findings.extend(self.monitors[region].digests.observe(node, index, &state).err());
            findings.extend(integrity::check(node, index, &state).err());

            let damage = self.damaged_disks.get(&machine.location);
            match read_history(node, running) {
                Ok(node_history) => histories.push(node_history),
                // A node with a damaged disk may fail to read its history, provided that the error names the damage.
                Err(reason) if damage.is_some_and(|damaged| damaged.is_named_in(&reason)) => {}
                Err(reason) => {
                    let message = format!("cannot read the history of node {node}: {reason}");
                    findings.push(Finding::new(RUN, message));
                }
            }
        }

        let (merged, differences) = one_history::merge(&histories);
        findings.extend(differences);
        self.add_findings(region, findings);
        (merged, one_history::is_complete(&histories))
    }

    /// Saves the event history of a node that is about to be removed. If the node is down or cannot read its history,
    /// nothing is saved, and the merged history may turn out incomplete.
    pub(crate) fn archive_history(&mut self, location: NodeLocation) {
        let machine = self.machine(location);

        // This read is outside simulated time, so it must not wait for a slow disk. Suspend the latency for it.
        let slow_ms = machine.disk_latency.ms.swap(0, Ordering::Relaxed);
        let node_history =
            machine.process.borrow().running.as_ref().and_then(|running| read_history(location.node, running).ok());
        machine.disk_latency.ms.store(slow_ms, Ordering::Relaxed);

        self.archived_histories[location.region].extend(node_history);
    }

    /// Returns the state of any running node of a Region.
    fn state_of(&self, region: usize) -> Option<Arc<State>> {
        self.machines.iter().filter(|machine| machine.location.region == region).find_map(|machine| {
            let process = machine.process.borrow();
            process.running.as_ref().map(|running| running.group.state())
        })
    }

    /// Returns the activities that a mixed run guarantees, but that this one lacks.
    fn mixed_run_gaps(&self) -> Vec<Finding> {
        let mut findings = exercised::check(&self.metrics, self.initial_nodes);
        if self.has_families() {
            // Clients that pause longer make fewer calls, so the factor lowers what is required of them.
            findings.extend(exercised::check_families(&self.metrics, self.multi_region_pause_factor));
        }
        findings
    }

    /// Returns the gaps in the faults and operations that the run exercised. They have the type `Finding`, but the
    /// caller takes only their messages.
    fn not_exercised(&self) -> Vec<Finding> {
        let scenario = &self.scenario;

        // Every fault that the scenario schedules must begin.
        let is_scheduled = |number: &usize| self.plan[*number].origin != Origin::Random;
        let (scheduled, random_faults): (Vec<usize>, Vec<usize>) = (0..self.plan.len()).partition(is_scheduled);
        let describe_missed =
            |number: usize| format!("#{number} {}: the run ended before its time", describe(&self.plan[number]));
        let missed_faults: Vec<String> = scheduled
            .into_iter()
            // A fault that still waits for its trigger is reported below.
            .filter(|number| !self.recording.has_fault(*number) && !self.is_unfired(*number))
            .map(describe_missed)
            .collect();

        // If the run has random faults, at least one of them must have acted, for example by stopping a node.
        let had_no_effect = |number: &usize| self.effect_counts.count(*number) == 0;
        let has_random_faults = scenario.random.is_some() || !random_faults.is_empty();
        let no_random_fault_took_effect = has_random_faults && random_faults.iter().all(had_no_effect);

        // If the scenario lets random faults wait for events, at least one such trigger must fire.
        let has_random_triggers =
            scenario.random.as_ref().is_some_and(|random| !random.events(&scenario.topology).is_empty());

        let mut findings = self.unfired_triggers(has_random_triggers);
        findings.extend(exercised::check_faults(&missed_faults, no_random_fault_took_effect));
        if self.script.is_none() {
            findings.extend(exercised::check_load(&self.metrics, self.initial_nodes));
        }
        findings
    }

    /// Moves the run's findings and metrics into the verdict, and adds the run's gaps to the experiment.
    pub(crate) fn complete_verdict(mut self, verdict: &mut Verdict, experiment: &mut Experiment) {
        let earlier_calls = self.recording.audit.as_ref().map_or(experiment.calls.len(), |audit| audit.earlier_calls);
        self.complete_metrics(&experiment.calls[..earlier_calls]);
        for (number, fault) in self.plan.iter().enumerate() {
            if verdict.faults.as_ref().is_none_or(|selected| selected.contains(&number)) {
                *self.metrics.faults_planned.entry(fault.kind.name().into()).or_default() += 1;
            }
        }
        for client in &self.clients {
            self.findings.append(&mut client.findings.borrow_mut());
        }
        self.add_gaps(verdict, experiment);

        verdict.without.clone_from(&experiment.without);
        verdict.findings = self.findings;
        verdict.figures = self.metrics;
        verdict.healed_after_ms = experiment.healed_at_us.map(|at_us| (at_us - experiment.faults_until_us) / 1_000);
    }

    fn complete_metrics(&mut self, calls: &[Call]) {
        self.metrics.count_calls(calls);
        // Acknowledged changes to IAM policies are not among the recorded calls.
        for client in &self.clients {
            self.metrics.acknowledged += client.identity_writes.get();
        }

        let counts = self.network.counts();
        self.metrics.segments = counts.segments;
        self.metrics.lost = counts.lost;
        self.metrics.held = counts.held;
        self.metrics.lost_between = counts.lost_between_regions;
        self.metrics.digests_compared = self.monitors.iter().map(|monitor| monitor.digests.compared()).sum();

        // For each kind of fault, `took_effect` counts the faults that acted at all, and `effects` how often they
        // acted.
        for (number, injected) in &self.injected {
            let kind = injected.fault.kind.name();
            let effects = self.effect_counts.count(*number);
            let metrics = &mut self.metrics;
            *metrics.took_effect.entry(kind.into()).or_default() += u64::from(effects > 0);
            *metrics.effects.entry(kind.into()).or_default() += effects;
        }
    }

    fn add_gaps(&mut self, verdict: &Verdict, experiment: &mut Experiment) {
        // The `healed` check requires the cluster to recover once the faults have ended. If the scenario's timing
        // cannot keep a stable leader, turn that check's findings into gaps. This comes first, because the next step
        // asks whether any findings are left.
        if let Some(instability) = self.scenario.topology.unstable_leader_reason() {
            let unhealed = self.findings.extract_if(.., |finding| finding.check == "healed");
            experiment.gaps.extend(unhealed.map(|finding| format!("{instability}: {}", finding.message)));
        }

        // A run that has failed may have ended before its faults were injected, and one with `--faults`
        // (`verdict.faults`) omits some on purpose. Neither has to exercise everything.
        let script_has_failed = self.script.as_ref().is_some_and(|script| script.run.has_failed());
        if self.findings.is_empty() && verdict.faults.is_none() && !script_has_failed {
            let gaps = if verdict.is_mixed_run() {
                self.mixed_run_gaps()
            } else {
                experiment.gaps.extend(untested_settings(&self.scenario, experiment));
                self.not_exercised()
            };
            experiment.gaps.extend(gaps.into_iter().map(|gap| gap.message));
        }

        // Report the options that had no effect: a `--faults` number beyond the plan, and a safety mechanism that was
        // switched off needlessly. `without` counts how often each such mechanism would have acted.
        experiment.gaps.extend(unplanned_faults(verdict));
        let unexercised = experiment.without.iter().filter(|(_, skips)| **skips == 0);
        experiment.gaps.extend(unexercised.map(|(mechanism, _)| {
            format!("the mechanism {mechanism} was switched off, but never had an occasion to act")
        }));
    }
}

/// Returns a gap if `--faults` selects faults that the plan does not have.
fn unplanned_faults(verdict: &Verdict) -> Option<String> {
    let planned = verdict.plan.len();
    // Faults are numbered from 0, so this is the lowest selected number beyond the plan.
    let number = verdict.faults.as_ref()?.range(planned..).next()?;
    Some(format!(
        "--faults selects fault {number}, but the plan has {}, numbered from 0; check the seed and the other flags",
        count(planned, "fault", "faults")
    ))
}

/// Reads the event history of a running node.
fn read_history(node: NodeId, running: &NodeHandle) -> Result<NodeHistory, String> {
    // Read the index first, so that the history is certain to include every entry up to it.
    let last_index = *running.applied.borrow();
    let whole_history = running.group.history(0, usize::MAX);
    let entries = now_or_never(whole_history).ok_or("the history read did not complete immediately")?;
    Ok(NodeHistory {
        node,
        first_index: running.group.history_begins(),
        last_index,
        entries: entries.map_err(|reason| reason.to_string())?,
    })
}

/// Adds the multi-Region events in a Region's history to the metrics, starting at the index `first`.
fn count_multi_region_events(history: &MergedHistory, first: LogIndex, metrics: &mut RunMetrics) {
    let mut replicated_keys = BTreeSet::new();
    for event in history.range(first..).flat_map(|(_, entry)| &entry.events) {
        match event {
            Event::MessageApplied { .. } => metrics.messages += 1,
            Event::FamilyChanged { change, .. } => match change {
                FamilyChange::SteppedUp => metrics.moves += 1,
                FamilyChange::MoveRejected { .. } => metrics.moves_refused += 1,
                _ => {}
            },
            Event::KeyReplicated { key, .. } => {
                metrics.replicas += 1;
                // The key has been replicated before, according to this history.
                metrics.replicas_again += u64::from(!replicated_keys.insert(key.id));
            }
            Event::KeyRotationStarted { kind, .. } => {
                metrics.family_rotations += 1;
                metrics.due_rotations += u64::from(*kind == RotationKind::Automatic);
            }
            Event::KeyDeleted { key, .. } => {
                metrics.members_deleted += u64::from(key.id.is_multi_region());
            }
            _ => {}
        }
    }
}

/// Polls a future once, and returns its output if it is ready. Work on a simulated disk is always ready unless the disk
/// is slow.
fn now_or_never<T>(future: impl Future<Output = T>) -> Option<T> {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(value) => Some(value),
        Poll::Pending => None,
    }
}
