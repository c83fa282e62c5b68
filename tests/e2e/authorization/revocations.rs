//! Tests requests that race a change to their own caller. The lab's reference model covers nodes that are behind.

use aws_sdk_kms::config::Credentials;
use futures_util::future::{join, join_all};
use keyrum_tests::{Dev, wait};
use serde_json::json;

use crate::drop_in::iam::{create_user, iam, iam_as};
use crate::drop_in::roles::call_as;
use crate::drop_in::small_cluster;

const REGION: &str = "us-east-1";
const JOIN_TEAM: &str = "TagUser&UserName=ada&Tags.member.1.Key=team&Tags.member.1.Value=a";

/// Creates the user `ada`, who may do everything while she has the tag `team=a`.
async fn team_member(dev: &Dev) -> Credentials {
    let ada = create_user(dev, "ada").await;
    let in_team = json!({"StringEquals": {"aws:PrincipalTag/team": "a"}});
    let statement = json!({"Effect": "Allow", "Action": "*", "Resource": "*", "Condition": in_team});
    let policy = json!({"Version": "2012-10-17", "Statement": statement});
    iam(dev, &format!("PutUserPolicy&UserName=ada&PolicyName=team&PolicyDocument={policy}")).await;
    iam(dev, JOIN_TEAM).await;
    ada
}

/// Catches an IAM write that runs again after a conflict, but with the caller from before its revocation.
#[tokio::test]
async fn a_user_cannot_undo_its_own_revocation() {
    let dev = small_cluster(&["--regions", REGION]).await;
    let ada = team_member(&dev).await;

    for round in 0..50 {
        assert_eq!(call_as(&dev, &ada, REGION, "ListKeys", &json!({})).await.status, 200);
        join(iam(&dev, "UntagUser&UserName=ada&TagKeys.member.1=team"), iam_as(&dev, &ada, JOIN_TEAM)).await;

        let listed = call_as(&dev, &ada, REGION, "ListKeys", &json!({})).await.text();
        assert!(listed.contains("AccessDeniedException"), "round {round}: {listed}");
        iam(&dev, JOIN_TEAM).await;
    }
}

/// Catches requests that starve while their user keeps changing itself, and a rerun that takes effect, is audited or
/// counts against its quota a second time.
#[tokio::test]
async fn a_rerun_is_still_one_request() {
    let dir = tempfile::tempdir().unwrap();
    let dev = small_cluster(&["--regions", REGION, "--request-quotas", "--audit", dir.path().to_str().unwrap()]).await;
    let ada = team_member(&dev).await;

    // The quota of CreateKey is five requests per second.
    let send = async |number: usize| match number % 6 {
        5 => call_as(&dev, &ada, REGION, "CreateKey", &json!({})).await,
        _ => iam_as(&dev, &ada, &JOIN_TEAM.replace("team", &format!("tag{number}"))).await,
    };
    for response in join_all((0..30).map(send)).await {
        assert_eq!(response.status, 200, "{}", response.text());
    }

    let listed = call_as(&dev, &ada, REGION, "ListKeys", &json!({})).await.json();
    assert_eq!(listed["Keys"].as_array().unwrap().len(), 5);
    let counts = wait::until("the audit records", wait::LONG, async || {
        let records = std::fs::read_to_string(dir.path().join("us-east-1-1.jsonl")).ok()?;
        let counts = ["ListKeys", "CreateKey", "TagUser"]
            .map(|name| records.matches(&format!(r#""eventName":"{name}""#)).count());
        (counts[0] == 1 && counts[1] >= 5).then_some(counts)
    });
    assert_eq!(counts.await, [1, 5, 26]);
}

/// Catches a rerun that generates its RSA key again, during which its user is changed again.
#[tokio::test]
async fn a_slow_write_finishes_while_its_user_is_edited() {
    let dev = small_cluster(&["--regions", REGION]).await;
    let ada = team_member(&dev).await;
    let edit_forever = async {
        let mut interval = tokio::time::interval(std::time::Duration::from_millis(50));
        for number in 0..u32::MAX {
            interval.tick().await;
            iam(&dev, &format!("TagUser&UserName=ada&Tags.member.1.Key=edit&Tags.member.1.Value={number}")).await;
            interval.reset();
        }
    };

    let request = json!({"KeySpec": "RSA_3072", "KeyUsage": "SIGN_VERIFY"});
    tokio::select! {
        () = edit_forever => unreachable!(),
        created = call_as(&dev, &ada, REGION, "CreateKey", &request) => assert_eq!(created.status, 200, "{}", created.text()),
    }
}
