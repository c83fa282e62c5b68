//! Tests that run whole simulations.

mod child;
mod disasters;
mod fault_settings;
mod fault_tolerance;
mod final_audit;
mod first_start;
mod generated;
mod identity_calls;
mod independent_checker;
mod key_stores;
mod mechanisms;
mod networks;
mod planted;
mod reports;
mod restores;
mod results;
mod scenarios;
mod scripts;
mod stale_reads;
mod swarm;
mod triggers;
mod workloads;

use std::collections::BTreeSet;
use std::future::ready;
use std::path::Path;

use futures_util::FutureExt;
use keyrum_sim::{SimOptions, Verdict, shorten};

use child::{Run, Trace, WITH_TRACE, WITHOUT_TRACE, all_pass};

const ONE_REGION: usize = 1;
const THREE_REGIONS: usize = 3;

/// The durations of the runs, in simulated minutes.
const QUARTER_MINUTE: f64 = 0.25;
const HALF_MINUTE: f64 = 0.5;
const ONE_MINUTE: f64 = 1.0;

/// The documented example scenario, which injects every kind of fault at random.
const ALL_FAULTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../cluster-config/experiments/all-faults.toml");

/// Returns a verdict's report as one line, so that a phrase is found wherever it was wrapped.
fn unwrapped(verdict: &Verdict) -> String {
    Vec::from_iter(verdict.to_string().lines().map(str::trim)).join(" ")
}

/// Catches lost or duplicated writes, nodes that disagree, and a Region that does not heal, with a few fixed seeds.
#[test]
fn extended_a_few_seeds_pass() {
    all_pass(&[1, 2, 3, 4].map(|seed| Run::new(seed, ONE_REGION, HALF_MINUTE)));
}

/// Catches bugs between Regions: two primaries, a ciphertext that a member cannot decrypt, a message that is lost or
/// applied twice, and a multi-Region key that does not converge.
#[test]
fn extended_a_few_seeds_of_three_regions_pass() {
    all_pass(&[2, 3].map(|seed| Run::new(seed, THREE_REGIONS, HALF_MINUTE)));
}

/// Catches bugs within and between Regions that only a few seeds trigger.
#[test]
#[ignore = "100 simulated minutes of three Regions: part of make test-long"]
fn many_seeds_of_three_regions_pass() {
    let seeds = 1_000..1_100;
    let runs: Vec<_> = seeds.map(|seed| Run::new(seed, THREE_REGIONS, ONE_MINUTE)).collect();
    all_pass(&runs);
}

/// Catches anything in a run that its seed does not determine: a real clock, random numbers, a thread or the order of a
/// hash map. This seed also uses custom key stores.
#[test]
fn two_runs_of_a_seed_write_the_same_trace() {
    let seed = 10;
    assert_same_trace(Run::new(seed, ONE_REGION, QUARTER_MINUTE));
}

/// Catches a traffic checksum that covers the details of certificates, which the seed does not determine.
#[test]
fn two_runs_with_tls_write_the_same_trace() {
    let scenario = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/member-added-with-tls.toml");
    assert_same_trace(Run::from_scenario(1, Path::new(scenario)));
}

/// Catches nondeterminism in the messages between Regions: in the Regions' key pairs, in key wrapping and in delivery.
#[test]
fn extended_two_runs_of_three_regions_write_the_same_trace() {
    let seed = 8;
    assert_same_trace(Run::new(seed, THREE_REGIONS, QUARTER_MINUTE));
}

/// Catches rare nondeterminism, with ten seeds of the standard faults and ten seeds of all faults.
#[test]
#[ignore = "40 simulated minutes of three Regions: part of make test-long"]
fn many_seeds_write_the_same_trace() {
    for seed in 2_000..2_010 {
        assert_same_trace(Run::new(seed, THREE_REGIONS, ONE_MINUTE));
        assert_same_trace(Run::from_scenario(seed, Path::new(ALL_FAULTS)));
    }
}

/// Runs a simulation twice, and panics unless both runs pass and write identical traces.
fn assert_same_trace(run: Run) {
    let [one, two] = [run.start(WITH_TRACE), run.start(WITH_TRACE)].map(|child| child.pass().trace.0);
    assert!(one.lines().count() > 1_000, "the trace is nearly empty");
    if let Some((nth, (a, b))) = one.lines().zip(two.lines()).enumerate().find(|(_, (a, b))| a != b) {
        panic!("the traces differ at line {}:\n{a}\n{b}", nth + 1);
    }
    assert!(one == two, "one trace is longer than the other");
}

