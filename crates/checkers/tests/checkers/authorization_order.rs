//! Tests of the `authorization-order` checker on handwritten histories. The checker reports a call that succeeded with
//! a permission that was revoked before the call started.
//!
//! The `span` of a call, such as `(1, 2)`, is its start and end time. The last argument of `assert_fails` lists the
//! calls of the expected counterexample, by their position in the history.

use serde_json::{Value, json};

use super::*;

const KEY: &str = "k1";
const GUEST: &str = "444455556666";

fn root_arn(account: &str) -> String {
    format!("arn:aws:iam::{account}:root")
}

/// Returns a PutKeyPolicy call whose policy allows the guest account to encrypt.
fn open_policy(span: (u64, u64)) -> Call {
    let allows_guest = true;
    put_policy(span, allows_guest)
}

/// Returns a PutKeyPolicy call whose policy allows only the key's own account.
fn owner_only_policy(span: (u64, u64)) -> Call {
    let allows_guest = false;
    put_policy(span, allows_guest)
}

/// Returns a PutKeyPolicy call whose policy allows the key's own account everything, and optionally allows the guest
/// account to encrypt.
fn put_policy(span: (u64, u64), allows_guest: bool) -> Call {
    let allow = |account: &str, action: &str| {
        json!({ "Effect": "Allow", "Principal": { "AWS": root_arn(account) }, "Action": action,
            "Resource": "*" })
    };
    let mut statements = vec![allow("000000000000", "kms:*")];
    if allows_guest {
        statements.push(allow(GUEST, "kms:Encrypt"));
    }
    let policy = json!({ "Version": "2012-10-17", "Statement": statements }).to_string();
    succeeded(span, "PutKeyPolicy", json!({ "KeyId": KEY, "Policy": policy }), Value::Null)
}

fn create_grant(span: (u64, u64), grant: &str) -> Call {
    let input = json!({ "KeyId": KEY, "GranteePrincipal": root_arn(GUEST), "Operations": ["Encrypt"] });
    succeeded(span, "CreateGrant", input, json!({ "GrantId": grant }))
}

fn revoke_grant(span: (u64, u64), grant: &str) -> Call {
    succeeded(span, "RevokeGrant", json!({ "KeyId": KEY, "GrantId": grant }), Value::Null)
}

fn guest_encrypt(span: (u64, u64)) -> Call {
    let mut call = succeeded(span, "Encrypt", json!({ "KeyId": arn(KEY) }), json!({ "KeyId": arn(KEY) }));
    call.caller = Some(GUEST.to_owned());
    by_client(1, call)
}

const CHECKER: &str = "authorization-order";

/// Catches an undetected call after a policy stopped allowing it, and a reported call that may have preceded the policy
/// change.
#[test]
fn a_replaced_policy_no_longer_authorizes() {
    let calls = |later_calls: Vec<Call>| [vec![create_key((1, 2), KEY), open_policy((3, 4))], later_calls].concat();
    assert_holds(CHECKER, calls(vec![guest_encrypt((5, 6))]));
    // The policy change overlaps the guest's call, so the call may have come first.
    assert_holds(CHECKER, calls(vec![owner_only_policy((5, 9)), guest_encrypt((8, 10))]));
    assert_fails(CHECKER, calls(vec![owner_only_policy((5, 6)), guest_encrypt((7, 8))]), &[0, 2, 3]);
    assert_holds(CHECKER, calls(vec![unknown(owner_only_policy((5, 6))), guest_encrypt((7, 8))]));
    // The policy that allows the guest again has an unknown outcome, so it may be active.
    assert_holds(CHECKER, calls(vec![owner_only_policy((5, 6)), unknown(open_policy((7, 8))), guest_encrypt((9, 10))]));
    let denied = rejected(guest_encrypt((7, 8)), "AccessDeniedException", "no");
    assert_holds(CHECKER, calls(vec![owner_only_policy((5, 6)), denied]));
    // A local read may be authorized by a stale policy, so this checker ignores it.
    let weak_read = local_read(2, guest_encrypt((7, 8)));
    assert_eq!(run_checker(CHECKER, calls(vec![owner_only_policy((5, 6)), weak_read])).verdict, CheckVerdict::Unknown);
}

