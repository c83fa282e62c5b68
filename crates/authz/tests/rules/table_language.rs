//! Runs the rule tables for the policy language: conditions, patterns, condition keys and documents.
//!
//! Each table in `table/` has one case per row, in which `-` means an absent value. `check_table` takes a table, its
//! number of columns and a closure, compares the closure's result with each row's second-to-last cell, and returns the
//! number of rows.

use std::borrow::Cow;

use keyrum_authz::{
    AuthorizationRequest, ConditionContext, ConditionValues, IdentitySide, KeyPolicy, MalformedPolicy, Policy,
    PolicyKind, PrincipalKind, ResourceSide, decide,
};
use serde_json::{Value, json};

use crate::fixtures::{ForgedContext, check_table, decrypt_request, key_policy, requester, yes_or_no};

/// The actions that rows may request. A request needs its action as a `&'static str`, so it is looked up here.
const ACTIONS: &[&str] = &[
    "AssumeRole",
    "CreateKey",
    "Decrypt",
    "Encrypt",
    "GenerateDataKey",
    "GenerateDataKeyPair",
    "GenerateDataKeyWithoutPlaintext",
    "ReEncryptFrom",
];

/// A context with the given values for the key `t:k`, and fixed values for the variables that the tables use.
struct TableContext(Option<Value>);

impl ConditionContext for TableContext {
    fn values(&self, key: &str) -> Option<ConditionValues<'_>> {
        match (key, &self.0) {
            ("t:k", Some(Value::Array(items))) => {
                Some(ConditionValues::Many(items.iter().map(|item| Cow::Borrowed(item.as_str().unwrap())).collect()))
            }
            ("t:k", Some(value)) => Some(ConditionValues::One(Cow::Borrowed(value.as_str().unwrap()))),
            ("t:star", _) => Some(ConditionValues::One(Cow::Borrowed("a*"))),
            ("t:many", _) => Some(ConditionValues::Many(vec![Cow::Borrowed("a")])),
            _ => None,
        }
    }
}

/// Returns whether a statement with the given elements applies as an Allow and as a Deny: `yes` for both, `no` for
/// neither, and otherwise `allow` or `deny`.
fn applies(version: &str, elements: &Value, request: &AuthorizationRequest<'_>) -> String {
    let policy = |effect: &str| {
        let mut statement = json!({"Effect": effect, "Action": "*", "Resource": "*"});
        for (name, value) in elements.as_object().unwrap() {
            let statement = statement.as_object_mut().unwrap();
            // `NotAction` and `NotResource` replace the default `Action` and `Resource`.
            statement.remove(name.trim_start_matches("Not"));
            statement.insert(name.clone(), value.clone());
        }
        let mut policy = json!({"Statement": [statement]});
        match version {
            "2012" => policy["Version"] = json!("2012-10-17"),
            "2008" => policy["Version"] = json!("2008-10-17"),
            other => assert_eq!(other, "none"),
        }
        Policy::parse(&policy.to_string(), PolicyKind::Identity).unwrap()
    };
    let decide_for = |side: &IdentitySide<'_>| decide(request, side, &ResourceSide::None);
    let (allow, deny) = (policy("Allow"), policy("Deny"));
    let allows = decide_for(&IdentitySide {
        policies: vec![&allow],
        // A federated user has only the permissions that its session policies also allow.
        session_policies: match request.requester.kind {
            PrincipalKind::FederatedUser => vec![&allow],
            _ => Vec::new(),
        },
        ..IdentitySide::default()
    });
    // A root user is allowed by default, so only the Deny can make this request fail.
    let denies = decide_for(&IdentitySide { policies: vec![&deny], ..IdentitySide::of_root() });
    match (allows.is_ok(), denies.is_err()) {
        (true, true) => "yes",
        (false, false) => "no",
        (true, false) => "allow",
        (false, true) => "deny",
    }
    .to_owned()
}

