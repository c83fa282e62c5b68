//! Tests faults that are triggered by an event, such as a won election. A fault is written as
//! `START: WORDS`; with `--when EVENT`, it waits for that event from its start time on.

use std::path::Path;

use crate::{Run, all_pass, assert_same_trace, scenario};

const SEED: u64 = 1;
/// The duration of most scenarios, in simulated minutes.
const MINUTES: f64 = 0.25;
const ONE_REGION: &str = "regions = 1\n[[workload]]\nkind = 'sessions'";

/// Catches a trigger that fires late or not at all, or whose fault misses the event's node.
#[test]
fn raft_events_trigger_faults_on_their_node() {
    // Each row is an event, and the faults that cause it.
    for (event, causes) in [
        ("vote-won", &["2s: cut us-east-1/leader --for 4s"][..]),
        ("learner-added", &["2s: member-added us-east-1"]),
        ("membership-change", &["2s: member-added us-east-1"]),
        ("membership-change", &["2s: member-removed us-east-1/follower"]),
        ("snapshot-install", &["2s: purge-now us-east-1/leader", "3s: member-added us-east-1"]),
    ] {
        let crash = format!("1s: kill event-node --for 1s --when {event}");
        let file = scenario(event, ONE_REGION, MINUTES, &[causes, &[crash.as_str()]].concat());
        let (verdict, trace) = Run::from_scenario(SEED, &file).pass();
        assert!(verdict.to_string().contains(&format!("triggers fired: 1 of 1 {event}")), "{verdict}");
        // The first such event after the fault was armed, at 1 s, must crash its node at the same time.
        let events = trace.find(&format!("event     {event} on us-east-1/"));
        let (at, node) = events.iter().find(|(at, _)| *at > 1.0).unwrap();
        assert_eq!(trace.find(&format!("node-{node}    crashes"))[0].0, *at, "{event}");
    }
}

/// Catches a fault that ignores its delay, forgets the node of its event meanwhile, or leaves the other faults in place.
#[test]
fn a_fault_can_follow_its_event_later_and_heal_the_others() {
    let faults = [
        "2s: cut us-east-1/leader --for 10s",
        "2s: kill event-node --for 1s --when vote-won; when_after = '500ms'; heals = true",
    ];
    let file = scenario("later", ONE_REGION, MINUTES, &faults);
    let (_, trace) = Run::from_scenario(SEED, &file).pass();

    let (won_at, node) = trace.find("#1 is triggered by vote-won on us-east-1/")[0];
    let crashed_at = trace.find(&format!("node-{node}    crashes"))[0].0;
    assert_eq!(((crashed_at - won_at) * 1_000.0).round(), 500.0);
    assert_eq!(trace.find("#0 is over")[0].0, crashed_at);
}

/// Catches steps of UpdatePrimaryRegion that are missed, confused or attributed to the wrong Region.
#[test]
fn each_step_of_a_primary_move_triggers_a_fault() {
    let steps = ["requested", "reserved", "stepped-down", "stepped-up"];
    let faults = steps.map(|step| format!("0s: kill event-node --for 500ms --when primary-{step}"));
    let topology = "regions = 2\n[[workload]]\nkind = 'primary-moves'\nclients = 1\nobjects = 1";
    let minutes = 0.4;
    let file = scenario("steps", topology, minutes, &faults.each_ref().map(String::as_str));
    let (_, trace) = Run::from_scenario(SEED, &file).pass();
    // For each step, the time at which it triggered its fault, and the Region in which it did.
    let fired = steps.map(|step| trace.find(&format!("triggered by primary-{step} in "))[0]);
    // The faults may be armed in the middle of a move, so one pair of steps may be out of order.
    let in_order: Vec<_> = fired.windows(2).filter(|pair| pair[0].0 < pair[1].0).collect();
    assert!(in_order.len() >= 2, "{fired:?}");
    // Consecutive steps alternate between the old and the new primary Region.
    assert!(in_order.iter().all(|pair| pair[0].1 != pair[1].1), "{fired:?}");
}

/// Catches final reads that begin before a new leader has done the rotations that it inherited, and so differ.
#[test]
fn extended_the_final_reads_wait_for_due_work() {
    let topology = "regions = 2\n[[workload]]\nkind = 'families'\nclients = 6";
    // The crash keeps the leader from confirming that time has passed, which only a random fault tolerates.
    let faults = [
        "5s: kill event-node --for 6ms --when work-due; random = true",
        "5900ms: time-passes us-east-1 --days 400; random = true",
    ];
    let file = scenario("inherited", topology, 0.1, &faults);

    // Whether a rotation falls between two reads depends on the seed.
    for seed in 1..=8 {
        let (verdict, _) = Run::from_scenario(seed, &file).pass();
        assert!(verdict.to_string().contains("triggers fired: 1 of 1 work-due"), "{verdict}");
    }
}

/// Catches a run that passes though its triggers never fired.
#[test]
fn a_trigger_that_never_fires_is_reported() {
    let topology = "regions = 2\nnodes = 1\n[[workload]]\nkind = 'counters'\nclients = 1\n\
                    [random]\nkinds = ['slow-disk']\nper_minute = 20\nevents = ['primary-moves']";
    let file = scenario("unfired", topology, MINUTES, &["1s: kill event-node --for 1s --when learner-added"]);
    let printed = Run::from_scenario(SEED, &file).observe(None).0.to_string();
    for fragment in
        ["not-exercised: this trigger never fired", "not-exercised: no random trigger fired", "0 of 1 learner-added"]
    {
        assert!(printed.contains(fragment), "{printed}");
    }
}

/// Catches a triggered fault that shrinking cannot remove, or that fires without its cause.
#[test]
fn a_shrunk_plan_keeps_only_the_selected_triggers() {
    let file = scenario(
        "shrunk",
        ONE_REGION,
        MINUTES,
        &["1s: kill event-node --for 1s --when vote-won", "2s: cut us-east-1/leader --for 4s"],
    );
    // Fault 0 is the triggered crash, and fault 1 causes its election. The crash happens only if both are selected.
    for (faults, crashes) in [("0", 0), ("1", 0), ("0 1", 1)] {
        let (verdict, _) = Run::from_scenario(SEED, &file).observe(Some(faults));
        assert!(verdict.passed() && verdict.figures.crashes == crashes, "{verdict}");
    }
}

/// Catches failures under random triggered faults, and triggers that the seed does not determine.
#[test]
fn extended_the_shipped_scenario_passes_deterministically() {
    let file = Path::new(crate::ALL_FAULTS).with_file_name("event-faults.toml");
    assert_same_trace(Run::from_scenario(SEED, &file));

    // The last run also replaces every node of a Region that the workload's clients started with.
    let mut text = std::fs::read_to_string(&file).unwrap();
    for (node, added_s) in [(1, 6), (2, 14), (3, 22)] {
        let removed_s = added_s + 4;
        text += &format!(
            "[[fault]]\ninject = 'member-added us-east-1'\nat = '{added_s}s'\nrandom = true\n\
             [[fault]]\ninject = 'member-removed us-east-1/{node}'\nat = '{removed_s}s'\nrandom = true\n"
        );
    }
    let replacing = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&replacing, text).unwrap();
    all_pass(&[Run::from_scenario(2, &file), Run::from_scenario(3, &file), Run::from_scenario(4, replacing.path())]);
}