/// Catches unnecessary faults that remain in a shortened plan, and a shortened plan that does not reproduce its
/// failure.
#[test]
fn extended_a_failing_plan_is_shortened() {
    let verdict = |seed: u64, faults: Option<BTreeSet<usize>>| {
        let run = Run { plant: Some("lying-disks".to_owned()), faults, ..Run::new(seed, ONE_REGION, HALF_MINUTE) };
        run.start(WITHOUT_TRACE).wait().verdict
    };
    // Find a seed that fails with the planted bug, and shorten its plan.
    let mut verdicts = (1..=4).map(|seed| verdict(seed, None));
    let original = verdicts.find(|verdict| !verdict.passed()).unwrap();
    let mut shortest = None;
    let run = |faults| ready(Some(verdict(original.seed, Some(faults))));
    let parallelism = 1;
    shorten(&original, parallelism, run, |verdict, _| shortest = Some(verdict.clone())).now_or_never().unwrap();
    let shortest = shortest.unwrap();
    let faults = shortest.faults.clone().unwrap();
    assert!(faults.len() <= 2 && original.plan.len() > 3, "{faults:?} of {:?}", original.plan);
    assert!(shortest.replay_command().contains(" --faults "), "{shortest}");
    assert_eq!(verdict(original.seed, Some(faults)), shortest);
}

/// Catches a Raft group of one, two, four or five nodes that fails where three nodes pass, and a check that requires
/// something that such a group cannot do.
#[test]
fn extended_groups_of_any_size_pass() {
    let sized = |(seed, regions, nodes, minutes)| Run { nodes, ..Run::new(seed, regions, minutes) };
    all_pass(
        &[
            // Seed, Regions, nodes per Region, minutes.
            (3, 1, 1, 0.5),
            (4, 3, 2, 0.5),
            (3, 2, 3, 1.0),
            (3, 1, 4, 0.5),
            (3, 1, 5, 0.5),
        ]
        .map(sized),
    );
}

/// Writes a temporary scenario file with this topology and these faults. Each fault has the form `AT: WORDS`, which
/// further fields of its table may follow, each after a semicolon.
fn scenario(name: &str, topology: &str, minutes: f64, faults: &[&str]) -> tempfile::TempPath {
    let mut text = format!("title = \"{name}\"\nminutes = {minutes:?}\n[topology]\n{topology}\n");
    for fault in faults {
        let (at, rest) = fault.split_once(": ").unwrap();
        let (words, fields) = rest.split_once(';').unwrap_or((rest, ""));
        text += &format!("[[fault]]\ninject = '{words}'\nat = '{at}'\n{}\n", fields.replace(';', "\n"));
    }
    let file = tempfile::Builder::new().prefix(name).tempfile().unwrap();
    std::fs::write(file.path(), text).unwrap();
    file.into_temp_path()
}

/// Partitions, packet loss, duplication and reordering.
const NETWORK_FAULTS: [&str; 9] = [
    "1s: cut us-east-1 --shape halves --for 4s",
    "6s: minority us-east-1/leader --clients --for 4s",
    "11s: bridge us-east-1/follower --for 3s",
    "15s: cut us-east-1 --shape ring --for 3s",
    "19s: cut us-east-1/leader --direction in --for 3s",
    "23s: cut us-east-1/leader --direction out --for 3s",
    "27s: lose 30% us-east-1/leader --for 4s",
    "27s: repeat us-east-1/leader --percent 60 --for 6s",
    "30s: reorder us-east-1/follower --percent 60 --for 6s",
];

/// Disk and clock faults.
const DISK_FAULTS: [&str; 8] = [
    "1s: lost-writes us-east-1/leader --after-syncs 0 --for 2s",
    "5s: torn-writes us-east-1/leader --after-syncs 0 --for 2s",
    "9s: torn-writes us-east-1/follower --after-syncs 0 --for 2s",
    "12s: slow-disk 60ms us-east-1/leader --for 4s",
    "17s: sync-fails us-east-1/leader --for 2s",
    "20s: disk-full us-east-1/follower --for 2s",
    "23s: clock-jump us-east-1/leader --by 1h --for 4s",
    "26s: flip us-east-1/follower --for 1s",
];

/// Membership changes, snapshots, and unreliable links between Regions.
const MEMBERSHIP_FAULTS: [&str; 12] = [
    "1s: member-added us-east-1",
    "2s: cut us-east-1/leader --for 3s",
    "4s: member-removed us-east-1/leader",
    "6s: kill us-east-1/leader --unsynced torn --for 2s",
    "9s: snapshot-now us-east-1/leader",
    "11s: purge-now us-east-1/leader",
    "12s: member-added eu-west-1",
    "15s: member-removed eu-west-1/follower",
    "1s: repeat us-east-1 --percent 60 --for 20s",
    "5s: reorder us-east-1 --percent 60 --for 15s",
    "10s: lose 30% us-east-1 --for 5s",
    "18s: time-passes us-east-1 --days 91",
];

