//! Tests `keyrum failover check`: its findings for templates, and its agreement with real outages.

mod copies;
mod deployed;
mod evidence;
mod generate;
mod modules;
mod mutations;
mod outages;
mod plans;
mod provider;
mod references;
mod reports;
mod templates;
mod wrong_passes;

use serde_json::{Value, json};

const REGIONS: [&str; 3] = ["us-east-1", "eu-west-1", "ap-south-1"];

fn policy(statements: impl Into<Value>) -> Value {
    json!({ "Version": "2012-10-17", "Statement": statements.into() })
}

/// Returns a statement that allows everything, except as `changes` says.
fn statement(changes: Value) -> Value {
    merged(json!({ "Effect": "Allow", "Action": "kms:*", "Resource": "*" }), &changes)
}

fn merged(mut object: Value, changes: &Value) -> Value {
    for (name, value) in changes.as_object().into_iter().flatten() {
        object[name] = value.clone();
    }
    object
}

fn items(list: &Value) -> &[Value] {
    list.as_array().unwrap()
}
