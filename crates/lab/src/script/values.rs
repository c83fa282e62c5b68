//! The values and variables of a script, typed by the KMS service model.
//!
//! As in that model, a *shape* is a type, and a *member* is a field of a request or response. The parser turns each
//! value into a `Template`, which the interpreter evaluates to JSON once the variables are known.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keyrum_server::protocol::model::{Model, ShapeId, ShapeKind};
use keyrum_types::similar_names;
use serde_json::{Value, json};

use super::identity_calls::{self, IdentityOperation};
use super::lexer::unquote;
use crate::formatting::list;

/// The path segment that stands for every item of a list.
const EVERY_ITEM: &str = "*";

/// The first segment of a path into an IAM or STS response. It stands for the structures that the script has omitted.
const ANY_DEPTH: &str = "**";

/// The maximum number of choices that an error message lists.
const LISTED_CHOICES_MAX: usize = 24;

/// The type of a variable.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum VariableType {
    /// The response of this operation.
    Response(&'static str),
    /// A node of the Region with this index. The variable's value is `REGION/ID`.
    Node(usize),
    Blob,
    Number,
    Fault,
    Backup,
}

/// The types of the variables that a line can use.
pub(super) type Scope = BTreeMap<String, VariableType>;

/// The values of a client's variables.
pub(super) type Variables = BTreeMap<String, Value>;

/// Returns the name under which a client keeps the `error` and the `message` of the call that is saved as `name`. No
/// script can write this name itself.
pub(super) fn error_variable(name: &str) -> String {
    format!("error of {name}")
}

/// Returns the error message for a name that is not among the `known` ones. `category` is the kind of name, such as
/// `variable`. The message suggests a similar name if there is one, and otherwise lists the choices unless there are
/// too many.
pub(super) fn unknown_name_error<'k>(category: &str, name: &str, known: impl IntoIterator<Item = &'k str>) -> String {
    let mut known: Vec<&str> = known.into_iter().collect();
    known.sort_unstable();
    known.dedup();
    let similar = similar_names(name, known.iter().copied());
    match similar.iter().min_by_key(|similar| similar.len()) {
        Some(closest) => format!("there is no {category} `{name}`; did you mean `{closest}`?"),
        None if category == "variable" => format!(
            "there is no variable `{name}` here; save a result with `{name} = ...` before this line, and outside any `clients` block that has ended"
        ),
        None if known.len() > LISTED_CHOICES_MAX => format!("there is no {category} `{name}`"),
        None => format!("there is no {category} `{name}`; the choices are: {}", list(known)),
    }
}

/// A member of a request or response.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct MemberPath {
    pub(super) path: Vec<String>,
    /// The member's type, or `None` if the model has none for it, as for the length of a list or a whole variable.
    pub(super) shape: Option<ShapeId>,
}

impl MemberPath {
    /// Returns the member of an operation's response that a dotted path names. The path may omit leading structures, so
    /// that `KeyState` means `KeyMetadata.KeyState`.
    pub(super) fn of_response(operation: &str, path: &str) -> Result<Self, String> {
        let model = Model::get();
        if model.operation(operation).is_none() {
            return Ok(Self::of_text(&format!("{ANY_DEPTH}.{path}")));
        }
        let output = model.operation(operation).and_then(|operation| operation.output);
        let output = output.ok_or_else(|| format!("the response of {operation} has no members"))?;
        let first = path.split('.').next().unwrap_or_default();
        // Search breadth-first for the path's first segment, so that the least deeply nested member of that name is
        // chosen.
        let mut queue = vec![(String::new(), output)];
        let mut next = 0;
        let mut names = Vec::new();
        while let Some((prefix, shape)) = queue.get(next).cloned() {
            next += 1;
            for member in model.members(shape) {
                if member.name == first {
                    let is_response = true;
                    return Self::of(output, &format!("{prefix}{path}"), is_response);
                }
                names.push(member.name);
                let inner =
                    if let ShapeKind::List(item) = model.shape(member.shape).kind { item } else { member.shape };
                queue.push((format!("{prefix}{}.", member.name), inner));
            }
        }
        Err(unknown_name_error(&format!("{operation} response member"), first, names))
    }

    /// Returns a member of an IAM or STS call. All of their values are text, apart from the length of a list.
    pub(super) fn of_text(path: &str) -> Self {
        let text = Self::of_response("DescribeKey", "Description").expect("a key has a description").shape;
        let shape = if path.ends_with(".length") { None } else { text };
        Self { path: path.split('.').map(str::to_owned).collect(), shape }
    }

