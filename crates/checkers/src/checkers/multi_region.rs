//! The checkers of multi-Region keys that need no access to the nodes' state: `moves-complete`, `families-agree` and
//! `channels`.
//!
//! A *family* is a primary key together with its replicas, and each of these keys is a *member*. A *move* is a change
//! of the primary Region. The *final reads* are the calls that clients make after the load has ended and the cluster
//! has recovered.

use std::collections::BTreeMap;

use keyrum_types::Operation;
use serde_json::{Value, json};

use crate::experiment::{Call, Experiment, LogEvent};
use crate::formatting::count;
use crate::model::call_fields::{array_field, key_of, string_field};
use crate::{History, ResultBuilder};

/// Returns the calls of the given operations that may have been applied, with their numbers, grouped by multi-Region
/// key.
fn calls_by_key<'e>(experiment: &'e Experiment, operations: &[Operation]) -> BTreeMap<String, Vec<(usize, &'e Call)>> {
    let mut keys = BTreeMap::<_, Vec<_>>::new();
    for (number, call) in experiment.calls.iter().enumerate() {
        if operations.iter().any(|operation| call.is(*operation))
            && call.outcome.may_be_applied()
            && let Some(key) = key_of(call).filter(|key| key.starts_with("mrk-"))
        {
            keys.entry(key).or_default().push((number, call));
        }
    }
    keys
}

/// Checks `moves-complete`: after an acknowledged UpdatePrimaryRegion, the named Region becomes the primary before the
/// key is moved from any other Region, and at the latest when the cluster has recovered.
pub(crate) fn check_moves_complete(experiment: &History<'_>) -> ResultBuilder {
    let mut builder = ResultBuilder::new("moves-complete");
    for (key, moves) in calls_by_key(experiment, &[Operation::UpdatePrimaryRegion]) {
        // The checkers append `@ACCOUNT` to some key IDs, but observations have the bare ID.
        let id = key.split('@').next().unwrap_or_default();
        let observations: Vec<_> = experiment.members.iter().filter(|observation| observation.key == id).collect();
        let target_of = |call: &'_ Call| string_field(&call.input, "PrimaryRegion").unwrap_or_default().to_owned();
        let acknowledged =
            || moves.iter().filter(|(_, call)| call.outcome.response().is_some() && target_of(call) != call.region);

        for &(number, call) in acknowledged() {
            let target_region = target_of(call);
            // The deadline is the next move that does not involve the target Region. Without such a move, the check
            // needs observations from a cluster that has recovered.
            let next_move = acknowledged().find(|(_, next_move)| {
                next_move.start_us > call.latest_effect_us()
                    && next_move.region != target_region
                    && target_of(next_move) != target_region
            });
            if next_move.is_none() && (observations.is_empty() || experiment.healed_at_us.is_none()) {
                continue;
            }

            builder.checked(1);
            let until_us = next_move.map_or(u64::MAX, |(_, next_move)| next_move.latest_effect_us());
            let was_seen = observations.iter().any(|observation| {
                observation.primary
                    && observation.region == target_region
                    && (call.start_us..=until_us).contains(&observation.at_us)
            });
            // Real processes are polled, so a short time as the primary may be visible only as a later move away from
            // that Region.
            let moved_on = moves.iter().any(|(_, other)| {
                other.region == target_region && other.latest_effect_us() > call.start_us && other.start_us < until_us
            });
            // The target's last observation also suffices if it shows a primary or a deleted key, except in a
            // simulation with a later move.
            let is_final_primary = observations
                .iter()
                .rfind(|observation| observation.region == target_region)
                .is_some_and(|observation| observation.primary || observation.state.is_none());
            let final_state_suffices = is_final_primary && (next_move.is_none() || !experiment.simulated);

            if !was_seen && !moved_on && !final_state_suffices {
                let message = format_args!(
                    "call #{number} moved the primary of key {key} to {target_region} and succeeded, but {target_region} did not become the primary"
                );
                builder.report_violation(
                    message,
                    [number].into_iter().chain(next_move.map(|(next_move, _)| *next_move)).collect(),
                );
                builder.set_offender(Some(number));
            }
        }
    }

    builder.add_remark(count(builder.checked, "acknowledged move", "acknowledged moves"));
    builder
}

/// The call number and the shared properties of the first final read of one key, for each operation.
type FirstReads = BTreeMap<Option<Operation>, (usize, Value)>;

/// Checks `families-agree`: in the final reads, a key's primary and replicas report the same shared properties, and
/// these reflect the acknowledged writes.
pub(crate) fn check_families_agree(experiment: &History<'_>) -> ResultBuilder {
    let mut builder = ResultBuilder::new("families-agree");
    let from_us = experiment.final_reads_from_us.unwrap_or(u64::MAX);
    let setting_changes = calls_by_key(experiment, &[Operation::EnableKeyRotation, Operation::DisableKeyRotation]);
    let rotations = calls_by_key(experiment, &[Operation::RotateKeyOnDemand]);

    for (key, mut reads) in calls_by_key(
        experiment,
        &[Operation::DescribeKey, Operation::GetKeyRotationStatus, Operation::ListKeyRotations],
    ) {
        reads.retain(|(_, call)| call.start_us >= from_us);
        let reads = || reads.iter().filter_map(|&(number, call)| Some((number, call, call.outcome.response()?)));
        // A member that is pending deletion reports rotation as disabled.
        let is_enabled = |call: &Call| {
            reads()
                .any(|(_, other, response)| other.region == call.region && response["KeyMetadata"]["Enabled"] == true)
        };

        // Compare each read with the first read of the same operation, in any Region.
        let mut first_reads = FirstReads::new();
        for (number, call, response) in
            reads().filter(|(_, call, _)| !call.is(Operation::GetKeyRotationStatus) || is_enabled(call))
        {
            builder.checked(1);
            let shared = shared_properties(response);
            let (other, expected) = first_reads.entry(call.kms_operation()).or_insert((number, shared.clone()));
            if shared != *expected {
                let message = format_args!(
                    "key {key} differs between Regions: call #{other} returned {expected}, but call #{number} returned {shared}"
                );
                builder.report_violation(message, vec![*other, number]);
            }
        }

        if let Some(changes) = setting_changes.get(&key) {
            check_rotation_status(&mut builder, &key, changes, &first_reads);
        }
        if let Some(rotations) = rotations.get(&key) {
            check_rotation_listed(&mut builder, &key, rotations, &first_reads);
        }
    }

    builder.add_remark(count(builder.checked, "final read of a multi-Region key", "final reads of multi-Region keys"));
    builder
}

