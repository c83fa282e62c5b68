//! Draws a whole scenario from a seed, for *swarm testing* (A. Groce et al., "Swarm Testing", ISSTA 2012).
//!
//! A run that mixes every fault and workload rarely repeats any combination, and its faults mask each other: a crash
//! ends the partition that was about to cause a timeout. A swarm seed instead uses few ingredients many times. It has a
//! *focus*, and draws a cluster, the nodes' internal limits, two or three workloads, and a few kinds of faults to suit it.
//!
//! Consecutive seeds take turns through the focuses and the workloads, so that any 27 in a row have all of them.
//! The kinds of faults take turns too, about once in 100 seeds. Independent draws would leave some out of every short
//! search.
//!
//! The result is the text of an ordinary scenario file, so a failing seed can be saved and edited. The seed is the only
//! input: the draw cannot depend on a mechanism that is switched off, or on a planted bug.
//!
//! Trade-off: most seeds have at most five nodes and last under 20 seconds, because small runs find more bugs per CPU
//! second. The [mixed run](crate::scenario::MixedRun) covers large clusters under sustained load.

mod clients;
mod cluster;
mod focus;
mod kinds;
mod schedule;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use keyrum_state::{FEATURE_LEVEL_SUPPORTED, Feature};

use crate::formatting::list;
use crate::scenario::{Disaster, DrawnFault, LivenessPhase};
use crate::seeded_rng::SeededRng;
use crate::workload::WorkloadKind;
use clients::Clients;
use focus::{Focus, Situation};
use schedule::Schedule;

/// The fields of `[limits]`, each with the values that a seed may give it.
const LIMITS: [(&str, [u64; 3]); 5] = [
    ("append_entries", [2, 5, 20]),
    ("delivery_messages", [1, 2, 5]),
    ("log_cache_bytes", [1, 2_048, 1 << 20]),
    ("segment_bytes", [4_096, 16_384, 65_536]),
    ("sync_ms", [1, 2, 8]),
];

/// A limit of the log, and a size of its files, that a short run can exceed.
const SMALL_LOG_BYTES: u64 = 16_384;

/// The size of a real node's cache of log entries.
const REAL_LOG_CACHE_BYTES: u64 = 1 << 20;

/// How often an upgrade raises the feature level by only one, as most real ones do.
const PREVIOUS_LEVEL_PERCENT: u64 = 40;

/// Draws the feature level from which an upgrade starts, among all whose rules the checkers know.
fn draw_old_level(rng: &mut SeededRng) -> u32 {
    let previous = FEATURE_LEVEL_SUPPORTED - 1;
    if rng.percent(PREVIOUS_LEVEL_PERCENT) {
        previous
    } else {
        rng.pick(&Vec::from_iter(Feature::Enforcement.level()..previous))
    }
}

/// A scenario that a seed has drawn.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Swarm {
    /// The scenario file.
    pub text: String,
    /// The main choices, by name.
    pub choices: BTreeMap<String, String>,
}

impl Swarm {
    /// Draws the scenario of a seed. Here and in the submodules, a value that is listed twice is twice as likely.
    pub fn draw(seed: u64) -> Self {
        const HOLD_TRANSIENT_PERCENT: u64 = 15;

        let rng = &mut SeededRng::new(seed, "swarm");
        let focus = Focus::of(seed);
        let cluster = focus.draw_cluster(rng);
        let workloads = clients::draw_kinds(rng, seed, focus, cluster);
        let schedule = Schedule::draw(seed, focus, cluster, &workloads);
        let clients = Clients::draw(rng, focus, cluster, &workloads, &schedule);

        let minutes = (schedule.end_ms / 600 + 1) as f64 / 100.0;
        let mut swarm = Self {
            text: format!("title = \"Swarm\"\nminutes = {minutes:?}\naudit = true\nstress = true\n"),
            choices: schedule.choices(),
        };
        swarm.choices.insert("workloads".to_owned(), list(workloads.iter().map(|kind| kind.name())));
        match focus {
            Focus::Procedure(disaster) => swarm.set_text("disaster", &disaster.to_string()),
            // These seeds have the three Regions on which a drain has the most to deliver.
            Focus::Situation(Situation::Deployments) => {
                swarm.set_text("disaster", &Disaster::RegionRemoval.to_string())
            }
            Focus::Conformance(_) | Focus::GivingWay(_) => swarm.text += "conformance = true\n",
            _ => {}
        }

        swarm.text += "\n[topology]\n";
        swarm.set("regions", cluster.regions.len() as u64);
        swarm.set("nodes", cluster.nodes);
        // The reference model writes so much that more frequent snapshots would take most of its time. Its lagging follower
        // needs a snapshot only if the log is short.
        let snapshot_every = match focus {
            _ if focus.is_conformance() && cluster.nodes > 1 => 100,
            Focus::Conformance(_) => rng.pick(&[100, 10_000, 10_000]),
            _ => rng.pick(&[10, 30, 100, 10_000, 10_000]),
        };
        swarm.set("snapshot_every", if schedule.needs_short_log { 5 } else { snapshot_every });
        if clients.has_propagation_delay {
            swarm.set_text("propagation_delay", rng.pick(&["100ms", "1s"]));
        }
        let has_transient_states = cluster.is_multi_region() || workloads.contains(&WorkloadKind::KeyStores);
        if has_transient_states && !focus.is_conformance() && rng.percent(HOLD_TRANSIENT_PERCENT) {
            swarm.set_text("hold_transient", "200ms");
        }

        swarm.text += "\n[limits]\n";
        swarm.draw_limits(rng, focus, &schedule);
        if let Focus::Upgrade { restarts_before, .. } = focus {
            swarm.set("feature_level", draw_old_level(rng).into());
            swarm.set("restarts_before_upgrade", restarts_before);
        }

        if let Some(LivenessPhase { at, write_bytes }) = schedule.liveness_phase {
            swarm.text += &format!("\n[liveness]\nat = \"{}ms\"\nwrite_bytes = {write_bytes}\n", at.as_millis());
        }

        swarm.text += &clients.tables;
        swarm.text.extend(schedule.faults.iter().map(DrawnFault::to_toml));
        swarm
    }

    fn draw_limits(&mut self, rng: &mut SeededRng, focus: Focus, schedule: &Schedule) {
        const EACH_LIMIT_PERCENT: u64 = 60;

        if schedule.needs_small_log_limit {
            self.set("log_bytes", SMALL_LOG_BYTES);
            self.set("segment_bytes", SMALL_LOG_BYTES);
        }
        // The manual's limits hold for real batches and caches. A simulated slow disk also delays each read of the log.
        if let Focus::Slowness(_) | Focus::GivingWay(_) = focus {
            self.set("log_cache_bytes", REAL_LOG_CACHE_BYTES);
            return;
        }

        for (name, values) in LIMITS {
            // A delivery must end between two queued messages.
            if name == "delivery_messages" && focus == Focus::Situation(Situation::Deployments) {
                self.set(name, 1);
            } else if rng.percent(EACH_LIMIT_PERCENT) {
                self.set(name, rng.pick(&values));
            }
        }
    }

    /// Adds a number to the file's last table, and to the choices.
    fn set(&mut self, name: &str, value: u64) {
        self.text += &format!("{name} = {value}\n");
        self.choices.insert(name.to_owned(), value.to_string());
    }

    /// Adds a string to the file's last table, and to the choices.
    fn set_text(&mut self, name: &str, value: &str) {
        self.text += &format!("{name} = \"{value}\"\n");
        self.choices.insert(name.to_owned(), value.to_owned());
    }
}
