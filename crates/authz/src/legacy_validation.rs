//! The legacy validation of key policies, for Regions below feature level 4: a check of the structure, and a lockout
//! check that ignores conditions.
//!
//! This code must never change its results, because old logs must replay identically.
//!
//! Source: AWS KMS Developer Guide, "Key policies" and "Default key policy"; IAM User Guide, "Grammar of the IAM JSON
//! policy language".

use std::collections::BTreeMap;

use keyrum_types::AccountId;
use serde_json::{Map, Value};

use crate::policy::error::{MalformedPolicy, syntax};
use crate::policy::pattern::Case;
use crate::principal::{InvalidPrincipal, NamedPrincipal};

/// The maximum nesting depth. A well-formed policy needs six levels. This limit, and not a library's default, bounds
/// the parser's recursion.
const DEPTH_MAX: usize = 32;

/// Checks, by the legacy rules, that `text` may become the policy of the key `key_arn` in `account`.
///
/// `bypass` (`BypassPolicyLockoutSafetyCheck`) disables only the lockout check. That check requires an Allow statement,
/// and no Deny statement, to cover the caller, kms:PutKeyPolicy and the key. Conditions are not evaluated: an Allow
/// with conditions counts, and a Deny with conditions does not.
pub fn check_policy(
    text: &str,
    caller_arn: &str,
    account: AccountId,
    key_arn: &str,
    bypass: bool,
) -> Result<(), MalformedPolicy> {
    let statements = parse(text)?;
    if bypass {
        return Ok(());
    }
    let covers = |statement: &Statement| {
        statement.principals.covers(caller_arn, account)
            && statement.actions.covers("kms:PutKeyPolicy", Case::Insensitive)
            && statement.resources.covers(key_arn, Case::Sensitive)
    };
    let allowed = statements.iter().any(|s| s.allow && covers(s));
    let denied = statements.iter().any(|s| !s.allow && !s.conditional && covers(s));
    if allowed && !denied { Ok(()) } else { Err(MalformedPolicy::LocksCallerOut) }
}

/// The parts of a statement that the lockout check needs.
struct Statement {
    allow: bool,
    conditional: bool,
    principals: Principals,
    actions: Patterns,
    resources: Patterns,
}

/// The `Principal` element, or `NotPrincipal` if `negated` is set.
struct Principals {
    negated: bool,
    named: Vec<NamedPrincipal>,
}

impl Principals {
    fn covers(&self, caller: &str, account: AccountId) -> bool {
        self.named.iter().any(|named| named.covers(caller, account)) != self.negated
    }
}

/// The `Action` or `Resource` element, or `NotAction` or `NotResource` if `negated` is set. The default stands for an
/// absent element, which is valid and matches nothing.
#[derive(Default)]
struct Patterns {
    negated: bool,
    patterns: Vec<String>,
}

impl Patterns {
    fn covers(&self, text: &str, case: Case) -> bool {
        let fold = |s: &str| match case {
            Case::Insensitive => s.to_ascii_lowercase(),
            Case::Sensitive => s.to_owned(),
        };
        let is_listed = self.patterns.iter().any(|pattern| matches(&fold(pattern), &fold(text)));
        is_listed != self.negated
    }
}

/// Returns whether `text` matches `pattern`, in which `*` matches any sequence of bytes and `?` matches one byte.
fn matches(pattern: &str, text: &str) -> bool {
    let (pattern, text) = (pattern.as_bytes(), text.as_bytes());
    let (mut p, mut t) = (0, 0);
    // The position of the last `*` in the pattern, and the position in the text where its match currently ends.
    let mut star: Option<(usize, usize)> = None;
    while t < text.len() {
        if p < pattern.len() && pattern[p] == b'*' {
            star = Some((p, t));
            p += 1;
        } else if p < pattern.len() && (pattern[p] == b'?' || pattern[p] == text[t]) {
            p += 1;
            t += 1;
        } else if let Some((star_index, match_end)) = star {
            star = Some((star_index, match_end + 1));
            p = star_index + 1;
            t = match_end + 1;
        } else {
            return false;
        }
    }
    pattern[p..].iter().all(|&b| b == b'*')
}

fn parse(text: &str) -> Result<Vec<Statement>, MalformedPolicy> {
    let too_deep = nesting_depth(text) > DEPTH_MAX;
    // The JSON parser's message is omitted. It could change with the library, and a command's result must not.
    let value = if too_deep { None } else { serde_json::from_str(text).ok() };
    let Some(Value::Object(policy)) = value else {
        return Err(syntax("the policy is not a JSON object"));
    };
    match policy.get("Version") {
        None => {}
        Some(Value::String(version)) if version == "2012-10-17" || version == "2008-10-17" => {}
        Some(_) => return Err(MalformedPolicy::UnknownVersion),
    }
    let statements = match policy.get("Statement") {
        Some(Value::Array(statements)) if !statements.is_empty() => statements.as_slice(),
        Some(one @ Value::Object(_)) => std::slice::from_ref(one),
        None | Some(Value::Array(_)) => return Err(MalformedPolicy::NoStatement),
        Some(_) => return Err(syntax("Statement is not a list")),
    };
    statements.iter().map(parse_statement).collect()
}

