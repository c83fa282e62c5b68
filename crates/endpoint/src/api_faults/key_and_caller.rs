//! Resolves a request's keys and caller to all of their names, so that a fault can match by any of them.

use keyrum_server::Backend;
use keyrum_server::explain::rerun::SavedCaller;
use keyrum_server::protocol::fields::Fields;
use keyrum_server::protocol::json::Value;
use keyrum_server::protocol::model::{Model, OperationModel};
use keyrum_service::RequestContext;
use keyrum_state::Caller;
use serde::{Deserialize, Serialize};

/// The request members that name a key. Without `KeyId` and `SourceKeyId`, the ciphertext identifies the key.
const KEY_MEMBERS: [&str; 5] = ["KeyId", "SourceKeyId", "DestinationKeyId", "TargetKeyId", "AliasName"];

/// Returns whether a request for this operation can name a key.
pub fn can_name_key(operation: &OperationModel) -> bool {
    let mut members = Model::get().members(operation.input).iter();
    members.any(|member| KEY_MEMBERS.contains(&member.name))
}

/// All names of a request's keys (IDs, ARNs and aliases) and of its caller (ARN, account and access key ID).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyAndCallerNames {
    pub(crate) keys: Vec<String>,
    pub(crate) callers: Vec<String>,
    /// The whole caller, with which the call log can rerun a call that a fault has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) caller: Option<Box<SavedCaller>>,
}

impl KeyAndCallerNames {
    pub(crate) fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("names always serialize to JSON")
    }

    /// Resolves the names of a validated request on a node.
    pub(crate) fn resolve(node: &dyn Backend, context: &RequestContext, input: &Fields<'_>) -> Self {
        let text = |member: &&str| match input.get(member) {
            Some(Value::Text(text)) => Some(&**text),
            _ => None,
        };
        let texts: Vec<_> = KEY_MEMBERS.iter().filter_map(text).collect();
        let ciphertext = match input.get("CiphertextBlob") {
            Some(Value::Blob(blob)) if text(&"KeyId").or(text(&"SourceKeyId")).is_none() => Some(&***blob),
            _ => None,
        };
        let caller = SavedCaller::of(&context.caller).map(Box::new);
        Self { keys: node.key_names(context, &texts, ciphertext), caller, ..Self::of_caller(&context.caller) }
    }

    /// Returns the names of a request that names no key.
    pub(crate) fn of_caller(caller: &Caller) -> Self {
        Self {
            keys: Vec::new(),
            caller: None,
            callers: vec![caller.arn.clone(), caller.account.to_string(), caller.details.access_key.clone()],
        }
    }
}
