//! Runs the rule tables for decisions: principals, the layers of policies, and the lockout check.
//!
//! Each table in `table/` has one case per row. `check_table` takes a table, its number of columns and a closure, and
//! compares the closure's result with each row's second-to-last cell.

use keyrum_authz::{
    AuthorizationRequest, DeniedReason, EmptyContext, GrantMatch, IdentitySide, KeyPolicy, Policy, PolicyKind,
    PrincipalKind, ResourceSide, decide, locks_out,
};
use keyrum_types::GrantId;
use serde_json::{Value, json};

use crate::fixtures::{
    ForgedContext, KEY, check_table, decrypt_request, identity_policies, identity_policy, issuer, key_account,
    key_policy, key_policy_of, principal_match, requester, yes_or_no,
};

/// Catches a principal that matches the wrong requester, or that matches more strongly than it should.
#[test]
fn principals() {
    check_table(include_str!("table/principals.txt"), 5, |cells| {
        let [principal_element, requester_name, expected_match, ..] = cells[..] else { unreachable!() };
        let (element, value) = principal_element.split_once(' ').unwrap();
        let value: Value = serde_json::from_str(value).expect(value);
        let requester = requester(requester_name);
        // Builds a key policy with the row's element. A Deny comes with an Allow for everyone, which it can override.
        let policy = |effect: &str| {
            let statement = json!({"Effect": effect, element: value, "Action": "*", "Resource": "*"});
            let all = json!({"Effect": "Allow", "Principal": "*", "Action": "*", "Resource": "*"});
            let statements = if effect == "Deny" { json!([all, statement]) } else { json!([statement]) };
            key_policy(&json!({"Statement": statements}).to_string())
        };
        let allow_other_action = identity_policy("other");
        let allow_all = identity_policy("allow");
        let without_policies = IdentitySide::default();
        let under_boundary = IdentitySide { boundary: Some(&allow_other_action), ..IdentitySide::default() };
        let with_allow_all =
            IdentitySide { policies: vec![&allow_all], session_policies: vec![&allow_all], ..IdentitySide::default() };
        let is_allowed = |policy: &Policy, side: &IdentitySide<'_>| {
            let key = ResourceSide::Key { owner: requester.account, policy: KeyPolicy::Parsed(policy), grant: None };
            decide(&decrypt_request(requester, &EmptyContext), side, &key).is_ok()
        };
        let (allow, deny) = (policy("Allow"), policy("Deny"));
        // Infer the strength of the match from the least that the identity side must allow: `itself` works even under a
        // boundary that allows nothing relevant, `role` needs no identity policy, and `account` needs one.
        let actual_match = match () {
            () if is_allowed(&allow, &under_boundary) => "itself",
            () if is_allowed(&allow, &without_policies) => "role",
            () if is_allowed(&allow, &with_allow_all) => "account",
            () => "no",
        };
        assert_eq!(actual_match, expected_match, "{cells:?}");
        // A permissions boundary defeats the exemption of `NotPrincipal`, except in old logs.
        for is_exempt_despite_boundary in [false, true] {
            let bounded =
                IdentitySide { boundary: Some(&allow_all), is_exempt_despite_boundary, ..with_allow_all.clone() };
            let is_exempt =
                is_allowed(&deny, &with_allow_all) && (is_exempt_despite_boundary || element == "Principal");
            assert_eq!(is_allowed(&deny, &bounded), is_exempt, "{cells:?}");
        }
        // The row's result is whether the same element in a Deny statement covers the requester.
        yes_or_no(!is_allowed(&deny, &with_allow_all))
    });
}

