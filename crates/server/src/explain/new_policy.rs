//! Finds the reads of a key that a new key policy would deny to its own author.
//!
//! The lockout safety check of AWS KMS protects only PutKeyPolicy. An author who loses GetKeyPolicy or DescribeKey can
//! still replace the policy, but can no longer see what is being replaced.

use keyrum_authz::ConditionValues;
use keyrum_service::named_key;
use keyrum_state::{
    Caller, Command, KeyRef, NoConditions, POLICY_NAME, RequestConditions, State, apply_command, command, permit_key,
};
use keyrum_types::{KeyId, KeySpec, KeyUsage, Operation, Origin, UnixMillis};
use serde_json::Value;

/// The condition keys of GetKeyPolicy.
struct DefaultPolicyName;

impl RequestConditions for DefaultPolicyName {
    fn values(&self, key: &str) -> Option<ConditionValues<'_>> {
        (key == "kms:policyname").then(|| ConditionValues::One(POLICY_NAME.into()))
    }
}

/// Returns the reads that the caller would be denied after a valid request. The list is empty for a request that sets
/// no key policy, or that would fail.
pub(super) fn denied_reads(
    state: &State,
    caller: &Caller,
    now: UnixMillis,
    operation: Operation,
    request: &Value,
) -> Vec<String> {
    let Some((key, write)) = command_of(state, caller, operation, request) else {
        return Vec::new();
    };
    let mut after = state.clone();
    if apply_command(&mut after, Some(caller), now, &write).is_err() {
        return Vec::new();
    }

    let mut denied = Vec::new();
    if permit_key(&after, caller, key, "DescribeKey", &NoConditions).is_err() {
        denied.push("kms:DescribeKey".to_owned());
    }
    if permit_key(&after, caller, key, "GetKeyPolicy", &DefaultPolicyName).is_err() {
        denied.push("kms:GetKeyPolicy".to_owned());
    }
    denied
}

/// Returns the key to which a request gives a policy, and the command that does so.
fn command_of(state: &State, caller: &Caller, operation: Operation, request: &Value) -> Option<(KeyRef, Command)> {
    let policy = request["Policy"].as_str()?.to_owned();
    let bypass_lockout_check = request["BypassPolicyLockoutSafetyCheck"] == true;

    match operation {
        Operation::PutKeyPolicy => {
            let key = named_key(state, caller.account, request["KeyId"].as_str()?)?;
            Some((key, Command::PutKeyPolicy(command::PutKeyPolicy { key, policy, bypass_lockout_check })))
        }
        Operation::CreateKey => {
            let creation = command::CreateKey { policy: Some(policy), bypass_lockout_check, ..new_key(request) };
            Some((KeyRef { account: caller.account, id: creation.key }, Command::CreateKey(creation)))
        }
        _ => None,
    }
}

/// Returns a command for a key with those properties of a CreateKey request that a policy can test.
fn new_key(request: &Value) -> command::CreateKey {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let tags = request["Tags"].as_array().into_iter().flatten();
    let spec = request["KeySpec"].as_str().or(request["CustomerMasterKeySpec"].as_str());
    let id = [0; 16];

    command::CreateKey {
        key: if request["MultiRegion"] == true { KeyId::multi_region(id) } else { KeyId::single_region(id) },
        spec: spec.and_then(KeySpec::from_name).unwrap_or(KeySpec::SymmetricDefault),
        usage: request["KeyUsage"].as_str().and_then(KeyUsage::from_name).unwrap_or(KeyUsage::EncryptDecrypt),
        origin: request["Origin"].as_str().and_then(Origin::from_name).unwrap_or(Origin::AwsKms),
        description: String::new(),
        policy: None,
        bypass_lockout_check: false,
        tags: tags.map(|tag| (text(&tag["TagKey"]), text(&tag["TagValue"]))).collect(),
        material: None,
    }
}
