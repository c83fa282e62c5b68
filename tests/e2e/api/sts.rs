//! STS on the KMS endpoint: GetCallerIdentity, which deployment tools call before anything else.

use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::account_of;
use keyrum_tests::shared_dev;

/// Catches a caller identity that does not match the account that the access key ID selects.
#[tokio::test]
async fn get_caller_identity_returns_the_callers_account() {
    let endpoint = &shared_dev().await.endpoint;
    let account = account_of("sts");
    let scope = format!("{account}/20260101/us-east-1/sts/aws4_request");
    let value =
        format!("AWS4-HMAC-SHA256 Credential={scope}, SignedHeaders=host;x-amz-date, Signature={}", "0".repeat(64));
    let request = RawRequest::sts("Action=GetCallerIdentity&Version=2011-06-15")
        .header("authorization", &value)
        .header("x-amz-date", "20260101T000000Z");
    let response = request.send(endpoint).await.unwrap();
    assert_eq!(response.status, 200, "{response:?}");
    assert!(response.header("content-type").unwrap().starts_with("text/xml"), "{response:?}");
    let text = response.text();
    for part in [
        format!("<Arn>arn:aws:iam::{account}:root</Arn>"),
        format!("<Account>{account}</Account>"),
        format!("<UserId>{account}</UserId>"),
        "<GetCallerIdentityResponse xmlns=\"https://sts.amazonaws.com/doc/2011-06-15/\">".to_owned(),
        "<RequestId>".to_owned(),
    ] {
        assert!(text.contains(&part), "{part} is not in {text}");
    }
}

/// Catches an unsupported STS action that is handled as another action.
#[tokio::test]
async fn other_actions_are_unknown() {
    let endpoint = &shared_dev().await.endpoint;
    let request = RawRequest::sts("Action=AssumeRoleWithSAML&Version=2011-06-15");
    let response = request.send(endpoint).await.unwrap();
    assert_eq!(response.status, 400);
    assert!(response.text().contains("<Code>InvalidAction</Code>"), "{response:?}");
}