/// Returns the deepest nesting of brackets outside strings. This is enough to bound recursion, and does not validate
/// the JSON.
fn nesting_depth(text: &str) -> usize {
    let (mut depth, mut deepest) = (0_usize, 0);
    let (mut in_string, mut escaped) = (false, false);
    for byte in text.bytes() {
        if in_string {
            in_string = escaped || byte != b'"';
            escaped = !escaped && byte == b'\\';
            continue;
        }
        match byte {
            b'"' => in_string = true,
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth = depth.saturating_sub(1),
            _ => {}
        }
        deepest = deepest.max(depth);
    }
    deepest
}

fn parse_statement(value: &Value) -> Result<Statement, MalformedPolicy> {
    let Value::Object(members) = value else {
        return Err(syntax("a statement is not an object"));
    };
    let allow = match members.get("Effect").and_then(Value::as_str) {
        Some("Allow") => true,
        Some("Deny") => false,
        _ => return Err(MalformedPolicy::InvalidEffect),
    };
    let conditional = match members.get("Condition") {
        None => false,
        Some(Value::Object(condition)) => !condition.is_empty(),
        Some(_) => return Err(syntax("Condition is not an object")),
    };
    Ok(Statement {
        allow,
        conditional,
        principals: parse_principals(members)?,
        actions: parse_patterns(members, "Action", "NotAction")?,
        resources: parse_patterns(members, "Resource", "NotResource")?,
    })
}

fn parse_principals(members: &Map<String, Value>) -> Result<Principals, MalformedPolicy> {
    let (negated, value) = match (members.get("Principal"), members.get("NotPrincipal")) {
        (None, None) => return Err(MalformedPolicy::NoPrincipal),
        (Some(value), None) => (false, value),
        (None, Some(value)) => (true, value),
        (Some(_), Some(_)) => return Err(syntax("both Principal and NotPrincipal")),
    };

    let named = match value {
        Value::String(text) if text == "*" => vec![NamedPrincipal::Anyone],
        Value::Object(kinds) if kinds.is_empty() => return Err(MalformedPolicy::NoPrincipal),
        Value::Object(kinds) => {
            let mut named = Vec::new();
            // Sort explicitly. The map's own order depends on the parser's Cargo features, and the first error found is
            // part of a replicated result.
            for (kind, value) in kinds.iter().collect::<BTreeMap<_, _>>() {
                let texts = string_values(value).ok_or(MalformedPolicy::InvalidPrincipals)?;
                match kind.as_str() {
                    "AWS" => {
                        for text in texts {
                            named.push(NamedPrincipal::parse(text).map_err(invalid_principal)?);
                        }
                    }
                    // Services and identity providers are never the caller of an API request.
                    "Service" | "Federated" if texts.iter().all(|text| !text.is_empty()) => {}
                    _ => return Err(MalformedPolicy::InvalidPrincipals),
                }
            }
            named
        }
        _ => return Err(MalformedPolicy::InvalidPrincipals),
    };
    Ok(Principals { negated, named })
}

fn invalid_principal(error: InvalidPrincipal) -> MalformedPolicy {
    match error {
        InvalidPrincipal::MalformedArn => MalformedPolicy::InvalidArn,
        InvalidPrincipal::Invalid => MalformedPolicy::InvalidPrincipals,
    }
}

fn parse_patterns(members: &Map<String, Value>, name: &str, not_name: &str) -> Result<Patterns, MalformedPolicy> {
    let (negated, value) = match (members.get(name), members.get(not_name)) {
        (None, None) => return Ok(Patterns::default()),
        (Some(value), None) => (false, value),
        (None, Some(value)) => (true, value),
        (Some(_), Some(_)) => return Err(syntax(format!("both {name} and {not_name}"))),
    };
    let texts = string_values(value).ok_or_else(|| syntax(format!("{name} is not a list of texts")))?;
    Ok(Patterns { negated, patterns: texts.into_iter().map(str::to_owned).collect() })
}

/// Returns the strings of a JSON string or of a non-empty array of strings.
fn string_values(value: &Value) -> Option<Vec<&str>> {
    match value {
        Value::String(text) => Some(vec![text]),
        Value::Array(items) if !items.is_empty() => items.iter().map(Value::as_str).collect(),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
