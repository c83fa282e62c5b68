//! Tests the legacy checks of a key policy's structure and of lockout.

use super::*;
use crate::default_policy;

const ROOT: &str = "arn:aws:iam::111122223333:root";
const KEY: &str = "arn:aws:kms:us-east-1:111122223333:key/1234abcd-12ab-34cd-56ef-1234567890ab";

fn check(text: &str) -> Result<(), MalformedPolicy> {
    let bypass = false;
    check_policy(text, ROOT, "111122223333".parse().unwrap(), KEY, bypass)
}

fn check_statements(statements: &str) -> Result<(), MalformedPolicy> {
    check(&format!(r#"{{"Version":"2012-10-17","Statement":[{statements}]}}"#))
}

fn statement_text(effect: &str, principal: &str, action: &str, resource: &str) -> String {
    format!(r#"{{"Effect":"{effect}","Principal":{principal},"Action":{action},"Resource":{resource}}}"#)
}

/// Catches a default policy that fails validation, or whose formatting differs from a recorded GetKeyPolicy response of
/// AWS KMS.
#[test]
fn default_policy_is_valid() {
    let text = default_policy(&"us-east-1".parse().unwrap(), "111122223333".parse().unwrap());
    assert_eq!(check(&text), Ok(()));
    assert_eq!(
        text,
        "{\n  \"Version\" : \"2012-10-17\",\n  \"Id\" : \"key-default-1\",\n  \"Statement\" : [ {\n    \
         \"Sid\" : \"Enable IAM User Permissions\",\n    \"Effect\" : \"Allow\",\n    \
         \"Principal\" : {\n      \"AWS\" : \"arn:aws:iam::111122223333:root\"\n    },\n    \
         \"Action\" : \"kms:*\",\n    \"Resource\" : \"*\"\n  } ]\n}"
    );
    let china = default_policy(&"cn-north-1".parse().unwrap(), "111122223333".parse().unwrap());
    assert!(china.contains("arn:aws-cn:iam::111122223333:root"));
}

/// Catches an invalid policy that is accepted, or that is rejected for the wrong reason.
#[test]
fn invalid_policies_are_rejected() {
    // The structure of the document.
    let not_object = syntax("the policy is not a JSON object");
    for text in ["", "x", "[]", "\"*\"", "{", "{} {}", "null"] {
        assert_eq!(check(text), Err(not_object.clone()), "{text}");
    }
    let deep = format!("{{\"Statement\":{}{}}}", "[".repeat(100_000), "]".repeat(100_000));
    assert_eq!(check(&deep), Err(not_object));
    assert_eq!(check("{}"), Err(MalformedPolicy::NoStatement));
    assert_eq!(check(r#"{"Statement":[]}"#), Err(MalformedPolicy::NoStatement));
    assert_eq!(check(r#"{"Statement":"x"}"#), Err(syntax("Statement is not a list")));
    assert_eq!(check(r#"{"Statement":[1]}"#), Err(syntax("a statement is not an object")));
    for version in ["\"2012-10-18\"", "2012", "null"] {
        let text = format!(r#"{{"Version":{version},"Statement":[]}}"#);
        assert_eq!(check(&text), Err(MalformedPolicy::UnknownVersion));
    }
    // The elements of a statement: effect, principal and action.
    let effect = check_statements(&statement_text("allow", r#""*""#, r#""*""#, r#""*""#));
    assert_eq!(effect, Err(MalformedPolicy::InvalidEffect));
    for without_principal in [
        r#"{"Effect":"Allow","Action":"kms:*","Resource":"*"}"#.to_owned(),
        statement_text("Allow", "{}", r#""*""#, r#""*""#),
    ] {
        assert_eq!(check_statements(&without_principal), Err(MalformedPolicy::NoPrincipal), "{without_principal}");
    }
    for invalid in [
        r#""arn:aws:iam::111122223333:root""#,
        r#"{"AWS":[]}"#,
        r#"{"AWS":1}"#,
        r#"{"AWS":["arn:aws:iam::111122223333:root","ada"]}"#,
        r#"{"AWS":"arn:aws:iam::111122223333:group/g"}"#,
        r#"{"Who":"*"}"#,
        r#"{"Service":""}"#,
        "[]",
    ] {
        let policy = statement_text("Allow", invalid, r#""*""#, r#""*""#);
        assert_eq!(check_statements(&policy), Err(MalformedPolicy::InvalidPrincipals), "{invalid}");
    }
    let arn = statement_text("Allow", r#"{"AWS":"arn:aws:iam"}"#, r#""*""#, r#""*""#);
    assert_eq!(check_statements(&arn), Err(MalformedPolicy::InvalidArn));
    let action = statement_text("Allow", r#""*""#, "1", r#""*""#);
    assert_eq!(check_statements(&action), Err(syntax("Action is not a list of texts")));
}

/// Catches an accepted policy that locks the caller out, and a rejected policy that does not.
#[test]
fn lockout_check_requires_put_key_policy() {
    let root = r#"{"AWS":"arn:aws:iam::111122223333:root"}"#;
    for (principal, action, resource, is_accepted) in [
        (root, r#""kms:*""#, r#""*""#, true),
        (root, r#"["kms:Get*","kms:putkeyPOLICY"]"#, r#""*""#, true),
        (root, r#""KMS:Put?eyPolicy""#, r#""*""#, true),
        (r#"{"AWS":["111122223333"]}"#, r#""*""#, r#""*""#, true),
        (r#""*""#, r#""kms:*""#, r#"["arn:aws:kms:*:111122223333:key/*"]"#, true),
        (root, r#""kms:Get*""#, r#""*""#, false),
        (root, r#""kms:PutKeyPolic""#, r#""*""#, false),
        (root, r#""kms:*""#, r#""arn:aws:kms:us-east-1:111122223333:alias/*""#, false),
        (r#"{"AWS":"999922223333"}"#, r#""kms:*""#, r#""*""#, false),
        (r#"{"AWS":"arn:aws:iam::111122223333:user/ada"}"#, r#""kms:*""#, r#""*""#, false),
        (r#"{"Service":"s3.amazonaws.com"}"#, r#""kms:*""#, r#""*""#, false),
    ] {
        let policy = statement_text("Allow", principal, action, resource);
        let want = if is_accepted { Ok(()) } else { Err(MalformedPolicy::LocksCallerOut) };
        assert_eq!(check_statements(&policy), want, "{policy}");
    }
    // A Deny, a `NotPrincipal` and a missing `Action` also lock the caller out, unless the check is bypassed.
    let allow = statement_text("Allow", root, r#""kms:*""#, r#""*""#);
    let deny = statement_text("Deny", r#""*""#, r#""kms:Put*""#, r#""*""#);
    assert_eq!(check_statements(&format!("{allow},{deny}")), Err(MalformedPolicy::LocksCallerOut));
    let not_principal = allow.replace("Principal", "NotPrincipal");
    assert_eq!(check_statements(&not_principal), Err(MalformedPolicy::LocksCallerOut));
    let no_action = format!(r#"{{"Effect":"Allow","Principal":{root},"Resource":"*"}}"#);
    assert_eq!(check_statements(&no_action), Err(MalformedPolicy::LocksCallerOut));
    let text = format!(r#"{{"Statement":{no_action}}}"#);
    let account = "111122223333".parse().unwrap();
    let bypass = true;
    assert_eq!(
        check_policy(&text, ROOT, account, KEY, bypass),
        Ok(()),
        "the lockout check ran although it was bypassed"
    );
}

/// Catches a pattern that matches too much or too little.
#[test]
fn wildcards() {
    for (pattern, text, is_match) in [
        ("*", "", true),
        ("", "", true),
        ("", "a", false),
        ("a*c*e", "abcde", true),
        ("a*c*e", "abcdef", false),
        ("?", "", false),
        ("a?c", "abc", true),
        ("**b", "aab", true),
    ] {
        assert_eq!(matches(pattern, text), is_match, "{pattern} {text}");
    }
}
