//! Converts evaluated policies to JSON, and decides where a placeholder may replace an unknown value.
//!
//! Keyrum decides requests to KMS, STS and IAM. An unknown value cannot change such a decision in a statement whose
//! actions all belong to other services, or as a `Resource` or `NotResource` that is known to be another service's ARN.

use std::collections::BTreeSet;

use keyrum_authz::{Policy, PolicyKind};
use serde_json::Value as Json;

use super::document;
use super::node::{Node, Problem, Result, Value, is_listed};

/// Converts a value to JSON, and fails if any part of it is unknown.
pub(super) fn to_json(node: &Node) -> Result<Json> {
    Ok(match &node.value {
        Value::Null => Json::Null,
        Value::Text(text) => text.as_str().into(),
        Value::List(items) => items.iter().map(to_json).collect::<Result<_>>()?,
        Value::Map(fields) => {
            let field = |(name, field): (&String, _)| Ok((name.clone(), to_json(field)?));
            Json::Object(fields.iter().map(field).collect::<Result<_>>()?)
        }
        Value::Unknown(problem) => return Err((**problem).clone()),
    })
}

/// Returns the text of a valid policy, and adds the names of the values that it replaces to `placeholders`.
pub(super) fn policy_text(
    node: &Node,
    kind: PolicyKind,
    placeholders: &mut BTreeSet<String>,
) -> Result<String> {
    let mut policy = match &node.value {
        Value::Text(text) => document::parse_value(text, &node.at)?,
        _ => node.clone(),
    };
    if let Value::Map(fields) = &mut policy.value
        && let Some(statements) = fields.get_mut("Statement")
    {
        for statement in one_or_many_mut(statements) {
            fill_statement(statement, placeholders);
        }
    }
    let text = to_json(&policy)?.to_string();
    let checked = Policy::parse(&text, kind).and_then(|policy| match kind {
        PolicyKind::Key => policy.check_strictly(),
        _ => Ok(()),
    });
    checked.map_err(|error| node.at.problem(format!("the policy is invalid: {error}")))?;
    Ok(text)
}

/// Returns whether a valid policy has a Deny that is not limited to the actions of other services.
pub(super) fn may_deny(text: &str) -> bool {
    let one_or_many = |value: &Json| {
        value
            .as_array()
            .cloned()
            .unwrap_or_else(|| vec![value.clone()])
    };
    let is_other = |action: &Json| {
        action
            .as_str()
            .and_then(|action| action.split_once(':'))
            .is_some_and(|(service, _)| is_other_service(service))
    };
    let policy: Json = serde_json::from_str(text).unwrap_or_default();
    one_or_many(&policy["Statement"]).iter().any(|statement| {
        statement["Effect"] != "Allow" && !one_or_many(&statement["Action"]).iter().all(is_other)
    })
}

fn one_or_many_mut(node: &mut Node) -> &mut [Node] {
    if !matches!(node.value, Value::List(_)) {
        return std::slice::from_mut(node);
    }
    match &mut node.value {
        Value::List(items) => items,
        _ => &mut [],
    }
}

/// Replaces the unknown values of a statement that cannot change a decision.
fn fill_statement(statement: &mut Node, placeholders: &mut BTreeSet<String>) {
    let never_applies = never_applies(statement);
    let mut replace = |problem: &Problem| {
        let name = problem.missing.as_ref().map_or("", |missing| &missing.name);
        placeholders.insert(name.to_owned());
        let name = name.replace(|c: char| !c.is_ascii_alphanumeric(), ".");
        problem.at.text(format!("arn:aws:placeholder:::{name}"))
    };
    let Value::Map(fields) = &mut statement.value else {
        return;
    };
    for (name, field) in fields {
        let Some(unknown) = field.first_unknown() else {
            continue;
        };
        match name.as_str() {
            "Condition" if never_applies => {
                let test = field.at.map([("keyrum:Placeholder", replace(unknown))]);
                *field = field.at.map([("StringEquals", test)]);
            }
            "Resource" | "NotResource" => {
                for entry in one_or_many_mut(field) {
                    if let Value::Unknown(problem) = &entry.value
                        && (never_applies || is_other_services_arn(problem))
                    {
                        *entry = replace(problem);
                    }
                }
            }
            _ => {}
        }
    }
}

fn never_applies(statement: &Node) -> bool {
    let is_other_action = |action: &Node| {
        let action = action.text().unwrap_or_default();
        action == "iam:PassRole"
            || action
                .split_once(':')
                .is_some_and(|(service, _)| is_other_service(service))
    };
    let actions = statement.find(&["Action"]).map(Node::one_or_many);
    actions.is_some_and(|actions| actions.iter().all(is_other_action))
}

fn is_other_services_arn(unknown: &Problem) -> bool {
    let prefix = unknown
        .missing
        .as_ref()
        .map_or("", |missing| &missing.prefix);
    matches!(prefix.split(':').collect::<Vec<_>>()[..], ["arn", _, service, _, ..] if is_other_service(service))
}

fn is_other_service(service: &str) -> bool {
    !service.contains(['*', '?', '$']) && !is_listed("kms sts iam", &service.to_ascii_lowercase())
}