    /// Returns the member of a structure that a complete dotted path names. Only in a response can a list be followed
    /// by `length`, or by a member of its items without an index.
    pub(super) fn of(structure: ShapeId, path: &str, is_response: bool) -> Result<Self, String> {
        let model = Model::get();
        let mut resolved = Self { path: Vec::new(), shape: Some(structure) };
        let mut rest = Some(path);
        while let Some(text) = rest {
            let (mut name, mut after) = text.split_once('.').map_or((text, None), |(name, after)| (name, Some(after)));
            resolved.shape = match resolved.shape.map(|shape| &model.shape(shape).kind) {
                Some(ShapeKind::Structure(members)) => {
                    let member = members.iter().find(|member| member.name == name);
                    let category = if is_response { "member" } else { "parameter" };
                    let names = members.iter().map(|member| member.name);
                    let member = member.ok_or_else(|| unknown_name_error(category, name, names))?;
                    Some(member.shape)
                }
                Some(ShapeKind::Map(value)) => {
                    // The rest of the path is the map's key, which may contain dots.
                    (name, after) = (text, None);
                    Some(*value)
                }
                Some(ShapeKind::List(_)) if is_response && name == "length" => None,
                Some(ShapeKind::List(item)) if name.parse::<u8>().is_ok() => Some(*item),
                Some(ShapeKind::List(item)) if is_response => {
                    // Without an index, the path applies to every item. Parse the same segment again for the item type.
                    (name, after) = (EVERY_ITEM, Some(text));
                    Some(*item)
                }
                Some(ShapeKind::List(_)) => {
                    return Err(format!("{} is a list; follow it with an index, such as .0", resolved.path.join(".")));
                }
                _ => {
                    return Err(format!("{} has no member `{name}`", resolved.path.join(".")));
                }
            };
            resolved.path.push(name.to_owned());
            rest = after;
        }
        Ok(resolved)
    }

    /// Returns the last segment of the path. The recorder uses this name to decide whether the value is a secret.
    pub(super) fn name(&self) -> &str {
        self.path.last().map_or("", String::as_str)
    }

    /// Returns the member's name for display. An item or the length of a list includes the list's name, as in
    /// `Aliases.length`.
    pub(super) fn label(&self) -> String {
        let name_index = self.path.iter().rposition(|segment| segment.starts_with(char::is_uppercase));
        self.path[name_index.unwrap_or(0)..].join(".")
    }

    /// Returns the member's value in a response. A path through every item of a list yields a list of values.
    pub(super) fn select(&self, response: &Value) -> Value {
        select(response, &self.path)
    }
}

/// Returns the value at a path, or null if there is none. A missing list has the length 0.
fn select(value: &Value, path: &[String]) -> Value {
    let Some((name, rest)) = path.split_first() else {
        return value.clone();
    };
    match (value, name.as_str()) {
        (Value::Object(members), ANY_DEPTH) if rest.first().is_some_and(|first| !members.contains_key(first)) => {
            let mut found = members.values().map(|member| select(member, path));
            found.find(|found| !found.is_null() && *found != json!([])).unwrap_or_default()
        }
        (Value::Object(_), ANY_DEPTH) => select(value, rest),
        (Value::Array(items), _) if name == ANY_DEPTH || name.starts_with(char::is_uppercase) => {
            items.iter().map(|item| select(item, path)).filter(|found| !found.is_null()).collect()
        }
        (_, ANY_DEPTH) => Value::Null,
        (Value::Array(items), EVERY_ITEM) => {
            let values = items.iter().map(|item| select(item, rest));
            values.flat_map(|value| if let Value::Array(items) = value { items } else { vec![value] }).collect()
        }
        (Value::Array(items), "length") => json!(items.len()),
        (Value::Null, "length") => json!(0),
        (Value::Array(_), index) => select(&value[index.parse().unwrap_or(usize::MAX)], rest),
        _ => select(&value[name], rest),
    }
}

