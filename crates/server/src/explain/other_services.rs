//! Evaluates a what-if question about an operation of IAM, STS or the tagging API.
//!
//! The question's `key` names the operation's resource, such as the role of AssumeRole. As for KMS, the real operation
//! runs as a dry run. An omitted parameter gets a placeholder, unless it names another entity.

use keyrum_service::{Service, with_evidence};
use keyrum_state::{Caller, State};
use keyrum_types::{IamName, Operation, PrincipalName, TaggingOperation, account_id_of, resource_of};
use serde_json::{Map, Value, json};

use super::Question;
use super::dry_run::{DryRunResult, dry_run, dry_run_context};
use super::request::{PLACEHOLDER, RequestBuilder, set_caller_condition_key};
use crate::backend::Backend;
use crate::protocol::model::OperationModel;
use crate::protocol::query::Form;
use crate::sts::StsAction;
use crate::{ApiError, iam, sts};

/// A policy document that is valid as a placeholder.
const DOCUMENT: &str = r#"{"Version":"2012-10-17","Statement":{"Effect":"Deny","Action":"*","Resource":"*"}}"#;
const TRUST_POLICY: &str =
    r#"{"Version":"2012-10-17","Statement":{"Effect":"Deny","Action":"sts:AssumeRole","Principal":{"AWS":"*"}}}"#;

/// The request that was evaluated, and its result.
pub(super) type Evaluated = (Value, DryRunResult);

/// Evaluates a question about IAM.
pub(super) async fn iam(
    service: &Service,
    operation: &'static iam::Operation,
    question: &Question,
    caller: &mut Caller,
) -> Result<Evaluated, String> {
    let name = operation.name;
    set_conditions(name, question, caller)?;

    let mut request = question.request.clone();
    let target = operation.target_parameter();
    if let Some(resource) = &question.key {
        let parameter = target.ok_or_else(|| format!("{name} does not operate on one resource; omit the resource"))?;
        set_iam_target(&mut request, parameter, resource, caller)?;
    }
    for parameter in operation.required_parameters() {
        if request.contains_key(parameter) {
            continue;
        }
        if Some(parameter) == target {
            return Err(format!("{name} requires a resource; specify its {parameter} after the operation"));
        }
        let value = iam_placeholder(name, parameter).ok_or_else(|| missing_parameter(name, parameter))?;
        request.insert(parameter.to_owned(), value);
    }

    let parsed = iam::Request::new(operation, form_of(&request), service.region().clone());
    let context = dry_run_context(caller.clone());
    let (outcome, evidence) = with_evidence(Backend::iam(service, &context, &parsed)).await;
    Ok((request.into(), DryRunResult { outcome: outcome.map(drop), evidence }))
}

/// Names a request's target, which is given as `NAME`, `TYPE/PATH/NAME` or an ARN.
fn set_iam_target(
    request: &mut Map<String, Value>,
    parameter: &str,
    resource: &str,
    caller: &Caller,
) -> Result<(), String> {
    if parameter == "PolicyArn" {
        request.entry(parameter).or_insert_with(|| json!(resource));
        return Ok(());
    }

    let (account, typed_name) = match PrincipalName::split_account(resource) {
        Some((account, rest)) => (Some(account), rest),
        None => (account_id_of(resource), resource_of(resource).unwrap_or(resource)),
    };
    if account.is_some_and(|account| account != caller.account) {
        return Err(format!("IAM serves only the caller's account {}; specify a resource of it", caller.account));
    }

    let (type_and_path, name) = typed_name.rsplit_once('/').unwrap_or(("", typed_name));
    request.entry(parameter).or_insert_with(|| json!(name));
    if let Some((_, path)) = type_and_path.split_once('/') {
        request.entry("Path").or_insert_with(|| json!(format!("/{path}/")));
    }
    Ok(())
}

