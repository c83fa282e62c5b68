//! Authorization through grants: delegation with CreateGrant, retirement, service grants, and what other accounts can
//! learn.

use keyrum_tests::requests::blob;
use keyrum_tests::wait;
use serde_json::{Value, json};

use crate::authorization::callers::{
    ApiResult, Caller, IdentityFile, OTHER_ACCOUNT, OWNER_ACCOUNT, identity_statement,
};
use crate::authorization::matrix::start_cluster;
use crate::authorization::requests::{Fixture, root_statement};

/// Returns whether the request succeeded. Panics on any error other than AccessDeniedException.
fn is_allowed(response: &ApiResult) -> bool {
    match response {
        Ok(_) => true,
        Err((code, message)) => {
            assert_eq!(code, "AccessDeniedException", "{message}");
            false
        }
    }
}

/// Sends a CreateGrant request as `caller`.
async fn create_grant(
    fixture: &Fixture,
    caller: &Caller,
    key: &str,
    grantee: &str,
    operations: &[&str],
    constraints: &Value,
) -> ApiResult {
    let mut body = json!({"KeyId": key, "GranteePrincipal": grantee, "Operations": operations});
    if !constraints.is_null() {
        body["Constraints"] = constraints.clone();
    }
    fixture.client.call(caller, "CreateGrant", &body).await
}

/// Catches a child grant, created with a parent grant's CreateGrant permission, that allows an operation or encryption
/// context that the parent does not. This includes grandchildren, and a child that combines two parents. Also catches a
/// valid child grant that is rejected or does not work.
#[tokio::test(flavor = "multi_thread")]
async fn a_child_grant_never_exceeds_its_parent() {
    let mut identities = IdentityFile::default();
    let parent = identities.add_user(OWNER_ACCOUNT, "parent", &[]);
    let child = identities.add_user(OWNER_ACCOUNT, "child", &[]);
    let (_dev, _dir, fixture) = start_cluster(identities).await;
    let subset = |pairs: Value| json!({"EncryptionContextSubset": pairs});
    let equals = |pairs: Value| json!({"EncryptionContextEquals": pairs});
    let (one_pair, two_pairs) = (json!({"a": "1"}), json!({"a": "1", "b": "2"}));
    let all = ["CreateGrant", "Encrypt", "GenerateDataKey"];
    // Each case has the parent's constraints, the child's operations and constraints, and whether the child is allowed.
    let cases: Vec<(Value, &[&str], Value, bool)> = vec![
        (Value::Null, &["Encrypt"], Value::Null, true),
        (Value::Null, &all, Value::Null, true),
        (Value::Null, &["Encrypt"], subset(one_pair.clone()), true),
        (Value::Null, &["Decrypt"], Value::Null, false),
        (Value::Null, &["Encrypt", "Decrypt"], Value::Null, false),
        (Value::Null, &["Encrypt", "DescribeKey"], Value::Null, false),
        (Value::Null, &["Encrypt", "RetireGrant"], Value::Null, false),
        (subset(one_pair.clone()), &["Encrypt"], subset(one_pair.clone()), true),
        (subset(one_pair.clone()), &all, subset(two_pairs.clone()), true),
        (subset(one_pair.clone()), &["Encrypt"], equals(one_pair.clone()), true),
        (subset(one_pair.clone()), &["Encrypt"], equals(two_pairs.clone()), true),
        (subset(one_pair.clone()), &["Encrypt"], Value::Null, false),
        (subset(one_pair.clone()), &["Encrypt"], subset(json!({"a": "2"})), false),
        (subset(one_pair.clone()), &["Encrypt"], subset(json!({"b": "2"})), false),
        (subset(one_pair.clone()), &["Encrypt"], equals(json!({"b": "2"})), false),
        (subset(two_pairs.clone()), &["Encrypt"], subset(one_pair.clone()), false),
        (subset(one_pair.clone()), &["Decrypt"], subset(one_pair.clone()), false),
        (equals(one_pair.clone()), &["Encrypt"], equals(one_pair.clone()), true),
        (equals(one_pair.clone()), &["Encrypt"], equals(two_pairs.clone()), false),
        (equals(one_pair.clone()), &["Encrypt"], subset(one_pair.clone()), false),
        (equals(one_pair.clone()), &["Encrypt"], Value::Null, false),
        (equals(two_pairs.clone()), &["Encrypt"], equals(one_pair.clone()), false),
    ];
    let admin = fixture.admin.clone();
    for (parent_constraints, operations, child_constraints, expected) in cases {
        let key = fixture.new_key("Encrypt", &[]).await;
        let created = create_grant(&fixture, &admin, &key, &parent.arn, &all, &parent_constraints).await;
        assert!(is_allowed(&created));
        let created = create_grant(&fixture, &parent, &key, &child.arn, operations, &child_constraints).await;
        let case = format!("{parent_constraints}: {operations:?} {child_constraints}: {created:?}");
        assert_eq!(is_allowed(&created), expected, "{case}");
        if let Err((_, message)) = created {
            let (caller_arn, action) = (&parent.arn, "kms:CreateGrant");
            let expected_message = format!(
                "User: {caller_arn} is not authorized to perform: {action} on resource: {key} because no resource-based policy allows the {action} action"
            );
            assert_eq!(message, expected_message);
        }
        // The child can encrypt only if its grant was created, and only with the context that the grant requires.
        let mut context = json!({});
        for constraints in [&child_constraints, &parent_constraints] {
            if let Some((_, pairs)) = constraints.as_object().and_then(|all| all.iter().next()) {
                context = pairs.clone();
                break;
            }
        }
        let body = json!({"KeyId": key, "Plaintext": blob("x"), "EncryptionContext": context});
        let used = fixture.client.call(&child, "Encrypt", &body).await;
        assert_eq!(is_allowed(&used), expected, "{case}: {used:?}");
        if expected && context != json!({}) {
            let body = json!({"KeyId": key, "Plaintext": blob("x")});
            let used = fixture.client.call(&child, "Encrypt", &body).await;
            assert!(!is_allowed(&used), "{case}");
        }
        if expected && operations.contains(&"CreateGrant") && !child_constraints.is_null() {
            // A grandchild is limited by the child's constraints, not only by the parent's.
            for (constraints, expected) in [(&parent_constraints, false), (&child_constraints, true)] {
                let created = create_grant(&fixture, &child, &key, &child.arn, &["Encrypt"], constraints);
                assert_eq!(is_allowed(&created.await), expected, "{case}");
            }
        }
    }

    // A child cannot combine the operations of two parent grants.
    let key = fixture.new_key("Encrypt", &[]).await;
    for operations in [["CreateGrant", "Encrypt"], ["CreateGrant", "Decrypt"]] {
        let created = create_grant(&fixture, &admin, &key, &parent.arn, &operations, &Value::Null);
        assert!(is_allowed(&created.await));
    }
    for (operations, expected) in [(&["Encrypt", "Decrypt"][..], false), (&["Encrypt"], true), (&["Decrypt"], true)] {
        let created = create_grant(&fixture, &parent, &key, &child.arn, operations, &Value::Null);
        assert_eq!(is_allowed(&created.await), expected, "{operations:?}");
    }
}

