//! Converts the policies of a CloudFormation template to JSON, after their functions have been evaluated, and decides
//! where a placeholder may replace an unknown value.
//!
//! A policy may need a value that is *missing*, because only a deployment would know it. In `{Action: 's3:*', Resource:
//! !Ref Bucket}`, the user need not supply `Bucket`, and the resource becomes the *placeholder*
//! `arn:aws:placeholder:::Bucket`.
//!
//! Keyrum decides requests to KMS, STS and IAM. A missing value cannot change such a decision in a statement whose
//! actions all belong to other services, or as a `Resource` or `NotResource` that is known to be another service's ARN.
//!
//! There is one exception: [`PASS_ROLE`] counts as another service's action here, so a placeholder can change whether
//! IAM's AddRoleToInstanceProfile is allowed. It never changes a decision of KMS or STS.
//!
//! In the same places, a placeholder also replaces a *derived* value: one that Keyrum computed for a resource that it
//! does not create, such as a queue's ARN. The stored policy then stays the same when a later version of Keyrum can
//! derive values for more resource types. The failover check, which asks who reads a bucket, gets a *resolved* text that
//! keeps the derived values.

use std::collections::BTreeSet;

use keyrum_authz::{Element, Policy, PolicyKind, RawPolicy};
use keyrum_control::failover::PLACEHOLDER_PREFIX;
use keyrum_types::{region_of, service_of};
use serde_json::Value as Json;

use super::document;
use super::node::{Needs, Result, TemplateNode, Value};
use super::report::Report;
use crate::position::Position;

/// The only IAM action whose statements accept placeholders, so that the user need not supply their values.
///
/// On AWS, a service such as Lambda checks it when it is given a role. Keyrum checks it only in
/// AddRoleToInstanceProfile. There, a placeholder matches no role, although the real value might have.
const PASS_ROLE: &str = "iam:PassRole";

/// A valid policy.
pub(super) struct Document {
    /// The policy as JSON.
    pub(super) text: String,
    /// The policy with its derived values, if placeholders have replaced some.
    pub(super) resolved: Option<String>,
    /// The first line of each statement, in the order of the statements in `text`.
    pub(super) statements: Vec<Position>,
}

/// Converts a value to JSON, and fails if any part of it is unknown.
pub(super) fn to_json(node: &TemplateNode) -> Result<Json> {
    Ok(match &node.value {
        Value::Null => Json::Null,
        Value::Text(text) => text.as_str().into(),
        Value::List(items) => items.iter().map(to_json).collect::<Result<_>>()?,
        Value::Map(fields) => {
            let mut object = serde_json::Map::new();
            for (name, field) in fields {
                object.insert(name.clone(), to_json(field)?);
            }
            Json::Object(object)
        }
        Value::Unknown(problem) => return Err((**problem).clone()),
    })
}

/// Validates a policy, which is a mapping or JSON text, and reports the values that it replaces or derives.
pub(super) fn to_document(node: &TemplateNode, kind: PolicyKind, report: &mut Report) -> Result<Document> {
    // Parse a policy that is given as text, and insert the placeholders.
    let mut policy = match &node.value {
        Value::Text(text) => document::parse_value(text, &node.at)?,
        _ => node.clone(),
    };
    let resolved = resolved_text(policy.clone(), kind);
    for statement in statements_mut(&mut policy) {
        let mut names = BTreeSet::new();
        insert_placeholders(statement, is_missing_or_derived, &mut names);
        if statement.one_or_many_of("Action").iter().any(|action| matches!(action.text(), Ok(PASS_ROLE))) {
            report.pass_role_placeholders.extend(names.iter().cloned());
        }
        report.placeholders.append(&mut names);
    }

    // Validate the result. A value that is still missing becomes an error here.
    let text = to_json(&policy)?.to_string();
    Policy::parse(&text, kind)
        .and_then(|policy| match kind {
            PolicyKind::Key => policy.check_strictly(),
            _ => Ok(()),
        })
        .map_err(|error| node.at.problem(format!("the policy is invalid: {error}").trim_end_matches('.')))?;
    report.note_derived(&policy);

    // Locate each statement. Lines within JSON text are not those of the file, so use the text's own line for those.
    let is_text = node.text().is_ok();
    let line = |statement: &TemplateNode| if is_text { node.at.clone() } else { statement.at.clone() };
    let resolved = resolved.filter(|resolved| *resolved != text);
    Ok(Document { text, resolved, statements: policy.one_or_many_of("Statement").iter().map(line).collect() })
}

/// Returns a policy as JSON with placeholders only for its missing values, if that is valid.
fn resolved_text(mut policy: TemplateNode, kind: PolicyKind) -> Option<String> {
    for statement in statements_mut(&mut policy) {
        insert_placeholders(statement, |node| node.require_known().is_err(), &mut BTreeSet::new());
    }
    Some(to_json(&policy).ok()?.to_string()).filter(|text| Policy::parse(text, kind).is_ok())
}

fn statements_mut(policy: &mut TemplateNode) -> &mut [TemplateNode] {
    match &mut policy.value {
        Value::Map(fields) => fields.get_mut("Statement").map_or_default(one_or_many_mut),
        _ => &mut [],
    }
}

