//! Validates a request's members against the service model, which is AWS's machine-readable definition of the API. The
//! model calls a type with its constraints a *shape*. One generic validator serves all operations.
//!
//! A value of the wrong type stops validation immediately with a SerializationException. Constraint violations are
//! collected in the model's order of members, and reported together in one ValidationException. The messages have the
//! same wording as those of AWS KMS.

use std::fmt::Write as _;

use base64::Engine as _;
use keyrum_service::CUSTOM_MATERIAL_TAG;
use keyrum_types::Operation;

use crate::ApiRequest;
use crate::protocol::blob_encoding::BASE64;
use crate::protocol::error::ApiError;
use crate::protocol::fields::Fields;
use crate::protocol::json;
use crate::protocol::json::{Blob, Members, Value};
use crate::protocol::model::{Model, OperationModel, Shape, ShapeId, ShapeKind};
use crate::protocol::rpc::Protocol;

/// The maximum number of violations in one error message.
///
/// Deviation: the limit of AWS KMS is not known. Without a limit, a request of 1 MB could cause a response of 60 MB.
const VIOLATIONS_MAX: usize = 100;

/// Validates a request's JSON body, and returns the operation's fields.
pub fn check<'a>(operation: &OperationModel, body: &'a [u8]) -> Result<Fields<'a>, ApiError> {
    Validator::new(Protocol::Json).check_input(operation.input, Protocol::Json.parse_object(body)?)
}

/// Validates a request's parsed members like [`check`]. If `custom_tags` is set, the operations that set tags accept LocalStack's tag for a key's
/// material. That tag's value may be a whole private key, so it is exempt from the constraints on tag values.
pub fn check_members<'a>(
    operation: &OperationModel,
    members: Members<'a>,
    protocol: Protocol,
    custom_tags: bool,
) -> Result<Fields<'a>, ApiError> {
    let allows_material =
        custom_tags && matches!(operation.id, Operation::CreateKey | Operation::ReplicateKey | Operation::TagResource);
    let validator = Validator { allows_material, ..Validator::new(protocol) };
    validator.check_input(operation.input, members)
}

/// Validates a request of another API than KMS against the structure `input`.
pub(crate) fn check_input<'a>(input: ShapeId, request: &ApiRequest<'a>) -> Result<Fields<'a>, ApiError> {
    Validator::new(request.protocol).check_input(input, request.members()?)
}

struct Validator {
    model: &'static Model,
    protocol: Protocol,
    violations: Vec<String>,
    /// Whether the current value belongs to a tag that may contain key material, so that errors must not show it.
    in_secret_tag: bool,
    /// Whether the current value belongs to the tag that provides key material.
    in_material_tag: bool,
    /// Whether such material is exempt from the length limit of tag values.
    allows_material: bool,
}

/// The location of a value in the request. It is a linked list to the root, so that no string is built unless there is
/// an error.
#[derive(Clone, Copy)]
struct Path<'p> {
    parent: Option<&'p Path<'p>>,
    step: Step<'p>,
}

#[derive(Clone, Copy)]
enum Step<'p> {
    Member(&'static str),
    /// The index of a list entry. It counts from 0, but messages count from 1.
    Entry(usize),
    Key(&'p str),
}

impl Path<'_> {
    fn show(&self, out: &mut String) {
        if let Some(parent) = self.parent {
            parent.show(out);
            out.push('.');
        }
        match self.step {
            Step::Member(name) => {
                let mut chars = name.chars();
                out.extend(chars.next().map(|first| first.to_ascii_lowercase()));
                out.push_str(chars.as_str());
            }
            Step::Entry(index) => {
                let _ = write!(out, "{}.member", index + 1);
            }
            Step::Key(key) => {
                out.push_str(key);
                out.push_str(".member");
            }
        }
    }
}

/// The message of a SerializationException, which stops validation.
struct WrongType(String);

impl From<WrongType> for ApiError {
    fn from(error: WrongType) -> Self {
        Self::serialization(error.0)
    }
}

impl Validator {
    fn new(protocol: Protocol) -> Self {
        Self {
            model: Model::get(),
            protocol,
            violations: Vec::new(),
            in_secret_tag: false,
            in_material_tag: false,
            allows_material: false,
        }
    }