/// Returns `allow` or the reason for the denial. `policies` holds the table cells for the identity policies, the
/// boundary and the session policies.
fn decision(
    requester_name: &str,
    action: &'static str,
    resource_arn: &str,
    policies: [&str; 3],
    resource: &ResourceSide<'_>,
) -> String {
    let [identity, boundary, session] = policies.map(identity_policies);
    let joined;
    let boundary = match &boundary[..] {
        [] => None,
        [one] => Some(one),
        _ => {
            // A boundary is a single policy, so a cell with both `allow` and `deny` becomes one with two statements.
            joined = allow_and_deny_boundary();
            Some(&joined)
        }
    };
    let requester = requester(requester_name);
    let side = IdentitySide {
        is_root: requester.kind == PrincipalKind::Root,
        policies: identity.iter().collect(),
        boundary,
        session_policies: session.iter().collect(),
        ..IdentitySide::default()
    };
    let request = AuthorizationRequest { action, resource: resource_arn, ..decrypt_request(requester, &EmptyContext) };
    match decide(&request, &side, resource) {
        Ok(permit) => {
            assert_eq!(permit.action(), action);
            "allow".to_owned()
        }
        Err(denied) => {
            assert_eq!((&*denied.principal, &*denied.action), (requester.arn, action));
            format!("{:?}", denied.reason)
        }
    }
}

fn allow_and_deny_boundary() -> Policy {
    let text = r#"{"Statement":[{"Effect":"Allow","Action":"*","Resource":"*"},
        {"Effect":"Deny","Action":"*","Resource":"*"}]}"#;
    Policy::parse(text, PolicyKind::Boundary).unwrap()
}

/// Catches a layer of policies that is ignored or has too much effect, and a denial with the wrong reason.
#[test]
fn decisions() {
    check_table(include_str!("table/decisions.txt"), 8, |cells| {
        let [requester_name, key_policy_cell, own_policies, boundary, session, grant, ..] = cells[..] else {
            unreachable!()
        };
        let policy = key_policy_of(key_policy_cell);
        // A grant's cell is the start of the issuer's account ID, a slash, and how the grantee matches the requester.
        let grant = grant.split_once('/').map(|(issuer_prefix, match_kind)| GrantMatch {
            id: GrantId([0; 32]),
            issuer: issuer(issuer_prefix),
            principal_match: principal_match(match_kind),
        });
        let resource = ResourceSide::Key {
            owner: key_account(),
            policy: match key_policy_cell {
                "default" => KeyPolicy::Default,
                _ => policy.as_ref().map_or(KeyPolicy::Unparsable, KeyPolicy::Parsed),
            },
            grant,
        };
        decision(requester_name, "Decrypt", KEY, [own_policies, boundary, session], &resource)
    });
}

/// Catches a wrong decision on CreateKey or RetireGrant, which no key policy affects.
#[test]
fn actions_without_a_key_policy() {
    check_table(include_str!("table/own.txt"), 7, |cells| {
        let [requester_name, action, own_policies, boundary, session, ..] = cells[..] else { unreachable!() };
        let policies = [own_policies, boundary, session];
        let Some(grant) = action.strip_prefix("retire:") else {
            return decision(requester_name, "CreateKey", "*", policies, &ResourceSide::None);
        };
        let (issuer_prefix, match_kind) = grant.split_once('/').unwrap();
        let resource = ResourceSide::Retirement {
            owner: key_account(),
            issuer: issuer(issuer_prefix),
            principal_match: principal_match(match_kind),
        };
        decision(requester_name, "RetireGrant", KEY, policies, &resource)
    });
}

/// Catches an accepted policy that locks the caller out, and a rejected policy that does not.
#[test]
fn lockout() {
    check_table(include_str!("table/lockout.txt"), 4, |cells| {
        let (requester_name, policy_cell) = (cells[0], cells[1]);
        let policy = key_policy_of(policy_cell).unwrap();
        yes_or_no(locks_out(
            &policy,
            &decrypt_request(requester(requester_name), &ForgedContext),
            &IdentitySide::of_root(),
        ))
    });
}

