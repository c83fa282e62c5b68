//! Tracks which parts of the KMS service model the tests have covered. In the model, a *shape* is a type and a *member*
//! is a field of a structure.
//!
//! A request member is covered once a request with that member succeeds, and its response or a later lookup differs
//! from that of the same request with another value or without the member (see `vary`). A response member is covered
//! once it has had two different values, where absence counts as a value. A structure that several operations share is
//! counted once for requests and once for responses.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::LazyLock;

use serde_json::Value;

use crate::conformance::client::{ApiError, ApiResult, KmsClient};

static MODEL: LazyLock<Value> = LazyLock::new(|| {
    let text = include_bytes!("../../../crates/server/model/kms-service-model.json");
    serde_json::from_slice(text).expect("the model is JSON")
});

/// Whether a shape occurs in a request or in a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Direction {
    Request,
    Response,
}

/// An element of the service model that a test can cover.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ModelElement {
    /// The named operation succeeds.
    Operation(String),
    /// An operation fails with an error code.
    Error(String, String),
    /// A member of a structure: direction, shape name and member name.
    Member(Direction, String, String),
    /// A value of an enum: direction, shape name and value.
    EnumValue(Direction, String, String),
}

impl fmt::Display for ModelElement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let label = |direction: &Direction| match direction {
            Direction::Request => "in a request",
            Direction::Response => "in a response",
        };
        match self {
            Self::Operation(name) => f.write_str(name),
            Self::Error(operation, code) => write!(f, "{operation} fails with {code}"),
            Self::Member(direction, shape, name) => {
                write!(f, "{shape}.{name} {}", label(direction))
            }
            Self::EnumValue(direction, shape, value) => {
                write!(f, "{shape} {value} {}", label(direction))
            }
        }
    }
}

/// The model elements that have been covered so far.
#[derive(Debug, Default)]
pub(crate) struct Coverage {
    covered: BTreeSet<ModelElement>,
    /// Up to two distinct values for each response member, by shape and member name. An empty string means that the
    /// member was absent.
    response_values: BTreeMap<(String, String), BTreeSet<String>>,
    /// Enum values for which a request was rejected, although it succeeded with another value.
    rejected: BTreeSet<ModelElement>,
    /// Response contents that the model lacks or gives another type.
    pub(crate) unexpected: BTreeSet<String>,
}

fn shape(name: &str) -> &'static Value {
    &MODEL["shapes"][name]
}

fn as_name(value: &Value) -> &str {
    value.as_str().expect("the model names its shapes")
}

fn names_in(list: &'static Value) -> impl Iterator<Item = &'static str> {
    list.as_array().into_iter().flatten().map(as_name)
}

/// Returns the name and the shape name of each member of a structure.
fn members(shape: &'static Value) -> impl Iterator<Item = (&'static String, &'static str)> {
    let members = shape["members"].as_object().into_iter().flatten();
    members.map(|(name, member)| (name, as_name(&member["shape"])))
}

/// Returns the name of the shape of an operation's request or response.
fn top_level_shape(operation: &str, direction: Direction) -> Option<&'static str> {
    let side = match direction {
        Direction::Request => "input",
        Direction::Response => "output",
    };
    MODEL["operations"][operation][side]["shape"].as_str()
}

/// Returns the names of all operations in the model.
pub(crate) fn operations() -> impl Iterator<Item = &'static str> {
    let all = MODEL["operations"].as_object().into_iter().flatten();
    all.map(|(name, _)| name.as_str())
}

/// Returns the errors that the model lists for an operation.
pub(crate) fn errors(operation: &str) -> impl Iterator<Item = &'static str> {
    let errors = MODEL["operations"][operation]["errors"].as_array();
    errors.into_iter().flatten().map(|error| as_name(&error["shape"]))
}

/// Returns all model elements of these operations.
pub(crate) fn all_elements<'o>(operations: impl Iterator<Item = &'o str>) -> BTreeSet<ModelElement> {
    let mut elements = BTreeSet::new();
    for operation in operations {
        elements.insert(ModelElement::Operation(operation.to_owned()));
        elements.extend(errors(operation).map(|code| ModelElement::Error(operation.to_owned(), code.to_owned())));
        for direction in [Direction::Request, Direction::Response] {
            if let Some(name) = top_level_shape(operation, direction) {
                collect_elements(direction, name, &mut elements);
            }
        }
    }
    elements
}

/// Adds the members and enum values of a shape and of all shapes nested in it.
fn collect_elements(direction: Direction, name: &str, elements: &mut BTreeSet<ModelElement>) {
    let definition = shape(name);
    for value in names_in(&definition["enum"]) {
        elements.insert(ModelElement::EnumValue(direction, name.to_owned(), value.to_owned()));
    }
    for (member, inner) in members(definition) {
        elements.insert(ModelElement::Member(direction, name.to_owned(), member.clone()));
        collect_elements(direction, inner, elements);
    }
    // The model calls a list's element type `member`, and a map's value type `value`.
    for inner in [&definition["member"], &definition["value"]] {
        if let Some(inner) = inner["shape"].as_str() {
            collect_elements(direction, inner, elements);
        }
    }
}

