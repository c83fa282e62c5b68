//! Tests the rules of enforced accounts and of IAM's evaluation that `permission_model` does not generate.

use keyrum_tests::Dev;
use keyrum_tests::http::RawRequest;
use serde_json::json;

use super::iam::{TRUST, allow, create_user, credentials_in, elements, iam, iam_as, root, sts_as};
use super::roles::{call_as, send_signed, start_session};
use super::{DEFAULT_REGION, control, small_cluster, write_file};

async fn put_policy(dev: &Dev, name: &str, document: &str) {
    iam(dev, &format!("PutUserPolicy&UserName=ada&PolicyName={name}&{document}")).await;
}

/// Catches a key policy that the caller could never change, and a first multi-Region key without the permission to
/// create its service-linked role. Also catches either rule applying without enforcement.
#[tokio::test]
async fn enforcement_checks_the_permissions_that_create_key_implies() {
    let statement =
        json!({ "Effect": "Allow", "Principal": { "AWS": "000000000000" }, "Action": "*", "Resource": "*" });
    let with_policy = json!({ "Policy": json!({ "Statement": [statement] }).to_string() });
    for flags in [&["--enforce-iam"][..], &[]] {
        let dev = small_cluster(flags).await;
        let ada = create_user(&dev, "ada").await;
        put_policy(&dev, "create", &allow("kms:CreateKey", "*")).await;
        for (request, action, error) in [
            (&with_policy, "kms:PutKeyPolicy", "will not allow you to update the key policy"),
            (&json!({ "MultiRegion": true }), "iam:CreateServiceLinkedRole", "perform: iam:CreateServiceLinkedRole"),
        ] {
            let create = || call_as(&dev, &ada, DEFAULT_REGION, "CreateKey", request);
            let expected = if flags.is_empty() { "KeyMetadata" } else { error };
            assert!(create().await.text().contains(expected), "{action} with {flags:?}");
            put_policy(&dev, "implied", &allow(action, "*")).await;
            assert_eq!(create().await.status, 200, "{action}");
        }
        iam(&dev, "DeleteUserPolicy&UserName=ada&PolicyName=implied").await;
        let second = call_as(&dev, &ada, DEFAULT_REGION, "CreateKey", &json!({ "MultiRegion": true })).await;
        assert_eq!(second.status, 200);
    }
}

/// Catches a misspelled role that gets the root user's permissions beside a template's roles, also in a new Region or
/// after a reset. Also catches a role that is rejected although a file mentions it, or although it is in another account.
#[tokio::test]
async fn seed_files_reject_a_misspelled_role() {
    let template = r#"
Parameters: {Team: {Type: String, Default: audit}}
Resources:
  Role:
    Type: AWS::IAM::Role
    Properties:
      RoleName: orders
      AssumeRolePolicyDocument:
        Statement: [{Effect: Allow, Principal: {AWS: !Sub "arn:aws:iam::000000000000:role/${Team}"}, Action: "sts:*"}]
  Function:
    Type: AWS::Lambda::Function
    Properties: {Role: !Sub "arn:aws:iam::${AWS::AccountId}:role/lambda"}
"#;
    let dir = tempfile::tempdir().unwrap();
    let dev = small_cluster(&["--seed-file", &write_file(&dir, "app.yaml", template)]).await;
    for region in [DEFAULT_REGION, "ap-south-1"] {
        for (role, is_admitted) in [
            ("000000000000:role/order", false),
            ("000000000000:role/audit", true),
            ("000000000000:role/lambda", true),
            ("111122223333:role/order", true),
        ] {
            let form = format!("AssumeRole&RoleSessionName=app&RoleArn=arn:aws:iam::{role}");
            let response = sts_as(&dev, &root(), region, &form).await;
            let expected = if is_admitted { "SessionToken" } else { "the seed files define" };
            assert!(response.text().contains(expected), "{role} in {region}: {}", response.text());
        }
        control(&dev, "POST", "reset", json!({})).await;
    }
}

/// Catches a role that silently gets the root user's permissions next to real roles, and a warning per call.
#[tokio::test]
async fn the_fallback_is_visible() {
    let (dev, arn) = (small_cluster(&[]).await, "arn:aws:iam::000000000000:role/order");
    let (_, session) = start_session(&dev, "AssumeRole", arn, "").await;
    let warnings = || dev.output().matches("this role does not exist").count();
    call_as(&dev, &session, DEFAULT_REGION, "ListKeys", &json!({})).await;
    assert_eq!(warnings(), 0);
    iam(&dev, &format!("CreateRole&RoleName=orders&AssumeRolePolicyDocument={TRUST}")).await;
    for (caller, region) in [(&session, DEFAULT_REGION), (&session, "eu-west-1"), (&root(), DEFAULT_REGION)] {
        call_as(&dev, caller, region, "ListKeys", &json!({})).await;
    }
    assert_eq!(warnings(), 1);
    let calls = control(&dev, "GET", "calls", json!({})).await;
    let roles = calls["calls"].as_array().unwrap().iter().map(|call| call["undeclared_role"].as_str());
    assert_eq!(Vec::from_iter(roles), [Some(arn), Some(arn), Some(arn), None]);
}

