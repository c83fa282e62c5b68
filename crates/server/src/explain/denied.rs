//! Explains a real request that was denied, from the check that denied it. The request is not evaluated again, because
//! it may have read an old state. It is also converted to a what-if question, so that a user can try variations.
//!
//! A question is the body of `POST /explain`. It contains every member (request parameter) and condition key that
//! authorization reads, but no plaintext, ciphertext, token or password.

use std::time::Duration;

use hyper::body::Bytes;
use keyrum_authz::DeniedReason;
use keyrum_service::{CUSTOM_MATERIAL_TAG, CallTrace, Service};
use keyrum_state::{Caller, DeniedCheck, KeyRef};
use keyrum_types::{Operation, key_arn};
use serde_json::{Map, Value, json};

use super::dry_run::DryRunResult;
use super::{Explanation, SESSION_POLICIES, report};
use crate::decision::{Denial, truncate};
use crate::protocol::model::{Model, OperationModel, ShapeKind};
use crate::{ApiAction, ApiError};

/// Members that are credentials, although the service model does not mark them as sensitive.
const TOKEN_MEMBERS: [&str; 2] = ["GrantToken", "GrantTokens"];

/// The maximum total size of the request members in a question, in bytes. A key policy of the largest size fits.
const MEMBERS_BYTES_MAX: usize = 64 * 1024;

/// The most lines of advice in a decision, and the most bytes of each of its texts. The decision travels in a header.
const ADVICE_LINES_MAX: usize = 8;
const TEXT_BYTES_MAX: usize = 1024;

/// How long to wait for another Region's description of its denial, in addition to the link's latency.
const OTHER_REGION_WAIT: Duration = Duration::from_millis(500);

/// A call that has failed with AccessDeniedException.
#[expect(missing_docs, reason = "the names and types say what the fields are")]
pub struct DeniedCall {
    pub operation: &'static OperationModel,
    pub caller: Caller,
    /// The request in JSON, whichever protocol it came in.
    pub body: Bytes,
    pub error: ApiError,
    pub trace: CallTrace,
}

/// One denial in its two forms.
#[derive(Default)]
pub struct ExplainedDenial {
    /// The short form, for the call's decision.
    pub denial: Denial,
    /// The form with the statements' texts, for the console.
    pub explanation: Explanation,
    /// The key that the call was checked against.
    pub key: Option<KeyRef>,
}

impl DeniedCall {
    /// Returns the new primary Region's description of its denial, if this call reached that Region.
    async fn denial_by_new_primary(&self, service: &Service) -> Option<(Denial, Explanation)> {
        let id = self.trace.requested_move()?;
        let request: Value = serde_json::from_slice(&self.body).ok()?;
        let region = request["PrimaryRegion"].as_str()?.parse().ok()?;
        let text = service.group().denial_of_move(&region, id, &self.caller, OTHER_REGION_WAIT).await?;
        let (denial, mut explanation): (Denial, Explanation) = serde_json::from_str(&text).ok()?;
        explanation.region = service.region().to_string();
        explanation.message = Some(self.error.message.to_string());
        for advice in &mut explanation.advice {
            *advice = format!("In {region}: {advice}");
        }
        Some((denial, explanation))
    }

    pub(crate) async fn explain(self, service: &Service) -> ExplainedDenial {
        let group = service.group();
        let caller = &self.caller;
        let by_new_primary = self.denial_by_new_primary(service).await;
        let mut trace = match self.trace.denied_entry() {
            Some(index) => group.trace_denied_entry(index).await.unwrap_or_default(),
            None => self.trace.authorization,
        };
        // A key that another account does not have is checked against an empty policy, which nobody could correct.
        trace.denial.take_if(|check| {
            check.evidence.resource == "*" && check.evidence.denied == Some(DeniedReason::NoResourceBasedPolicy)
        });

        let (mut denial, mut explanation) = match (by_new_primary, trace.denial) {
            (Some(described), _) => described,
            (None, Some(check)) => describe(*check, self.operation, caller, self.error),
            (None, None) => {
                let denial = Denial { reason: self.error.message.to_string(), ..Denial::default() };
                let result = DryRunResult { outcome: Err(self.error), evidence: Vec::new() };
                (denial, report::explanation(&group.state(), ApiAction::Kms(self.operation.id), caller, &result))
            }
        };

        let arn = trace.key.map(|key| key_arn(service.region(), key.account, key.id));
        explanation.question = Some(question(self.operation, caller, &self.body, arn));
        denial.advice = explanation.advice.iter().take(ADVICE_LINES_MAX).cloned().collect();
        for text in denial.advice.iter_mut().chain(&mut denial.sid).chain([&mut denial.reason]) {
            truncate(text, TEXT_BYTES_MAX);
        }
        ExplainedDenial { denial, explanation, key: trace.key }
    }
}

