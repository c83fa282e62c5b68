//! Typed access by name to the members of a validated request.
//!
//! The validator has checked every value, so a member either has the type in the service model or is absent. A
//! misspelled name would always read as absent, so debug builds panic if the operation has no such member.

use std::collections::BTreeMap;

use keyrum_types::UnixMillis;

use crate::protocol::json::{Blob, Members, Value};
use crate::protocol::model::Member;

/// The members of an operation's input, or of a structure inside it.
///
/// Each typed accessor moves the value out, so a second call finds the member absent. Members that the service model
/// does not define are retained but never read.
pub struct Fields<'a> {
    members: Members<'a>,
    /// The members that the service model defines. Empty for a nested structure.
    model_members: &'static [Member],
}

impl<'a> Fields<'a> {
    /// Wraps members that have passed validation.
    pub(crate) fn new(members: Members<'a>, model_members: &'static [Member]) -> Self {
        Self { members, model_members }
    }

    fn nested(members: Members<'a>) -> Self {
        Self { members, model_members: &[] }
    }

    /// Moves a member's value out, or returns null if the member is absent. If the member is repeated, the last one
    /// wins.
    fn take(&mut self, name: &str) -> Value<'a> {
        debug_assert!(
            self.model_members.is_empty() || self.model_members.iter().any(|member| member.name == name),
            "{name} is not a member of this operation"
        );
        let member_entry = self.members.iter_mut().rev().find(|(member_name, _)| member_name == name);
        member_entry.map_or(Value::Null, |(_, value)| std::mem::replace(value, Value::Null))
    }

    /// Returns a member's value without removing it.
    pub fn get(&self, name: &str) -> Option<&Value<'a>> {
        crate::protocol::json::find(&self.members, name)
    }

    /// Sets a boolean member to `true`, if the operation has that member.
    pub(crate) fn set_flag(&mut self, name: &'static str) {
        if self.model_members.iter().any(|member| member.name == name) {
            self.members.push((name.into(), Value::Bool(true)));
        }
    }

    /// Takes a string.
    pub(crate) fn text(&mut self, name: &str) -> Option<String> {
        if let Value::Text(text) = self.take(name) { Some(text.into_owned()) } else { None }
    }

    /// Takes a string that the service model requires.
    pub(crate) fn required_text(&mut self, name: &str) -> String {
        self.text(name).unwrap_or_default()
    }

    /// Takes a boolean.
    pub(crate) fn boolean(&mut self, name: &str) -> Option<bool> {
        if let Value::Bool(value) = self.take(name) { Some(value) } else { None }
    }

    /// Takes an integer. The validator has enforced any range that the service model defines.
    pub(crate) fn integer(&mut self, name: &str) -> Option<i64> {
        let Value::Number(number) = self.take(name) else {
            return None;
        };
        number.as_integer().and_then(|whole| i64::try_from(whole).ok())
    }

    /// Takes a timestamp in seconds since 1970, with millisecond precision. An earlier time becomes 0.
    pub(crate) fn time(&mut self, name: &str) -> Option<UnixMillis> {
        let Value::Number(number) = self.take(name) else {
            return None;
        };
        Some(number.time())
    }

    /// Takes a decoded blob.
    pub(crate) fn blob(&mut self, name: &str) -> Option<Blob> {
        if let Value::Blob(blob) = self.take(name) { Some(blob) } else { None }
    }

    /// Takes a map from strings to strings. If a key is repeated, the last value wins.
    pub(crate) fn map(&mut self, name: &str) -> Option<BTreeMap<String, String>> {
        let Value::Object(members) = self.take(name) else {
            return None;
        };
        let text = |(key, value): (std::borrow::Cow<'a, str>, Value<'a>)| match value {
            Value::Text(text) => Some((key.into_owned(), text.into_owned())),
            _ => None,
        };
        Some(members.into_iter().filter_map(text).collect())
    }

    /// Takes a list of strings.
    pub(crate) fn texts(&mut self, name: &str) -> Option<Vec<String>> {
        let Value::List(values) = self.take(name) else {
            return None;
        };
        let text = |value| {
            if let Value::Text(text) = value { Some(text.into_owned()) } else { None }
        };
        Some(values.into_iter().filter_map(text).collect())
    }

    /// Takes a list of structures.
    pub(crate) fn structures(&mut self, name: &str) -> Option<Vec<Fields<'a>>> {
        let Value::List(values) = self.take(name) else {
            return None;
        };
        let fields = |value| {
            if let Value::Object(members) = value { Some(Fields::nested(members)) } else { None }
        };
        Some(values.into_iter().filter_map(fields).collect())
    }

    /// Takes a structure.
    pub(crate) fn structure(&mut self, name: &str) -> Option<Fields<'a>> {
        if let Value::Object(members) = self.take(name) { Some(Fields::nested(members)) } else { None }
    }
}
