//! Injects every kind of fault that has settings, in a `[[fault]]` table with all of them.
//!
//! Real processes execute the same effects. `tests/e2e/lab/fault_table.rs` observes each effect on them.

use keyrum_lab::experiment::Status;
use keyrum_lab::scenario::{ExecutionMode, FaultKind, Setting};
use keyrum_sim::{SimOptions, record};

/// The tables of the scenario, except its faults.
const TABLES: &str = "
topology = { regions = 2, nodes = 3 }
workload = [{ kind = 'key-lifecycle', clients = 2, objects = 2 }, { kind = 'primary-moves', clients = 9, objects = 9 }]
";

/// When the first fault starts, how long each lasts, and the time from one start to the next.
const FIRST_FAULT_MS: usize = 3_000;
const DURATION_MS: usize = 1_500;
const INTERVAL_MS: usize = 3_000;

/// Returns a valid TOML value for a setting of a fault in us-east-1.
fn setting_value(kind: FaultKind, setting: Setting) -> String {
    let value = match (setting, kind) {
        (Setting::For, _) => return format!("'{DURATION_MS}ms'"),
        (Setting::Node, _) => "'leader'",
        (Setting::To, FaultKind::CutPair | FaultKind::Slow) => "'us-east-1/follower2'",
        (Setting::To, _) => "'eu-west-1'",
        (Setting::Direction, _) => "'out'",
        (Setting::Clients | Setting::BetweenRegions | Setting::AfterChange, _) => "true",
        (Setting::Client, _) => "1",
        (Setting::Unsynced, _) => "'torn'",
        (Setting::AfterSyncs, _) => "2",
        (Setting::Latency, _) => "'30ms'",
        (Setting::Percent, _) => "60",
        (Setting::Rate, _) => "'64kbit'",
        (Setting::Days, _) => "3",
        (Setting::By, _) => "'1s'",
        (Setting::Speed, _) => "0.9",
        (Setting::Answer, _) => "'KMSInternalException'",
        (Setting::Operations, _) => "['DescribeKey', 'EnableKey', 'DisableKey']",
        (Setting::File, _) => "'log'",
        (Setting::Times, _) => "100",
    };
    value.to_owned()
}

/// Returns the settings of each fault to inject for a kind. Together they are all that the kind accepts.
fn setting_lists(kind: FaultKind) -> Vec<Vec<Setting>> {
    let without = |excluded: &[Setting]| {
        Vec::from_iter(kind.settings().iter().copied().filter(|setting| !excluded.contains(setting)))
    };
    match kind {
        // These settings are alternatives, so each gets its own fault.
        FaultKind::TimePasses => vec![vec![Setting::Days], vec![Setting::By]],
        _ if kind.settings().contains(&Setting::BetweenRegions) => {
            vec![without(&[Setting::Node]), without(&[Setting::BetweenRegions, Setting::To])]
        }
        // A Region has only one damaged disk at a time, so the scripts in `scenarios/files` cover these.
        FaultKind::FilesDeleted | FaultKind::BitRot => Vec::new(),
        // `fault_table.rs` covers the key stores, and each kind that has only a duration and a node.
        FaultKind::Store(_) => Vec::new(),
        _ if without(&[Setting::For, Setting::Node]).is_empty() => Vec::new(),
        _ => vec![kind.settings().to_vec()],
    }
}

/// Catches a setting that a scenario may contain, but with which a fault is rejected, is skipped, or has no effect.
#[test]
fn extended_every_fault_takes_effect_with_every_setting() {
    let topology = SimOptions::scenario(1, &format!("title = 't'{TABLES}")).scenario.topology;
    let mut tables = Vec::new();
    for kind in FaultKind::ALL.into_iter().filter(|kind| kind.check(ExecutionMode::Simulation, &topology).is_ok()) {
        for settings in setting_lists(kind) {
            let at_ms = FIRST_FAULT_MS + tables.len() * INTERVAL_MS;
            let lines = settings.into_iter().map(|setting| format!("{setting} = {}\n", setting_value(kind, setting)));
            tables.push(format!("[[fault]]\nkind = '{kind}'\nat = '{at_ms}ms'\n{}", String::from_iter(lines)));
        }
    }
    assert!(tables.len() > 25, "{tables:?}");

    // A run is inconclusive if one of its listed faults had no effect.
    let minutes = (FIRST_FAULT_MS + tables.len() * INTERVAL_MS) as f64 / 60_000.0;
    let text = format!("title = 't'\nminutes = {minutes:?}{TABLES}{}", tables.concat());
    let (verdict, experiment) = record(SimOptions::scenario(1, &text));
    assert_eq!(verdict.status, Status::Passed, "{verdict}");
    assert_eq!(experiment.faults.len(), tables.len());
}

/// Catches two faults that both change the rate of one clock, so that it runs slower than either of them says.
#[test]
fn only_the_newest_clock_rate_applies() {
    let text = "title = 't'\nminutes = 0.1\ntopology.regions = 1\nworkload = [{ kind = 'counters', clients = 1 }]\n\
                fault = [{ kind = 'clock-rate', node = 1, speed = 0.9, at = '3s', for = '2s' },\n\
                { kind = 'clock-rate', node = 1, speed = 0.9, at = '3004ms', for = '1996ms' }]";
    let (verdict, _) = record(SimOptions::scenario(1, text));

    // Each effect is a step that is 1 ms too short, and the clock must lose 200 ms.
    let lost_ms = verdict.figures.effects["clock-rate"];
    assert!((199..=201).contains(&lost_ms), "{lost_ms}");
}

/// Catches a panic of the simulator if a fault names an external key that does not exist.
#[test]
fn a_fault_of_an_unknown_external_key_is_rejected() {
    let options = crate::scripts::scripted(1, "fault store-rotates unknown", "[[workload]]\nkind = 'key-stores'");
    let (verdict, _) = keyrum_sim::record(options);
    assert!(verdict.to_string().contains("name one of its external keys"), "{verdict}");
}