/// Sets the member at `path` in a request of the shape `structure`, and creates its parents as needed. A numeric
/// segment is an index in a list, but a key in a map.
pub(super) fn set_request_member(request: &mut Value, structure: ShapeId, path: &[String], value: Value) {
    let Some((name, rest)) = path.split_first() else {
        *request = value;
        return;
    };
    let model = Model::get();
    match &model.shape(structure).kind {
        ShapeKind::List(item) => {
            let index: usize = name.parse().unwrap_or(0);
            let mut items = request.as_array().cloned().unwrap_or_default();
            items.resize(items.len().max(index + 1), Value::Null);
            set_request_member(&mut items[index], *item, rest, value);
            *request = Value::Array(items);
        }
        _ => {
            let inner = model.members(structure).iter().find(|member| member.name == name);
            set_request_member(&mut request[name], inner.map_or(structure, |member| member.shape), rest, value);
        }
    }
}

/// A value as a script writes it, which may contain variables.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Template {
    pieces: Vec<Piece>,
    /// The type that the value must have, if the model has one for it.
    shape: Option<ShapeId>,
    /// Whether the value is the unquoted word `null`.
    is_null: bool,
}

/// A piece of a template: literal text, or a reference to a variable or one of its members.
#[derive(Debug, Clone, PartialEq)]
enum Piece {
    Text(String),
    Variable { name: String, member: MemberPath, is_blob: bool },
}

/// Finds the first `$name.path` or `${name.path}` in a text. Returns the text before it, the reference without `$` and
/// braces, and the text after it.
///
/// `$$` is an escaped dollar sign. A `$` without a valid name after it is literal too, as in a policy's
/// `${aws:username}`.
pub(super) fn next_variable(text: &str) -> Option<(&str, &str, &str)> {
    let is_path = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '.';
    let mut from = 0;
    loop {
        let dollar_index = from + text[from..].find('$')?;
        let after = &text[dollar_index + 1..];
        let (reference, rest) = match after.strip_prefix('{').and_then(|braced| braced.split_once('}')) {
            Some(braced) => braced,
            None => {
                // Without braces, the reference ends at the first character that a path cannot contain. Trailing dots
                // are not part of it.
                let path_end = after.find(|c| !is_path(c)).unwrap_or(after.len());
                let path = after[..path_end].trim_end_matches('.');
                after.split_at(path.len())
            }
        };
        if reference.starts_with(|c: char| c.is_ascii_alphabetic()) && reference.chars().all(is_path) {
            return Some((&text[..dollar_index], reference, rest));
        }
        from = dollar_index + if after.starts_with('$') { 2 } else { 1 };
    }
}

/// Returns whether a text refers to the constant of `[values]` with this name.
pub(crate) fn uses_constant(text: &str, name: &str) -> bool {
    std::iter::successors(next_variable(text), |(.., rest)| next_variable(rest)).any(|(_, used, _)| used == name)
}

/// Replaces each reference to a constant of `[values]` in a text with the constant's value.
pub(crate) fn expand_constants(mut text: &str, constants: &BTreeMap<String, String>) -> String {
    let mut expanded = String::new();
    while let Some((before, name, after)) = next_variable(text) {
        expanded += before;
        let reference = &text[before.len()..text.len() - after.len()];
        expanded += constants.get(name).map_or(reference, String::as_str);
        text = after;
    }
    expanded + text
}

impl Template {
    /// Parses a word as the value of the member `target`. A variable that holds a whole response stands for the
    /// response's member with the same name as `target`, so `KeyId=$key` means `KeyId=$key.KeyId`.
    pub(super) fn parse(word: &str, target: &MemberPath, scope: &Scope) -> Result<Self, String> {
        let text = unquote(word)?;
        let mut pieces = Vec::new();
        let literal = |text: &str| Piece::Text(text.replace("$$", "$"));
        let mut rest = text.as_str();
        while let Some((before, reference, after)) = next_variable(rest) {
            if !before.is_empty() {
                pieces.push(literal(before));
            }
            pieces.push(Piece::parse_variable(reference, target, scope)?);
            rest = after;
        }
        if !rest.is_empty() {
            pieces.push(literal(rest));
        }

        // A blob or a response may contain a secret, which the recorder could not recognize and redact inside a longer
        // text.
        let may_be_secret = |piece: &Piece| match piece {
            Piece::Text(_) => false,
            Piece::Variable { name, member, is_blob } => {
                let is_whole_response = member.path.is_empty() && matches!(scope[name], VariableType::Response(_));
                *is_blob || is_whole_response || identity_calls::is_secret(member.name())
            }
        };
        if pieces.len() > 1 && pieces.iter().any(may_be_secret) {
            return Err("a blob, a secret or a whole response cannot be part of a longer value".to_owned());
        }
        let template = Self { pieces, shape: target.shape, is_null: word == "null" };
        // Report a constant of the wrong type before the run. The result is discarded, so the time does not matter.
        if let Some(text) = template.literal() {
            text_to_json(&text, template.shape, 0)?;
        }
        Ok(template)
    }