/// Catches an ignored Deny in an AWS managed policy, a policy that is silently not evaluated, a user's session that
/// can call IAM, and a token that is shorter than requested.
#[tokio::test]
async fn managed_policies_and_sessions_limit_a_user() {
    let dev = small_cluster(&[]).await;
    let ada = create_user(&dev, "ada").await;
    put_policy(&dev, "all", &allow("*", "*")).await;
    let issued = sts_as(&dev, &ada, DEFAULT_REGION, "GetSessionToken&MinimumSessionTokenSize=4096").await.text();
    assert_eq!(elements(&issued, "SessionTokenSize"), ["4096"]);
    let session = credentials_in(&issued);
    assert_eq!(call_as(&dev, &session, DEFAULT_REGION, "CreateKey", &json!({})).await.status, 200);
    assert_eq!(elements(&iam_as(&dev, &session, "ListRoles").await.text(), "Code"), ["InvalidClientTokenId"]);
    for name in ["AWSCompromisedKeyQuarantineV4", "AmazonS3FullAccess"] {
        iam(&dev, &format!("AttachUserPolicy&UserName=ada&PolicyArn=arn:aws:iam::aws:policy/{name}")).await;
        assert_eq!(dev.output().contains(name), name == "AmazonS3FullAccess");
    }
    let denied = call_as(&dev, &ada, DEFAULT_REGION, "CreateKey", &json!({})).await;
    assert!(denied.text().contains("explicit deny"), "{}", denied.text());
}

/// Catches IAM calls that use the partition or the name of the cluster's first Region, and a lost carriage return.
#[tokio::test]
async fn iam_uses_the_partition_of_the_request() {
    let (dev, region) = (small_cluster(&["--regions", "eu-west-1,us-gov-east-1"]).await, "us-gov-east-1");
    let trust = TRUST.replace("000000000000", "arn:aws-us-gov:iam::000000000000:root");
    let form = format!("Action=CreateRole&RoleName=app&Description=a%0D%0Ab&AssumeRolePolicyDocument={trust}");
    let role = send_signed(&dev, &root(), (region, "iam"), RawRequest::sts(form)).await.text();
    assert_eq!(elements(&role, "Description"), ["a&#xD;\nb"]);
    let assume = format!("AssumeRole&RoleSessionName=test&RoleArn={}", elements(&role, "Arn")[0]);
    assert_eq!(sts_as(&dev, &root(), region, &assume).await.status, 200);

    let ada = create_user(&dev, "ada").await;
    let condition = json!({ "StringEquals": { "aws:RequestedRegion": "us-east-1" } });
    let statement = json!({ "Effect": "Allow", "Action": "*", "Resource": "*", "Condition": condition });
    put_policy(&dev, "global", &format!("PolicyDocument={}", json!({ "Statement": statement }))).await;
    for (region, status) in [("eu-west-1", 200), (region, 403)] {
        let response = send_signed(&dev, &ada, (region, "iam"), RawRequest::sts("Action=ListRoles")).await;
        assert_eq!(response.status, status, "{region}");
    }
}

/// Catches a Deny that a caller evades by signing for another partition.
#[tokio::test]
async fn a_deny_applies_in_every_partition() {
    let dev = small_cluster(&[]).await;
    let ada = create_user(&dev, "ada").await;
    put_policy(&dev, "all", &allow("*", "*")).await;
    put_policy(&dev, "deny", &allow("iam:*", "arn:aws:iam::000000000000:user/ada").replace("Allow", "Deny")).await;
    let response = send_signed(&dev, &ada, ("cn-north-1", "iam"), RawRequest::sts("Action=GetUser")).await;
    assert_eq!(response.status, 403);
}

/// Catches a Region that treats a role as undeclared because it was created while the Region was down, and one that
/// serves no undeclared role after it has recovered and the first Region has failed.
#[tokio::test]
async fn a_region_learns_the_roles_that_it_missed() {
    let (dev, region) = (small_cluster(&[]).await, "eu-west-1");
    let assume = async |name| {
        let form = format!("AssumeRole&RoleSessionName=test&RoleArn=arn:aws:iam::000000000000:role/{name}");
        credentials_in(&sts_as(&dev, &root(), region, &form).await.text())
    };
    control(&dev, "POST", "faults", json!({ "fault": "kill", "node": "eu-west-1/1" })).await;
    iam(&dev, &format!("CreateRole&RoleName=new&AssumeRolePolicyDocument={TRUST}")).await;
    control(&dev, "DELETE", "faults", json!({})).await;
    let session = assume("new").await;
    assert_eq!(call_as(&dev, &session, region, "ListKeys", &json!({})).await.status, 400);
    control(&dev, "POST", "faults", json!({ "fault": "outage", "region": DEFAULT_REGION })).await;
    let session = assume("undeclared").await;
    assert_eq!(call_as(&dev, &session, region, "ListKeys", &json!({})).await.status, 200);
}
