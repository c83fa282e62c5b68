//! Edits the templates of the example with copies, to test how they name their data.

use std::fs;

use keyrum_tests::{combined_output, keyrum};
use tokio::process::Command;

const MAIN: &str = include_str!("../../../examples/copies/main.yaml");
const STANDBY: &str = include_str!("../../../examples/copies/standby.yaml");

const SECRET_PATTERN: &str = "!Sub arn:aws:secretsmanager:*:${AWS::AccountId}:secret:orders/api-token-*";
const NO_STANDBY_SECRET: (&str, &str) = ("secretsmanager.*.amazonaws", "secretsmanager.us-east-1.amazonaws");
const NO_STANDBY_BUCKET: (&str, &str) = ("s3.*.amazonaws", "s3.us-east-1.amazonaws");

/// Checks the example after some replacements in its main template, and with more resources in the standby's.
async fn check(edits: &[(&str, &str)], more: &str, flags: &[&str], status: i32, expected: &str) {
    let main = edits.iter().fold(MAIN.to_owned(), |text, (old, new)| {
        assert!(text.contains(old), "{old}");
        text.replace(old, new)
    });
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("main.yaml"), main).unwrap();
    fs::write(dir.path().join("standby.yaml"), format!("{STANDBY}{more}")).unwrap();

    let mut command = Command::new(keyrum());
    command.args(["failover", "check", "--no-project", "@us-east-1=main.yaml", "@eu-west-1=standby.yaml"]);
    let output = command.args(flags).current_dir(dir.path()).output().await.unwrap();
    let text = combined_output(&output);
    assert!(output.status.code() == Some(status) && text.contains(expected), "{edits:?} {flags:?}:\n{text}");
}

/// Catches a reader that is not tried, because its policy names the data by a reference or by an unknown value.
#[tokio::test]
async fn a_reader_counts_however_it_names_its_data() {
    check(&[NO_STANDBY_BUCKET], "", &[], 1, "cannot read StandbyBucket").await;
    check(&[NO_STANDBY_SECRET, (SECRET_PATTERN, "!Ref Secret")], "", &[], 1, "cannot read Secret").await;

    let unchecked = "may be unable to read Secret";
    check(&[NO_STANDBY_SECRET, (SECRET_PATTERN, "!ImportValue secret")], "", &[], 3, unchecked).await;
    let generated = [NO_STANDBY_SECRET, ("      Name: orders/api-token\n", ""), ("orders/api-token-*", "Secret-*")];
    check(&generated, "", &[], 3, unchecked).await;

    // A known resource is no other one.
    check(&[NO_STANDBY_SECRET, (SECRET_PATTERN, "!GetAtt Bucket.Arn")], "", &[], 0, "Secret: ok").await;
}

/// Catches an acceptance of one stack's resource that also hides the broken copy of another's with that logical ID.
#[tokio::test]
async fn an_acceptance_covers_one_stack() {
    let scratch = "
  Bucket:
    Type: AWS::S3::Bucket
    Properties:
      BucketEncryption:
        ServerSideEncryptionConfiguration:
          - ServerSideEncryptionByDefault: {SSEAlgorithm: 'aws:kms', KMSMasterKeyID: !Ref StandbyKey}
";
    check(&[], scratch, &[], 1, "--accept-gap Bucket@eu-west-1").await;
    check(&[], scratch, &["--accept-gap=Bucket@eu-west-1"], 0, "Bucket@us-east-1: ok").await;
    for flag in ["--accept-gap=Bucket", "--accept-gap=Bucket@eu-west-1"] {
        check(&[NO_STANDBY_BUCKET], scratch, &[flag], 1, "cannot read StandbyBucket").await;
    }
}
