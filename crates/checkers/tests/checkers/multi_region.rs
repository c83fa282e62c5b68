//! Tests of the checkers of multi-Region keys and rotations, on handwritten histories. A *move* changes a key's primary
//! Region. A pair such as `(1, 2)` is the start and end time of a call.

use keyrum_checkers::checker_by_name;
use keyrum_checkers::experiment::{Call, CheckVerdict, Experiment, LogEvent, LogStep, MemberObservation, RegionLog};
use serde_json::{Value, json};

use super::{REGION, assert_fails, assert_holds, create_key, experiment, key_call, succeeded, unknown};

const OTHER_REGION: &str = "eu-west-1";

fn verdict(checker: &str, experiment: &Experiment) -> CheckVerdict {
    checker_by_name(checker).unwrap().check(experiment).verdict
}

fn in_other_region(call: Call) -> Call {
    Call { region: OTHER_REGION.to_owned(), ..call }
}

/// Catches an UpdatePrimaryRegion that succeeds and is then dropped.
#[test]
fn an_acknowledged_move_must_take_effect() {
    let move_primary = |span, to: &str| {
        succeeded(span, "UpdatePrimaryRegion", json!({ "KeyId": "mrk-1", "PrimaryRegion": to }), Value::Null)
    };
    let observation = |&(at_us, region, primary): &(u64, &str, bool)| MemberObservation {
        at_us,
        key: "mrk-1".to_owned(),
        region: region.to_owned(),
        state: Some("Enabled".into()),
        primary,
    };
    // An observation is a time, a Region, and whether that Region is the primary. The primary starts in `REGION`.
    let check = |calls, later_observations: &[(u64, &str, bool)]| {
        let members =
            [(0, REGION, true), (0, OTHER_REGION, false)].iter().chain(later_observations).map(observation).collect();
        verdict("moves-complete", &Experiment { members, healed_at_us: Some(99), ..experiment(calls) })
    };
    let move_to_other = || move_primary((1, 2), OTHER_REGION);
    assert_eq!(check(vec![move_to_other()], &[(2, REGION, false), (5, OTHER_REGION, true)]), CheckVerdict::True);
    assert_eq!(check(vec![move_to_other()], &[]), CheckVerdict::False);
    assert_eq!(check(vec![unknown(move_to_other())], &[]), CheckVerdict::Unknown);
    assert_eq!(
        check(vec![move_to_other(), in_other_region(move_primary((3, 4), REGION))], &[]),
        CheckVerdict::True,
        "a move back proves that the Region was the primary"
    );
    // The acknowledged move is dropped in favor of a second one. Its Region becomes the primary only afterwards.
    let onward = [(4, "us-west-2", true), (9, "us-west-2", false), (9, OTHER_REGION, true)];
    assert_eq!(check(vec![move_to_other(), move_primary((3, 4), "us-west-2")], &onward), CheckVerdict::False);
}

/// Catches a primary and a replica that disagree in the final reads, and an acknowledged setting that both have lost.
#[test]
fn the_final_reads_must_agree() {
    let input = || json!({ "KeyId": "mrk-1" });
    let describe = |material: &str| {
        let metadata = json!({ "KeyId": "mrk-1", "Enabled": true, "CurrentKeyMaterialId": material });
        succeeded((10, 11), "DescribeKey", input(), json!({ "KeyMetadata": metadata }))
    };
    let rotation_status =
        |is_on: bool| succeeded((12, 13), "GetKeyRotationStatus", input(), json!({ "KeyRotationEnabled": is_on }));
    let check = |from_us, calls| {
        verdict("families-agree", &Experiment { final_reads_from_us: Some(from_us), ..experiment(calls) })
    };
    // Only reads that start from the given time on are final reads. All reads here are between times 10 and 13.
    let (before_reads, after_reads) = (9, 20);
    // Both Regions must report the same key material.
    assert_eq!(check(before_reads, vec![describe("a"), in_other_region(describe("a"))]), CheckVerdict::True);
    assert_eq!(check(before_reads, vec![describe("a"), in_other_region(describe("b"))]), CheckVerdict::False);
    assert_eq!(check(after_reads, vec![describe("a"), in_other_region(describe("b"))]), CheckVerdict::Unknown);
    // Rotation must be on if EnableKeyRotation was acknowledged.
    let enable = || key_call((1, 2), "EnableKeyRotation", "mrk-1");
    assert_eq!(check(before_reads, vec![enable(), describe("a"), rotation_status(true)]), CheckVerdict::True);
    assert_eq!(check(before_reads, vec![enable(), describe("a"), rotation_status(false)]), CheckVerdict::False);
    assert_eq!(check(before_reads, vec![unknown(enable()), describe("a"), rotation_status(false)]), CheckVerdict::True);
}

/// Catches a message that a log applies twice, or never.
#[test]
fn each_message_is_applied_once() {
    let log = |region: &str, steps: Vec<LogEvent>| RegionLog {
        region: region.to_owned(),
        begins: 1,
        steps: steps.into_iter().map(|event| LogStep { index: 1, event }).collect(),
    };
    // One Region sends two messages. Each row has the message numbers that the other applies, and the verdict.
    for (numbers, expected) in
        [(&[1, 2][..], CheckVerdict::True), (&[1, 2, 2], CheckVerdict::False), (&[1], CheckVerdict::False)]
    {
        let applied = numbers.iter().map(|&number| LogEvent::Applied { from: REGION.to_owned(), number });
        let logs =
            vec![log(REGION, vec![LogEvent::Sent(OTHER_REGION.to_owned()); 2]), log(OTHER_REGION, applied.collect())];
        let experiment = Experiment { logs, final_reads_from_us: Some(0), ..Experiment::default() };
        assert_eq!(verdict("channels", &experiment), expected, "{numbers:?}");
    }
}

/// Catches a rotation that is applied twice or lost.
#[test]
fn rotations_are_counted() {
    // Returns a history with one rotation call, after which ListKeyRotations returns `count` rotations.
    let history = |rotation: Call, count: usize| {
        let listed = json!({ "Rotations": vec![json!({ "RotationType": "ON_DEMAND" }); count], "Truncated": false });
        vec![create_key((0, 1), "k"), rotation, succeeded((4, 5), "ListKeyRotations", json!({ "KeyId": "k" }), listed)]
    };
    let rotation = || key_call((2, 3), "RotateKeyOnDemand", "k");
    assert_holds("exactly-once", history(rotation(), 1));
    assert_holds("exactly-once", history(unknown(rotation()), 0));
    for count in [0, 2] {
        assert_fails("exactly-once", history(rotation(), count), &[0, 1, 2]);
    }
}