/// Catches a legacy statement with unparsable conditions that is treated as unconditional.
#[test]
fn unparsable_conditions_grant_no_access() {
    let is_allowed = |statements: &str| {
        let policy = Policy::parse_stored(&format!(r#"{{"Statement":[{statements}]}}"#)).unwrap();
        let key = ResourceSide::Key { owner: key_account(), policy: KeyPolicy::Parsed(&policy), grant: None };
        decide(&decrypt_request(requester("ada"), &EmptyContext), &IdentitySide::default(), &key).is_ok()
    };
    let all = r#""Principal":"*","Action":"*","Resource":"*""#;
    let unparsable = r#""Condition":{"StringIs":{"a:b":"c"}}"#;
    assert!(is_allowed(&format!(r#"{{"Effect":"Allow",{all}}}"#)));
    assert!(!is_allowed(&format!(r#"{{"Effect":"Allow",{all},{unparsable}}}"#)));
    assert!(!is_allowed(&format!(r#"{{"Effect":"Allow",{all}}},{{"Effect":"Deny",{all},{unparsable}}}"#)));
    assert!(is_allowed(&format!(r#"{{"Effect":"Allow",{all}}},{{"Effect":"Allow",{all},{unparsable}}}"#)));
}

/// Catches an old log that is replayed with the revised rules of feature level 6, under which these policies have a
/// different meaning.
#[test]
fn old_logs_keep_the_unrevised_rules() {
    let allows = |key: &str, own_policy: &str, revised_rules: bool| {
        let request = AuthorizationRequest { revised_rules, ..decrypt_request(requester("ada"), &EmptyContext) };
        let key = key_policy(&format!(r#"{{"Statement":{{"Effect":"Allow",{key}}}}}"#));
        let text = format!(r#"{{"Statement":{{"Effect":"Allow","Action":"*",{own_policy}}}}}"#);
        let own_policy = Policy::parse(&text, PolicyKind::Identity).unwrap();
        let side = IdentitySide { policies: vec![&own_policy], ..IdentitySide::default() };
        let resource = ResourceSide::Key { owner: key_account(), policy: KeyPolicy::Parsed(&key), grant: None };
        decide(&request, &side, &resource).is_ok()
    };
    let key_statement = |partition: &str| {
        let root = format!("arn:{partition}:iam::111122223333:root");
        format!(r#""Principal":{{"AWS":"{root}"}},"Action":"*","Resource":"*""#)
    };
    let all = r#""Resource":"*""#;
    for (key, own_policy, unrevised_result, revised_result) in [
        // Both sets of rules agree on an ordinary policy.
        (key_statement("aws"), all, true, true),
        // The root of another partition no longer matches.
        (key_statement("aws-cn"), all, true, false),
        // The missing parts of a partial ARN now match anything.
        (key_statement("aws"), r#""Resource":"arn:aws:kms""#, false, true),
        // aws:ResourceAccount now has a value.
        (key_statement("aws"), r#""Resource":"*","Condition":{"Null":{"aws:ResourceAccount":"true"}}"#, true, false),
    ] {
        assert_eq!(allows(&key, own_policy, false), unrevised_result, "{key} {own_policy}");
        assert_eq!(allows(&key, own_policy, true), revised_result, "{key} {own_policy}");
    }
}

/// Catches a denial reason that no row of the tables covers.
#[test]
fn tables_cover_every_denial_reason() {
    let tables = [include_str!("table/decisions.txt"), include_str!("table/own.txt")].concat();
    for reason in [
        DeniedReason::NoIdentityBasedPolicy,
        DeniedReason::NoResourceBasedPolicy,
        DeniedReason::DeniedByIdentityPolicy,
        DeniedReason::DeniedByResourcePolicy,
        DeniedReason::DeniedBySessionPolicy,
        DeniedReason::DeniedByPermissionsBoundary,
        DeniedReason::NoSessionPolicy,
        DeniedReason::NoPermissionsBoundary,
    ] {
        assert!(tables.contains(&format!("{reason:?}")), "{reason:?}");
    }
}
