//! Rewrites a policy that exists in AWS, but that Keyrum's parser rejects, into one that decides alike.
//!
//! AWS keeps the policies that it once accepted. Most of their flaws decide nothing: a `Sid` with a space, a resource
//! that is no ARN, or a principal such as a CloudFront identity. Those parts are removed, and the result is *exact*.
//!
//! What remains unreadable, such as an unknown condition operator, is made to grant nothing: an Allow is dropped, and a
//! Deny loses its condition. If that statement concerns KMS, the result is not exact, and the caller reports a gap.

use keyrum_authz::{Element, Policy, PolicyKind, RawPolicy, RawStatement, one_or_many};
use serde_json::{Map, Value, json};

/// The services whose requests Keyrum decides.
const SERVICES: [&str; 4] = ["kms", "sts", "iam", "tag"];

/// The elements of a statement. Each has a negated form, except the first and the last.
const ELEMENTS: [&str; 5] = ["Effect", "Principal", "Action", "Resource", "Condition"];

/// A policy that Keyrum can evaluate.
pub(super) struct Readable {
    pub(super) text: String,
    /// Why Keyrum's parser rejects the original, if it does.
    pub(super) flaw: Option<String>,
    /// Whether it decides every KMS request as the original does.
    pub(super) is_exact: bool,
}

/// Returns a policy as it is, or else repaired.
pub(super) fn make_readable(text: &str, kind: PolicyKind) -> Readable {
    let Err(flaw) = Policy::parse(text, kind) else {
        return Readable { text: text.to_owned(), flaw: None, is_exact: true };
    };

    let document = RawPolicy::parse(text).unwrap_or_default();
    let version = if document.supports_variables() { "2012-10-17" } else { "2008-10-17" };
    let repairer = Repairer { kind, version };

    let mut is_exact = document.json().is_object();
    let mut statements = Vec::new();
    for statement in document.statements() {
        let (repaired, is_statement_exact) = repairer.repair(statement.json());
        is_exact &= is_statement_exact || !concerns_kms(statement);
        statements.extend(repaired);
    }

    let text = if statements.is_empty() { allowing_nothing(kind) } else { to_text(version, &statements) };
    Readable { text, flaw: Some(flaw.to_string().trim_end_matches('.').to_owned()), is_exact }
}

/// Returns a valid policy without any effect.
pub(super) fn allowing_nothing(kind: PolicyKind) -> String {
    let mut statement = neutral_statement(kind);
    statement["Effect"] = "Deny".into();
    to_text("2012-10-17", &[statement])
}

/// Returns whether a policy could allow or deny a KMS request.
pub(crate) fn policy_concerns_kms(text: &str) -> bool {
    RawPolicy::parse(text).is_none_or(|policy| policy.statements().any(concerns_kms))
}

/// Returns a policy without the actions of other services. Some AWS managed policies list thousands.
pub(super) fn without_other_services(text: &str) -> String {
    let Ok(mut document @ Value::Object(_)) = serde_json::from_str(text) else {
        return text.to_owned();
    };

    let mut statements = one_or_many(&document["Statement"]).to_vec();
    statements.retain_mut(|statement| {
        let Some(actions) = statement.get_mut("Action") else {
            return true;
        };
        let is_decided = |action: &&Value| SERVICES.iter().any(|service| may_be_of(action, service));
        *actions = one_or_many(actions).iter().filter(is_decided).cloned().collect();
        !one_or_many(actions).is_empty()
    });
    if statements.is_empty() {
        return allowing_nothing(PolicyKind::Identity);
    }
    document["Statement"] = statements.into();
    document.to_string()
}

fn to_text(version: &str, statements: &[Value]) -> String {
    json!({ "Version": version, "Statement": statements }).to_string()
}

/// Returns whether an action, which may have wildcards, could be one of a service.
pub(super) fn may_be_of(action: &Value, service: &str) -> bool {
    let prefix = action.as_str().unwrap_or("*").split(':').next().unwrap_or_default();
    prefix.eq_ignore_ascii_case(service) || prefix.contains(['*', '?'])
}

