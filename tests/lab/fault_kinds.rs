//! Injects every kind of fault that `keyrum lab run` supports into one cluster, with every setting that the fault
//! accepts.

use keyrum_lab::scenario::{ExecutionMode, FaultKind, Scenario, Setting};

use crate::lab::run::{lossy_text, run_scenario};

const EXECUTION_MODE: ExecutionMode = ExecutionMode::Processes { power_loss: false };

/// The scenario without its faults. `MINUTES` is a placeholder for its duration.
const SCENARIO_HEADER: &str = r#"
title = "every kind"
minutes = MINUTES
[topology]
regions = 2
nodes = 4
[[workload]]
kind = "key-lifecycle"
clients = 2
objects = 2
[[workload]]
kind = "primary-moves"
clients = 2
objects = 1
"#;

/// How long each fault lasts in the first and in the second run. The short duration is enough for most faults, and the
/// second run repeats only those that had no effect.
const DURATIONS_MS: [usize; 2] = [500, 5_000];

/// The gap between the end of one fault and the start of the next.
const PAUSE_MS: usize = 100;

/// The kinds of faults that may have no effect, because the Regions may exchange no message, or the clients may not
/// call the affected operations, while the fault is active. Faults of custom key stores are exempt for the same reason.
const MAY_HAVE_NO_EFFECT: [&str; 6] = ["sever", "cut-courier", "delay", "distant", "lose", "answer"];

/// Returns a valid TOML value for a setting of a fault that is injected in the Region `here`. `other` is the other
/// Region.
fn setting_value(kind: FaultKind, setting: Setting, (here, other): (&str, &str), duration_ms: usize) -> String {
    match setting {
        Setting::For => format!("\"{duration_ms}ms\""),
        Setting::Node => match kind {
            // `BitFlip` and `Tear` need a leader that stays the leader. `Bridge` splits the other nodes into two
            // halves. If its node were the leader, both halves would contain only followers, which send each other
            // nothing.
            FaultKind::BitFlip | FaultKind::Tear | FaultKind::MemberRemoved | FaultKind::Bridge => {
                "\"follower\"".to_owned()
            }
            _ => "\"leader\"".to_owned(),
        },
        Setting::To if kind == FaultKind::CutPair => format!("\"{here}/follower2\""),
        Setting::To => format!("{other:?}"),
        Setting::Times => "100".to_owned(),
        Setting::Direction if kind == FaultKind::OneWay => "\"out\"".to_owned(),
        Setting::Direction => "\"both\"".to_owned(),
        Setting::Clients | Setting::BetweenRegions => "true".to_owned(),
        Setting::Client => "1".to_owned(),
        Setting::Unsynced => "\"kept\"".to_owned(),
        Setting::AfterSyncs => "2".to_owned(),
        Setting::Latency => "\"30ms\"".to_owned(),
        Setting::Percent => "60".to_owned(),
        Setting::Rate => "\"1Mbit\"".to_owned(),
        Setting::Days => "3".to_owned(),
        Setting::Answer => "\"KMSInternalException\"".to_owned(),
        Setting::Operations => r#"["DescribeKey", "EnableKey", "DisableKey"]"#.to_owned(),
        Setting::AfterChange => "true".to_owned(),
        other => panic!("add a value for the setting {other} of the fault {kind}"),
    }
}