/// Returns a value for a required parameter of IAM, unless the parameter names something that a policy may test.
fn iam_placeholder(operation: &str, parameter: &str) -> Option<Value> {
    Some(match parameter {
        "PolicyName" | "Description" => json!(PLACEHOLDER),
        "AssumeRolePolicyDocument" => json!(TRUST_POLICY),
        "PolicyDocument" if operation == "UpdateAssumeRolePolicy" => json!(TRUST_POLICY),
        "PolicyDocument" => json!(DOCUMENT),
        "Tags" => json!([{ "Key": PLACEHOLDER, "Value": PLACEHOLDER }]),
        "TagKeys" => json!([PLACEHOLDER]),
        "Status" => json!("Active"),
        "VersionId" => json!("v1"),
        _ => return None,
    })
}

/// Evaluates a question about STS. The credentials that the dry run issues are discarded.
pub(super) async fn sts(
    service: &Service,
    state: &State,
    action: StsAction,
    question: &Question,
    caller: &mut Caller,
) -> Result<Evaluated, String> {
    let name = action.name();
    set_conditions(name, question, caller)?;

    let mut request = question.request.clone();
    let role_parameter = match action {
        StsAction::AssumeRole | StsAction::AssumeRoleWithWebIdentity => Some("RoleArn"),
        StsAction::KeyrumCreateSession => Some("Role"),
        StsAction::GetCallerIdentity | StsAction::GetSessionToken => None,
    };
    if let Some(role) = &question.key {
        let parameter = role_parameter.ok_or_else(|| format!("{name} does not operate on a role; omit the role"))?;
        let arn = role_arn(state, caller, role)?;
        request.entry(parameter).or_insert_with(|| json!(arn));
    }
    if let Some(parameter) = role_parameter {
        if !request.contains_key(parameter) {
            return Err(format!("{name} requires a role; specify its name or ARN after the operation"));
        }
        request.entry("RoleSessionName").or_insert_with(|| json!(PLACEHOLDER));
    }
    if action == StsAction::AssumeRoleWithWebIdentity && !request.contains_key("WebIdentityToken") {
        return Err(missing_parameter(name, "WebIdentityToken"));
    }

    let mut form = form_of(&request);
    form.insert("Action".to_owned(), name.to_owned());
    let context = dry_run_context(caller.clone());
    let (outcome, evidence) = with_evidence(async {
        match sts::parse_form(&form)? {
            sts::Request::GetCallerIdentity => Backend::get_caller_identity(service, &context).await.map(drop),
            sts::Request::GetSessionToken(input) => {
                Backend::get_session_token(service, &context, input).await.map(drop)
            }
            sts::Request::AssumeRole(input) | sts::Request::AssumeRoleWithWebIdentity(input, _) => {
                Backend::assume_role(service, &context, input).await.map(drop)
            }
        }
    })
    .await;

    request.remove("WebIdentityToken");
    Ok((request.into(), DryRunResult { outcome, evidence }))
}

/// Returns the ARN of a role. A short name must be that of an existing role.
fn role_arn(state: &State, caller: &Caller, text: &str) -> Result<String, String> {
    if text.starts_with("arn:") {
        return Ok(text.to_owned());
    }

    let wanted = match text.parse() {
        Ok(PrincipalName::Role(role)) => role,
        _ => IamName::bare(text),
    };
    let found = wanted.resolve_role(caller.account, &state.principal_arns()).map_err(|error| error.to_string())?;
    let role = found.account.and_then(|account| state.role(account, &found.name));
    let arn = role.map(|role| role.arn(state.region().partition()));
    arn.ok_or_else(|| format!("the role {text:?} does not exist; run `keyrum identity list` to see the roles"))
}

