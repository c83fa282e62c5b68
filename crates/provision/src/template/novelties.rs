//! Handles the properties and the KMS and IAM types that this version of Keyrum does not know.
//!
//! AWS adds both regularly, so they must not stop a load. Each is a warning and a gap instead. A name that is close to a
//! known one is almost certainly misspelled, and stays an error.

use keyrum_control::failover::GapKind;

use super::functions::Scope;
use super::node::{Result, TemplateNode, Value};
use super::report::Report;
use super::stacks::Resource;
use crate::catalog::{KEY, REPLICA_KEY, ROLE, USER};
use crate::skip::{Kept, Skip};

/// The most edits by which a misspelled name differs from the right one.
const EDITS_MAX: usize = 3;

/// Returns whether a name is a part of a known one, or within one edit for every four of its characters.
fn is_near_miss<'k>(name: &str, known: impl IntoIterator<Item = &'k str>) -> bool {
    let name = name.to_ascii_lowercase();
    let edits = name.len().div_ceil(4).min(EDITS_MAX);
    known.into_iter().map(str::to_ascii_lowercase).any(|known| {
        known.contains(&name)
            || (known.len().abs_diff(name.len()) <= edits && strsim::osa_distance(&name, &known) <= edits)
    })
}

/// Returns a loaded resource's properties without those that are not `known`, each of which becomes a gap. `attributes`
/// are the names that belong beside `Properties`.
pub(super) fn known_properties(
    scope: Scope<'_>,
    resource: &Resource,
    (known, attributes): (&[&str], &[&str]),
    report: &mut Report,
) -> Result<TemplateNode> {
    let Some(properties) = resource.node.get("Properties")? else {
        return Ok(resource.node.at.node(Value::Null));
    };

    let mut fields = properties.map()?.clone();
    for (name, field) in fields.extract_if(.., |name, _| !known.contains(&name.as_str())) {
        let is_misplaced = name.starts_with("Fn::") || attributes.contains(&name.as_str());
        if is_misplaced || is_near_miss(&name, known.iter().copied()) {
            return Err(field.unknown_field(&name, known));
        }
        note_property(scope, resource, &name, &field, report);
    }
    Ok(properties.at.node(Value::Map(fields)))
}

/// Warns about an unknown property, and adds a gap for the key or principal that has it.
pub(super) fn note_property(
    scope: Scope<'_>,
    resource: &Resource,
    name: &str,
    field: &TemplateNode,
    report: &mut Report,
) {
    let reason = format!("{} is loaded without its property `{name}`, which Keyrum does not know", resource.id);
    let skip = match resource.kind.as_str() {
        KEY | REPLICA_KEY => Skip::gap(GapKind::KeySettings, &reason)
            .of_keys(scope.key_id(resource).ok(), Some(&scope.stack.target.region)),
        kind if kind.starts_with("AWS::KMS::") => Skip::gap(GapKind::KeySettings, &reason),
        ROLE | USER => Skip::permissions(scope.iam_name(resource).ok().map(|name| name.arn).as_deref(), &reason),
        _ => Skip::permissions(None, &reason),
    };
    let warning = format!("{reason}; check its spelling, or upgrade Keyrum");
    report.skip_with_warning(resource.stack, &resource.id, &field.at, skip, warning);
}

/// Warns about a resource of an unknown KMS or IAM type, and adds its gaps. `known` has the names of both services' types,
/// without the service.
pub(super) fn note_type<'k>(
    scope: Scope<'_>,
    resource: &Resource,
    known: impl IntoIterator<Item = &'k str>,
    report: &mut Report,
) -> Result<()> {
    let Resource { id, kind, node, stack, .. } = resource;
    let name = kind.strip_prefix("AWS::KMS::").or(kind.strip_prefix("AWS::IAM::"));
    if name.is_none_or(|name| is_near_miss(name, known)) {
        return Err(node.at.problem(format!("{kind} is not a resource type that Keyrum knows")));
    }
    if !scope.is_deployed(node).unwrap_or(true) {
        return Ok(());
    }

    let reason = format!("{id} is not loaded, because Keyrum does not know the type {kind}");
    let kept = Kept::Declaration(scope.stack.target.clone(), id.clone());
    let warning = format!("{reason}; check its spelling, or upgrade Keyrum");
    report.skip_with_warning(*stack, id, &node.at, Skip::permissions(None, &reason).keeping([kept]), warning);
    if kind.starts_with("AWS::KMS::") {
        report.skip_in(*stack, id, &node.at, Skip::gap(GapKind::Key, reason));
    }
    Ok(())
}