/// Catches a caller who retires a grant without being named in it or authorized by the issuing account, and an ignored
/// explicit deny in the caller's IAM policy.
#[tokio::test(flavor = "multi_thread")]
async fn only_named_or_authorized_principals_retire_grants() {
    let retire = |effect| identity_statement(effect, "Action", &["kms:RetireGrant".to_owned()]);
    let mut identities = IdentityFile::default();
    // The key's account (ours) and the other one (theirs) each have a plain user without a policy, a user who is
    // allowed RetireGrant, and a user who is denied it.
    let names = ["nobody", "entitled", "barred"];
    let policies = [vec![], vec![retire("Allow")], vec![retire("Deny")]];
    let mut add_users = |account| {
        let created = names.iter().zip(&policies);
        let created = created.map(|(name, policies)| identities.add_user(account, name, policies));
        created.collect::<Vec<_>>()
    };
    let (ours, theirs) = (add_users(OWNER_ACCOUNT), add_users(OTHER_ACCOUNT));
    let (our_plain, our_allowed, our_denied) = (&ours[0], &ours[1], &ours[2]);
    let (their_plain, their_allowed, their_denied) = (&theirs[0], &theirs[1], &theirs[2]);
    let grantee = identities.add_user(OWNER_ACCOUNT, "grantee", &[]);
    let (_dev, _dir, fixture) = start_cluster(identities).await;
    // Each case has the caller, the retiring principal, the grantee if the grant includes RetireGrant, and whether the
    // caller may retire the grant.
    let cases = [
        (our_plain, None, None, false),
        (our_allowed, None, None, true),
        (our_denied, None, None, false),
        (their_plain, None, None, false),
        (their_allowed, None, None, false),
        (our_plain, Some(our_plain), None, true),
        (our_denied, Some(our_denied), None, false),
        (their_plain, Some(their_plain), None, false),
        (their_allowed, Some(their_allowed), None, true),
        (their_denied, Some(their_denied), None, false),
        (our_plain, Some(our_allowed), None, false),
        (our_plain, None, Some(our_plain), true),
        (our_denied, None, Some(our_denied), false),
        (their_plain, None, Some(their_plain), false),
        (their_allowed, None, Some(their_allowed), true),
    ];
    for (number, (caller, retiring, retiring_grantee, expected)) in cases.into_iter().enumerate() {
        for by_token in [false, true] {
            let key = fixture.new_key("RetireGrant", &[root_statement()]).await;
            let grant_recipient = retiring_grantee.unwrap_or(&grantee);
            let operations: &[&str] = match retiring_grantee {
                Some(_) => &["Encrypt", "RetireGrant"],
                None => &["Encrypt"],
            };
            let mut body = json!({"KeyId": key, "GranteePrincipal": grant_recipient.arn, "Operations": operations});
            if let Some(retiring) = retiring {
                body["RetiringPrincipal"] = retiring.arn.clone().into();
            }
            let created = fixture.ok("CreateGrant", body).await;
            let body = if by_token {
                json!({"GrantToken": created["GrantToken"]})
            } else {
                json!({"KeyId": key, "GrantId": created["GrantId"]})
            };
            let retired = fixture.client.call(caller, "RetireGrant", &body).await;
            assert_eq!(is_allowed(&retired), expected, "case {number}: {retired:?}");
            let remaining = fixture.ok("ListGrants", json!({"KeyId": key})).await;
            let remaining = remaining["Grants"].as_array().expect("ListGrants returns a list").len();
            assert_eq!(remaining, usize::from(!expected), "case {number}");
        }
    }
}