/// Catches an undetected call after the only grant was revoked, and a reported call that another grant still allows.
#[test]
fn a_revoked_grant_no_longer_authorizes() {
    let calls =
        |later_calls: Vec<Call>| [vec![create_key((1, 2), KEY), create_grant((3, 4), "g1")], later_calls].concat();
    assert_holds(CHECKER, calls(vec![guest_encrypt((5, 6))]));
    // The revocation overlaps the guest's call, so the call may have come first.
    assert_holds(CHECKER, calls(vec![revoke_grant((5, 7), "g1"), guest_encrypt((6, 8))]));
    assert_fails(CHECKER, calls(vec![revoke_grant((5, 6), "g1"), guest_encrypt((7, 8))]), &[0, 2, 3]);
    // Another grant allows the call, or may allow it.
    assert_holds(CHECKER, calls(vec![create_grant((5, 6), "g2"), revoke_grant((7, 8), "g1"), guest_encrypt((9, 10))]));
    assert_holds(
        CHECKER,
        calls(vec![revoke_grant((5, 6), "g1"), unknown(create_grant((7, 8), "g2")), guest_encrypt((9, 10))]),
    );
    // A revocation with an unknown outcome may not have happened.
    assert_holds(CHECKER, calls(vec![unknown(revoke_grant((5, 6), "g1")), guest_encrypt((7, 8))]));
    // The history lacks the key's creation, so the key may have other grants.
    let calls =
        vec![owner_only_policy((1, 2)), create_grant((3, 4), "g1"), revoke_grant((5, 6), "g1"), guest_encrypt((7, 8))];
    assert_ne!(run_checker(CHECKER, calls).verdict, CheckVerdict::False);
}

/// Catches an undetected call by the key's own account that a policy denies to everybody.
#[test]
fn a_deny_for_everybody_applies_to_the_owner() {
    let deny = json!({ "Statement": [{ "Effect": "Deny", "Principal": { "AWS": "*" },
        "Action": "kms:UpdatePrimaryRegion", "Resource": "*" }] });
    let forbid = json!({ "KeyId": KEY, "Policy": deny.to_string() });
    let calls = |start: u64| {
        vec![
            create_key((1, 2), KEY),
            succeeded((3, 6), "PutKeyPolicy", forbid.clone(), Value::Null),
            key_call((start, 10), "UpdatePrimaryRegion", KEY),
        ]
    };
    // PutKeyPolicy ends at time 6, so only a call that starts later is a violation.
    assert_holds(CHECKER, calls(5));
    assert_fails(CHECKER, calls(7), &[1, 2]);
}

/// Catches a denial of one role that is overlooked or applied to others, and a stale authorization that is not counted.
#[test]
fn a_denied_role_is_reported_by_the_checker_of_its_read_mode() {
    let deny = json!({ "Effect": "Deny", "Principal": { "AWS": "arn:aws:iam::000000000000:role/app" }, "Action": "kms:*", "Resource": "*" });
    let allow = json!({ "Effect": "Allow", "Principal": "*", "Action": "kms:*", "Resource": "*" });
    let input = json!({ "KeyId": KEY, "Policy": json!({ "Statement": [allow, deny] }).to_string() });
    let history = |role: &str, read_mode: &'static str| Experiment {
        calls: vec![
            create_key((0, 1), KEY),
            succeeded((10, 20), "PutKeyPolicy", input.clone(), Value::Null),
            Call {
                caller: None,
                role: Some(role.to_owned()),
                reads: Some(read_mode.into()),
                ..guest_encrypt((50, 60))
            },
        ],
        ..Experiment::default()
    };
    let violations = |role, read_mode| {
        checker_by_name("authorization-order").unwrap().check(&history(role, read_mode)).findings.len()
    };
    assert_eq!([violations("app", "lease"), violations("other", "lease"), violations("app", "local")], [1, 0, 0]);
    // A local read counts as stale instead. Its age is the time from the end of PutKeyPolicy (20) to its start (50).
    let ages =
        |role, mode| Vec::from_iter(keyrum_checkers::stale_read_ages(&history(role, mode)).unwrap().into_values());
    // The metrics count it in every read mode.
    for mode in ["local", "lease", "linearizable"] {
        assert_eq!([ages("app", mode), ages("other", mode)], [vec![30], vec![]], "{mode}");
    }
}
