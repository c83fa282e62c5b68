//! Copies a failed request without its secrets.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keyrum_service::CUSTOM_MATERIAL_TAG;
use keyrum_types::Operation;
use serde_json::{Map, Value, json};

use crate::ApiRequest;
use crate::protocol::json::{Members, Value as Member};
use crate::protocol::model::{Model, OperationModel};

/// The size of the largest request that is kept. A key policy of the largest size fits.
const BODY_BYTES_MAX: usize = 128 << 10;

/// Returns the members with which a KMS request can be rerun, or `None` if it must not be kept.
pub fn members_to_keep(request: &ApiRequest<'_>) -> Option<Map<String, Value>> {
    if request.http.body.len() > BODY_BYTES_MAX {
        return None;
    }
    without_secrets(request.kms_operation()?, &request.members().ok()?)
}

/// Returns a request's members, in which zeros replace each plaintext. Returns `None` for a request that has key
/// material or a password, or that concerns a custom key store, which a rerun must not contact.
fn without_secrets(operation: &OperationModel, members: &Members<'_>) -> Option<Map<String, Value>> {
    if operation.id == Operation::ImportKeyMaterial || operation.name.ends_with("CustomKeyStore") {
        return None;
    }
    let is_verification = matches!(operation.id, Operation::Verify | Operation::VerifyMac);
    let known = Model::get().members(operation.input);

    let mut kept = Map::new();
    for (name, value) in members.iter().filter(|(name, _)| known.iter().any(|member| member.name == name)) {
        let value = match &**name {
            "DryRun" => continue,
            "CustomKeyStoreId" => return None,
            "Tags" if has_text(value, CUSTOM_MATERIAL_TAG) => return None,
            "Plaintext" => zeroed(value)?,
            "Message" if !is_verification => zeroed(value)?,
            _ => json!(value),
        };
        kept.insert(name.to_string(), value);
    }
    Some(kept)
}

/// Returns zeros of a blob's length in Base64.
fn zeroed(blob: &Member<'_>) -> Option<Value> {
    match blob {
        Member::Text(text) => Some(json!(text.replace(|character| character != '=', "A"))),
        Member::Blob(bytes) => Some(json!(STANDARD.encode(vec![0; bytes.len()]))),
        _ => None,
    }
}

fn has_text(value: &Member<'_>, wanted: &str) -> bool {
    match value {
        Member::Text(text) => text == wanted,
        Member::List(items) => items.iter().any(|item| has_text(item, wanted)),
        Member::Object(members) => members.iter().any(|(_, member)| has_text(member, wanted)),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::rpc::Protocol;

    fn kept(operation: Operation, request: &Value) -> Option<Value> {
        let body = request.to_string();
        let members = Protocol::Json.parse_object(body.as_bytes()).unwrap();
        without_secrets(OperationModel::of(operation), &members).map(Value::Object)
    }

    /// Catches a plaintext, key material or a password that outlives its request, and a message that Verify needs.
    #[test]
    fn no_secret_is_kept() {
        let encrypt = json!({ "KeyId": "alias/a", "Plaintext": "c2VjcmU=", "plaintext": "secret", "DryRun": false });
        assert_eq!(kept(Operation::Encrypt, &encrypt), Some(json!({ "KeyId": "alias/a", "Plaintext": "AAAAAAA=" })));

        let message = json!({ "Message": "c2VjcmV0" });
        assert_eq!(kept(Operation::Sign, &message), Some(json!({ "Message": "AAAAAAAA" })));
        assert_eq!(kept(Operation::Verify, &message), Some(message));

        for (operation, request) in [
            (Operation::CreateKey, json!({ "Tags": [{ "TagKey": CUSTOM_MATERIAL_TAG, "TagValue": "c2VjcmV0" }] })),
            (Operation::CreateKey, json!({ "CustomKeyStoreId": "cks-1" })),
            (Operation::ImportKeyMaterial, json!({ "EncryptedKeyMaterial": "c2VjcmV0" })),
            (Operation::UpdateCustomKeyStore, json!({ "KeyStorePassword": "secret" })),
        ] {
            assert_eq!(kept(operation, &request), None, "{request}");
        }
    }
}