/// Catches an operator that does not compare as documented, in an Allow or in a Deny.
#[test]
fn conditions() {
    let count = check_table(include_str!("table/conditions.txt"), 5, |cells| {
        let [operator, policy_cell, request_cell, ..] = cells[..] else { unreachable!() };
        let values: Value = serde_json::from_str(policy_cell).expect(policy_cell);
        let request_values = (request_cell != "-").then(|| serde_json::from_str(request_cell).expect(request_cell));
        let context = TableContext(request_values);
        let elements = json!({"Condition": {operator: {"T:K": values}}});
        applies("2012", &elements, &decrypt_request(requester("ada"), &context))
    });
    assert!(count >= 150, "the table has only {count} rows");
}

/// Catches an action, resource or variable that matches too much or too little.
#[test]
fn patterns() {
    let count = check_table(include_str!("table/texts.txt"), 6, |cells| {
        let [version, element, values, requested, ..] = cells[..] else { unreachable!() };
        let values: Value = serde_json::from_str(values).expect(values);
        // `element` is an Action or Resource element, or else the operator of a condition on `t:k`.
        let is_condition = !element.ends_with("Action") && !element.ends_with("Resource");
        let context = TableContext(is_condition.then(|| json!(requested)));
        let mut request = decrypt_request(requester("ada"), &context);
        let elements =
            if is_condition { json!({"Condition": {element: {"t:k": values}}}) } else { json!({element: values}) };
        if element.ends_with("Action") {
            let (service, action) = requested.split_once(':').unwrap();
            request.service = service;
            request.action = ACTIONS.iter().find(|known| **known == action).unwrap();
        } else if element.ends_with("Resource") {
            request.resource = requested;
        }
        applies(version, &elements, &request)
    });
    assert!(count >= 70, "the table has only {count} rows");
}

/// Catches a request context that can forge the requester's identity, and a condition key that is visible to the wrong
/// kind of policy.
#[test]
fn condition_keys() {
    check_table(include_str!("table/keys.txt"), 6, |cells| {
        let [policy_kind, key, requester_name, value, ..] = cells[..] else { unreachable!() };
        let condition = match value {
            "-" => json!({"Null": {key: "true"}}),
            value => json!({"StringEquals": {key: value}}),
        };
        let requester = requester(requester_name);
        let request = decrypt_request(requester, &ForgedContext);
        if policy_kind == "identity" {
            return applies("2012", &json!({"Condition": condition}), &request);
        }
        let policy = json!({"Statement": {
            "Effect": "Allow", "Principal": "*", "Action": "*", "Resource": "*",
            "Condition": condition,
        }});
        let policy = key_policy(&policy.to_string());
        let key = ResourceSide::Key { owner: requester.account, policy: KeyPolicy::Parsed(&policy), grant: None };
        yes_or_no(decide(&request, &IdentitySide::default(), &key).is_ok())
    });
}

/// Catches an invalid document that is accepted, a valid document that is rejected, and a rejection for the wrong
/// reason.
#[test]
fn documents() {
    check_table(include_str!("table/documents.txt"), 4, |cells| {
        let [kind, document, want, ..] = cells[..] else { unreachable!() };
        let kind = match kind {
            "key" => PolicyKind::Key,
            "identity" => PolicyKind::Identity,
            "boundary" => PolicyKind::Boundary,
            "session" => PolicyKind::Session,
            "trust" => PolicyKind::Trust,
            "scp" => PolicyKind::ServiceControl,
            "rcp" => PolicyKind::ResourceControl,
            other => panic!("unknown policy kind {other}"),
        };
        // A cell that starts with a quote holds the members of one statement. Any other cell is a whole document.
        let text = if document.starts_with('"') {
            format!(r#"{{"Version":"2012-10-17","Statement":[{{{document}}}]}}"#)
        } else {
            document.to_owned()
        };
        match Policy::parse(&text, kind) {
            Ok(_) => "ok".to_owned(),
            Err(MalformedPolicy::Syntax { what }) => format!("Syntax ({what})"),
            Err(error) => {
                // Any other error is identified by the name of its variant.
                let name = format!("{error:?}");
                let end = name.find([' ', '{']).unwrap_or(name.len());
                assert!(want.starts_with(&name[..end]), "{document}: {name}");
                name[..end].to_owned()
            }
        }
    });
}
