//! Checks how a CloudFormation template declares a resource. For the resources that Keyrum *loads*, which are those of
//! KMS and IAM, it also evaluates the functions in the properties, such as `Ref` and `Fn::Sub`.
//!
//! The *attributes* of a resource are the fields beside its `Type`, such as `Properties` and `DependsOn`.

use std::collections::BTreeMap;

use super::functions::Scope;
use super::node::{Result, TemplateNode, Value};
use super::novelties::known_properties;
use super::report::Report;
use super::stacks::{Resource, SAM_TRANSFORM};
use crate::skip::{Harmless, Kept, Skip};

const ATTRIBUTES: &[&str] = &[
    "Type",
    "Properties",
    "Condition",
    "DependsOn",
    "DeletionPolicy",
    "UpdateReplacePolicy",
    "Metadata",
    "CreationPolicy",
    "UpdatePolicy",
];

/// Rejects an unknown attribute, or only warns if AWS ignores it. CloudFormation ignores `Description` and `Version`,
/// and SAM ignores all.
pub(super) fn check_attributes(resource: &Resource, report: &mut Report) -> Result<()> {
    let is_sam = resource.sam_owner.is_some();
    for (name, field) in resource.node.map()? {
        let is_known =
            ATTRIBUTES.contains(&name.as_str()) || (is_sam && ["Connectors", "IgnoreGlobals"].contains(&name.as_str()));
        if is_known {
            continue;
        }

        let is_ignored = is_sam || ["Description", "Version"].contains(&name.as_str());
        if !is_ignored {
            return Err(field.unknown_field(name, ATTRIBUTES));
        }
        let warning = format!("`{name}` beside `Type` has no effect; move it into `Properties`, or remove it");
        report.skip_with_warning(
            resource.stack,
            &resource.id,
            &field.at,
            Skip::harmless(Harmless::NoEffectInAws),
            warning,
        );
    }
    Ok(())
}

fn is_word(word: &str) -> bool {
    !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric())
}

/// Returns whether a type is `Custom::NAME`, or has at least three words, as in `AWS::KMS::Key`.
pub(super) fn is_valid_type(kind: &str) -> bool {
    let segments = Vec::from_iter(kind.split("::"));
    segments[0] == "Custom" || (segments.len() >= 3 && segments.into_iter().all(is_word))
}

/// Warns if CloudFormation would reject the logical ID or the type of a resource, whether or not Keyrum loads it.
pub(super) fn check_declaration(scope: Scope<'_>, resource: &Resource, report: &mut Report) {
    let Resource { id, kind, node, .. } = resource;
    let at = &node.at;

    // A generated role's ID is its owner's with a suffix, so the warning about the owner is enough.
    if !is_word(id) && resource.sam_owner.is_none() {
        let text = format!("CloudFormation would reject the logical ID {id:?}; use only letters and digits");
        report.undeployable(resource.stack, id, at, text);
    }

    if !is_valid_type(kind) {
        let text = format!(
            "{id} is not loaded, and CloudFormation would reject its type {kind:?}; write a type such as AWS::KMS::Key"
        );
        // It may have been meant as a policy, so list it among the resources that could deny what Keyrum allows.
        let kept = Kept::Declaration(scope.stack.target.clone(), id.clone());
        report.skip_with_warning(resource.stack, id, at, Skip::permissions(None, &text).keeping([kept]), text);
    }

    if kind.starts_with("AWS::Serverless::") && !scope.stack.uses_sam() {
        let text =
            format!("CloudFormation would reject the type {kind}; add `Transform: {SAM_TRANSFORM}` to the template");
        report.undeployable(resource.stack, id, at, text);
    }

    if ["AWS::Serverless::Function", "AWS::Serverless::StateMachine"].contains(&kind.as_str())
        && node.find(&["Properties", "Role"]).is_none()
        && scope.stack.resources.get(&format!("{id}Role")).is_some_and(|role| role.sam_owner.is_none())
    {
        let text = format!("SAM would reject {id}, because its generated role has the ID of {id}Role; set its `Role`");
        report.undeployable(resource.stack, id, at, text);
    }
}

/// A resource that Keyrum loads, with its stack's scope.
pub(super) struct Evaluated<'a> {
    pub(super) scope: Scope<'a>,
    pub(super) resource: &'a Resource,
    /// The properties, in which each function is replaced by its result. Some may be unknown.
    pub(super) properties: TemplateNode,
}

impl<'a> Evaluated<'a> {
    /// Evaluates those of a resource's properties whose names are in `known`, and reports the others.
    pub(super) fn new(scope: Scope<'a>, resource: &'a Resource, known: &[&str], report: &mut Report) -> Result<Self> {
        let properties = scope.evaluate(&known_properties(scope, resource, (known, ATTRIBUTES), report)?)?;
        Ok(Self { scope, resource, properties })
    }

    /// Returns the description, if there is one. An unknown one becomes empty, because no policy can test it.
    pub(super) fn description(&self) -> Option<String> {
        Some(self.properties.find(&["Description"])?.text().unwrap_or_default().to_owned())
    }

    /// Returns the tags of the stack and of the resource. Of two tags with one name, the resource's or the later wins.
    pub(super) fn tags(&self) -> Result<BTreeMap<String, String>> {
        let mut tags = stack_tags(self.scope)?;
        add_tags(self.properties.items_of("Tags")?, &mut tags)?;
        Ok(tags)
    }
}

/// Returns a stack's tags. A nested stack has those of its parent, and those of the resource that creates it.
fn stack_tags(scope: Scope<'_>) -> Result<BTreeMap<String, String>> {
    let Some((parent, resource)) = scope.parent() else {
        return Ok(scope.stack.target.tags.clone());
    };

    let mut tags = stack_tags(parent)?;
    match parent.property(resource, "Tags")? {
        // SAM writes tags as a mapping.
        Some(TemplateNode { value: Value::Map(own), .. }) => {
            for (name, value) in own.iter().filter(|(_, value)| !value.is_null()) {
                tags.insert(name.clone(), value.text()?.to_owned());
            }
        }
        Some(own) => add_tags(own.list()?, &mut tags)?,
        None => {}
    }
    Ok(tags)
}

fn add_tags(list: &[TemplateNode], tags: &mut BTreeMap<String, String>) -> Result<()> {
    for tag in list {
        tag.check_fields(&["Key", "Value"])?;
        let value = tag.text_of("Value")?.unwrap_or_default();
        tags.insert(tag.require("Key")?.text()?.to_owned(), value.to_owned());
    }
    Ok(())
}
