//! Runs that end with a disaster, in which an operator's procedure must keep the keys and the identities.

use keyrum_sim::Disaster;

use crate::Run;

/// An empty selection from the planned faults, which keeps the runs short.
const NO_OTHER_FAULTS: Option<&str> = Some("");

fn with_disaster(disaster: &str, seed: u64) -> Run {
    let (regions, minutes) = (3, 0.25);
    Run { disaster: Some(disaster.to_owned()), ..Run::new(seed, regions, minutes) }
}

/// Catches a procedure that leaves Regions that disagree, discards material, revives access, or depends on anything but
/// the seed.
#[test]
fn extended_the_runbook_recovers_from_each_disaster() {
    for disaster in Disaster::ALL {
        let seed = 1;
        let nodes = if disaster == Disaster::LogLoss { 3 } else { 1 };
        let run = Run { regions: 2, nodes, ..with_disaster(&disaster.to_string(), seed) };
        let [(verdict, trace), (repeated_verdict, _)] = [(); 2].map(|()| run.clone().observe(NO_OTHER_FAULTS));
        assert!(verdict.passed(), "{verdict}");
        assert!(trace.0.contains("decryptions succeeded after") && trace.0.contains("have the required access"));
        assert_eq!(verdict.trace, repeated_verdict.trace);
    }
}

/// Catches a simulation that would miss replicas with different key material, or a key that stays in the state
/// Updating. The planted bug makes the recovery only resend messages, without reconciling the keys.
#[test]
#[ignore = "a search over up to 40 seeds; the planted bug's own scenario runs in the full tier"]
fn many_seeds_show_that_resending_does_not_repair_a_log_loss() {
    let mut unseen_symptoms = vec!["key material", "is still in state Updating"];
    for seed in 1..=40 {
        let run = Run { plant: Some("reunion-only-resends".to_owned()), ..with_disaster("log-loss", seed) };
        let (verdict, _) = run.observe(NO_OTHER_FAULTS);
        let report = crate::unwrapped(&verdict);
        unseen_symptoms.retain(|symptom| !report.contains(symptom));
        if unseen_symptoms.is_empty() {
            return;
        }
    }
    panic!("no seed found {unseen_symptoms:?}");
}
