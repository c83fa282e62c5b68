//! Writes the JSON of an `aws_iam_policy_document` that a plan evaluates *late*, which is when it is applied.
//!
//! A document is late if it names anything new, such as a queue. The plan still has its statements, with a mark on each
//! unknown value. A statement about other services decides no KMS request, so its unknown values do not matter.
//!
//! Source: the AWS provider's documentation of that data source.

use keyrum_authz::{RawPolicy, one_or_many};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::deployed::repair::{may_be_of, policy_concerns_kms};

/// The attributes with the documents that precede the statements, and with those that follow them.
const SOURCES: [&str; 2] = ["source_json", "source_policy_documents"];
const OVERRIDES: [&str; 2] = ["override_policy_documents", "override_json"];

/// A late policy document.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct LateDocument {
    /// The JSON, or `None` if an unknown value may decide a KMS request.
    pub(super) text: Option<String>,
    /// Whether the configuration leaves open which resource uses the document.
    pub(super) has_hidden_use: bool,
}

impl LateDocument {
    /// Reads a document from its `after` and `after_unknown`.
    pub(super) fn new(values: &Value, marks: &Value) -> Self {
        Self { text: document(values, marks).map(|document| document.to_string()), has_hidden_use: false }
    }

    pub(super) fn concerns_kms(&self) -> bool {
        self.text.as_deref().is_none_or(policy_concerns_kms)
    }
}

fn document(values: &Value, marks: &Value) -> Option<Value> {
    if marks["statement"] == true || has_mark(&marks["version"]) {
        return None;
    }

    let mut all = included_statements(values, marks, SOURCES)?;
    for (index, block) in items(&values["statement"]).iter().enumerate() {
        all.push(statement(block, &marks["statement"][index])?);
    }
    all.extend(included_statements(values, marks, OVERRIDES)?);

    // A statement replaces an earlier one with the same `Sid`.
    let mut merged: Vec<Value> = Vec::new();
    for statement in all {
        let sid = statement["Sid"].as_str().filter(|sid| !sid.is_empty());
        match sid.and_then(|sid| merged.iter().position(|earlier| earlier["Sid"] == sid)) {
            Some(index) => merged[index] = statement,
            None => merged.push(statement),
        }
    }
    Some(json!({ "Version": values["version"].as_str().unwrap_or("2012-10-17"), "Statement": merged }))
}

/// Returns the statements of the documents in some attributes, or `None` if one is unknown.
fn included_statements(values: &Value, marks: &Value, attributes: [&str; 2]) -> Option<Vec<Value>> {
    let mut statements = Vec::new();
    for name in attributes {
        if has_mark(&marks[name]) {
            return None;
        }
        for text in one_or_many(&values[name]).iter().filter_map(Value::as_str).filter(|text| !text.is_empty()) {
            statements.extend(RawPolicy::parse(text)?.statements().map(|statement| statement.json().clone()));
        }
    }
    Some(statements)
}

/// Returns the JSON of a `statement` block, or `None` if an unknown value may decide a KMS request.
fn statement(block: &Value, marks: &Value) -> Option<Value> {
    if *marks == true || ["sid", "effect", "actions", "not_actions"].iter().any(|name| has_mark(&marks[name])) {
        return None;
    }

    let mut statement = json!({ "Effect": block["effect"].as_str().unwrap_or("Allow") });
    if let Some(sid) = block["sid"].as_str().filter(|sid| !sid.is_empty()) {
        statement["Sid"] = sid.into();
    }
    if has_mark(marks) {
        return without_permissions(statement, block);
    }

    let lists = [
        ("actions", "Action"),
        ("not_actions", "NotAction"),
        ("resources", "Resource"),
        ("not_resources", "NotResource"),
    ];
    for (name, element) in lists.into_iter().filter(|(name, _)| !items(&block[name]).is_empty()) {
        append(&mut statement[element], &block[name]);
    }
    for (name, element) in [("principals", "Principal"), ("not_principals", "NotPrincipal")] {
        for principals in items(&block[name]) {
            let kind = principals["type"].as_str()?;
            append(&mut statement[element][kind], &principals["identifiers"]);
        }
        if statement[element] == json!({ "*": ["*"] }) {
            statement[element] = "*".into();
        }
    }
    for condition in items(&block["condition"]) {
        let operator = &mut statement["Condition"][condition["test"].as_str()?];
        append(&mut operator[condition["variable"].as_str()?], &condition["values"]);
    }
    Some(statement)
}

/// Completes a statement that has unknown values: an Allow allows nothing, and a Deny always applies. It stays in the
/// document, so that the others keep their numbers. Returns `None` if it concerns KMS.
fn without_permissions(mut statement: Value, block: &Value) -> Option<Value> {
    let actions = items(&block["actions"]);
    if actions.is_empty() || actions.iter().any(|action| may_be_of(action, "kms")) {
        return None;
    }

    statement["Action"] = if statement["Effect"] == "Allow" { "none:None".into() } else { actions.into() };
    statement["Resource"] = "*".into();
    if !items(&block["principals"]).is_empty() {
        statement["Principal"] = "*".into();
    }
    Some(statement)
}

/// Appends texts to a list. The data source spells the policy variable `${...}` as `&{...}`.
fn append(list: &mut Value, texts: &Value) {
    let added = items(texts).iter().filter_map(Value::as_str).map(|text| Value::from(text.replace("&{", "${")));
    *list = items(list).iter().cloned().chain(added).collect();
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// Returns whether any part of a value is marked as unknown.
fn has_mark(marks: &Value) -> bool {
    match marks {
        Value::Array(items) => items.iter().any(has_mark),
        Value::Object(members) => members.values().any(has_mark),
        other => *other == true,
    }
}