/// Checks that a key's rotation status reflects the last of the `changes` to its rotation settings, if that change was
/// acknowledged and certainly came last.
fn check_rotation_status(builder: &mut ResultBuilder, key: &str, changes: &[(usize, &Call)], first_reads: &FirstReads) {
    let Some(((write, call), earlier)) = changes.split_last() else {
        return;
    };
    let is_last =
        earlier.iter().all(|(_, other)| other.latest_effect_us() < call.start_us) && call.outcome.is_definite();
    if is_last && let Some((read, status)) = first_reads.get(&Some(Operation::GetKeyRotationStatus)) {
        let days = call.input["RotationPeriodInDays"].as_u64();
        let is_on = call.is(Operation::EnableKeyRotation);
        if status["enabled"] != is_on || days.is_some_and(|days| status["days"] != days) {
            let message =
                format_args!("key {key} has the rotation status {status}, which is not that of call #{write}");
            builder.report_violation(message, vec![*write, *read]);
        }
    }
}

/// Checks that a key lists an on-demand rotation, if one of `rotations` was acknowledged and some member is enabled.
fn check_rotation_listed(
    builder: &mut ResultBuilder,
    key: &str,
    rotations: &[(usize, &Call)],
    first_reads: &FirstReads,
) {
    let rotated = rotations.iter().find(|(_, call)| call.outcome.is_definite());
    // `first_reads` has a rotation status only if a member is enabled. Index 1 of a rotation is its type (see
    // `shared_properties`).
    if let (Some((write, _)), Some((read, list))) = (rotated, first_reads.get(&Some(Operation::ListKeyRotations)))
        && first_reads.contains_key(&Some(Operation::GetKeyRotationStatus))
        && !array_field(list, "rotations").iter().any(|rotation| rotation[1] == "ON_DEMAND")
    {
        builder.report_violation(
            format_args!("key {key} does not list the rotation that call #{write} acknowledged"),
            vec![*write, *read],
        );
    }
}

/// Returns the part of a response that must be the same in every Region.
fn shared_properties(response: &Value) -> Value {
    let (key, rotations) = (&response["KeyMetadata"], array_field(response, "Rotations").iter());
    let family = &key["MultiRegionConfiguration"];
    let rotation =
        |rotation: &Value| json!([rotation["KeyMaterialId"], rotation["RotationType"], rotation["RotationDate"]]);
    match () {
        () if !key.is_null() => {
            json!({ "primary": family["PrimaryKey"], "replicas": family["ReplicaKeys"], "material": key["CurrentKeyMaterialId"] })
        }
        () if response.get("Rotations").is_some() => {
            json!({ "rotations": Value::from_iter(rotations.map(rotation)) })
        }
        () => {
            json!({ "enabled": response["KeyRotationEnabled"], "days": response["RotationPeriodInDays"], "next": response["NextRotationDate"] })
        }
    }
}

/// Checks `channels` on real processes: each Region's log applies another Region's messages once and in order.
pub(crate) fn check_channels(experiment: &History<'_>) -> ResultBuilder {
    let mut builder = ResultBuilder::new("channels");
    for log in &experiment.logs {
        let mut last_applied: BTreeMap<&str, u64> = BTreeMap::new();
        for step in &log.steps {
            let LogEvent::Applied { from, number } = &step.event else {
                continue;
            };
            builder.checked(1);
            if let Some(previous) = last_applied.insert(from, *number).filter(|previous| previous >= number) {
                builder.report_violation(
                    format_args!("{} applied message {number} from {from} after message {previous}", log.region),
                    Vec::new(),
                );
            }
        }

        // A run with final reads has waited for all messages, so a complete log (one that begins at index 1) must have
        // applied the last message of each sender.
        if log.begins > 1 || experiment.final_reads_from_us.is_none() {
            continue;
        }
        for sender in &experiment.logs {
            let sent = sender
                .steps
                .iter()
                .filter(|step| matches!(&step.event, LogEvent::Sent(to) if *to == log.region))
                .count() as u64;
            let applied = last_applied.get(sender.region.as_str()).copied().unwrap_or(0);
            if applied < sent {
                builder.report_violation(
                    format_args!(
                        "{} sent {sent} messages to {}, which applied only {applied}",
                        sender.region, log.region
                    ),
                    Vec::new(),
                );
            }
        }
    }

    builder.add_remark(count(builder.checked, "message between Regions", "messages between Regions"));
    builder
}