/// Catches a grant with a `SourceArn` constraint that works for a request from another source, and a service's grant
/// that another principal can use. Also catches a `SourceArn` constraint that blocks retirement.
#[tokio::test(flavor = "multi_thread")]
async fn source_and_service_grants_do_not_allow_direct_requests() {
    let mut identities = IdentityFile::default();
    let grantee = identities.add_user(OWNER_ACCOUNT, "grantee", &[]);
    let (_dev, _dir, fixture) = start_cluster(identities).await;
    let key = fixture.new_key("Encrypt", &[]).await;
    let topic = format!("arn:aws:sns:{}:{OWNER_ACCOUNT}:topic", fixture.client.region);
    let source = json!({"SourceArn": topic});
    let operations = ["Encrypt", "DescribeKey", "CreateGrant", "RetireGrant"];
    let admin = fixture.admin.clone();
    let created = create_grant(&fixture, &admin, &key, &grantee.arn, &operations, &source).await;
    let created = created.expect("the administrator may create grants");
    let body = json!({
        "KeyId": key,
        "GranteeServicePrincipal": "sns.amazonaws.com",
        "RetiringPrincipal": grantee.arn,
        "Operations": operations,
        "Constraints": source,
    });
    let to_service = fixture.ok("CreateGrant", body).await;
    let tokens = [&created, &to_service].map(|created| created["GrantToken"].clone());
    let child_grant = json!({
        "KeyId": key, "GranteePrincipal": grantee.arn, "Operations": ["Encrypt"],
        "Constraints": source,
    });
    for (operation, mut body) in [
        ("Encrypt", json!({"KeyId": key, "Plaintext": blob("x")})),
        ("DescribeKey", json!({"KeyId": key})),
        ("CreateGrant", child_grant),
    ] {
        for with_tokens in [false, true] {
            if with_tokens {
                body["GrantTokens"] = json!(tokens);
            }
            let response = fixture.client.call(&grantee, operation, &body).await;
            let caller_arn = &grantee.arn;
            let message = format!(
                "User: {caller_arn} is not authorized to perform: kms:{operation} on resource: {key} because no resource-based policy allows the kms:{operation} action"
            );
            let denied = ("AccessDeniedException".to_owned(), message);
            assert_eq!(response, Err(denied), "{operation} {body}");
        }
    }
    for created in [created, to_service] {
        let body = json!({"KeyId": key, "GrantId": created["GrantId"]});
        let response = fixture.client.call(&grantee, "RetireGrant", &body).await;
        assert!(is_allowed(&response), "{response:?}");
    }
}