/// Faults that lose a node's data: followers and a leader restart from old copies of their disks, and an added node
/// restarts with an empty disk.
const DATA_LOSS_FAULTS: [&str; 5] = [
    "1s: old-disk us-east-1/follower --for 3s",
    "10s: member-added us-east-1",
    "16s: lost-disk us-east-1/5 --for 500ms",
    "24s: old-disk us-east-1/follower --for 300ms",
    "34s: old-disk us-east-1/leader --for 4s",
];

/// Catches a node that participates although it has lost acknowledged entries or its vote, writes that are acknowledged
/// but never applied because such a node reuses its request IDs, and a leader that fails because of such a node.
#[test]
fn extended_nodes_that_lose_data_break_no_invariant() {
    let topology = "regions = 1\nnodes = 3\nsnapshot_every = 50";
    let minutes = 0.75;
    let file = scenario("forgetful", topology, minutes, &DATA_LOSS_FAULTS);
    all_pass(&[1, 2, 3, 4, 5, 6].map(|seed| Run::from_scenario(seed, &file)));
}

/// Catches a listed fault that has no effect, which keeps its scenario from passing. Also catches bugs under network
/// faults, lost, torn and corrupted writes, clock jumps and membership changes.
#[test]
fn extended_every_listed_fault_takes_effect_and_nothing_breaks() {
    let minutes = 0.75;
    let network = scenario("network", "regions = 1\nnodes = 5", minutes, &NETWORK_FAULTS);
    let disks = scenario("disks", "regions = 1\nnodes = 3\nsnapshot_every = 50", minutes, &DISK_FAULTS);
    let members = scenario("members", "regions = 3\nnodes = 3\nsnapshot_every = 50", HALF_MINUTE, &MEMBERSHIP_FAULTS);
    let runs = [&network, &disks, &members].map(|file| [1, 2].map(|seed| Run::from_scenario(seed, file)));
    all_pass(&runs.concat());
}

/// Catches bugs that the example scenario finds by injecting every kind of fault at random.
#[test]
fn extended_a_few_seeds_of_all_faults_pass() {
    all_pass(&[1, 2, 3, 4].map(|seed| Run::from_scenario(seed, Path::new(ALL_FAULTS))));
}

/// Catches nondeterminism in membership changes, duplicated messages and slow disks.
#[test]
fn extended_two_runs_of_a_scenario_write_the_same_trace() {
    let slow_disk = &DISK_FAULTS[3..4];
    let faults = [&MEMBERSHIP_FAULTS[..], slow_disk].concat();
    let file = scenario("same", "regions = 3\nnodes = 3", HALF_MINUTE, &faults);
    assert_same_trace(Run::from_scenario(7, &file));
}

/// Catches a scenario that passes though its fault cannot take effect.
#[test]
fn a_fault_without_effect_makes_its_run_inconclusive() {
    // A Region's only node cannot be removed.
    let file = scenario("vain", "regions = 1\nnodes = 1", QUARTER_MINUTE, &["2s: member-removed us-east-1/leader"]);
    let verdict = Run::from_scenario(1, &file).start(WITHOUT_TRACE).wait().verdict;
    let report = unwrapped(&verdict);
    assert_eq!(verdict.exit_code(), 3, "{report}");
    let fragment = "not-exercised: this fault never took effect: member-removed us-east-1/1, at 2.0 s: the membership change did not complete";
    assert!(report.contains(fragment), "{report}");
}

/// Catches faults that begin later than their `at`, a recovery time that counts from the end of the run, and clients
/// that keep calling a removed node.
#[test]
fn times_are_those_of_the_scenario_and_clients_follow_the_members() {
    let text = "title = 'replaced'\nminutes = 0.5\n[topology]\nregions = 1\nnodes = 1\n\
                [[workload]]\nkind = 'counters'\nnode = 1\n[[workload]]\nkind = 'counters'\n\
                [[fault]]\ninject = 'member-added us-east-1'\nat = '1s'\n\
                [[fault]]\ninject = 'member-removed us-east-1/1'\nat = '6s'\n\
                [[fault]]\ninject = 'kill us-east-1/2'\nat = '15s'\nfor = '1s'\n";
    let (verdict, experiment) = keyrum_sim::record(SimOptions::scenario(1, text));
    assert!(verdict.passed(), "{verdict}");
    let starts = experiment.faults.iter().map(|fault| fault.from_us / 1_000);
    assert_eq!(starts.collect::<Vec<_>>(), [1_000, 6_000, 15_000]);
    assert_eq!(experiment.faults_until_us, 16_000_000);
    assert!(matches!(verdict.healed_after_ms, Some(1..3_000)), "{verdict}");
    // Well after the removal of node 1, clients still send requests, and none of them is pinned to a node.
    let mut late_calls = experiment.calls.iter().filter(|call| call.start_us > 12_000_000);
    assert!(late_calls.clone().count() > 100 && late_calls.all(|call| call.node.is_none()));
}
