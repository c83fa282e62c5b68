//! AWS managed keys: their use through a service, their policies and their reserved aliases. The scripts in
//! `crates/sim/tests/scenarios/operations` test the other rules.

use std::collections::HashMap;

use aws_sdk_kms::primitives::Blob;
use keyrum_tests::Dev;
use keyrum_tests::sdk::assert_api_error;

use crate::api::clock::advance_clock;
use crate::api::test_account::TestAccount;

/// Marks a request as made through an AWS service, by setting the `x-keyrum-via-service` header.
macro_rules! via_service {
    ($service:expr, $call:expr) => {
        $call.customize().mutate_request(|request| {
            request.headers_mut().insert("x-keyrum-via-service", $service);
        })
    };
}

/// Catches a managed key that is missing until it is described. In recordings of AWS KMS, its policy decides at once.
#[tokio::test]
async fn the_first_encryption_creates_a_managed_key() {
    let account = TestAccount::on_shared_dev("managed").await;
    let encrypt = |alias| account.kms.encrypt().key_id(alias).plaintext(Blob::new("x"));

    let denied = encrypt("alias/aws/rds").send().await.unwrap_err();
    assert_eq!(denied.into_service_error().meta().code(), Some("AccessDeniedException"));
    let encrypted = via_service!("ssm", encrypt("alias/aws/ssm")).send().await.unwrap();
    assert_eq!(encrypted.key_id(), account.describe("alias/aws/ssm").await.arn());

    let missing = format!("Alias {} is not found.", account.arn("alias/aws/logs"));
    assert_api_error(encrypt("alias/aws/logs").send().await, "NotFoundException", &missing);
}

/// Catches mail that a mock of SES cannot encrypt, or that the account cannot read with a direct Decrypt.
#[tokio::test]
async fn the_account_decrypts_what_ses_has_encrypted() {
    let account = TestAccount::on_shared_dev("managed, mail").await;
    let context = [
        ("aws:ses:source-account", account.id.clone()),
        ("aws:ses:rule-name", "r".into()),
        ("aws:ses:message-id", "1".into()),
    ];
    let context = Some(HashMap::from(context.map(|(name, value)| (name.to_owned(), value))));
    let encrypt = || account.kms.encrypt().key_id("alias/aws/ses").plaintext(Blob::new("mail"));

    assert!(encrypt().set_encryption_context(context.clone()).send().await.is_err(), "a direct call");
    assert!(via_service!("ses", encrypt()).send().await.is_err(), "no encryption context");
    let encrypted = via_service!("ses", encrypt().set_encryption_context(context.clone())).send().await.unwrap();
    let decrypt = account.kms.decrypt().set_ciphertext_blob(encrypted.ciphertext_blob);
    let decrypted = decrypt.set_encryption_context(context).send().await.unwrap();
    assert_eq!(decrypted.plaintext.unwrap().as_ref(), b"mail");
}

/// Catches a managed key with another service's policy.
#[tokio::test]
async fn a_managed_key_has_the_policy_of_its_service() {
    let account = TestAccount::on_shared_dev("managed, policies").await;
    // Columns: service, the policy's ID and its number of statements.
    for (service, id, statements) in
        [("s3", "auto-s3-2", 2), ("lambda", "auto-awslambda-3", 5), ("ses", "auto-ses-2", 3)]
    {
        let key = account.describe(&format!("alias/aws/{service}")).await;
        let policy = account.kms.get_key_policy().key_id(key.key_id()).send().await;
        let policy = policy.unwrap().policy.unwrap();
        let policy: serde_json::Value = serde_json::from_str(&policy).unwrap();
        assert_eq!(policy["Id"], id);
        assert_eq!(policy["Statement"].as_array().unwrap().len(), statements);
    }
}

/// Catches an `alias/aws/` alias that a caller can create, delete or move.
#[tokio::test]
async fn callers_cannot_modify_reserved_aliases() {
    let account = TestAccount::on_shared_dev("managed, aliases").await;
    let kms = &account.kms;
    account.describe("alias/aws/ebs").await;
    let reserved = "The alias name for a customer managed CMK cannot begin with alias/aws/.";
    let alias = kms.delete_alias().alias_name("alias/aws/ebs");
    assert_api_error(alias.send().await, "NotAuthorizedException", reserved);
    let customer_key = account.new_key().await;
    let alias = kms.update_alias().alias_name("alias/aws/ebs");
    let alias = alias.target_key_id(&customer_key.id).send().await;
    assert_api_error(alias, "NotAuthorizedException", reserved);
    let alias = kms.create_alias().alias_name("alias/aws/mine");
    let alias = alias.target_key_id(&customer_key.id).send().await;
    assert_api_error(alias, "NotAuthorizedException", reserved);
}

/// Catches an AWS managed key that its own service cannot use, or that a caller can use without going through it.
#[tokio::test]
async fn only_its_service_can_use_a_managed_key() {
    let account = TestAccount::on_shared_dev("managed, mine").await;
    let key = account.describe("alias/aws/ebs").await;
    let (kms, id, arn) = (&account.kms, key.key_id(), key.arn().unwrap());
    let denied = |action: &str| {
        format!(
            "User: arn:aws:iam::{}:root is not authorized to perform: kms:{action} on resource: \
             {arn} because no resource-based policy allows the kms:{action} action",
            account.id
        )
    };
    let encrypt = || kms.encrypt().plaintext(Blob::new("secret"));
    let other = via_service!("s3", encrypt().key_id(id)).send().await;
    assert_api_error(other, "AccessDeniedException", &denied("Encrypt"));
    // EBS calls KMS under the service name `ec2`.
    let encrypted = via_service!("ec2", encrypt().key_id("alias/aws/ebs")).send().await;
    let blob = encrypted.unwrap().ciphertext_blob.unwrap();
    let decrypted = via_service!("ec2", kms.decrypt().ciphertext_blob(blob.clone()));
    let decrypted = decrypted.send().await.unwrap().plaintext.unwrap();
    assert_eq!(decrypted.as_ref(), b"secret");
    assert_api_error(kms.decrypt().ciphertext_blob(blob).send().await, "AccessDeniedException", &denied("Decrypt"));
    let invalid_service = via_service!("S3!", encrypt().key_id(id)).send().await;
    assert_api_error(
        invalid_service,
        "ValidationException",
        "The service to call through (x-keyrum-via-service) must be a name such as s3.",
    );
}

/// Catches a managed key that cannot decrypt older ciphertexts after its yearly rotation, and a rotation that
/// `keyrum clock advance` does not report.
#[tokio::test]
async fn a_rotated_managed_key_decrypts_older_ciphertexts() {
    let dev = Dev::start(&["--ephemeral", "--nodes", "1"]).await;
    let account = TestAccount::at(&dev.ready.endpoint, "managed, a year");
    let key = account.describe("alias/aws/s3").await;
    let (kms, id) = (&account.kms, key.key_id());
    let encrypted = via_service!("s3", kms.encrypt().key_id(id).plaintext(Blob::new("old")));
    let blob = encrypted.send().await.unwrap().ciphertext_blob.unwrap();
    let material = key.current_key_material_id();

    let output = advance_clock(&dev, "365d");
    assert!(output.status.success(), "{output:?}");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(stdout.contains(", 1 key rotated"), "{output:?}");
    let decrypted = via_service!("s3", kms.decrypt().ciphertext_blob(blob));
    let decrypted = decrypted.send().await.unwrap();
    assert_eq!(decrypted.plaintext().unwrap().as_ref(), b"old");
    assert_eq!(decrypted.key_material_id(), material);
}
