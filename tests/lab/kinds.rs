//! Every kind of fault that processes know, with every setting that it takes, once in one cluster.

use keyrum_lab::scenario::{FaultKind, Scenario, Setting, Stage};

use crate::lab::run::{run, words};

const STAGE: Stage = Stage::Processes { power_loss: false };

const HEAD: &str = r#"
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

/// How long each fault lasts: long enough for most, and for those that found nothing to do in that time.
const LASTS_MS: [usize; 2] = [500, 5_000];

/// Between two faults. Each waits for the one before.
const PAUSE_MS: usize = 100;

/// Regions do not always have something to tell each other, nor clients something to ask of these operations and of
/// custom key stores.
const QUIET: [&str; 6] = ["sever", "cut-courier", "delay", "distant", "lose", "answer"];

/// A value that a setting may have, as it stands in a file.
fn value(
    kind: FaultKind,
    setting: Setting,
    (here, other): (&str, &str),
    lasts_ms: usize,
) -> String {
    match setting {
        Setting::For => format!("\"{lasts_ms}ms\""),
        Setting::Node => match kind {
            // The first two need a leader that goes on leading; followers alone on both sides have nothing to say.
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
        other => panic!("say here what {other} of {kind} may be"),
    }
}

/// Catches a kind of fault, or one of its settings, that a scenario may have and that processes refuse or ignore.
#[test]
fn every_fault_takes_effect_with_every_setting() {
    let head = HEAD.replace("MINUTES", "1");
    let topology = Scenario::parse("head".as_ref(), &head, STAGE)
        .unwrap()
        .topology;
    let regions = topology.regions();
    let kinds = FaultKind::ALL.into_iter();
    let mut wanted: Vec<(FaultKind, Vec<Setting>)> = Vec::new();
    for kind in kinds.filter(|kind| kind.check(STAGE, &topology).is_ok()) {
        let mut all = kind.settings().to_vec();
        // `by` replaces `days`, and a node has no regular traffic with another Region.
        all.retain(|setting| {
            *setting != Setting::By && (kind, *setting) != (FaultKind::Slow, Setting::To)
        });
        // These two are about different links.
        let without = |not: Setting| -> Vec<Setting> {
            all.iter()
                .copied()
                .filter(|setting| *setting != not)
                .collect()
        };
        if all.contains(&Setting::BetweenRegions) {
            wanted.push((kind, without(Setting::Node)));
            wanted.push((
                kind,
                without(Setting::BetweenRegions)
                    .into_iter()
                    .filter(|setting| *setting != Setting::To)
                    .collect(),
            ));
        } else {
            wanted.push((kind, all));
        }
    }
    assert!(wanted.len() > 20, "{wanted:?}");
    for lasts_ms in LASTS_MS {
        if wanted.is_empty() {
            break;
        }
        let idle = play(&wanted, &regions, lasts_ms);
        wanted.retain(|(kind, _)| idle.iter().any(|idle| idle == kind.name()));
    }
    assert!(wanted.is_empty(), "without effect: {wanted:?}");
}

/// Plays faults one after the other, and gives the kinds of those that had no effect and should have had one.
fn play(wanted: &[(FaultKind, Vec<Setting>)], regions: &[String], lasts_ms: usize) -> Vec<String> {
    let every_ms = lasts_ms + PAUSE_MS;
    let mut faults = String::new();
    for (nth, (kind, settings)) in wanted.iter().enumerate() {
        // A ring needs four nodes, and may have to wait until after the removal.
        let side = match kind {
            FaultKind::Ring => 0,
            FaultKind::MemberRemoved => 1,
            _ => nth % 2,
        };
        let (here, other) = (&regions[side], &regions[1 - side]);
        let at = 1_500 + nth * every_ms;
        faults += &format!("[[fault]]\nkind = \"{kind}\"\nregion = {here:?}\nat = \"{at}ms\"\n");
        for setting in settings {
            let value = value(*kind, *setting, (here, other), lasts_ms);
            faults += &format!("{setting} = {value}\n");
        }
    }
    let seconds = 1.5 + ((wanted.len() + 1) * every_ms) as f64 / 1_000.0;
    let head = HEAD.replace("MINUTES", &format!("{:.3}", seconds / 60.0));
    let (output, experiment, _) = run(&(head + &faults), &[]);
    let said = words(&output.stderr);
    assert!(!said.contains("could not inject"), "{said}");
    let mut told: Vec<&str> = experiment.faults.iter().map(|fault| &*fault.kind).collect();
    let mut wanted: Vec<&str> = wanted.iter().map(|(kind, _)| kind.name()).collect();
    // One that has to wait lets others go first.
    told.sort_unstable();
    wanted.sort_unstable();
    assert_eq!(told, wanted);
    assert!(experiment.healed_at_us.is_some(), "{said}");
    let is_idle = |kind: &str| !QUIET.contains(&kind) && !kind.starts_with("store-");
    let idle = experiment
        .faults
        .into_iter()
        .filter(|fault| fault.effects == Some(0) && is_idle(&fault.kind));
    idle.map(|fault| fault.kind.to_string()).collect()
}
