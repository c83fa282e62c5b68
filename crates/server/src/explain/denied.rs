//! Converts a denied request to a what-if question that reproduces it, so that a user can try variations.
//!
//! A question is the body of `POST /explain`. It contains every member (request parameter) and condition key that
//! authorization reads, but no plaintext, ciphertext, token or password.

use keyrum_authz::Evidence;
use keyrum_state::Caller;
use serde_json::{Map, Value, json};

use super::SESSION_POLICIES;
use crate::protocol::model::{Kind, Model, OperationModel};

/// Members that are credentials, although the service model does not mark them as sensitive.
const TOKEN_MEMBERS: [&str; 2] = ["GrantToken", "GrantTokens"];

/// The maximum total size of the request members in a question, in bytes. A key policy of the largest size fits.
const MEMBERS_BYTES_MAX: usize = 64 * 1024;

/// Returns the question for a denied request. Its `omitted` member lists the request members that may affect the
/// decision but are not included.
pub(super) fn question(
    operation: &OperationModel,
    caller: &Caller,
    body: &[u8],
    evidence: &[Evidence],
) -> Value {
    let (mut request, omitted) = public_members(operation, body);
    // A request can name its key through a ciphertext or a grant token alone, and the question has neither. In that
    // case, take the key's ARN from the evidence, which records the resource of each authorization decision.
    let members = Model::get().members(operation.input);
    let key_member = members
        .iter()
        .find(|member| ["KeyId", "SourceKeyId"].contains(&member.name));
    let key_evidence = evidence
        .iter()
        .find(|item| item.action != "ReEncryptTo" && item.resource.contains(":key/"));
    if let Some((member, evidence)) = key_member.zip(key_evidence) {
        let key = request.entry(member.name);
        key.or_insert_with(|| json!(evidence.resource));
    }
    json!({
        "principal": caller.arn,
        "operation": operation.name,
        "request": request,
        "conditions": conditions(caller),
        "omitted": omitted,
    })
}

/// Returns the members of a request that are not secret, and the names of the omitted ones that authorization reads.
fn public_members(
    operation: &OperationModel,
    body: &[u8],
) -> (Map<String, Value>, Vec<&'static str>) {
    let model = Model::get();
    let mut provided: Map<String, Value> = serde_json::from_slice(body).unwrap_or_default();
    let (mut included, mut omitted, mut free_bytes) = (Map::new(), Vec::new(), MEMBERS_BYTES_MAX);
    for member in model.members(operation.input) {
        let Some(value) = provided
            .remove(member.name)
            .filter(|value| !value.is_null())
        else {
            continue;
        };
        let is_secret = |shape| {
            let shape = model.shape(shape);
            shape.sensitive || matches!(shape.kind, Kind::Blob)
        };
        let has_nested_secret = match &model.shape(member.shape).kind {
            // A nested blob does not count as secret: it is an attestation document, which is public and sets condition
            // keys.
            Kind::Structure(inner) => inner.iter().any(|item| model.shape(item.shape).sensitive),
            _ => false,
        };
        if is_secret(member.shape) || has_nested_secret {
            continue;
        }
        match free_bytes.checked_sub(value.to_string().len()) {
            Some(left) if !TOKEN_MEMBERS.contains(&member.name) => {
                free_bytes = left;
                included.insert(member.name.to_owned(), value);
            }
            _ => omitted.push(member.name),
        }
    }
    (included, omitted)
}

/// Returns the values of the condition keys that come from the connection and the session.
fn conditions(caller: &Caller) -> Value {
    let details = &caller.details;
    let mut conditions = json!(caller.conditions);
    let connection_keys = [
        ("aws:sourceip", details.source_ip.map(|ip| ip.to_string())),
        ("aws:useragent", details.user_agent.clone()),
        ("aws:securetransport", Some(details.secure.to_string())),
    ];
    for (key, value) in connection_keys {
        if let Some(value) = value {
            conditions[key] = json!([value]);
        }
    }
    if !details.session_policies.is_empty() {
        // A line break cannot occur inside a JSON string, so the policy keeps its meaning on one line.
        let policies = details.session_policies.iter();
        let policies = policies.map(|policy| policy.replace(['\n', '\r'], " "));
        conditions[SESSION_POLICIES] = policies.collect();
    }
    conditions
}

#[cfg(test)]
mod tests {
    use super::*;

    fn public_members_of(operation: &str, request: &Value) -> (Value, Vec<&'static str>) {
        let operation = crate::explain::find_operation(operation).unwrap();
        let (included, omitted) = public_members(operation, request.to_string().as_bytes());
        (included.into(), omitted)
    }

    /// Catches a question that includes a secret or an oversized member, or that lacks a member that conditions read.
    #[test]
    fn a_question_has_the_request_without_its_secrets() {
        let public = json!({ "KeyId": "alias/a", "EncryptionContext": { "env": "prod" } });
        let mut request = public.clone();
        request["Plaintext"] = json!("c2VjcmV0");
        request["GrantTokens"] = json!(["token"]);
        request["Unknown"] = json!("text");
        assert_eq!(
            public_members_of("Encrypt", &request),
            (public, vec!["GrantTokens"])
        );

        let store = json!({
            "CustomKeyStoreName": "name",
            "KeyStorePassword": "password",
            "XksProxyAuthenticationCredential": { "AccessKeyId": "id", "RawSecretAccessKey": "secret" },
        });
        let name = json!({ "CustomKeyStoreName": "name" });
        assert_eq!(
            public_members_of("CreateCustomKeyStore", &store),
            (name, vec![])
        );

        let recipient =
            |bytes: usize| json!({ "Recipient": { "AttestationDocument": "A".repeat(bytes) } });
        assert_eq!(
            public_members_of("Decrypt", &recipient(4)),
            (recipient(4), vec![])
        );
        let too_large = public_members_of("Decrypt", &recipient(MEMBERS_BYTES_MAX));
        assert_eq!(too_large, (json!({}), vec!["Recipient"]));
    }
}
