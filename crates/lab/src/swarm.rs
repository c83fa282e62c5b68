//! Draws a whole scenario from a seed, for *swarm testing* (A. Groce et al., "Swarm Testing", ISSTA 2012).
//!
//! A run that mixes every fault and workload rarely repeats any combination, and its faults mask each other: a crash
//! ends the partition that was about to cause a timeout. A swarm seed instead uses few ingredients many times. It draws
//! a cluster, the nodes' internal limits, one to three workloads, and a few kinds of faults in one pattern.
//!
//! The result is the text of an ordinary scenario file, so a failing seed can be saved and edited. The seed is the only
//! input: the draw cannot depend on a mechanism that is switched off, or on a planted bug.
//!
//! Trade-off: most seeds have at most five nodes and last under 20 seconds, because small runs find more bugs per CPU
//! second. The mixed run in `scenario::planner` covers large clusters under sustained load.

mod fault;
mod schedule;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use crate::formatting::list;
use crate::scenario::REGIONS;
use crate::seeded_rng::SeededRng;
use crate::workload::WorkloadKind;
use fault::Cluster;
use schedule::Schedule;

/// The fields of `[limits]`, each with the values that a seed may give it.
const LIMITS: [(&str, [u64; 3]); 5] = [
    ("append_entries", [2, 5, 20]),
    ("delivery_messages", [1, 2, 5]),
    ("log_cache_bytes", [1, 2_048, 1 << 20]),
    ("segment_bytes", [4_096, 16_384, 65_536]),
    ("sync_ms", [1, 2, 8]),
];

/// A scenario that a seed has drawn.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Swarm {
    /// The scenario file.
    pub text: String,
    /// The main choices, by name.
    pub choices: BTreeMap<String, String>,
}

impl Swarm {
    /// Draws the scenario of a seed.
    pub fn draw(seed: u64) -> Self {
        let rng = &mut SeededRng::new(seed, "swarm");
        let cluster = draw_cluster(rng);
        let workloads = draw_workloads(rng, cluster);
        let has_stores = workloads.contains(&WorkloadKind::KeyStores);
        let schedule = Schedule::draw(seed, cluster, has_stores);
        let minutes = (schedule.end_ms / 600 + 1) as f64 / 100.0;
        let mut swarm = Self {
            text: format!("title = \"Swarm\"\nminutes = {minutes:?}\n\n[topology]\n"),
            choices: schedule.choices(),
        };
        swarm.set("regions", cluster.regions.len() as u64);
        swarm.set("nodes", cluster.nodes);
        swarm.set("snapshot_every", rng.pick(&[10, 30, 100, 10_000, 10_000]));
        swarm.text += "\n[limits]\n";
        for (name, values) in LIMITS {
            if rng.percent(60) {
                swarm.set(name, rng.pick(&values));
            }
        }
        // Calls cost more than idle time, so a long run spreads the same number of calls more thinly.
        let pause_ms = schedule.end_ms * workloads.len() as u64 / rng.pick(&[30, 60, 120]);
        for kind in &workloads {
            swarm.text += &workload_table(rng, *kind, cluster, pause_ms.min(2_000));
        }
        let names = list(workloads.iter().map(|kind| kind.name()));
        swarm.choices.insert("workloads".to_owned(), names);
        swarm.text.extend(schedule.faults.iter().map(ToString::to_string));
        swarm
    }

    /// Adds a field to the file's last table, and to the choices.
    fn set(&mut self, name: &str, value: u64) {
        self.text += &format!("{name} = {value}\n");
        self.choices.insert(name.to_owned(), value.to_string());
    }
}

/// Draws a cluster. Here and in the submodules, a value that is listed twice is twice as likely.
fn draw_cluster(rng: &mut SeededRng) -> Cluster {
    let (regions, nodes) = match rng.below(100) {
        0..60 => (1, rng.pick(&[3, 3, 3, 3, 3, 4, 5, 5])),
        60..64 => (1, rng.between(1, 2)),
        64..92 => (rng.pick(&[2, 3, 3]), 1),
        _ => (rng.pick(&[2, 2, 3]), rng.pick(&[2, 3, 3])),
    };
    Cluster { regions: &REGIONS[..regions], nodes }
}

/// Draws one workload that calls many operations, and up to two others.
fn draw_workloads(rng: &mut SeededRng, cluster: Cluster) -> Vec<WorkloadKind> {
    use WorkloadKind::*;
    let mut kinds = if cluster.is_multi_region() {
        vec![rng.pick(&[Families, Families, PrimaryMoves])]
    } else {
        vec![rng.pick(&[Sessions, Sessions, KeyLifecycle])]
    };
    // Identities are the only other data that moves between Regions.
    if cluster.is_multi_region() && rng.percent(40) {
        kinds.push(Identities);
    }
    let other = rng.pick(&WorkloadKind::ALL);
    let fits = cluster.is_multi_region() || !other.is_multi_region();
    if fits && !kinds.contains(&other) && rng.percent(70) {
        kinds.push(other);
    }
    kinds
}

/// Returns a `[[workload]]` table with random settings.
fn workload_table(rng: &mut SeededRng, kind: WorkloadKind, cluster: Cluster, pause_ms: u64) -> String {
    let mut table = format!("\n[[workload]]\nkind = \"{}\"\npause = \"{pause_ms}ms\"\n", kind.name());
    if kind == WorkloadKind::KeyStores {
        return table + "clients = 1\n";
    }
    table += &format!("clients = {}\n", rng.between(3, 4));
    if !matches!(kind, WorkloadKind::Sessions | WorkloadKind::Families) {
        let reads = rng.pick(&["linearizable", "lease"]);
        table += &format!("objects = {}\nreads = \"{reads}\"\n", rng.between(1, 3));
    }
    // The endpoint avoids the nodes that are in trouble, whose responses are the most likely to be wrong.
    if cluster.nodes > 1 && rng.percent(75) {
        table += "node = \"random\"\n";
    }
    table
}