/// Returns whether a statement could allow or deny a KMS request.
pub(super) fn concerns_kms(statement: RawStatement<'_>) -> bool {
    statement.has(Element::NotAction)
        || one_or_many(statement.value(Element::Action)).iter().any(|action| may_be_of(action, "kms"))
}

/// Returns a valid statement whose action no request has.
fn neutral_statement(kind: PolicyKind) -> Value {
    match kind {
        PolicyKind::Key => json!({ "Effect": "Allow", "Principal": "*", "Action": "none:None", "Resource": "*" }),
        PolicyKind::Trust => json!({ "Effect": "Allow", "Principal": "*", "Action": "sts:None" }),
        _ => json!({ "Effect": "Allow", "Action": "none:None", "Resource": "*" }),
    }
}

/// Repairs the statements of one policy.
struct Repairer {
    kind: PolicyKind,
    version: &'static str,
}

impl Repairer {
    fn parses(&self, statement: &Value) -> bool {
        Policy::parse(&to_text(self.version, std::slice::from_ref(statement)), self.kind).is_ok()
    }

    /// Returns a readable statement, or `None` if it is dropped, and whether that is exact.
    fn repair(&self, statement: &Value) -> (Option<Value>, bool) {
        let mut repaired = Map::new();
        let mut is_exact = true;
        for (name, value) in statement.as_object().into_iter().flatten() {
            let element = name.trim_prefix("Not");
            if !ELEMENTS.contains(&element) {
                is_exact &= name == "Sid";
                continue;
            }

            match self.readable_part(element, value) {
                Some(value) => repaired.insert(name.clone(), value),
                // An element without a readable item matches nothing, and so its negation matches everything.
                None if name == element => return (None, true),
                None => repaired.insert(element.to_owned(), "*".into()),
            };
        }

        let mut repaired = Value::Object(repaired);
        if self.parses(&repaired) {
            return (Some(repaired), is_exact);
        }
        if repaired["Effect"] == "Deny"
            && let Some(elements) = repaired.as_object_mut()
        {
            elements.remove("Condition");
        }
        (Some(repaired).filter(|statement| self.parses(statement)), false)
    }

    /// Returns an element without the items that match no request, or `None` if it has no others.
    fn readable_part(&self, element: &str, value: &Value) -> Option<Value> {
        let is_readable = |value: Value| {
            let mut probe = neutral_statement(self.kind);
            probe[element] = value;
            self.parses(&probe)
        };
        let non_empty = |items: Vec<Value>| (!items.is_empty()).then(|| Value::from(items));

        match (element, value) {
            ("Action" | "Resource", _) => {
                let expanded = one_or_many(value).iter().flat_map(|item| self.expand(element, item));
                non_empty(expanded.filter(|item| is_readable(item.clone())).collect())
            }
            ("Principal", Value::Object(types)) => {
                let mut readable = Map::new();
                for (kind, names) in types {
                    let names = one_or_many(names).iter().filter(|name| is_readable(json!({ kind: name })));
                    readable.extend(non_empty(names.cloned().collect()).map(|names| (kind.clone(), names)));
                }
                (!readable.is_empty()).then_some(Value::Object(readable))
            }
            _ => Some(value.clone()),
        }
    }

    /// Spells out an action whose service is a wildcard, such as `*:Get*`, for the services that Keyrum decides.
    fn expand(&self, element: &str, item: &Value) -> Vec<Value> {
        let name = match (element, item.as_str()) {
            ("Action", Some("*")) if self.kind == PolicyKind::Trust => Some("*"),
            ("Action", Some(action)) => action.strip_prefix("*:"),
            _ => None,
        };
        match name {
            Some(name) => SERVICES.iter().map(|service| format!("{service}:{name}").into()).collect(),
            None => vec![item.clone()],
        }
    }
}