/// Catches a kind of fault, or one of its settings, that a scenario may contain but that `keyrum lab run` rejects or
/// ignores.
#[test]
fn every_fault_takes_effect_with_every_setting() {
    let header = SCENARIO_HEADER.replace("MINUTES", "1");
    let topology = Scenario::parse("head".as_ref(), &header, EXECUTION_MODE).unwrap().topology;
    let regions = topology.regions();
    // Plan a fault of each supported kind, with all of its settings.
    // These have no settings of their own, and need particular requests, which `fault_table` makes.
    let only_words = [FaultKind::Lag, FaultKind::Hold, FaultKind::ReadFails];
    let kinds = FaultKind::ALL.into_iter().filter(|kind| !only_words.contains(kind));
    let mut planned: Vec<(FaultKind, Vec<Setting>)> = Vec::new();
    for kind in kinds.filter(|kind| kind.check(EXECUTION_MODE, &topology).is_ok()) {
        let mut settings = kind.settings().to_vec();
        // `by` is an alternative to `days`. `Slow` gets no `to`, because a node has no regular traffic with another
        // Region.
        settings.retain(|setting| *setting != Setting::By && (kind, *setting) != (FaultKind::Slow, Setting::To));
        // `BetweenRegions` and `Node` select different links, so each gets its own fault.
        let without = |excluded: Setting| -> Vec<Setting> {
            settings.iter().copied().filter(|setting| *setting != excluded).collect()
        };
        if settings.contains(&Setting::BetweenRegions) {
            planned.push((kind, without(Setting::Node)));
            planned.push((
                kind,
                without(Setting::BetweenRegions).into_iter().filter(|setting| *setting != Setting::To).collect(),
            ));
        } else {
            planned.push((kind, settings));
        }
    }
    assert!(planned.len() > 20, "{planned:?}");
    // After each run, only the faults that had no effect remain planned.
    for duration_ms in DURATIONS_MS {
        if planned.is_empty() {
            break;
        }
        let ineffective = run_faults(&planned, &regions, duration_ms);
        planned.retain(|(kind, _)| ineffective.iter().any(|ineffective| ineffective == kind.name()));
    }
    assert!(planned.is_empty(), "without effect: {planned:?}");
}

/// Injects the faults one after another in a single run. Returns the kinds that should have had an effect but had none.
fn run_faults(planned: &[(FaultKind, Vec<Setting>)], regions: &[String], duration_ms: usize) -> Vec<String> {
    let first_fault_ms = 1_500;
    let interval_ms = duration_ms + PAUSE_MS;
    let mut faults = String::new();
    for (nth, (kind, settings)) in planned.iter().enumerate() {
        // A ring needs four nodes and may be delayed until after the member removal, so the two use different Regions.
        let region_index = match kind {
            FaultKind::Ring => 0,
            FaultKind::MemberRemoved => 1,
            _ => nth % 2,
        };
        let (here, other) = (&regions[region_index], &regions[1 - region_index]);
        let at_ms = first_fault_ms + nth * interval_ms;
        faults += &format!("[[fault]]\nkind = \"{kind}\"\nregion = {here:?}\nat = \"{at_ms}ms\"\n");
        for setting in settings {
            let value = setting_value(*kind, *setting, (here, other), duration_ms);
            faults += &format!("{setting} = {value}\n");
        }
    }
    let seconds = (first_fault_ms + (planned.len() + 1) * interval_ms) as f64 / 1_000.0;
    let header = SCENARIO_HEADER.replace("MINUTES", &format!("{:.3}", seconds / 60.0));
    let (output, experiment, _) = run_scenario(&(header + &faults), &[]);
    let stderr = lossy_text(&output.stderr);
    assert!(!stderr.contains("could not inject"), "{stderr}");
    let mut injected: Vec<&str> = experiment.faults.iter().map(|fault| &*fault.kind).collect();
    let mut planned: Vec<&str> = planned.iter().map(|(kind, _)| kind.name()).collect();
    // Ignore the order, because later faults may overtake a fault that has to wait.
    injected.sort_unstable();
    planned.sort_unstable();
    assert_eq!(injected, planned);
    assert!(experiment.healed_at_us.is_some(), "{stderr}");
    let must_have_effect = |kind: &str| !MAY_HAVE_NO_EFFECT.contains(&kind) && !kind.starts_with("store-");
    let ineffective =
        experiment.faults.into_iter().filter(|fault| fault.effects == Some(0) && must_have_effect(&fault.kind));
    ineffective.map(|fault| fault.kind.to_string()).collect()
}
