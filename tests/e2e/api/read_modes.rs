//! Read modes, which a request selects with the `x-keyrum-consistency` header. The strong modes (`linearizable` and
//! `lease`) see every acknowledged write, and the weak modes (`local` and `eventual`) may lag. This module also tests
//! that Regions are isolated from each other.

use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::{FIRST_REGION, SECOND_REGION};
use keyrum_tests::{shared_dev, wait};

use crate::api::test_account::{Key, TestAccount, arn};

const CONSISTENCY_HEADER: &str = "x-keyrum-consistency";

fn describe_request(account: &TestAccount, key: &Key, mode: &str) -> RawRequest {
    let body = format!(r#"{{"KeyId":"{}"}}"#, key.id);
    RawRequest::kms("DescribeKey", body)
        .with_dummy_signature(&account.id, FIRST_REGION)
        .header(CONSISTENCY_HEADER, mode)
}

/// Catches a `linearizable` or `lease` read that is rejected or misses an acknowledged write.
#[tokio::test]
async fn strong_reads_see_acknowledged_writes() {
    let account = TestAccount::on_shared_dev("strong reads").await;
    for round in 0..20 {
        let key = account.new_key().await;
        for node in &shared_dev().await.regions[FIRST_REGION].nodes {
            for mode in ["linearizable", "lease"] {
                let response = describe_request(&account, &key, mode).send(&node.api).await.unwrap();
                assert_eq!(response.status, 200, "round {round}, {mode}, node {}: {response:?}", node.id);
                assert_eq!(response.json()["KeyMetadata"]["KeyId"], key.id.as_str());
            }
        }
    }
}

/// Catches a `local` or `eventual` read that never sees an acknowledged write, and an accepted unknown read mode.
#[tokio::test]
async fn weak_reads_eventually_see_acknowledged_writes() {
    let account = TestAccount::on_shared_dev("weak reads").await;
    let key = account.new_key().await;
    for node in &shared_dev().await.regions[FIRST_REGION].nodes {
        for mode in ["local", "eventual"] {
            let description = format!("{mode} read on node {}", node.id);
            wait::until_true(&description, wait::SHORT, async || {
                let response = describe_request(&account, &key, mode).send(&node.api).await.unwrap();
                assert!(response.status == 200 || response.status == 400, "{response:?}");
                response.status == 200
            })
            .await;
        }
    }
    let response = describe_request(&account, &key, "psychic").send(&account.endpoint).await.unwrap();
    assert_eq!((response.status.as_u16(), &response.json()["__type"]), (400, &"ValidationException".into()));
}

/// Catches a Decrypt in `local` mode that fails because the node has not yet applied the creation of the key.
#[tokio::test]
async fn a_local_decrypt_finds_a_new_key_on_every_node() {
    let account = TestAccount::on_shared_dev("local decryption").await;
    for _ in 0..20 {
        let key = account.new_key().await;
        let blob = account.ciphertext(&key.id).await;
        for node in &shared_dev().await.regions[FIRST_REGION].nodes {
            let kms = TestAccount::at(&node.api, "local decryption").kms;
            let call = kms.decrypt().ciphertext_blob(blob.clone()).customize();
            let response = call.mutate_request(|request| {
                request.headers_mut().insert(CONSISTENCY_HEADER, "local");
            });
            let response = response.send().await.unwrap();
            assert_eq!(response.plaintext().unwrap().as_ref(), b"secret");
        }
    }
}

/// Catches a Region that serves another Region's keys, and an accepted request for a Region that the cluster lacks.
#[tokio::test]
async fn regions_are_separate() {
    let account = TestAccount::on_shared_dev("regions").await;
    let (local_key, second_region) = (account.new_key().await, account.client_in(SECOND_REGION));
    let created = second_region.create_key().send().await.unwrap().key_metadata.unwrap();
    let resource = format!("key/{}", created.key_id());
    assert_eq!(created.arn(), Some(arn(SECOND_REGION, &account.id, &resource).as_str()));
    let listed = second_region.list_keys().send().await.unwrap();
    assert_eq!(listed.keys().len(), 1);
    keyrum_tests::sdk::assert_api_error(
        second_region.describe_key().key_id(&local_key.arn).send().await,
        "NotFoundException",
        &format!("Invalid arn {FIRST_REGION}"),
    );
    let blob = account.ciphertext(&local_key.id).await;
    keyrum_tests::sdk::assert_api_error(
        second_region.decrypt().ciphertext_blob(blob).send().await,
        "AccessDeniedException",
        &keyrum_tests::sdk::hidden_ciphertext_message(&account.principal("root")),
    );
    let absent = account.client_in("ap-nowhere-1");
    let response = absent.list_keys().send().await;
    let message = "Credential should be scoped to a valid region. ";
    keyrum_tests::sdk::assert_api_error(response, "InvalidSignatureException", message);
}