fn is_missing_or_derived(node: &TemplateNode) -> bool {
    node.first_missing_or_derived().is_some()
}

/// Adds the missing parts of a value to `needs`, the values that the user must supply. Omits those that a placeholder
/// would replace.
pub(super) fn add_needs(node: &TemplateNode, needs: &mut Needs) {
    if let Value::Unknown(problem) = &node.value {
        needs.add(problem);
    } else if node.find(&["Effect"]).is_some() {
        // Only a policy statement has an `Effect`.
        let mut statement = node.clone();
        insert_placeholders(&mut statement, is_missing_or_derived, &mut BTreeSet::new());
        statement.children().for_each(|field| add_needs(field, needs));
    } else {
        node.children().for_each(|child| add_needs(child, needs));
    }
}

/// Returns whether a valid policy has a Deny that is not limited to the actions of other services. The caller
/// refuses to skip such a policy, because Keyrum would then allow more than AWS does.
///
/// Unlike [`accepts_any_placeholder`], this makes no exception for [`PASS_ROLE`]: a Deny of that action counts.
pub(crate) fn may_deny(text: &str) -> bool {
    let Some(policy) = RawPolicy::parse(text) else {
        return true;
    };
    policy
        .statements()
        .filter(|statement| !statement.is_allow())
        .any(|deny| deny.has(Element::NotAction) || !deny.strings(Element::Action).all(is_other_services_action))
}

/// Returns the items of a list, or else the value as the only item.
fn one_or_many_mut(node: &mut TemplateNode) -> &mut [TemplateNode] {
    // The borrow checker rejects a single `match` that returns either the items or the node.
    if !matches!(node.value, Value::List(_)) {
        return std::slice::from_mut(node);
    }
    match &mut node.value {
        Value::List(items) => items,
        _ => &mut [],
    }
}

/// Replaces a statement's values for which `is_replaced` holds, in the places that the module comment lists. Adds their
/// names to `placeholders`.
fn insert_placeholders(
    statement: &mut TemplateNode,
    is_replaced: fn(&TemplateNode) -> bool,
    placeholders: &mut BTreeSet<String>,
) {
    let accepts_any = accepts_any_placeholder(statement);
    let mut placeholder_for = |node: &TemplateNode| {
        let name = node.first_missing_or_derived().unwrap_or_default();
        placeholders.insert(name.to_owned());
        let name = name.replace(|c: char| !c.is_ascii_alphanumeric(), ".");
        node.at.text(format!("{PLACEHOLDER_PREFIX}{name}"))
    };

    let Value::Map(fields) = &mut statement.value else {
        return;
    };
    for (name, field) in fields {
        if !is_replaced(field) {
            continue;
        }
        match name.as_str() {
            // The condition's outcome is treated as irrelevant, so one valid test stands for all of it.
            "Condition" if accepts_any => {
                let test = field.at.map([("keyrum:Placeholder", placeholder_for(field))]);
                *field = field.at.map([("StringEquals", test)]);
            }
            "Resource" | "NotResource" => {
                for entry in one_or_many_mut(field) {
                    if is_replaced(entry) && (accepts_any || is_other_services_arn(entry)) {
                        *entry = placeholder_for(entry);
                    }
                }
            }
            // Any other field keeps a derived value. A missing one stays unknown, so the user must supply it.
            _ => {}
        }
    }
}

/// Returns whether placeholders may replace a statement's condition and any of its resources. They may if each action
/// belongs to another service or is [`PASS_ROLE`]. A `NotAction` or an unknown action could cover KMS, so it does not
/// qualify.
fn accepts_any_placeholder(statement: &TemplateNode) -> bool {
    let is_exempt = |action: &TemplateNode| {
        let action = action.text().unwrap_or_default();
        action == PASS_ROLE || is_other_services_action(action)
    };
    let actions = statement.find(&["Action"]).map(TemplateNode::one_or_many);
    actions.is_some_and(|actions| actions.iter().all(is_exempt))
}

/// Returns whether an action, such as `s3:GetObject`, belongs to another service.
fn is_other_services_action(action: &str) -> bool {
    action.split_once(':').is_some_and(|(service, _)| is_other_service(service))
}

/// Returns whether a value, or the known start of a missing one, is the ARN of another service's resource.
fn is_other_services_arn(node: &TemplateNode) -> bool {
    let prefix = match &node.value {
        Value::Unknown(problem) => problem.missing.as_ref().map_or("", |missing| &missing.prefix),
        _ => node.text().unwrap_or_default(),
    };
    // Without a colon after it, the service's name may be incomplete.
    let has_whole_service = prefix.starts_with("arn:") && region_of(prefix).is_some();
    has_whole_service && service_of(prefix).is_some_and(is_other_service)
}

/// Returns whether a service is certainly not KMS, STS or IAM. A wildcard or a policy variable could be any of them.
fn is_other_service(service: &str) -> bool {
    !service.contains(['*', '?', '$']) && !matches!(service.to_ascii_lowercase().as_str(), "kms" | "sts" | "iam")
}