    /// Returns the template's text, unless it contains a variable or is `null`.
    pub(super) fn literal(&self) -> Option<String> {
        if self.is_null {
            return None;
        }
        let text = |piece: &Piece| {
            if let Piece::Text(text) = piece { Some(text.clone()) } else { None }
        };
        self.pieces.iter().map(text).collect()
    }

    /// Fails if the template is a constant that is not among the values of its enumeration type.
    pub(super) fn check_enumeration(&self) -> Result<(), String> {
        let (model, Some(shape), Some(text)) = (Model::get(), self.shape, self.literal()) else {
            return Ok(());
        };
        let (shape, values) = match model.shape(shape).kind {
            ShapeKind::List(item) if !text.starts_with('[') => (item, text.split(',').collect()),
            _ => (shape, vec![text.as_str()]),
        };
        let accepted = model.shape(shape).accepted_values();
        match values.into_iter().find(|value| !accepted.is_empty() && !accepted.contains(value)) {
            Some(value) => Err(unknown_name_error("value", value, accepted.iter().copied())),
            None => Ok(()),
        }
    }

    /// Returns the member that the template refers to, if the template consists of exactly one variable.
    pub(super) fn member(&self) -> Option<&MemberPath> {
        if let [Piece::Variable { member, .. }] = &self.pieces[..] { Some(member) } else { None }
    }

    /// Returns the error of a saved call that the template needs, if that call did not succeed. In place of a whole
    /// response, the error includes its message.
    pub(super) fn saved_error(&self, variables: &Variables) -> Option<String> {
        self.pieces.iter().find_map(|piece| {
            let Piece::Variable { name, member, .. } = piece else {
                return None;
            };
            if !variables.get(name)?.is_null() {
                return None;
            }
            let saved = variables.get(&error_variable(name))?;
            let error = saved["error"].as_str()?;
            let message = saved["message"].as_str()?;
            Some(if member.path.is_empty() { format!("{error}: {message}") } else { error.to_owned() })
        })
    }

    /// Returns the template's JSON value and, if the value was converted from text, that text. `now_s` is the Unix time
    /// from which an offset such as `+1h` counts.
    pub(super) fn evaluate(&self, variables: &Variables, now_s: u64) -> Result<(Value, Option<String>), String> {
        let variable_value = |name: &String, member: &MemberPath| match variables.get(name) {
            Some(Value::Null) | None => {
                Err(format!("${name} has no value, because the call that sets it did not succeed"))
            }
            Some(saved) => match member.select(saved) {
                // No model has checked this member's name.
                Value::Null if member.path.first().is_some_and(|first| first == ANY_DEPTH) => Err(format!(
                    "the response in ${name} has no {}; see its members with `print ${name}`",
                    member.label()
                )),
                value => Ok(value),
            },
        };
        let kind = self.shape.map(|shape| &Model::get().shape(shape).kind);
        let is_single_variable = self.member().is_some();
        let mut text = String::new();
        for piece in &self.pieces {
            let (value, is_blob) = match piece {
                Piece::Text(piece) => (json!(piece), false),
                Piece::Variable { name, member, is_blob } => (variable_value(name, member)?, *is_blob),
            };
            // A template that is a single variable yields that variable's JSON value, unless the required type needs a
            // conversion. Any other template is concatenated as text, and converted at the end.
            match (is_single_variable, kind, value) {
                (true, Some(ShapeKind::Text | ShapeKind::Blob), value @ Value::Number(_)) => text += &value.to_string(),
                (true, Some(ShapeKind::Blob), Value::String(piece)) if !is_blob => text += &piece,
                (true, Some(ShapeKind::List(_)), value @ Value::String(_)) => {
                    return Ok((json!([value]), None));
                }
                (true, _, value) => return Ok((value, None)),
                (false, _, Value::String(piece)) => text += &piece,
                (false, _, value) => text += &value.to_string(),
            }
        }
        if self.is_null { Ok((Value::Null, None)) } else { Ok((text_to_json(&text, self.shape, now_s)?, Some(text))) }
    }
}

