//! Passes the skipped resources of CloudFormation templates to [`crate::consumers`].

use keyrum_control::failover::{GapCause, Note};

use super::functions::{Evaluator, Scope};
use super::node::{TemplateNode, Value};
use super::report::Report;
use super::stacks::Resource;
use crate::consumers::{self, Property, Scan, Shape, Unknown, Unknowns};

/// The starts of the types that are no consumers, although they name keys. CDK's two resources pass outputs between Regions.
const EXCLUDED_TYPES: [&str; 3] = ["AWS::KMS::", "AWS::IAM::", "Custom::CrossRegionExport"];

/// The attributes under which the user can supply the ARN of an end of a copy.
const ARN_ATTRIBUTES: [&str; 4] = ["Arn", "DBClusterArn", "DBInstanceArn", "BackupVaultArn"];

/// Adds a note for each consumer.
pub(super) fn note_consumers<'a>(evaluator: &'a Evaluator<'a>, report: &mut Report) {
    let mut found = Vec::new();
    for (scope, resource) in evaluator.resources() {
        // A resource with a `child` is a nested stack that was read. Assume that an unknown `Condition` is true.
        let is_excluded = resource.child.is_some() || EXCLUDED_TYPES.iter().any(|it| resource.kind.starts_with(it));
        if !is_excluded && scope.is_deployed(&resource.node).unwrap_or(true) {
            found.push((scope, resource, values_of(scope, resource)));
        }
    }

    let resources = Vec::from_iter(found.iter().map(|(scope, resource, (values, scan))| {
        let target = &scope.stack.target;
        let has_shape = Shape::of(&resource.kind).is_some();
        let reference = || Some(scope.reference(&resource.id, &resource.node.at).ok()?.text().ok()?.to_owned());
        let supplied_arn = || ARN_ATTRIBUTES.iter().find_map(|name| scope.supplied(&format!("{}.{name}", resource.id)));
        consumers::Resource {
            address: &resource.id,
            resource_type: &resource.kind,
            source: resource.node.at.to_source(),
            partition: target.region.partition(),
            account: target.account,
            region: Some(target.region.clone()),
            arn: if has_shape { supplied_arn() } else { None },
            reference: if has_shape { reference() } else { None },
            hash: target.hash(&resource.id),
            values,
            scan: scan.clone(),
        }
    }));

    let unknowns = Unknowns { cause: GapCause::NotLoaded, resolve: &|_, _| None };
    for (index, mut consumer) in consumers::read(&resources, unknowns) {
        let (scope, resource, _) = found[index];
        consumer.stack = Some(scope.stack.target.name.clone());
        report.notes.push((resource.stack, Note::Consumer(Box::new(consumer))));
    }
}

/// Returns the values of a resource's fields, and the keys in its other values.
fn values_of(scope: Scope<'_>, resource: &Resource) -> (Property, Scan) {
    let mut values = resource.node.find(&["Properties"]).and_then(|node| evaluate(scope, node)).unwrap_or_default();
    if let ("AWS::Serverless::Function", Property::Map(members)) = (resource.kind.as_str(), &mut values) {
        // These become the policies of the function's role.
        members.remove("Policies");
        for name in ["Environment", "KmsKeyArn"] {
            let global = scope.global(resource, name).and_then(|node| evaluate(scope, node));
            if let Some(global) = global
                && (name == "Environment" || !members.contains_key(name))
            {
                members.insert(format!("Globals.{name}"), global);
            }
        }
    } else if let ("AWS::Serverless::StateMachine", Property::Map(members)) = (resource.kind.as_str(), &mut values) {
        members.remove("Policies");
    }

    let fields = consumers::take_fields(&resource.kind, &mut values);
    let mut scan = Scan::default();
    for (path, unknown) in scan.add_values(&values) {
        scan.add_unknown(&path, unknown);
    }
    scan.references.clear();
    (fields, scan)
}

/// Evaluates each function on its own, so that one which Keyrum cannot evaluate hides no other value.
fn evaluate(scope: Scope<'_>, node: &TemplateNode) -> Option<Property> {
    let is_call = match &node.value {
        Value::Text(text) => text.contains("{{resolve:"),
        Value::Map(fields) => {
            fields.keys().any(|name| name.starts_with("Fn::") || (name == "Ref" && fields.len() == 1))
        }
        _ => false,
    };
    if !is_call {
        return convert(node, &|child| evaluate(scope, child));
    }

    let result = scope.evaluate(node).ok();
    if let Some(result) = result.as_ref().filter(|result| !matches!(result.value, Value::Unknown(_))) {
        return convert_result(result);
    }

    // A key may be in the known part of a text, or in a branch of a condition.
    let operands = node.children().filter_map(|operand| evaluate(scope, operand));
    let mut made_from = Vec::new();
    for piece in operands.chain(result.as_ref().and_then(convert_result)) {
        collect_texts(piece, &mut made_from);
    }
    Some(Property::Unknown(Unknown { made_from, is_complete: false }))
}

fn convert_result(node: &TemplateNode) -> Option<Property> {
    convert(node, &convert_result)
}

/// Converts a value, with `inner` for its items and fields. Returns `None` if it is not set.
fn convert(node: &TemplateNode, inner: &dyn Fn(&TemplateNode) -> Option<Property>) -> Option<Property> {
    Some(match &node.value {
        Value::Null => return None,
        Value::Text(text) if text.is_empty() => return None,
        Value::Text(text) => Property::Text(text.clone()),
        Value::List(items) => Property::List(items.iter().filter_map(inner).collect()),
        Value::Map(fields) => {
            Property::Map(fields.iter().filter_map(|(name, field)| Some((name.clone(), inner(field)?))).collect())
        }
        Value::Unknown(problem) => {
            let made_from = problem.missing.iter().map(|missing| missing.pattern.clone()).collect();
            Property::Unknown(Unknown { made_from, is_complete: false })
        }
    })
}

fn collect_texts(value: Property, texts: &mut Vec<String>) {
    match value {
        Property::Text(text) => texts.push(text),
        Property::Unknown(unknown) => texts.extend(unknown.made_from),
        Property::List(items) => items.into_iter().for_each(|item| collect_texts(item, texts)),
        Property::Map(members) => members.into_values().for_each(|member| collect_texts(member, texts)),
    }
}
