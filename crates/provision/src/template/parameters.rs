//! Finds the value of a CloudFormation template's parameter, for `references`.
//!
//! An ordinary parameter takes the first of these values:
//!
//! 1. The one that the parent stack passes, if this stack is nested.
//! 2. The one that the user has *supplied* with `--seed-parameter`.
//! 3. Its `Default`.
//!
//! For a Parameter Store type, such as `AWS::SSM::Parameter::Value<String>`, the parent or the default gives only a
//! path. A supplied value comes first, and then the one that a loaded stack stores under that path.

use super::functions::Scope;
use super::node::{Result, TemplateNode, Value};
use crate::position::Position;

impl Scope<'_> {
    /// Returns the value of the parameter with this `definition`, which is a text or a list of texts.
    pub(super) fn parameter(self, name: &str, definition: &TemplateNode, at: &Position) -> Result<TemplateNode> {
        let kind = definition.require("Type")?.text()?;
        let is_stored = kind.starts_with("AWS::SSM::Parameter::Value");
        // This covers `CommaDelimitedList` and `List<...>`, also inside a Parameter Store type.
        let is_list = kind.contains("List");

        let value = if is_stored {
            self.parameter_store_value(name, definition, at)?
        } else {
            self.ordinary_value(name, definition, at)?
        };

        // Make the value point to the line of the reference, and split a list at its commas. An output can be a list
        // itself, so it is resolved first.
        let value = self.resolve_dynamic_references(TemplateNode { at: at.clone(), ..value })?;
        let text = value.text()?;
        let items: Vec<_> = if is_list { text.split(',').map(str::trim).collect() } else { vec![text] };

        // Check each item against `AllowedValues`. For a Parameter Store type, those restrict the path, not the value.
        let allowed =
            definition.items_of("AllowedValues")?.iter().map(TemplateNode::text).collect::<Result<Vec<_>>>()?;
        // Count the comparisons toward the evaluation's size limit.
        self.charge(at, items.len() * allowed.len())?;
        let is_restricted = !is_stored && !allowed.is_empty();
        if is_restricted && !items.iter().all(|item| allowed.contains(item)) {
            return Err(definition.at.problem(format!("the parameter {name} must be one of {}", allowed.join(", "))));
        }

        if is_list {
            // `with_text` keeps the mark of a derived value.
            Ok(at.node(Value::List(items.iter().map(|item| value.with_text(*item)).collect())))
        } else {
            Ok(value.with_text(text))
        }
    }

    /// Returns the value of a parameter that does not have a Parameter Store type.
    fn ordinary_value(self, name: &str, definition: &TemplateNode, at: &Position) -> Result<TemplateNode> {
        // A supplied value precedes the default, and is taken by the last arm.
        match (self.passed_by_parent(name)?, definition.get("Default")?) {
            (Some(passed), _) => Ok(passed),
            (None, Some(default)) if self.supplied(name).is_none() => Ok(at.text(default.text()?)),
            (None, _) => self.supplied_or_missing(name, "is a parameter without a default", at),
        }
    }

    /// Returns the value of a parameter that has a Parameter Store type.
    fn parameter_store_value(self, name: &str, definition: &TemplateNode, at: &Position) -> Result<TemplateNode> {
        let passed = self.passed_by_parent(name)?;
        let path = passed.as_ref().or(definition.get("Default")?).and_then(|path| path.text().ok());

        // Without a supplied value, look the path up. If that fails too, keep the error that asks for a value.
        self.supplied_or_missing(name, "is stored in Parameter Store", at)
            .or_else(|missing| path.and_then(|path| self.stored_parameter(path, name)).ok_or(missing))
    }

    /// Returns the value that the parent of this nested stack passes for a parameter, if it passes one.
    fn passed_by_parent(self, name: &str) -> Result<Option<TemplateNode>> {
        let Some((parent, resource)) = self.parent() else {
            return Ok(None);
        };
        let passed = resource.node.find(&["Properties", "Parameters", name]);
        Ok(passed.map(|value| parent.evaluate(value)).transpose()?.filter(|value| !value.is_null()))
    }
}