impl Piece {
    /// Parses a reference such as `key` or `key.Arn`, which is used in the value of the member `target`.
    fn parse_variable(reference: &str, target: &MemberPath, scope: &Scope) -> Result<Self, String> {
        let (name, path) = reference.split_once('.').map_or((reference, None), |(name, path)| (name, Some(path)));
        let whole_variable = MemberPath { path: Vec::new(), shape: None };
        let is_identity = matches!(scope.get(name), Some(VariableType::Response(operation)) if IdentityOperation::named(operation).is_some());
        let member = match (scope.get(name), path) {
            (None, _) => {
                return Err(unknown_name_error("variable", name, scope.keys().map(String::as_str)));
            }
            (Some(VariableType::Response(_)), Some(path @ ("error" | "message"))) => {
                let member = MemberPath { path: vec![path.to_owned()], shape: None };
                return Ok(Self::Variable { name: error_variable(name), member, is_blob: false });
            }
            (Some(VariableType::Response(operation)), Some(path)) => MemberPath::of_response(operation, path)?,
            (Some(VariableType::Response(_)), None) if target.path.is_empty() => whole_variable,
            (Some(VariableType::Response(operation)), None) => {
                // Some parameters have a different name than the response member that supplies them.
                let member_name = match target.name() {
                    "RoleArn" | "PolicyArn" | "PermissionsBoundary" | "GranteePrincipal" | "RetiringPrincipal"
                        if is_identity =>
                    {
                        "Arn"
                    }
                    "Marker" if !is_identity => "NextMarker",
                    "GrantTokens" => "GrantToken",
                    name if name.ends_with("KeyId") && !is_identity => "KeyId",
                    name => name,
                };
                let missing_member_error = |_| {
                    format!(
                        "${name} holds a {operation} response, which has no {member_name}; name its member, as in ${name}.Member"
                    )
                };
                MemberPath::of_response(operation, member_name).map_err(missing_member_error)?
            }
            (Some(VariableType::Fault), _) => {
                return Err(format!("${name} is a fault, which only `fault heal` accepts"));
            }
            (Some(VariableType::Backup), _) => {
                return Err(format!("${name} is a backup, which only `restore` accepts"));
            }
            (Some(_), Some(path)) => {
                return Err(format!("${name} has no member `{path}`; to append text, write ${{{name}}}.{path}"));
            }
            (Some(_), None) => whole_variable,
        };
        let is_blob = scope[name] == VariableType::Blob
            || member.shape.is_some_and(|shape| matches!(Model::get().shape(shape).kind, ShapeKind::Blob));
        Ok(Self::Variable { name: name.to_owned(), member, is_blob })
    }
}

/// Converts a text to a JSON value of the given shape. Without a shape, the text is parsed as JSON if possible, and is
/// otherwise a string.
fn text_to_json(text: &str, shape: Option<ShapeId>, now_s: u64) -> Result<Value, String> {
    let type_error = |description: &str| format!("{text:?} is not {description}");
    let Some(shape) = shape else {
        return Ok(serde_json::from_str(text).unwrap_or_else(|_| json!(text)));
    };
    let parsed = |has_type: fn(&Value) -> bool, description| {
        serde_json::from_str(text).ok().filter(has_type).ok_or_else(|| type_error(description))
    };
    match Model::get().shape(shape).kind {
        ShapeKind::Text => Ok(json!(text)),
        ShapeKind::Blob => {
            let bytes = match text.split_once(':') {
                Some(("base64", data)) => STANDARD.decode(data).map_err(|_| type_error("valid base64"))?,
                Some(("hex", data)) => {
                    base16ct::mixed::decode_vec(data).map_err(|_| type_error("valid hexadecimal"))?
                }
                _ => text.as_bytes().to_vec(),
            };
            Ok(json!(STANDARD.encode(bytes)))
        }
        ShapeKind::Boolean => parsed(Value::is_boolean, "true or false"),
        ShapeKind::Integer => parsed(Value::is_i64, "a whole number"),
        ShapeKind::Timestamp => match text.strip_prefix('+').map(humantime::parse_duration) {
            Some(Ok(later)) => Ok(json!(now_s.saturating_add(later.as_secs()))),
            _ => parsed(Value::is_number, "a time; use seconds since 1970, or an offset from now such as +1h"),
        },
        ShapeKind::List(item) if !text.starts_with('[') && Model::get().members(item).is_empty() => {
            text.split(',').map(|text| text_to_json(text, Some(item), now_s)).collect()
        }
        ShapeKind::List(_) => parsed(Value::is_array, "a JSON array"),
        ShapeKind::Map(_) | ShapeKind::Structure(_) => parsed(Value::is_object, "a JSON object"),
    }
}
