//! A resource with its evaluated properties.

use std::collections::BTreeMap;

use super::functions::Scope;
use super::node::{Node, Result, Value};
use super::stacks::Resource;

const ATTRIBUTES: &str = "Type Properties Condition DependsOn DeletionPolicy UpdateReplacePolicy Metadata CreationPolicy UpdatePolicy";

/// A resource that Keyrum loads.
pub(super) struct Evaluated<'a> {
    pub(super) scope: Scope<'a>,
    pub(super) resource: &'a Resource,
    pub(super) properties: Node,
}

impl<'a> Evaluated<'a> {
    /// Evaluates a resource's properties, which must be among `known`.
    pub(super) fn new(scope: Scope<'a>, resource: &'a Resource, known: &str) -> Result<Self> {
        resource.node.check_fields(ATTRIBUTES)?;
        let empty = resource.node.at.node(Value::Null);
        let properties = resource.node.get("Properties")?.unwrap_or(&empty);
        properties.check_fields(known)?;
        let properties = scope.evaluate(properties)?;
        Ok(Self {
            scope,
            resource,
            properties,
        })
    }

    /// Returns the description. It is empty if it is unknown, because no policy can test it.
    pub(super) fn description(&self) -> Option<String> {
        Some(
            self.properties
                .find(&["Description"])?
                .text()
                .unwrap_or_default()
                .to_owned(),
        )
    }

    /// Returns the tags of the stack and of the resource.
    pub(super) fn tags(&self) -> Result<BTreeMap<String, String>> {
        let mut tags = self.scope.stack.target.tags.clone();
        for tag in self.properties.items_of("Tags")? {
            tag.check_fields("Key Value")?;
            let value = tag.text_of("Value")?.unwrap_or_default();
            tags.insert(tag.require("Key")?.text()?.to_owned(), value.to_owned());
        }
        Ok(tags)
    }
}