fn describe(check: DeniedCheck, operation: &OperationModel, caller: &Caller, error: ApiError) -> (Denial, Explanation) {
    let denial = report::denial(&check.state, caller, &check.evidence);
    let result = DryRunResult { outcome: Err(error), evidence: vec![check.evidence] };
    let explanation = report::explanation(&check.state, ApiAction::Kms(operation.id), caller, &result);
    (Denial { state_remedy: explanation.state_remedy, ..denial }, explanation)
}

/// Describes this Region's denial of a primary move, for the node that received the request.
pub fn describe_denied_move(check: DeniedCheck, caller: &Caller) -> String {
    let mut operations = Model::get().operations().iter();
    let operation = operations.find(|operation| operation.id == Operation::UpdatePrimaryRegion);
    let error = ApiError::client("AccessDeniedException", "");
    json!(operation.map(|operation| describe(check, operation, caller, error))).to_string()
}

/// Returns the question for a denied request. Its `omitted` member lists the request members that may affect the
/// decision but are not included.
fn question(operation: &OperationModel, caller: &Caller, body: &[u8], key_arn: Option<String>) -> Value {
    let (mut request, omitted) = public_members(operation, body);
    // A request can name its key through a ciphertext or a grant token alone, and the question has neither. In that
    // case, name the key that the request was checked against.
    let members = Model::get().members(operation.input);
    let key_member = members.iter().find(|member| ["KeyId", "SourceKeyId"].contains(&member.name));
    if let Some((member, arn)) = key_member.zip(key_arn) {
        let key = request.entry(member.name);
        key.or_insert_with(|| json!(arn));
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
fn public_members(operation: &OperationModel, body: &[u8]) -> (Map<String, Value>, Vec<&'static str>) {
    let model = Model::get();
    let mut provided: Map<String, Value> = serde_json::from_slice(body).unwrap_or_default();
    let mut included = Map::new();
    let mut omitted = Vec::new();
    let mut free_bytes = MEMBERS_BYTES_MAX;

    for member in model.members(operation.input) {
        let Some(mut value) = provided.remove(member.name).filter(|value| !value.is_null()) else {
            continue;
        };

        let is_secret = |shape| {
            let shape = model.shape(shape);
            shape.sensitive || matches!(shape.kind, ShapeKind::Blob)
        };
        let has_nested_secret = match &model.shape(member.shape).kind {
            // A nested blob does not count as secret: it is an attestation document, which is public and sets condition
            // keys.
            ShapeKind::Structure(inner) => inner.iter().any(|item| model.shape(item.shape).sensitive),
            _ => false,
        };
        if is_secret(member.shape) || has_nested_secret {
            continue;
        }

        // This tag holds key material.
        if let Value::Array(items) = &mut value {
            items.retain(|item| item["TagKey"] != CUSTOM_MATERIAL_TAG);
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
        let operation = Model::get().operation(operation).unwrap();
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
        assert_eq!(public_members_of("Encrypt", &request), (public, vec!["GrantTokens"]));

        let tags = json!({ "Tags": [{ "TagKey": CUSTOM_MATERIAL_TAG, "TagValue": "c2VjcmV0" }] });
        assert_eq!(public_members_of("CreateKey", &tags).0, json!({ "Tags": [] }));

        let store = json!({
            "CustomKeyStoreName": "name",
            "KeyStorePassword": "password",
            "XksProxyAuthenticationCredential": { "AccessKeyId": "id", "RawSecretAccessKey": "secret" },
        });
        let name = json!({ "CustomKeyStoreName": "name" });
        assert_eq!(public_members_of("CreateCustomKeyStore", &store), (name, vec![]));

        let recipient = |bytes: usize| json!({ "Recipient": { "AttestationDocument": "A".repeat(bytes) } });
        assert_eq!(public_members_of("Decrypt", &recipient(4)), (recipient(4), vec![]));
        let too_large = public_members_of("Decrypt", &recipient(MEMBERS_BYTES_MAX));
        assert_eq!(too_large, (json!({}), vec!["Recipient"]));
    }
}