/// Evaluates a question about the tagging API. A write also needs KMS's permission on each of its keys.
pub(super) async fn tagging(
    service: &Service,
    state: &State,
    operation: TaggingOperation,
    question: &Question,
    caller: &mut Caller,
) -> Result<Evaluated, String> {
    let name = operation.name();
    let mut key_writes = Vec::new();
    if operation.is_write() {
        let (write, questions) = key_questions(operation, question)?;
        let builder = RequestBuilder { service, state, operation: write };
        for question in questions {
            key_writes.push((write, Value::Object(builder.build(&question, caller).await?)));
        }
    } else if question.key.is_some() {
        return Err(format!("{name} does not operate on a key; omit the key"));
    } else {
        set_conditions(name, question, caller)?;
    }

    let context = dry_run_context(caller.clone());
    let (outcome, evidence) = with_evidence(Backend::permit_tagging(service, &context, operation)).await;
    // Only an injected outage can follow a permit, and a verdict ignores outages.
    let is_permitted = evidence.last().is_some_and(|evidence| evidence.denied.is_none());
    let outcome: Result<(), ApiError> = if is_permitted { Ok(()) } else { outcome };

    let mut result = DryRunResult { outcome, evidence };
    for (write, request) in key_writes {
        if result.outcome.is_err() {
            break;
        }
        let of_key = dry_run(service, write, &context, request.to_string().as_bytes()).await;
        // A key that was not checked leaves the whole request undecided.
        if of_key.evidence.is_empty() {
            result.evidence.clear();
        }
        result.evidence.extend(of_key.evidence);
        result.outcome = of_key.outcome;
    }
    Ok((question.request.clone().into(), result))
}

/// Returns the KMS operation that a write of the tagging API stands for, and a question about it for each key.
fn key_questions(
    operation: TaggingOperation,
    question: &Question,
) -> Result<(&'static OperationModel, Vec<Question>), String> {
    let mut request = question.request.clone();
    let listed = request.remove("ResourceARNList").unwrap_or_else(|| json!([]));
    let mut keys: Vec<String> =
        serde_json::from_value(listed).map_err(|_| "the request parameter ResourceARNList must be a list of ARNs")?;
    keys.extend(question.key.clone());
    if keys.is_empty() {
        return Err(format!("{operation} requires a key; specify a key ID, key ARN or alias"));
    }

    if let Some(Value::Object(tags)) = request.get("Tags") {
        let tags = tags.iter().map(|(key, value)| json!({ "TagKey": key, "TagValue": value })).collect();
        request.insert("Tags".to_owned(), tags);
    }
    let write = match operation {
        TaggingOperation::TagResources => Operation::TagResource,
        _ => Operation::UntagResource,
    };
    let about = |key| Question { key: Some(key), request: request.clone(), ..question.clone() };
    Ok((OperationModel::of(write), keys.into_iter().map(about).collect()))
}

/// Gives the caller the question's condition keys.
fn set_conditions(operation: &str, question: &Question, caller: &mut Caller) -> Result<(), String> {
    if !question.encryption_context.is_empty() {
        return Err(format!("{operation} does not accept an encryption context; omit the encryption context"));
    }
    let mut conditions = question.conditions.iter();
    conditions.try_for_each(|(key, values)| set_caller_condition_key(operation, key, values.as_slice(), caller))
}

fn missing_parameter(operation: &str, parameter: &str) -> String {
    format!("{operation} requires the request parameter {parameter}; specify it, as in {{\"{parameter}\": \"...\"}}")
}

/// Converts parameters in JSON to those of the Query protocol, such as `Tags.member.1.Key`.
fn form_of(request: &Map<String, Value>) -> Form {
    let mut form = Form::new();
    let mut pending = Vec::from_iter(request.iter().map(|(name, value)| (name.clone(), value)));
    while let Some((name, value)) = pending.pop() {
        match value {
            Value::Null => {}
            Value::String(text) => _ = form.insert(name, text.clone()),
            Value::Array(items) => {
                pending.extend((1..).zip(items).map(|(number, item)| (format!("{name}.member.{number}"), item)));
            }
            // Only lists have structures. Any other object is a policy document.
            Value::Object(members) if name.contains('.') => {
                pending.extend(members.iter().map(|(member, value)| (format!("{name}.{member}"), value)));
            }
            _ => _ = form.insert(name, value.to_string()),
        }
    }
    form
}
