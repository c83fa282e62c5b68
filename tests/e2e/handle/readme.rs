//! The examples in the README of the Rust package.

use std::process::Command;
use std::time::Duration;

use aws_sdk_kms::config::retry::RetryConfig;
use aws_sdk_kms::config::timeout::TimeoutConfig;
use aws_sdk_kms::primitives::Blob;
use keyrum::OutageMode;
use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::{self, FIRST_REGION};

use super::subprocess::{CHILD_ENV_VAR, run_child};

async fn round_trip(cluster: &keyrum::Cluster, kms: aws_sdk_kms::Client) -> Result<(), Box<dyn std::error::Error>> {
    let setup = cluster.setup()?;
    let key = kms.create_key().send().await?.key_metadata.unwrap().key_id;
    setup.clear()?;
    let encrypt = kms.encrypt().key_id(key).plaintext(Blob::new("hello"));
    let ciphertext = cluster.must(encrypt.send().await).ciphertext_blob.unwrap();
    let decrypted = cluster.must(kms.decrypt().ciphertext_blob(ciphertext).send().await);
    assert_eq!(decrypted.plaintext, Some(Blob::new("hello")));
    Ok(())
}

/// Catches a finding or an unclear case in correct code, under any of the default faults.
#[tokio::test]
async fn extended_the_explorer_passes_the_example() {
    if std::env::var_os(CHILD_ENV_VAR).is_some() {
        let cluster = super::cluster_builder().start().unwrap();
        let timeouts = TimeoutConfig::builder().operation_attempt_timeout(Duration::from_secs(4));
        let config = sdk::client(cluster.endpoint(), FIRST_REGION, "test").config().to_builder();
        let config = config.retry_config(RetryConfig::standard()).timeout_config(timeouts.build());
        return round_trip(&cluster, aws_sdk_kms::Client::from_conf(config.build())).await.unwrap();
    }
    let (_, example) = include_str!("../../../clients/rust/README.md").rsplit_once("```rust\n").unwrap();
    let (example, _) = example.split_once("\n```").unwrap();
    assert!(include_str!("readme.rs").contains(&example.replace('\n', "\n    ")), "the README's example has changed");
    let mut explorer = Command::new(keyrum_tests::keyrum());
    explorer.args(["lab", "explore", "--jobs=3", "--"]);
    let (code, output) = run_child(explorer, "readme::extended_the_explorer_passes_the_example");
    assert_eq!(code, Some(0), "{output}");
}

/// Catches a role whose session ends with a reset or misses a child process, a URL that leaves a client root, a `--role` that is ignored, and an outage
/// of KMS that takes IAM down.
#[tokio::test]
async fn a_role_survives_a_reset() {
    const ROLE: &str = "AWSServiceRoleForRDS";
    let error = super::cluster_builder().flag("--role=app").start().unwrap_err();
    assert!(error.to_string().contains("as_role"), "{error}");
    let cluster = super::cluster_builder().regions([FIRST_REGION]).strict(false).start().unwrap();
    assert!(cluster.as_role(ROLE, None).is_err());
    let create_role = async || {
        let _outage = cluster.kms_outage(FIRST_REGION, OutageMode::Refused).unwrap();
        let form = "Version=2010-05-08&Action=CreateServiceLinkedRole&AWSServiceName=rds.amazonaws.com";
        RawRequest::sts(form).send(cluster.endpoint()).await.unwrap();
    };
    create_role().await;
    let role = cluster.as_role(ROLE, None).unwrap();
    let first = role.session().unwrap().access_key_id;
    cluster.reset().unwrap();
    assert!(role.session().is_err());
    create_role().await;
    let second = role.session().unwrap().access_key_id;
    assert_ne!(first, second);
    let mut child = Command::new("printenv");
    role.apply_to(child.arg("AWS_ACCESS_KEY_ID")).unwrap();
    assert_eq!(child.output().unwrap().stdout.trim_ascii(), second.as_bytes());

    // The role has no permissions, unlike the root user whom these keys would select.
    let made_up = sdk::client(role.endpoint(), FIRST_REGION, "test");
    assert!(made_up.create_key().send().await.is_err());
    let decision = cluster.calls(None, None).unwrap().pop().unwrap().decision.unwrap();
    assert!(decision.role_from_url && decision.principal.contains(ROLE), "{decision:?}");
}