/// Follows a JSON pointer through an operation's request shape. Returns the members along the path, and the name of the
/// final shape.
fn resolve_pointer(operation: &str, pointer: &str) -> (Vec<ModelElement>, &'static str) {
    let mut name = top_level_shape(operation, Direction::Request).expect("the operation has a request shape");
    let mut path = Vec::new();
    for part in pointer.split('/').skip(1) {
        let definition = shape(name);
        name = match as_name(&definition["type"]) {
            "structure" => {
                let inner = definition["members"][part]["shape"].as_str();
                path.push(ModelElement::Member(Direction::Request, name.to_owned(), part.to_owned()));
                inner.unwrap_or_else(|| panic!("{operation} has no {part} in {name}"))
            }
            "list" => as_name(&definition["member"]["shape"]),
            _ => as_name(&definition["value"]["shape"]),
        };
    }
    (path, name)
}

impl Coverage {
    /// Returns whether an element is covered.
    pub(crate) fn is_covered(&self, element: &ModelElement) -> bool {
        match element {
            ModelElement::Member(Direction::Response, shape, name) => {
                self.response_values.get(&(shape.clone(), name.clone())).is_some_and(|values| values.len() > 1)
            }
            element => self.covered.contains(element),
        }
    }

    /// Returns whether a request was rejected with this enum value, but succeeded with another.
    pub(crate) fn rejected(&self, element: &ModelElement) -> bool {
        self.rejected.contains(element)
    }

    /// Returns the value of a response member, if the member has only ever had that one value.
    pub(crate) fn only_value(&self, shape: &str, member: &str) -> Option<&str> {
        let values = self.response_values.get(&(shape.to_owned(), member.to_owned()))?;
        let mut values = values.iter();
        let first = values.next()?;
        values.next().is_none().then_some(first)
    }

    /// Records the operation's success or error, and the members of the response.
    pub(crate) fn record_response(&mut self, operation: &str, response: &ApiResult) {
        match response {
            Ok(body) => {
                self.covered.insert(ModelElement::Operation(operation.to_owned()));
                match top_level_shape(operation, Direction::Response) {
                    Some(name) => self.record_response_value(name, body),
                    None if body.is_null() => {}
                    None => _ = self.unexpected.insert(format!("{operation} returns {body}")),
                }
            }
            Err(error) => {
                let code = error.code.clone();
                self.covered.insert(ModelElement::Error(operation.to_owned(), code));
            }
        }
    }

    /// Checks a part of a response against the shape `name`, and records its members and enum values.
    fn record_response_value(&mut self, name: &str, value: &Value) {
        let definition = shape(name);
        let has_right_type = match as_name(&definition["type"]) {
            "structure" | "map" => value.is_object(),
            "list" => value.is_array(),
            "boolean" => value.is_boolean(),
            "integer" => value.is_i64(),
            "timestamp" => value.is_number(),
            _ => value.is_string(),
        };
        if !has_right_type {
            self.unexpected.insert(format!("{name} {value}"));
            return;
        }
        if definition["enum"].is_array() {
            let text = as_name(value).to_owned();
            if !names_in(&definition["enum"]).any(|known| known == text) {
                self.unexpected.insert(format!("{name} {text}"));
            }
            self.covered.insert(ModelElement::EnumValue(Direction::Response, name.to_owned(), text));
        }
        for (member, inner) in members(definition) {
            let member_value = value.get(member);
            let text_of_value = member_value.map_or_default(Value::to_string);
            let key = (name.to_owned(), member.clone());
            let values = self.response_values.entry(key).or_default();
            if values.len() < 2 {
                values.insert(text_of_value);
            }
            if let Some(member_value) = member_value {
                self.record_response_value(inner, member_value);
            }
        }
        if as_name(&definition["type"]) == "structure" {
            for (member, _) in value.as_object().into_iter().flatten() {
                if definition["members"].get(member).is_none() {
                    self.unexpected.insert(format!("{name}.{member}"));
                }
            }
        }
        // A list's element type is called `member`.
        if let Some(inner) = definition["member"]["shape"].as_str() {
            for item in value.as_array().into_iter().flatten() {
                self.record_response_value(inner, item);
            }
        }
    }

    /// Records that a request succeeded with this value of a member, and that the value affected the result.
    fn record_effective_value(&mut self, operation: &str, pointer: &str, value: &Value) {
        let (members, name) = resolve_pointer(operation, pointer);
        self.covered.extend(members);
        self.record_request_enums(name, value);
    }

