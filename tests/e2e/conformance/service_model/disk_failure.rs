//! Covers the error that every operation returns after a node's disk has failed.

use std::sync::Arc;

use futures_util::future::join_all;
use keyrum_tests::requests::SYMMETRIC;
use keyrum_tests::sdk::{FIRST_REGION, SECOND_REGION};
use keyrum_tests::{Dev, wait};
use serde_json::json;

use super::quorum_loss::valid_requests;
use crate::conformance::client::KmsClient;
use crate::conformance::prepared_keys::{SINGLE_REGION, new_key};

/// The maximum file size, in units of 512 bytes. It leaves enough space to create the keys for the requests.
const FILE_SIZE_LIMIT: u32 = 8192;

pub(super) async fn cover(main_client: &KmsClient) {
    let regions = [FIRST_REGION, SECOND_REGION].join(",");
    let args = ["--ephemeral", "--nodes", "1", "--regions", &regions];
    let dev = Dev::start_with_file_size_limit(FILE_SIZE_LIMIT, &args).await;
    // This cluster's responses count towards the main client's coverage of the service model.
    let kms = KmsClient {
        endpoint: dev.ready.endpoint.clone(),
        coverage: Arc::clone(&main_client.coverage),
        ..main_client.clone()
    };
    let requests = valid_requests(&kms).await;
    let id = new_key(&kms, SYMMETRIC, SINGLE_REGION).await;
    // Write large policies until a file reaches the size limit, which the node treats as a disk failure.
    let policy = json!({"KeyId": id, "Policy": super::keys::policy(&kms.account, &"x".repeat(30_000))});
    wait::until_true("full disk", wait::LONG, async || kms.call_once("PutKeyPolicy", &policy).await.is_err()).await;
    let checks = requests.iter().map(async |(operation, body)| {
        // GenerateRandom needs no disk.
        if *operation == "GenerateRandom" {
            kms.ok(operation, body.clone()).await;
            return;
        }
        let error = kms.call_once(operation, body).await.expect_err("the disk has failed");
        let actual = (&*error.code, error.message.contains("no acknowledged write was lost"));
        assert_eq!(actual, ("KMSInternalException", true), "{operation}: {error:?}");
    });
    join_all(checks).await;
}
