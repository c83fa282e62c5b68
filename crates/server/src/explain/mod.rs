//! Explains why a request is allowed or denied. The request is either hypothetical (a user's what-if [`Question`]) or a
//! real one that was denied.
//!
//! This module contains no authorization rules. It runs the real operation as a dry run for the given principal, and
//! collects the evidence for each authorization decision. A dry run evaluates a write without submitting it to the Raft
//! log, and contacts no custom key store. If the user gives only some parameters, the `request` module builds the
//! smallest request that passes validation. [`rerun`] explains any failed call with such dry runs.

pub(crate) mod denied;
mod dry_run;
mod explanation;
mod new_policy;
mod new_primary;
mod not_evaluated;
mod other_services;
mod report;
mod request;
pub mod rerun;

use std::collections::BTreeMap;

use keyrum_authz::VIA_SERVICE;
use keyrum_consensus::ReadMode;
use keyrum_service::{Service, ServiceError, check_state, named_key};
use keyrum_state::{Caller, Key, UNDECLARED_ROLE};
use keyrum_types::{AccountId, PrincipalError, PrincipalName, Region, account_id_of};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

pub use self::denied::{DeniedCall, ExplainedDenial, describe_denied_move};
use self::dry_run::{DryRunResult, dry_run, dry_run_context};
pub use self::explanation::{Decision, ExplainedStatement, Explanation, MatchingGrant};
use crate::admin::identities::identity_of;
use crate::client_context::{ClientCondition, is_network_key, values_in};
use crate::operations::api_error;
use crate::protocol::model::OperationModel;
use crate::service_call::ServiceCall;
use crate::{ApiAction, ApiService};

/// The session name to use if the principal is a role.
const DEFAULT_SESSION_NAME: &str = "what-if";

/// The entry of a question's conditions that holds the principal's session policies.
const SESSION_POLICIES: &str = "keyrum:sessionpolicies";

/// The body of `POST /explain`, which asks whether a principal may perform an operation.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Question {
    /// A [`PrincipalName`], which can be a role session or a service such as `sns.amazonaws.com`.
    pub principal: String,
    /// The operation, such as `Encrypt`, `generate-data-key` or `sts:AssumeRole`.
    pub operation: String,
    /// The key's id, ARN or alias. For IAM and STS, the name or ARN of the operation's resource.
    #[serde(default)]
    pub key: Option<String>,
    /// The AWS service through which the principal calls, such as `s3`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub via_service: Option<String>,
    /// The resource for which an AWS service makes the call.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source_arn: Option<String>,
    /// The encryption context.
    #[serde(default)]
    pub encryption_context: BTreeMap<String, String>,
    /// Values of condition keys.
    #[serde(default)]
    pub conditions: BTreeMap<String, OneOrMore>,
    /// Members of the request, by their API names.
    #[serde(default)]
    pub request: Map<String, Value>,
    /// Whether to evaluate only the checks that UpdatePrimaryRegion makes in the new primary Region.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub as_new_primary: bool,
}

impl Question {
    /// Returns whether [`key`](Self::key) names a KMS key, and not a resource of IAM.
    pub fn is_about_key(&self) -> bool {
        !find_action(&self.operation).is_ok_and(|action| matches!(action.service(), ApiService::Iam | ApiService::Sts))
    }

    /// Returns the question with the values that `--client-context` gives a real request to `region`. The question's own
    /// values win, and one about the client's network replaces all that the setting says about it.
    pub fn with_client_context(&self, context: &[ClientCondition], region: &Region) -> Self {
        let mut question = self.clone();
        let is_set = |name: &str| self.conditions.keys().any(|key| key.eq_ignore_ascii_case(name));
        if keyrum_authz::is_service_name(&self.principal) || self.via_service.is_some() || is_set(VIA_SERVICE) {
            return question;
        }

        let has_network = self.conditions.keys().any(|key| is_network_key(key));
        for (key, value) in values_in(context, region) {
            let is_replaced = is_set(&key) || has_network && is_network_key(&key);
            if let Some(value) = value
                && !is_replaced
            {
                question.conditions.insert(key, OneOrMore::One(value));
            }
        }
        question
    }
}

