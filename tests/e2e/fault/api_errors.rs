//! Tests `keyrum fault answer`, which injects API errors. Clients must see exactly the requested errors, regardless of
//! the number of nodes.

use aws_sdk_kms::error::ProvideErrorMetadata;
use aws_sdk_kms::primitives::Blob;
use keyrum_tests::ClusterSpec;
use keyrum_tests::http::RawRequest;

use crate::fault::*;

/// Returns the error code of a failed request, or `ok`.
fn error_code<T, E: ProvideErrorMetadata>(result: Result<T, E>) -> String {
    match result {
        Ok(_) => "ok".to_owned(),
        Err(error) => error.code().unwrap_or("none").to_owned(),
    }
}

/// Catches a fault that affects too many requests or the wrong ones, and a fault that the endpoint hides by retrying on
/// another node. Also catches a failed write that is applied without `--after-change`, or not applied with it.
#[tokio::test(flavor = "multi_thread")]
async fn clients_get_exactly_the_injected_errors() {
    let cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    let app = create_key(&kms, "app").await;
    let other = create_key(&kms, "other").await;
    let create_alias = kms.create_alias().alias_name("alias/app");
    create_alias.target_key_id(&app).send().await.unwrap();
    let encrypt = async |key: &str| {
        let encrypted = kms.encrypt().key_id(key).plaintext(Blob::new("x"));
        encrypted.send().await.unwrap().ciphertext_blob.unwrap()
    };
    let (app_ciphertext, other_ciphertext) = (encrypt(&app).await, encrypt(&other).await);
    let decrypt = async |encrypted: &Blob| {
        let decrypted = kms.decrypt().ciphertext_blob(encrypted.clone()).send().await;
        error_code(decrypted.map_err(|error| error.into_service_error()))
    };

    // Fail exactly three requests for one key. The endpoint normally retries a read's server error on another node.
    let injected =
        fault(&cluster, &["answer", "KMSInternalException", "Decrypt", "--key", "alias/app", "--times", "3"]);
    let injected = injected.await;
    assert!(injected.contains("for Decrypt on the key alias/app, the next 3 requests"), "{injected}");
    assert_eq!(decrypt(&other_ciphertext).await, "ok");
    for _ in 0..3 {
        assert_eq!(decrypt(&app_ciphertext).await, "KMSInternalException");
    }
    assert_eq!(decrypt(&app_ciphertext).await, "ok");
    let printed = fault(&cluster, &["status"]).await;
    assert!(printed.contains("no requests left") && printed.contains("3 of 4 requests"), "{printed}");
    let healed = fault(&cluster, &["heal"]).await;
    assert!(healed.contains("cleared fault 1 on API responses: 3 of 4 requests"), "{healed}");

    // Fail the requests of one caller. An access key ID that is an account ID authenticates as that account.
    let account = "444455556666";
    let account_client = sdk::client(cluster.endpoint(), FIRST_REGION, account);
    fault(&cluster, &["answer", "ThrottlingException", "ListKeys", "--caller", account]).await;
    let list = async |kms: &Client| {
        let listed = kms.list_keys().send().await;
        error_code(listed.map_err(|error| error.into_service_error()))
    };
    assert_eq!(list(&account_client).await, "ThrottlingException");
    assert_eq!(list(&kms).await, "ok");
    fault(&cluster, &["heal"]).await;

    // A failed CreateKey adds a third key only with `--after-change`.
    let key_count = async || kms.list_keys().send().await.unwrap().keys().len();
    fault(&cluster, &["answer", "KMSInternalException", "CreateKey", "--after-change"]).await;
    assert!(kms.create_key().send().await.is_err());
    assert_eq!(key_count().await, 3);
    fault(&cluster, &["heal"]).await;
    fault(&cluster, &["answer", "KMSInternalException", "CreateKey"]).await;
    assert!(kms.create_key().send().await.is_err());
    assert_eq!(key_count().await, 3);
    fault(&cluster, &["heal"]).await;
}

/// Catches a `silence` fault that responds, and a request that is executed after its client has given up.
#[tokio::test(flavor = "multi_thread")]
async fn a_silenced_region_accepts_requests_but_does_not_respond() {
    let cluster = Cluster::up(&ClusterSpec::one_region(1)).await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    fault(&cluster, &["answer", "silence", "--region", FIRST_REGION]).await;
    let abandoned = kms.create_key().send();
    let abandoned = tokio::time::timeout(std::time::Duration::from_millis(300), abandoned).await;
    assert!(abandoned.is_err(), "{abandoned:?}");
    // A second request still waits when the fault is cleared. It then fails, and neither request has created a key.
    let pending = keyrum_runtime::spawn({
        let kms = kms.clone();
        async move { error_code(kms.create_key().send().await.map_err(|error| error.into_service_error())) }
    });
    wait::until_true("second silenced request", wait::LONG, async || {
        let printed = fault(&cluster, &["status"]).await;
        printed.contains("2 requests")
    })
    .await;
    fault(&cluster, &["heal"]).await;
    assert_eq!(pending.await.unwrap(), "ServiceUnavailable");
    let listed = kms.list_keys().send().await.unwrap();
    assert!(listed.keys().is_empty(), "{listed:?}");
}

/// Catches an injected error that AWS KMS could never return, and a fault that is accepted for an unknown Region.
#[tokio::test(flavor = "multi_thread")]
async fn errors_that_kms_never_returns_are_rejected() {
    let cluster = Cluster::up(&ClusterSpec::one_region(1)).await;
    for (args, expected) in [
        (&["answer", "ThrottlingException", "decrypt"][..], "did you mean Decrypt?"),
        (&["answer", "InvalidCiphertextException", "Encrypt"], "Encrypt never returns"),
        (&["answer", "NoSuchException"], "KMS has no error"),
        (&["answer", "silence", "--region", "eu-west-1"], "there is no Region eu-west-1"),
    ] {
        let rejection = fault_error(&cluster, args).await;
        assert!(rejection.contains("nothing was changed") && rejection.contains(expected), "{rejection}");
    }
    // The client sees the same error as from AWS KMS, plus a header that identifies the fault.
    fault(&cluster, &["answer", "ThrottlingException", "--times", "1"]).await;
    let response = RawRequest::kms("ListKeys", "{}").send(cluster.endpoint()).await;
    let response = response.unwrap();
    let rate = "You have exceeded the rate at which you may call KMS. Reduce the frequency of your calls.";
    response.assert_api_error(400, "ThrottlingException", rate);
    assert_eq!(response.header("x-keyrum-fault"), Some("1"));
}
