//! Rewrites and measures a policy's text as AWS does when it stores a policy.
//!
//! The results are replicated, so they cannot change without a feature level. A text that is not valid JSON is returned
//! unchanged.

use std::borrow::Cow;

use keyrum_types::{AccountId, ArnParts};

use crate::policy::formatting::compact;
use crate::policy::json::Json;
use crate::principal::NamedPrincipal;

/// Returns a policy without whitespace, in which each account ID among the principals is the ARN of the account's root,
/// and each list of one value is that value. `Statement` stays a list.
pub fn normalize_policy(text: &str, partition: &str) -> String {
    let Ok(mut document) = Json::parse(text) else {
        return text.to_owned();
    };
    statements(&mut document).for_each(unwrap_single_values);
    for principal in aws_principals(&mut document) {
        if principal.parse::<AccountId>().is_ok() {
            *principal = format!("arn:{partition}:iam::{principal}:root");
        }
    }
    compact(&document)
}

/// Replaces each `AWS` principal for which `replace` returns a value. The text keeps its whitespace only if there is
/// none. ARNs in conditions are not principals.
pub fn replace_principals(text: &str, replace: impl Fn(&str) -> Option<String>) -> Cow<'_, str> {
    let Ok(mut document) = Json::parse(text) else {
        return text.into();
    };
    let mut is_changed = false;
    for principal in aws_principals(&mut document) {
        if let Some(replacement) = replace(principal) {
            (*principal, is_changed) = (replacement, true);
        }
    }
    if is_changed { compact(&document).into() } else { text.into() }
}

/// Returns the size of a key policy as AWS KMS counts it: the characters of its compact form, in which a root user's ARN
/// among the principals is the account ID. The layout of GetKeyPolicy therefore adds nothing.
pub fn key_policy_size(text: &str) -> usize {
    let Ok(mut document) = Json::parse(text) else {
        return text.chars().filter(|character| !character.is_ascii_whitespace()).count();
    };
    for principal in aws_principals(&mut document) {
        if let Ok(NamedPrincipal::Root { account, .. }) = NamedPrincipal::parse(principal) {
            *principal = account.to_string();
        }
    }
    compact(&document).chars().count()
}

/// Returns whether a principal's ARN lacks a name that its type needs, such as the session of an assumed role.
pub fn has_incomplete_principal(text: &str) -> bool {
    let Ok(mut document) = Json::parse(text) else {
        return false;
    };
    let is_incomplete = |arn: ArnParts<'_>| match (arn.service, arn.resource.split_once('/')) {
        ("sts", Some(("assumed-role", names))) => names.split('/').filter(|name| !name.is_empty()).count() < 2,
        ("sts", Some(("federated-user", name))) | ("iam", Some(("user" | "role", name))) => name.is_empty(),
        _ => false,
    };
    aws_principals(&mut document).any(|principal| ArnParts::parse(principal).is_some_and(is_incomplete))
}

fn unwrap_single_values(value: &mut Json) {
    match value {
        Json::List(items) if items.len() == 1 => *value = items.remove(0),
        Json::Object(members) => {
            (members.iter_mut()).for_each(|(_, value)| unwrap_single_values(value));
        }
        _ => {}
    }
}

fn statements(document: &mut Json) -> impl Iterator<Item = &mut Json> {
    members(document, &["Statement"]).flat_map(items)
}

fn aws_principals(document: &mut Json) -> impl Iterator<Item = &mut String> {
    statements(document)
        .flat_map(|statement| members(statement, &["Principal", "NotPrincipal"]))
        .flat_map(|principal| members(principal, &["AWS"]))
        .flat_map(items)
        .filter_map(|value| match value {
            Json::Text(text) => Some(text),
            _ => None,
        })
}

/// Returns the values of an object's members that have one of `names`.
fn members<'j>(value: &'j mut Json, names: &'static [&str]) -> impl Iterator<Item = &'j mut Json> {
    let members = match value {
        Json::Object(members) => &mut members[..],
        _ => &mut [],
    };
    (members.iter_mut()).filter_map(|(name, value)| names.contains(&name.as_str()).then_some(value))
}

/// Returns the elements of a list, or any other value as a single element.
fn items(value: &mut Json) -> &mut [Json] {
    match value {
        Json::List(items) => items,
        one => std::slice::from_mut(one),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a list or an account ID that is not normalized, and a rewrite of a value that is not a principal.
    #[test]
    fn only_principals_and_lists_of_one_are_rewritten() {
        let text = r#"{"Statement": [{"NotPrincipal": {"AWS": ["111122223333", "a"], "Service": ["a"]},
            "Action": ["kms:*"], "Condition": {"StringEquals": {"AWS": ["a"], "kms:CallerAccount": "111122223333"}}}]}"#;
        let expected = r#"{"Statement":[{"NotPrincipal":{"AWS":["arn:aws-cn:iam::111122223333:root","a"],"Service":"a"},"Action":"kms:*","Condition":{"StringEquals":{"AWS":"a","kms:CallerAccount":"111122223333"}}}]}"#;
        assert_eq!(normalize_policy(text, "aws-cn"), expected);
        let replaced = replace_principals(expected, |name| (name == "a").then(|| "b".to_owned()));
        assert_eq!(replaced, expected.replacen(r#""a""#, r#""b""#, 1));
        assert_eq!(replace_principals(text, |_| None), text);
    }
}