/// Catches a response that reveals to another account whether a key, an alias or a grant exists.
#[tokio::test(flavor = "multi_thread")]
async fn other_accounts_cannot_learn_what_exists() {
    let mut identities = IdentityFile::default();
    let all = identity_statement("Allow", "Action", &["kms:*".to_owned()]);
    let outsiders =
        [identities.add_user(OTHER_ACCOUNT, "powerful", &[all]), identities.add_user(OTHER_ACCOUNT, "nobody", &[])];
    let (_dev, _dir, fixture) = start_cluster(identities).await;
    let key = fixture.new_key("Encrypt", &[root_statement()]).await;
    let disabled = fixture.new_key("Encrypt", &[root_statement()]).await;
    fixture.ok("DisableKey", json!({"KeyId": disabled})).await;
    let alias = fixture.new_alias(&key).await;
    let granted = fixture.new_grant(&key, &fixture.admin.arn, &["Encrypt", "RetireGrant"]).await;
    let ciphertext = fixture.ciphertext(&key).await;
    let prefix = format!("arn:aws:kms:{}:{OWNER_ACCOUNT}:", fixture.client.region);
    let absent = format!("{prefix}key/00000000-0000-4000-8000-000000000000");
    let absent_mrk = format!("{prefix}key/mrk-00000000000000000000000000000000");
    let alias_arn = format!("{prefix}{alias}");
    let absent_alias = format!("{prefix}alias/not-there");
    let matrix = crate::authorization::table::Table::parse(include_str!("matrix.tsv"));
    let mut compared = 0;
    for outsider in &outsiders {
        for row in &matrix.rows {
            // Skip the variants of a request, such as `Decrypt (no KeyId)`.
            let Some(operation) = row[0].split(' ').next().filter(|name| *name == row[0]) else {
                continue;
            };
            // Skip operations that accept no key ARN.
            let cross_account_cell = row[9];
            if cross_account_cell == "-" || operation == "ListRetirableGrants" {
                continue;
            }
            let mut body = fixture.prepare(operation, &Default::default()).await.body;
            if operation == "Decrypt" {
                body["CiphertextBlob"] = ciphertext.clone();
            }
            let key_fields = ["KeyId", "SourceKeyId", "TargetKeyId", "DestinationKeyId"];
            for field in key_fields.iter().filter(|name| body.get(**name).is_some()) {
                // Whichever key or alias the field names, the status and body must equal those of the first response.
                let mut first: Option<(u16, Vec<u8>)> = None;
                for name in [&key, &disabled, &absent, &absent_mrk, &alias_arn, &absent_alias] {
                    // Operations that reject all aliases do so with a separate message, which is excluded from the
                    // comparison below.
                    let mut body = body.clone();
                    body[*field] = name.as_str().into();
                    let response = fixture.client.call_raw(outsider, operation, &body).await;
                    let response = response.expect("the server responds");
                    let text = response.text();
                    let about_aliases = text.contains("liases");
                    let seen = (response.status.as_u16(), response.body);
                    assert_eq!(seen.0, 400, "{operation}: {text}");
                    if about_aliases {
                        continue;
                    }
                    let first = first.get_or_insert_with(|| seen.clone());
                    let first_body = String::from_utf8_lossy(&first.1);
                    assert_eq!(*first, seen, "{operation} {field} {name}: {text}, {first_body}");
                    compared += 1;
                }
            }
        }
        // Existing and missing grant IDs also get identical responses.
        for operation in ["RetireGrant", "RevokeGrant"] {
            let mut seen = Vec::new();
            let id = granted["GrantId"].clone();
            for (key, id) in [(&key, id.clone()), (&key, "0".repeat(64).into()), (&absent, id)] {
                let body = json!({"KeyId": key, "GrantId": id});
                let response = fixture.client.call_raw(outsider, operation, &body).await;
                seen.push(response.expect("the server responds").body);
            }
            assert!(seen.iter().all(|body| *body == seen[0]), "{operation}");
        }
    }
    assert!(compared > 100, "{compared}");
    // The outsiders' requests did not remove the grant.
    wait::until_true("remaining grant", wait::SHORT, async || {
        let remaining = fixture.ok("ListGrants", json!({"KeyId": key})).await;
        remaining["Grants"].as_array().is_some_and(|remaining| remaining.len() == 1)
    })
    .await;
}
