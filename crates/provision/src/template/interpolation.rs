//! Builds a text from pieces, for a CloudFormation template's `Fn::Join`, `Fn::Sub` and `{{resolve:...}}`.
//!
//! A piece may be *missing*, as is a parameter without a default. The text is then *unknown*, but its start may still
//! matter: `!Sub 'arn:aws:s3:::${Bucket}'` cannot be a key's ARN, whatever `Bucket` is. All three forms therefore end
//! in [`Scope::join`], which keeps that start, and lists the *needs*: the values that the user would have to supply.

use super::document::VALUE_BYTES;
use super::functions::Scope;
use super::node::{Map, Needs, Result, TemplateNode, Value};
use crate::position::Position;

/// The reason why the value of a `{{resolve:...}}` is missing.
const DYNAMIC_REFERENCE: &str = "is a dynamic reference";

impl Scope<'_> {
    /// Joins evaluated items. If one is unknown, so is the result, which keeps its *pattern* and its known start, or
    /// *prefix*. For `alias/` and a missing `Stage`, the pattern is `alias/${Stage}` and the prefix is `alias/`.
    pub(super) fn join(self, separator: &str, items: &TemplateNode) -> Result<TemplateNode> {
        // Concatenate the items. An unknown item contributes its pattern, and the first such item ends the prefix.
        let mut joined = String::new();
        let mut known_prefix = None;
        for (index, item) in items.list()?.iter().enumerate() {
            if index > 0 {
                joined += separator;
            }
            let text = match &item.value {
                Value::Unknown(problem) if let Some(missing) = &problem.missing => {
                    known_prefix.get_or_insert_with(|| format!("{joined}{}", missing.prefix));
                    missing.pattern.as_str()
                }
                // The result is already unknown, so an item that is not a text is left out instead of being an error.
                _ if known_prefix.is_some() => item.text().unwrap_or_default(),
                _ => item.text()?,
            };
            self.charge(&items.at, separator.len() + text.len())?;
            joined += text;
        }

        // If all items are known, so is the result. It is *derived* if an item is, which means that Keyrum computed the
        // item for a resource that it does not create, such as a queue's ARN.
        let first_missing_or_derived = items.first_missing_or_derived();
        let Err(mut problem) = items.require_known() else {
            return Ok(TemplateNode {
                derived_from: first_missing_or_derived.map(Into::into),
                ..items.at.text(joined)
            });
        };

        // The result is unknown. Once it is known, the dynamic references in it will need values too.
        let later_needs = self.needs_of_dynamic_references(&joined, &items.at);
        // `problem` describes only the first unknown item. Make it describe the whole text.
        if let Some(missing) = &mut problem.missing {
            missing.name = first_missing_or_derived.unwrap_or_default().to_owned();
            missing.prefix = known_prefix.unwrap_or_default();
            missing.pattern = joined;
        }
        Err(problem.with_needs(later_needs.conditional()))
    }

    /// Returns a need for each `{{resolve:...}}` in a pattern that the user has not supplied.
    fn needs_of_dynamic_references(self, pattern: &str, at: &Position) -> Needs {
        let mut needs = Needs::default();
        // Take the last `}}`, because a reference may end with an unknown piece, as in `{{resolve:ssm:${Path}}}`.
        for (reference, _) in pattern.split("{{resolve:").skip(1).filter_map(|rest| rest.rsplit_once("}}")) {
            if self.supplied(reference).is_none() {
                needs.add(&at.missing(reference, DYNAMIC_REFERENCE));
            }
        }
        needs
    }

    /// Evaluates `Fn::Sub`. `${NAME}` is one of the `variables` or else a reference, and `${!NAME}` is literal text.
    pub(super) fn substitute(self, template: &TemplateNode, variables: &Map) -> Result<TemplateNode> {
        let at = &template.at;
        let mut rest = template.text()?;
        let mut pieces = Vec::new();
        while let Some((before, after)) = rest.split_once("${") {
            let (name, after) = after.split_once('}').ok_or_else(|| at.problem("a `${` has no `}`"))?;
            let value = match (name.strip_prefix('!'), variables.get(name.trim())) {
                (Some(literal), _) => at.text(format!("${{{literal}}}")),
                (None, Some(variable)) => self.evaluate(variable)?,
                (None, None) => self.evaluate(&at.map([("Ref", at.text(name.trim()))]))?,
            };
            pieces.extend([at.text(before), value]);
            rest = after;
        }
        pieces.push(at.text(rest));

        // A variable that is `AWS::NoValue` contributes nothing.
        pieces.retain(|piece| !piece.is_null());
        self.join("", &at.node(Value::List(pieces)))
    }

    /// Replaces each `{{resolve:...}}` in a text with its value. If one is missing, the text becomes unknown.
    pub(super) fn resolve_dynamic_references(self, node: TemplateNode) -> Result<TemplateNode> {
        let Value::Text(text) = &node.value else {
            return Ok(node);
        };

        let at = &node.at;
        let mut rest = text.as_str();
        let mut pieces = Vec::new();
        while let Some((before, after)) = rest.split_once("{{resolve:")
            && let Some((name, after)) = after.split_once("}}")
        {
            let value = match self.dynamic_reference(name, at)? {
                Some(value) => value,
                None => at.node(Value::Unknown(at.missing(name, DYNAMIC_REFERENCE).into())),
            };
            let bytes = value.text().map_or_else(|problem| problem.bytes(), str::len);
            self.charge(at, VALUE_BYTES + bytes)?;
            // `with_text` keeps the mark of a derived text, which `join` passes on to the result.
            pieces.extend([node.with_text(before), value]);
            rest = after;
        }

        let has_no_reference = pieces.is_empty();
        if has_no_reference {
            return Ok(node);
        }
        pieces.push(at.text(rest));
        self.join("", &at.node(Value::List(pieces)))
    }
}
