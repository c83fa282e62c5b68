//! Draws the workloads of a swarm seed, and writes them as `[[workload]]` tables.

use super::cluster::Cluster;
use super::focus::{Focus, Situation};
use super::schedule::Schedule;
use crate::scenario::FaultKind;
use crate::seeded_rng::SeededRng;
use crate::workload::WorkloadKind::{self, *};

/// The second workloads, through which consecutive seeds take turns. Their number has no factor in common with the
/// period of the focuses, so every workload meets every focus.
#[rustfmt::skip]
const SECOND: [WorkloadKind; 20] = [
    KeyUses, Identities, Imports, KeyRaces, KeyStores, Grants, Lists, KeyUses, FreshKeys, Identities,
    PolicyRaces, Imports, AliasMoves, KeyStores, KeyUses, Counters, KeyRaces, Identities, PatientKeys, Sessions,
];

/// Draws one workload that calls many operations, and up to two others.
pub(super) fn draw_kinds(rng: &mut SeededRng, seed: u64, focus: Focus, cluster: Cluster) -> Vec<WorkloadKind> {
    const IDENTITIES_PERCENT: u64 = 35;

    if focus == Focus::Contention {
        return vec![rng.pick(&[KeyLifecycle, KeyLifecycle, KeyRaces, KeyRaces, AliasMoves, PolicyRaces, Grants])];
    }

    if focus == Focus::Situation(Situation::Deployments) {
        return vec![Families, Identities];
    }

    let mut kinds = if focus == Focus::Situation(Situation::Detours) {
        vec![PrimaryMoves]
    } else if cluster.is_multi_region() {
        vec![rng.pick(&[Families, Families, PrimaryMoves])]
    } else {
        vec![rng.pick(&[Sessions, Sessions, Sessions, KeyRaces, KeyLifecycle])]
    };
    if focus.is_conformance() {
        return kinds;
    }

    // Identities are the only other data that moves between Regions, and their rules are those that upgrades change.
    if matches!(focus, Focus::Upgrade { .. }) || cluster.is_multi_region() && rng.percent(IDENTITIES_PERCENT) {
        kinds.push(Identities);
    }
    let second = SECOND[(seed % SECOND.len() as u64) as usize];
    if !kinds.contains(&second) {
        kinds.push(second);
    }
    kinds
}

/// The clients of one seed.
pub(super) struct Clients {
    /// The `[[workload]]` tables.
    pub(super) tables: String,
    /// Whether the cluster should delay `eventual` reads.
    pub(super) has_propagation_delay: bool,
}

impl Clients {
    pub(super) fn draw(
        rng: &mut SeededRng,
        focus: Focus,
        cluster: Cluster,
        kinds: &[WorkloadKind],
        schedule: &Schedule,
    ) -> Self {
        const WEAK_READERS_PERCENT: u64 = 30;
        const EVENTUAL_PERCENT: u64 = 50;
        const PROPAGATION_DELAY_PERCENT: u64 = 50;

        // Calls cost more than idle time, so a long run spreads the same number of calls more thinly.
        let pause_ms = match focus {
            Focus::Contention => rng.pick(&[90, 150]),
            // Only a change to a multi-Region key sends a message that a cut between Regions can stop.
            Focus::Situation(Situation::Detours) => rng.pick(&[150, 300, 450]),
            Focus::Situation(Situation::Deployments) => 150,
            _ => (schedule.end_ms * kinds.len() as u64 / rng.pick(&[30, 60, 120])).clamp(150, 2_000),
        };

        // Only `eventual` reads lag. A delay would also hide new credentials, which `identities` expects to work.
        let has_lag = schedule.has(FaultKind::Lag);
        let watched = match kinds.iter().find(|kind| kind.shares_keys()) {
            Some(kind) if has_lag || rng.percent(WEAK_READERS_PERCENT) => Some(kind),
            _ => None,
        };
        let is_eventual = has_lag || rng.percent(EVENTUAL_PERCENT);
        let allows_delay = !kinds.contains(&Identities) && !focus.is_conformance();
        let has_propagation_delay =
            watched.is_some() && is_eventual && allows_delay && rng.percent(PROPAGATION_DELAY_PERCENT);

        let mut tables = String::new();
        for kind in kinds {
            tables += &workload_table(rng, *kind, focus, cluster, pause_ms);
            if kind.shares_keys() || *kind == Identities || has_propagation_delay {
                tables += &format!("reads = \"{}\"\n", rng.pick(&["linearizable", "linearizable", "lease"]));
            }
            if watched == Some(kind) {
                let reads = if is_eventual { "eventual" } else { "local" };
                tables += &format!("readers = {{ clients = 2, reads = \"{reads}\", node = \"random\" }}\n");
            }
        }
        Self { tables, has_propagation_delay }
    }
}

/// Returns a `[[workload]]` table with random settings, except for its reads.
fn workload_table(rng: &mut SeededRng, kind: WorkloadKind, focus: Focus, cluster: Cluster, pause_ms: u64) -> String {
    const RANDOM_NODE_PERCENT: u64 = 75;

    let is_contended = focus == Focus::Contention;
    // The one client of the key stores makes the calls of three.
    let (clients, pause_ms) = match kind {
        KeyStores => (1, pause_ms / 3),
        _ if is_contended => (8, pause_ms),
        _ => (rng.between(3, 4), pause_ms),
    };
    let mut table =
        format!("\n[[workload]]\nkind = \"{}\"\npause = \"{pause_ms}ms\"\nclients = {clients}\n", kind.name());

    let objects = match kind {
        Sessions | Families | KeyStores => None,
        KeyUses => Some(rng.between(3, 4)),
        // An alias needs two keys to move.
        AliasMoves => Some(2),
        // Each key to import needs an RSA key pair, and each client of the identities has its own.
        Imports | Identities => Some(1),
        _ if is_contended => Some(1),
        _ => Some(rng.between(1, 3)),
    };
    table.extend(objects.map(|objects| format!("objects = {objects}\n")));

    // The endpoint avoids the nodes that are in trouble, whose responses are the most likely to be wrong.
    if cluster.nodes > 1 && (is_contended || rng.percent(RANDOM_NODE_PERCENT)) {
        table += "node = \"random\"\n";
    }
    table
}