    /// Records that a request was rejected because of this value of a member.
    fn record_rejected_value(&mut self, operation: &str, pointer: &str, value: &Value) {
        let (_, name) = resolve_pointer(operation, pointer);
        if let Some(value) = value.as_str() {
            let element = ModelElement::EnumValue(Direction::Request, name.to_owned(), value.to_owned());
            self.rejected.insert(element);
        }
    }

    /// Records the enum values in a request member.
    fn record_request_enums(&mut self, name: &str, value: &Value) {
        let definition = shape(name);
        if let (Some(text), true) = (value.as_str(), definition["enum"].is_array()) {
            let element = ModelElement::EnumValue(Direction::Request, name.to_owned(), text.to_owned());
            self.covered.insert(element);
        }
        if let Some(inner) = definition["member"]["shape"].as_str() {
            for item in value.as_array().into_iter().flatten() {
                self.record_request_enums(inner, item);
            }
        }
    }
}

/// Sets the value at a JSON pointer, or removes it if `value` is null. Creates missing parent objects.
fn set_at_pointer(body: &mut Value, pointer: &str, value: &Value) {
    let (parent, last) = pointer.rsplit_once('/').expect("a JSON pointer starts with a slash");
    for (offset, _) in parent.match_indices('/') {
        let inner = &parent[..offset];
        if !inner.is_empty() && body.pointer(inner).is_none() {
            set_at_pointer(body, inner, &serde_json::json!({}));
        }
    }
    if !parent.is_empty() && body.pointer(parent).is_none() {
        set_at_pointer(body, parent, &serde_json::json!({}));
    }
    let container = body.pointer_mut(parent).expect("the parent was created above");
    match (container, value) {
        (Value::Object(members), Value::Null) => _ = members.remove(last),
        (Value::Object(members), value) => _ = members.insert(last.to_owned(), value.clone()),
        (Value::Array(items), value) => {
            items[last.parse::<usize>().expect("an array index is a number")] = value.clone();
        }
        (other, _) => panic!("{pointer} leads into {other}"),
    }
}

impl KmsClient {
    /// Proves that a request member has an effect, by sending the request once for each of `values` at `pointer`. A
    /// null value omits the member. Returns the responses.
    ///
    /// `observe` maps each successful response to its observable effect. Panics unless there are at least two values,
    /// all observed effects differ, and at least one request with the member succeeds.
    pub(crate) async fn vary(
        &self,
        operation: &str,
        base: &Value,
        pointer: &str,
        values: &[Value],
        observe: impl AsyncFnMut(&Value) -> Value,
    ) -> Vec<ApiResult> {
        let new_request = async || base.clone();
        self.vary_with(operation, new_request, pointer, values, observe).await
    }

    /// Works like `vary`, but calls `new_request` to build a new request for each value.
    pub(crate) async fn vary_with(
        &self,
        operation: &str,
        mut new_request: impl AsyncFnMut() -> Value,
        pointer: &str,
        values: &[Value],
        mut observe: impl AsyncFnMut(&Value) -> Value,
    ) -> Vec<ApiResult> {
        let mut observations: Vec<Result<Value, _>> = Vec::new();
        let mut responses = Vec::new();
        for value in values {
            let mut body = new_request().await;
            set_at_pointer(&mut body, pointer, value);
            let response = self.call(operation, &body).await;
            let observed = match &response {
                Ok(response) => Ok(observe(response).await),
                Err(error) => Err(error.clone()),
            };
            let duplicate = observations.iter().position(|other| *other == observed && observed.is_ok());
            assert!(
                duplicate.is_none(),
                "{operation} ignores {pointer}: {value} has the same effect as value {duplicate:?}: {observed:?}"
            );
            observations.push(observed);
            responses.push(response);
        }
        assert!(observations.len() > 1, "{operation} {pointer}: nothing to compare");
        let attempts = values.iter().zip(&observations);
        // A dry run reports success with DryRunOperationException.
        let succeeded = |observed: &Result<Value, ApiError>| match observed {
            Ok(_) => true,
            Err(error) => error.code == "DryRunOperationException",
        };
        let (accepted, rejected): (Vec<_>, Vec<_>) =
            attempts.filter(|(value, _)| !value.is_null()).partition(|(_, observed)| succeeded(observed));
        assert!(!accepted.is_empty(), "{operation} {pointer}: {observations:?}");
        let mut coverage = self.coverage.lock().expect("no test panics while it holds the lock");
        for (value, _) in accepted {
            coverage.record_effective_value(operation, pointer, value);
        }
        for (value, _) in rejected {
            coverage.record_rejected_value(operation, pointer, value);
        }
        drop(coverage);
        responses
    }
}