/// The values of a condition key.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(untagged)]
pub enum OneOrMore {
    /// A single value.
    One(String),
    /// A list of values.
    More(Vec<String>),
}

impl OneOrMore {
    fn as_slice(&self) -> &[String] {
        match self {
            Self::One(value) => std::slice::from_ref(value),
            Self::More(values) => values,
        }
    }
}

/// Returns the explanation for a question. The error is an HTTP status and a message: 400 for an invalid question, or
/// 503 if the Region cannot evaluate it.
pub(crate) async fn explain_question(service: &Service, question: Question) -> Result<Explanation, (u16, String)> {
    let bad_request = |message: String| (400, message);
    let action = find_action(&question.operation).map_err(bad_request)?;
    let state = service.group().read(ReadMode::Linearizable).await.map_err(|error| (503, error.to_string()))?;
    let mut caller = resolve_caller(service, &state, &question).map_err(bad_request)?;
    let evaluated = match action {
        ApiAction::Kms(id) => evaluate_kms(service, &state, OperationModel::of(id), &question, &mut caller).await,
        ApiAction::Iam(operation) => other_services::iam(service, operation, &question, &mut caller).await,
        ApiAction::Sts(action) => other_services::sts(service, &state, action, &question, &mut caller).await,
        ApiAction::Tagging(id) => other_services::tagging(service, &state, id, &question, &mut caller).await,
    };
    let (request, dry_run_result) = evaluated.map_err(bad_request)?;
    if let Err(error) = &dry_run_result.outcome
        && error.status >= 500
    {
        return Err((503, error.message.to_string()));
    }

    // The dry run may have assumed an AWS managed key, whose policy the explanation quotes.
    let key_id = request.get("DestinationKeyId").or(request.get("KeyId")).and_then(Value::as_str);
    let state = key_id.and_then(|id| service.state_with_managed_key(&state, caller.account, id)).unwrap_or(state);

    let mut explanation = report::explanation(&state, action, &caller, &dry_run_result);
    explanation.request = Some(request);
    explanation.not_evaluated = not_evaluated::list(service, &question, &caller, &explanation).await;
    if dry_run_result.outcome.is_ok() {
        new_primary::mark_pending(&mut explanation);
        if let (ApiAction::Kms(operation), Some(request)) = (action, &explanation.request) {
            let now = service.group().shifted_now();
            explanation.denied_afterwards = new_policy::denied_reads(&state, &caller, now, operation, request);
        }
    }
    Ok(explanation)
}

/// Builds the KMS request of a question, and returns it with the result of its dry run.
async fn evaluate_kms(
    service: &Service,
    state: &keyrum_state::State,
    operation: &'static OperationModel,
    question: &Question,
    caller: &mut Caller,
) -> Result<(Value, DryRunResult), String> {
    let builder = request::RequestBuilder { service, state, operation };
    let request = Value::Object(builder.build(question, caller).await?);

    let context = dry_run_context(caller.clone());
    let mut result = if question.as_new_primary {
        new_primary::dry_run(service, operation, &context, &request).await?
    } else {
        dry_run(service, operation, &context, request.to_string().as_bytes()).await
    };

    // Without a ciphertext, a dry run ends after authorization. A real request would go on to the key's state.
    if result.outcome.is_ok() && request.get("DryRunModifiers") != question.request.get("DryRunModifiers") {
        let checked = check_key_states(state, caller.account, &request);
        result.outcome = checked.map_err(|error| api_error(service, &context, operation.name, error));
    }
    Ok((request, result))
}

/// Checks that the keys of a Decrypt or ReEncrypt request are in a state that allows their use.
fn check_key_states(state: &keyrum_state::State, account: AccountId, request: &Value) -> Result<(), ServiceError> {
    let names = ["KeyId", "SourceKeyId", "DestinationKeyId"].into_iter().filter_map(|member| request[member].as_str());
    let mut keys = names.filter_map(|name| state.key(named_key(state, account, name)?));
    keys.try_for_each(|key| check_state(state, key))
}

