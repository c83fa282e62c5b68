//! Applies the table in [`crate::unread`] to the skipped resources of CloudFormation templates.

use keyrum_control::failover::{GapKind, Note};
use serde_json::{Value as Json, json};

use super::functions::{Evaluator, Scope};
use super::node::{Missing, Result, TemplateNode, Value};
use super::report::Report;
use super::stacks::Resource;
use crate::skip::{Harmless, Kept, Skip};
use crate::unread::{Effect, PropertyValue, Rule};

/// Reports each resource that has a rule as skipped, and adds its gaps.
pub(super) fn note_gaps<'a>(evaluator: &'a Evaluator<'a>, report: &mut Report) {
    // A resource with a `child` is a nested stack that was read.
    for (scope, resource) in evaluator.resources().filter(|(_, resource)| resource.child.is_none()) {
        let Resource { id, kind, node, .. } = resource;
        let Some(rule) = Rule::of(kind) else { continue };

        // Assume that the resource is deployed if its `Condition` cannot be evaluated.
        let is_deployed = scope.is_deployed(node).unwrap_or(true);
        let values = |name: &str| values_of(scope, resource, name).unwrap_or_else(|_| vec![PropertyValue::Unknown]);
        if is_deployed && let Some(effect) = rule.effect(values) {
            let label = format!("{kind}; WARNING: it could deny what Keyrum allows");
            let reason = format!("{id} ({kind}) is not loaded");
            let target = &scope.stack.target;
            let contents = match rule {
                Rule::NestedStack => Some(Kept::Stack(target.nested(id))),
                Rule::Module => Some(Kept::DeclarationsFrom(target.clone(), id.clone())),
                _ => None,
            };
            report.skip(resource, &label, Skip::permissions(None, &reason).keeping(contents));
            if effect == Effect::KeysAndPermissions {
                report.skip(resource, &label, Skip::gap(GapKind::Key, format!("{reason}, and may create replicas")));
            }
        } else {
            let why = if is_deployed { Harmless::NotAboutKms } else { Harmless::NoEffectInAws };
            report.skip(resource, kind, Skip::harmless(why));
            report.notes.push((resource.stack, Note::PossibleGap { name: id.clone() }));
        }
    }
}

/// Returns the values of the property whose name is given in snake case.
fn values_of(scope: Scope<'_>, resource: &Resource, name: &str) -> Result<Vec<PropertyValue>> {
    let name = String::from_iter(name.split('_').map(|word| word[..1].to_ascii_uppercase() + &word[1..]));
    let property = scope.property(resource, &name)?;
    if property.is_none() && scope.property(resource, "Fn::Transform")?.is_some() {
        return Ok(vec![PropertyValue::Unknown]);
    }

    let mut other_services = Vec::new();
    if name.starts_with("ResourceArn")
        && let Some(shared) = resource.node.find(&["Properties", &name])
    {
        other_services.extend(shared.one_or_many().iter().filter_map(|item| ref_to_other_service(scope, item)));
    }

    let items = property.iter().flat_map(TemplateNode::one_or_many);
    Ok(Vec::from_iter(items.filter_map(|item| match &item.value {
        Value::Text(text) if text.is_empty() => None,
        Value::Text(text) => Some(PropertyValue::Known(text.clone())),
        Value::Unknown(problem) => match problem.missing.as_deref() {
            Some(missing) if other_services.contains(&missing.pattern) => None,
            missing => Some(missing.map_or(PropertyValue::Unknown, with_wildcards)),
        },
        _ if item.require_known().is_ok() => Some(PropertyValue::Known(policy_json(item).to_string())),
        _ => Some(PropertyValue::Partial(policy_json(item).to_string())),
    })))
}

/// Returns the pattern of an unevaluated `Ref` to a resource that is no key. A custom resource can return any ARN.
fn ref_to_other_service(scope: Scope<'_>, item: &TemplateNode) -> Option<String> {
    let id = item.find(&["Ref"])?.text().ok()?;
    let kind = scope.stack.resources.get(id)?.kind.strip_prefix("AWS::")?;
    (!kind.starts_with("KMS::") && !kind.starts_with("CloudFormation::")).then(|| format!("${{{id}}}"))
}

/// Returns the known parts of a text, with `*` for the others.
fn with_wildcards(missing: &Missing) -> PropertyValue {
    // The prefix can say more than the pattern's start, as for the ARN of a skipped resource.
    let mut text = missing.prefix.clone();
    for piece in missing.pattern.split("${").skip(1) {
        text.push('*');
        text.push_str(piece.split_once('}').map_or("", |(_, known)| known));
    }
    PropertyValue::Partial(text)
}

/// Returns a policy as JSON. An unknown part gets a value that concerns KMS both as a statement and as an action.
fn policy_json(node: &TemplateNode) -> Json {
    match &node.value {
        Value::Null => Json::Null,
        Value::Text(text) => text.as_str().into(),
        Value::List(items) => items.iter().map(policy_json).collect(),
        Value::Map(fields) => fields.iter().map(|(name, field)| (name.clone(), policy_json(field))).collect(),
        Value::Unknown(_) => json!({ "Action": "kms:*" }),
    }
}
