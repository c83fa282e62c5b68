//! Puts a stale or impossible response into one plain sentence, such as "Node 1 decrypted at 4.2 s as if the key had not
//! been disabled at 3.9 s; it had been cut off from its quorum since 3.0 s." The observed and the allowed values follow.

use keyrum_types::Operation::*;

use crate::experiment::{Call, Experiment, FaultWindow, Mismatch, Outcome};

/// Explains why the call `offender` contradicts the other calls of a counterexample.
pub(super) fn sentence(
    experiment: &Experiment,
    calls: &[usize],
    offender: usize,
    mismatch: Option<&Mismatch>,
) -> String {
    let call = &experiment.calls[offender];
    let others = calls.iter().filter(|number| **number != offender).map(|number| &experiment.calls[*number]);
    let earlier = others.filter(|other| other.latest_effect_us() < call.start_us);
    // Missing an earlier call explains only a value that was once valid.
    let is_stale = mismatch.is_none_or(|mismatch| mismatch.is_stale);
    let latest = if is_stale { earlier.max_by_key(|other| other.latest_effect_us()) } else { None };

    let end = |call: &Call| call.end_us.unwrap_or(call.start_us);
    // Show as many digits as it takes to tell the two times apart.
    let is_distinct =
        |digits: &usize| latest.is_none_or(|other| seconds(end(other), *digits) != seconds(end(call), *digits));
    let digits = [1, 2, 3].into_iter().find(is_distinct).unwrap_or(6);

    let contradiction = match latest {
        None => "with a result that no request explains".to_owned(),
        Some(other) => {
            let at = seconds(end(other), digits);
            match other.outcome.response().and(change(other)) {
                Some((subject, done)) => format!("as if {subject} had not been {done} at {at}"),
                None => format!("from older state than {} had shown at {at}", other.operation),
            }
        }
    };

    let server = match call.node {
        Some(node) if experiment.regions.len() > 1 => format!("Node {node} of {}", call.region),
        Some(node) => format!("Node {node}"),
        None => format!("The Region {}", call.region),
    };
    let action = action(call);
    let at = seconds(end(call), digits);
    let cause = cause(&experiment.faults, call, digits).unwrap_or_default();
    let values = mismatch.map_or_default(|mismatch| format!(" {mismatch}"));
    format!("{server} {action} at {at} {contradiction}{cause}.{values}")
}

fn seconds(at_us: u64, digits: usize) -> String {
    format!("{:.digits$} s", at_us as f64 / 1e6)
}

/// Returns what the server did with a call.
fn action(call: &Call) -> String {
    let operation = &call.operation;
    match (&call.outcome, call.kms_operation()) {
        (Outcome::Refused { error, .. }, _) if error == "DryRunOperationException" => {
            format!("accepted a dry run of {operation}")
        }
        (Outcome::Refused { error, .. }, _) => format!("rejected {operation} with {error}"),
        (_, Some(Decrypt)) => "decrypted".to_owned(),
        (_, Some(Encrypt)) => "encrypted".to_owned(),
        (_, Some(Sign)) => "signed".to_owned(),
        (_, Some(known)) if known.is_read_only() => format!("served {operation}"),
        _ => format!("executed {operation}"),
    }
}

/// Returns what a write changes, and how, or `None` for a read.
fn change(call: &Call) -> Option<(&'static str, &'static str)> {
    Some(match call.kms_operation()? {
        CreateKey => ("the key", "created"),
        EnableKey => ("the key", "enabled"),
        DisableKey => ("the key", "disabled"),
        ReplicateKey => ("the key", "replicated"),
        RotateKeyOnDemand => ("the key", "rotated"),
        ScheduleKeyDeletion => ("the key's deletion", "scheduled"),
        CancelKeyDeletion => ("the key's deletion", "canceled"),
        UpdateKeyDescription => ("the description", "changed"),
        PutKeyPolicy => ("the key policy", "replaced"),
        UpdatePrimaryRegion => ("the primary Region", "changed"),
        ImportKeyMaterial => ("the key material", "imported"),
        DeleteImportedKeyMaterial => ("the key material", "deleted"),
        EnableKeyRotation if !call.input["RotationPeriodInDays"].is_null() => ("the rotation period", "set"),
        EnableKeyRotation => ("rotation", "enabled"),
        DisableKeyRotation => ("rotation", "disabled"),
        TagResource => ("the tag", "set"),
        UntagResource => ("the tag", "removed"),
        CreateAlias => ("the alias", "created"),
        UpdateAlias => ("the alias", "moved"),
        DeleteAlias => ("the alias", "deleted"),
        CreateGrant => ("the grant", "created"),
        RetireGrant => ("the grant", "retired"),
        RevokeGrant => ("the grant", "revoked"),
        CreateCustomKeyStore => ("the key store", "created"),
        UpdateCustomKeyStore => ("the key store", "updated"),
        ConnectCustomKeyStore => ("the key store", "connected"),
        DisconnectCustomKeyStore => ("the key store", "disconnected"),
        DeleteCustomKeyStore => ("the key store", "deleted"),
        Decapsulate
        | Decrypt
        | DeriveSharedSecret
        | DescribeCustomKeyStores
        | DescribeKey
        | Encapsulate
        | Encrypt
        | GenerateDataKey
        | GenerateDataKeyPair
        | GenerateDataKeyPairWithoutPlaintext
        | GenerateDataKeyWithoutPlaintext
        | GenerateMac
        | GenerateRandom
        | GetKeyLastUsage
        | GetKeyPolicy
        | GetKeyRotationStatus
        | GetParametersForImport
        | GetPublicKey
        | ListAliases
        | ListGrants
        | ListKeyPolicies
        | ListKeyRotations
        | ListKeys
        | ListResourceTags
        | ListRetirableGrants
        | ReEncrypt
        | Sign
        | Verify
        | VerifyMac => return None,
    })
}

/// Describes the fault that affected a call's node, or else its Region, when the call started.
fn cause(faults: &[FaultWindow], call: &Call, digits: usize) -> Option<String> {
    let is_on_node = |fault: &FaultWindow| call.node.is_some_and(|node| fault.nodes.contains(&node));
    let cuts_off = |fault: &FaultWindow| is_on_node(fault) && ["isolate", "minority"].contains(&fault.kind.as_ref());
    let active = faults.iter().filter(|fault| {
        fault.region.as_ref().is_none_or(|region| *region == call.region)
            && fault.from_us <= call.start_us
            && fault.until_us.is_none_or(|until_us| until_us > call.start_us)
    });
    let fault = active.max_by_key(|fault| (cuts_off(fault), is_on_node(fault), fault.from_us))?;
    let since = seconds(fault.from_us, digits);
    Some(if cuts_off(fault) {
        format!("; it had been cut off from its quorum since {since}")
    } else {
        format!("; the fault `{}` had been active since {since}", fault.description)
    })
}