/// Finds an operation of any service by name, ignoring case and hyphens. The name may have its service's prefix.
fn find_action(text: &str) -> Result<ApiAction, String> {
    let normalize = |text: &str| text.replace('-', "").to_ascii_lowercase();
    let (prefix, name) = text.split_once(':').unwrap_or(("", text));
    let normalized = match normalize(name) {
        // ReEncrypt is one operation, but has two policy actions.
        name if name == "reencryptfrom" || name == "reencryptto" => "reencrypt".to_owned(),
        name => name,
    };

    let Some(action) = ApiAction::all().find(|action| normalize(action.name()) == normalized) else {
        let hint = match keyrum_types::similar_names(name, ApiAction::all().map(ApiAction::name))[..] {
            [] => "use an API operation name such as Encrypt or AssumeRole".to_owned(),
            ref similar => format!("did you mean {}?", similar.join(", ")),
        };
        return Err(format!("KMS has no operation {text:?}, and neither has STS, IAM or the tagging API; {hint}"));
    };

    let service = action.service();
    let policy_prefix = if service == ApiService::Tagging { "tag" } else { service.name() };
    if !["", policy_prefix, service.name()].contains(&&*prefix.to_ascii_lowercase()) {
        return Err(format!("Keyrum does not serve {text:?}; did you mean {policy_prefix}:{action}?"));
    }
    Ok(action)
}

/// Returns the caller of the request that a question asks about.
fn resolve_caller(service: &Service, state: &keyrum_state::State, question: &Question) -> Result<Caller, String> {
    let principal = Some(question.principal.as_str()).filter(|name| keyrum_authz::is_service_name(name));
    let call =
        ServiceCall { via: question.via_service.as_deref(), principal, source_arn: question.source_arn.as_deref() };
    let mut caller = match principal {
        Some(_) => Caller::root(state.region(), service_account(state, question)?),
        None => resolve_principal(service, state, question).map_err(|error| error.to_string())?,
    };
    // Time-based conditions are evaluated as if the request had just arrived.
    caller.details.at = Some(service.group().shifted_now());
    caller.details.secure = service.faults().is_test_cluster();
    call.apply_to(caller, state.region())
}

/// Returns the account in which a service looks up the question's key, because a service has none of its own.
fn service_account(state: &keyrum_state::State, question: &Question) -> Result<AccountId, String> {
    let in_request = ["KeyId", "SourceKeyId"].iter().find_map(|member| question.request.get(*member)?.as_str());
    let Some(key) = question.key.as_deref().or(in_request) else {
        return Err("a service can be allowed only by a key's policy or grants; specify a key".to_owned());
    };
    if let Some(account) = account_id_of(key) {
        return Ok(account);
    }
    let is_named = |candidate: &Key| {
        let mut aliases = state.aliases_of(candidate.reference(), None);
        key.parse() == Ok(candidate.id) || aliases.any(|(alias, _)| alias.as_str() == key)
    };
    let mut accounts = state.all_keys().filter(|key| is_named(key)).map(|key| key.account);
    match (accounts.next(), accounts.next()) {
        (Some(account), None) => Ok(account),
        _ => Err(format!(
            "{key:?} does not name exactly one key, which a question about a service needs; specify a key ARN"
        )),
    }
}

/// Returns the caller that a question's user, role or account refers to.
fn resolve_principal(
    service: &Service,
    state: &keyrum_state::State,
    question: &Question,
) -> Result<Caller, PrincipalError> {
    let name: PrincipalName = question.principal.parse()?;
    let (session, role_account) = match &name {
        PrincipalName::Session(role, session) => (session.as_str(), role.account),
        PrincipalName::Role(role) => (DEFAULT_SESSION_NAME, role.account),
        _ => (DEFAULT_SESSION_NAME, None),
    };

    let identities = service.identities().hypothetical(state);
    // An undeclared role is one that was assumed without being defined in Keyrum, so it is not in the state. A question
    // about its session names the role in this condition key.
    let undeclared = || {
        let arn = question.conditions.get(UNDECLARED_ROLE)?.as_slice().first()?;
        identities.undeclared_caller(role_account?, arn, session)
    };

    match name.resolve(&state.principal_arns()) {
        Ok(name) => identity_of(&name)
            .and_then(|identity| identities.caller_for_identity(&identity, session))
            .ok_or_else(|| PrincipalError::Unknown(name.to_string(), Vec::new())),
        Err(error) => undeclared().ok_or(error),
    }
}
