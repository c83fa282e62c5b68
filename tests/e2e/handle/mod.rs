//! Tests `keyrum::Cluster`, the Rust client package with which a user's tests start and control Keyrum, together with
//! the AWS SDK.

mod control;
mod failover;
mod readme;
mod subprocess;

use aws_sdk_kms::config::Credentials;
use keyrum::{Answer, Builder, Cluster, ServiceCall};
use keyrum_tests::http::RawRequest;
use keyrum_tests::{sdk, wait};

fn cluster_builder() -> Builder {
    Cluster::builder().program(keyrum_tests::keyrum())
}

/// Catches a method that kills, pauses, restarts, partitions or resets the cluster and that fails or has no effect.
#[tokio::test]
async fn a_region_stays_available_without_its_leader() {
    let cluster = cluster_builder().regions(["us-east-1"]).nodes(3).strict(false).start().unwrap();
    let kms = sdk::client(cluster.endpoint(), "us-east-1", "test");
    let can_create_key = async || kms.create_key().send().await.is_ok();
    cluster.kill("us-east-1/leader").unwrap();
    wait::until_true("successful CreateKey", wait::LONG, can_create_key).await;
    cluster.heal().unwrap();
    cluster.pause("us-east-1/1").unwrap();
    cluster.resume("us-east-1/1").unwrap();
    cluster.restart("us-east-1/1").unwrap();
    cluster.cut_between("us-east-1/1", "us-east-1/2").unwrap();
    cluster.cut("us-east-1/3").unwrap();
    let status = cluster.command(["fault", "status"]).unwrap();
    assert!(status.contains("cut from us-east-1/2"), "{status}");

    cluster.reset().unwrap();
    cluster.advance("1d").unwrap();
    let listed = kms.list_keys().send().await.unwrap();
    assert_eq!(listed.keys().len(), 0);
    assert_eq!(cluster.facts().regions["us-east-1"].nodes.len(), 3);
}

/// Catches an injected error that the SDK does not recognize, and an `after_change` fault whose write is not applied.
#[tokio::test]
async fn the_sdk_receives_injected_errors() {
    let cluster = cluster_builder().regions(["us-east-1"]).start().unwrap();
    let kms = sdk::client(cluster.endpoint(), "us-east-1", "test");
    let throttled = Answer::with("ThrottlingException").to("CreateKey").times(1);
    cluster.answer(throttled).unwrap();
    let error = kms.create_key().send().await.unwrap_err();
    let error = error.into_service_error();
    assert_eq!(error.meta().code(), Some("ThrottlingException"));
    let lost_response = Answer::with("KMSInternalException").to("CreateKey");
    cluster.answer(lost_response.times(1).after_change()).unwrap();
    assert!(kms.create_key().send().await.is_err());
    let listed = kms.list_keys().send().await.unwrap();
    assert_eq!(listed.keys().len(), 1);
}

/// Catches an error that does not name its cause, and a cluster that keeps running after its `Cluster` is dropped.
#[test]
fn errors_name_their_cause_and_drop_stops_the_cluster() {
    let bad_region = cluster_builder().regions(["nowhere"]).start().unwrap_err();
    assert!(bad_region.to_string().contains("nowhere"), "{bad_region}");
    let missing = Cluster::builder().program("no/such/program").start();
    let missing = missing.unwrap_err().to_string();
    assert!(missing.contains("no/such/program") && missing.contains("KEYRUM_BIN"));

    let cluster = cluster_builder().flag("--account").flag("111122223333").start();
    let cluster = cluster.unwrap();
    let unknown = cluster.kill("us-east-1/9").unwrap_err().to_string();
    assert!(unknown.contains("there is no node us-east-1/9"), "{unknown}");
    assert!(!cluster.report().contains("keyrum is ready"), "the report has the startup banner");
    let endpoint = cluster.endpoint().to_owned();
    drop(cluster);
    let addr = endpoint.strip_prefix("http://").unwrap();
    #[expect(clippy::disallowed_methods, reason = "the test probes a real port")]
    let connected = std::net::TcpStream::connect(addr);
    assert!(connected.is_err());
}

/// Catches a session that is not the role's, and headers that do not make a call come through the service.
#[tokio::test]
async fn a_role_calls_through_a_service() {
    let cluster = cluster_builder().start().unwrap();
    let url = cluster.endpoint();
    let linked = "Version=2010-05-08&Action=CreateServiceLinkedRole&AWSServiceName=rds.amazonaws.com";
    RawRequest::sts(linked).send(url).await.unwrap();
    let session = cluster.create_session("AWSServiceRoleForRDS", None).unwrap();
    let credentials =
        Credentials::new(session.access_key_id, session.secret_access_key, Some(session.session_token), None, "tests");
    // The policy of an AWS managed key allows the account's principals only through its service.
    RawRequest::kms("DescribeKey", r#"{"KeyId":"alias/aws/rds"}"#).send(url).await.unwrap();
    let request = RawRequest::kms("Encrypt", r#"{"KeyId":"alias/aws/rds","Plaintext":"eA=="}"#);
    for (call, status) in
        [(ServiceCall::via("rds"), 200), (ServiceCall::via("s3"), 400), (ServiceCall::by("rds.amazonaws.com"), 400)]
    {
        let mut request = request.clone();
        request.headers.extend_from_slice(call.source_arn("arn:aws:s3:::bucket").headers());
        let response = request.signed_with(&credentials, (url, "us-east-1", "kms")).send(url).await.unwrap();
        assert_eq!(response.status, status, "{}", response.text());
    }
}