    /// Validates the members of a request against the structure `input`.
    fn check_input(mut self, input: ShapeId, mut members: Members<'_>) -> Result<Fields<'_>, ApiError> {
        self.check_structure(input, &mut members, None)?;
        if self.violations.is_empty() {
            return Ok(Fields::new(members, self.model.members(input)));
        }

        let count = self.violations.len();
        let errors = if count == 1 { "error" } else { "errors" };
        let violations = self.violations.join("; ");
        Err(ApiError::validation(format!("{count} validation {errors} detected: {violations}")))
    }

    /// Validates the members of a structure in the model's order. If the structure is a tag, its key determines whether
    /// its value is treated as key material.
    fn check_structure(
        &mut self,
        id: ShapeId,
        members: &mut Members<'_>,
        parent: Option<&Path<'_>>,
    ) -> Result<(), WrongType> {
        let tag_key = json::find(members, "TagKey");
        let holds_material = matches!(tag_key, Some(Value::Text(key)) if key == CUSTOM_MATERIAL_TAG);
        let is_secret = matches!(tag_key, Some(Value::Text(key)) if may_hold_material(key));

        for member in self.model.members(id) {
            self.in_secret_tag = is_secret;
            self.in_material_tag = holds_material;
            let path = Path { parent, step: Step::Member(member.name) };
            // If a member is repeated, the last one wins. A null counts as absent.
            let member_entry = members.iter_mut().rev().find(|(name, _)| name == member.name);
            match member_entry {
                Some((_, value)) if !matches!(value, Value::Null) => {
                    self.check_value(member.shape, value, &path)?;
                }
                _ if member.required => self.report_missing(member.shape, &path),
                _ => {}
            }
        }

        self.in_secret_tag = false;
        self.in_material_tag = false;
        Ok(())
    }

    /// Validates a value against its shape, and replaces the text of a blob or a Boolean with its value. Constraint
    /// violations are recorded; only a wrong type returns an error.
    fn check_value(&mut self, id: ShapeId, value: &mut Value<'_>, path: &Path<'_>) -> Result<(), WrongType> {
        let shape = self.model.shape(id);
        match (&shape.kind, &mut *value) {
            (ShapeKind::Text, Value::Text(text)) => self.check_text(shape, text, path),
            (ShapeKind::Blob, Value::Blob(blob)) => {
                self.check_length(shape, blob.len(), path, |out| out.push_str("Value"))
            }
            (ShapeKind::Blob, Value::Text(text)) if self.protocol == Protocol::Json => {
                let decoded = BASE64.decode(text.as_bytes());
                let blob = Blob::new(decoded.map_err(|_| WrongType("Invalid Base64 value".to_owned()))?);
                self.check_length(shape, blob.len(), path, |out| out.push_str("Value"));
                *value = Value::Blob(blob);
            }
            (ShapeKind::Boolean, Value::Bool(_)) | (ShapeKind::Timestamp, Value::Number(_)) => {}
            (ShapeKind::Boolean, Value::Text(text))
                if self.protocol == Protocol::Json && text.parse::<bool>().is_ok() =>
            {
                *value = Value::Bool(text == "true");
            }
            (ShapeKind::Integer, Value::Number(number)) => {
                let Some(integer) = number.as_integer() else {
                    return Err(cannot_convert(value, "an Integer"));
                };
                let shown = *number;
                self.check_bounds(shape, integer, path, "value", |out| {
                    let _ = write!(out, "Value '{shown}'");
                });
            }
            (ShapeKind::List(entry), Value::List(values)) => {
                self.check_list(shape, *entry, values, path)?;
            }
            (ShapeKind::Map(entry), Value::Object(members)) => self.check_map(shape, *entry, members, path)?,
            (ShapeKind::Structure(_), Value::Object(members)) => {
                self.check_structure(id, members, Some(path))?;
            }
            (kind, actual) => return Err(wrong_type(kind, actual)),
        }
        Ok(())
    }

    /// Validates a list's length against `shape`, and each of its values against the shape `entry`.
    fn check_list(
        &mut self,
        shape: &Shape,
        entry: ShapeId,
        values: &mut [Value<'_>],
        path: &Path<'_>,
    ) -> Result<(), WrongType> {
        let entry_shape = self.model.shape(entry);
        self.check_length(shape, values.len(), path, |out| show_list(entry_shape, values, out));

        let before = self.violations.len();
        for (index, value) in values.iter_mut().enumerate() {
            self.check_entry(entry, value, &Path { parent: Some(path), step: Step::Entry(index) })?;
        }

        if self.violations.len() > before && !matches!(entry_shape.kind, ShapeKind::Structure(_)) {
            // For a list of scalars, AWS KMS reports one violation that shows the whole list and all
            // constraints on its entries.
            self.violations.truncate(before);
            self.report(
                path,
                |out| show_list(entry_shape, values, out),
                |out| {
                    let mut rules = entry_constraints(entry_shape);
                    if values.iter().any(|value| matches!(value, Value::Null)) {
                        rules.push("Member must not be null".to_owned());
                    }
                    let rules = rules.join(", ");
                    let _ = write!(out, "Member must satisfy constraint: [{rules}]");
                },
            );
        }
        Ok(())
    }

    /// Validates a map's size and keys against `shape`, and each of its values against the shape `entry`.
    fn check_map(
        &mut self,
        shape: &Shape,
        entry: ShapeId,
        members: &mut Members<'_>,
        path: &Path<'_>,
    ) -> Result<(), WrongType> {
        self.check_length(shape, members.len(), path, |out| out.push_str("Value"));

        let key_shape = self.model.shape(shape.key.expect("every map has a shape for its keys"));
        for (key, value) in members {
            self.check_text(key_shape, key, path);
            self.check_entry(entry, value, &Path { parent: Some(path), step: Step::Key(key) })?;
        }
        Ok(())
    }

    /// Validates an entry of a list or map. Unlike a member, an entry must not be null.
    fn check_entry(&mut self, id: ShapeId, value: &mut Value<'_>, path: &Path<'_>) -> Result<(), WrongType> {
        if matches!(value, Value::Null) {
            self.report_missing(id, path);
            return Ok(());
        }
        self.check_value(id, value, path)
    }

    fn check_text(&mut self, shape: &Shape, text: &str, path: &Path<'_>) {
        if self.in_material_tag && self.allows_material {
            return;
        }

        let is_secret = shape.sensitive || self.in_secret_tag;
        let show = |out: &mut String| {
            // The tagging API has its tags in a map.
            if is_secret || matches!(path.step, Step::Key(key) if may_hold_material(key)) {
                out.push_str("Value");
            } else {
                out.push_str("Value '");
                out.push_str(text);
                out.push('\'');
            }
        };

        if shape.min.is_some() || shape.max.is_some() {
            // The limits count characters. For ASCII text, that is the number of bytes.
            let bytes = text.len();
            let chars = if text.is_ascii() { bytes } else { text.chars().count() };
            self.check_length(shape, chars, path, show);
        }
        if let Some(values) = &shape.values
            && !values.accepts(text)
        {
            let shown = &values.shown;
            self.report(path, show, |out| {
                let _ = write!(out, "Member must satisfy enum value set: {shown}");
            });
        }
        if let Some(pattern) = &shape.pattern
            && !pattern.matches(text)
        {
            self.report(path, show, |out| {
                out.push_str("Member must satisfy regular expression pattern: ");
                out.push_str(pattern.shown);
            });
        }
    }

    fn check_length(&mut self, shape: &Shape, length: usize, path: &Path<'_>, show: impl Fn(&mut String)) {
        self.check_bounds(shape, length as i128, path, "length", show);
    }

    /// Records a violation if `size` is outside the shape's limits. `quantity` is the message's word for the size:
    /// `length` or `value`.
    fn check_bounds(&mut self, shape: &Shape, size: i128, path: &Path<'_>, quantity: &str, show: impl Fn(&mut String)) {
        if let Some(min) = shape.min
            && size < i128::from(min)
        {
            self.report(path, &show, |out| {
                let _ = write!(out, "Member must have {quantity} greater than or equal to {min}");
            });
        }
        if let Some(max) = shape.max
            && size > i128::from(max)
        {
            self.report(path, &show, |out| {
                let _ = write!(out, "Member must have {quantity} less than or equal to {max}");
            });
        }
    }

    fn report_missing(&mut self, id: ShapeId, path: &Path<'_>) {
        // For a sensitive member, the message omits even the word `null`.
        let shown = if self.model.shape(id).sensitive { "Value" } else { "Value null" };
        self.report(path, |out| out.push_str(shown), |out| out.push_str("Member must not be null"));
    }

    /// Records a violation. `show` writes the value, and `constraint` writes the violated constraint.
    #[cold]
    fn report(&mut self, path: &Path<'_>, show: impl FnOnce(&mut String), constraint: impl FnOnce(&mut String)) {
        if self.violations.len() == VIOLATIONS_MAX {
            return;
        }
        let mut violation = String::new();
        show(&mut violation);
        violation.push_str(" at '");
        path.show(&mut violation);
        violation.push_str("' failed to satisfy constraint: ");
        constraint(&mut violation);
        self.violations.push(violation);
    }
}

/// Returns whether errors must not show a tag's value. It may be key material, even if the name is misspelled.
fn may_hold_material(tag_key: &str) -> bool {
    tag_key.to_lowercase().contains("custom_key")
}

/// Appends a list of values of the shape `entry`, as error messages show it.
fn show_list(entry: &Shape, values: &[Value<'_>], out: &mut String) {
    let is_tag_filter = matches!(
        &entry.kind,
        ShapeKind::Structure(members) if members.iter().map(|member| member.name).eq(["Key", "Values"])
    );
    out.push_str("Value '");
    show_entries(values, out, if is_tag_filter { show_tag_filter } else { show_scalar });
    out.push('\'');
}

fn show_entries(values: &[Value<'_>], out: &mut String, show: fn(&Value<'_>, &mut String)) {
    out.push('[');
    for (index, value) in values.iter().enumerate() {
        out.push_str(if index > 0 { ", " } else { "" });
        show(value, out);
    }
    out.push(']');
}

fn show_scalar(value: &Value<'_>, out: &mut String) {
    match value {
        Value::Text(text) => out.push_str(text),
        Value::Null => out.push_str("null"),
        _ => {}
    }
}

/// Appends a filter of the tagging API, such as `TagFilter(key=team, values=[red])`.
///
/// Source: AWS's recorded response to 51 filters. Deviation: how it shows a missing member is not known.
fn show_tag_filter(value: &Value<'_>, out: &mut String) {
    let Value::Object(members) = value else {
        return show_scalar(value, out);
    };
    let key = json::find(members, "Key");
    out.push_str("TagFilter(key=");
    show_scalar(key.unwrap_or(&Value::Null), out);

    out.push_str(", values=");
    match (key, json::find(members, "Values")) {
        (Some(Value::Text(key)), _) if may_hold_material(key) => out.push_str("[]"),
        (_, Some(Value::List(values))) => show_entries(values, out, show_scalar),
        _ => out.push_str("null"),
    }
    out.push(')');
}

/// Returns all constraints on the strings in a list, in the order in which AWS KMS lists them.
fn entry_constraints(entry: &Shape) -> Vec<String> {
    let length = "Member must have length";
    let max = entry.max.map(|max| format!("{length} less than or equal to {max}"));
    let min = entry.min.map(|min| format!("{length} greater than or equal to {min}"));
    let pattern = entry.pattern.as_ref().map(|pattern| {
        let shown = pattern.shown;
        format!("Member must satisfy regular expression pattern: {shown}")
    });
    let values = entry.values.as_ref().map(|values| {
        let shown = &values.shown;
        format!("Member must satisfy enum value set: {shown}")
    });
    [max, min, pattern, values].into_iter().flatten().collect()
}

/// Returns the error for a value of the wrong type, worded as by AWS services that use the same protocol.
#[cold]
fn wrong_type(kind: &ShapeKind, value: &Value<'_>) -> WrongType {
    let target = match kind {
        ShapeKind::List(_) => return WrongType("Expected list or null".to_owned()),
        ShapeKind::Map(_) | ShapeKind::Structure(_) => return WrongType("Expected map or null".to_owned()),
        ShapeKind::Text => "a String",
        ShapeKind::Blob => "a Blob",
        ShapeKind::Boolean => "a Boolean",
        ShapeKind::Integer => "an Integer",
        ShapeKind::Timestamp => "milliseconds since epoch",
    };
    cannot_convert(value, target)
}

#[cold]
fn cannot_convert(value: &Value<'_>, target: &str) -> WrongType {
    let token = match value {
        Value::Object(_) => {
            return WrongType("Start of structure or map found where not expected.".to_owned());
        }
        Value::List(_) => return WrongType("Start of list found where not expected.".to_owned()),
        Value::Null => "NULL_VALUE",
        Value::Bool(true) => "TRUE_VALUE",
        Value::Bool(false) => "FALSE_VALUE",
        Value::Number(_) => "NUMBER_VALUE",
        Value::Text(_) => "STRING_VALUE",
        Value::Blob(_) => "BYTE_STRING_VALUE",
    };
    WrongType(format!("{token} can not be converted to {target}"))
}

#[cfg(test)]
mod tests;
