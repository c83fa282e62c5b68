//! CloudFormation templates as seed files.

use aws_sdk_kms::error::ProvideErrorMetadata;
use aws_sdk_kms::types::KeyState;
use keyrum_tests::Dev;
use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::{FIRST_REGION, client};

use crate::api::seed::stop;

/// The policy lets the root user only read, although it creates the alias and disables the key.
const TEMPLATE: &str = "
Parameters:
  Name: {Type: String}
Resources:
  Admin:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Statement: {Effect: Allow, Action: sts:AssumeRole, Principal: {Service: lambda.amazonaws.com}}
  Key:
    Type: AWS::KMS::Key
    Properties:
      Enabled: false
      KeyPolicy:
        Statement:
          - {Effect: Allow, Action: 'kms:*', Resource: '*', Principal: {AWS: !GetAtt Admin.Arn}}
          - {Effect: Allow, Action: 'kms:DescribeKey', Resource: '*', Principal: {AWS: !Ref AWS::AccountId}}
  Alias:
    Type: AWS::KMS::Alias
    Properties: {AliasName: !Sub 'alias/${Name}', TargetKeyId: !Ref Key}
";

/// Catches a key that lacks its template's policy or state after a start, a restart or a reset, and a second load that
/// creates something or reports a difference.
#[tokio::test]
async fn a_template_is_loaded_once() {
    let dir = tempfile::tempdir().unwrap();
    let (data, file) = (dir.path().join("data"), dir.path().join("app.yaml"));
    std::fs::write(&file, TEMPLATE).unwrap();
    let [data, file] = [&data, &file].map(|path| path.to_str().unwrap());
    let args = ["--nodes=1", "--data", data, "--seed-file", file, "--seed-parameter=Name=app"];
    let check_key = async |dev: &Dev| {
        let kms = client(&dev.ready.endpoint, FIRST_REGION, "000000000000");
        let described = kms.describe_key().key_id("alias/app").send().await;
        let key = described.unwrap().key_metadata.unwrap();
        assert_eq!(key.key_state, Some(KeyState::Disabled));
        let error = kms.enable_key().key_id(key.key_id).send().await.unwrap_err();
        assert_eq!(error.code(), Some("AccessDeniedException"));
    };
    let dev = Dev::start(&args).await;
    check_key(&dev).await;
    stop(dev).await;

    let dev = Dev::start(&args).await;
    let output = dev.output();
    assert_eq!(output.matches("0 created, 1 already existed").count(), 2, "{output}");
    assert!(!output.contains("differs"), "{output}");
    check_key(&dev).await;
    let reset = RawRequest::keyrum_route("POST", "reset");
    assert_eq!(reset.send(&dev.ready.endpoint).await.unwrap().status, 200);
    check_key(&dev).await;
}
