//! Tests that every view of the console updates when other clients change the cluster, and agrees with the API.

use keyrum_tests::Dev;
use serde_json::json;

use super::client::Client;
use super::{ACCOUNT, Page, REGION, key_address, small_cluster};

/// Catches a part of a key's page or of a list that keeps showing an old state, and a page that keeps sending KMS
/// requests for parts that have not changed.
#[tokio::test(flavor = "multi_thread")]
async fn views_follow_another_client() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/#/keys") else {
        return;
    };
    let other_client = Client::of(&dev);
    page.expect_text("This Region has no keys").await;
    let id = other_client.create_key(json!({})).await;
    page.press(&id).await;
    page.press("Policy JSON").await;
    let constraints = json!({ "EncryptionContextSubset": { "tenant": "a" } });
    // After each operation, the element with the selector must show the text.
    for (operation, mut input, selector, text) in [
        ("UpdateKeyDescription", json!({ "Description": "Changed" }), "[aria-label=General]", "Changed"),
        ("CreateAlias", json!({ "AliasName": "alias/new", "TargetKeyId": id }), "h1", "alias/new"),
        ("TagResource", json!({ "Tags": [{ "TagKey": "a", "TagValue": "b" }] }), "[aria-label=Tags]", "a b"),
        ("EnableKeyRotation", json!({}), "[aria-label=Rotation]", "Every 365 days"),
        (
            "CreateGrant",
            json!({ "GranteePrincipal": format!("arn:aws:iam::{ACCOUNT}:root"), "Operations": ["Decrypt"], "Constraints": constraints }),
            "[aria-label=Grants]",
            r#"the encryption context includes {"tenant":"a"}"#,
        ),
        ("DisableKey", json!({}), ".title", "Disabled"),
        ("EnableKey", json!({}), "[aria-label=History]", "Key enabled"),
    ] {
        input["KeyId"] = json!(id);
        other_client.call(operation, input).await;
        page.expect_text_in(selector, text).await;
    }
    other_client.deny_prod_encryption(&id, "NoProd").await;
    // The expanded JSON stays expanded.
    page.expect_text_in("[aria-label=Policy] pre", "NoProd").await;
    // Record the page's KMS requests. Changes to other keys make it describe its key again, but not list its grants.
    page.evaluate(
        "window.sent = []; { const real = fetch; \
         window.fetch = (path, init) => (sent.push(init?.headers?.['x-amz-target']), real(path, init)); } 1",
    );
    let count = |operation: &str| format!("sent.filter((target) => target === 'TrentService.{operation}').length");
    for reloads in 1..=4 {
        other_client.create_key(json!({})).await;
        let reloaded = format!("{} >= {reloads}", count("DescribeKey"));
        page.wait_until("a reload", &reloaded).await;
    }
    // One ListGrants request may still result from the policy change.
    assert!(page.evaluate(&count("ListGrants")).as_u64().unwrap() <= 1);

    // The other views follow too: "What if", the multi-Region keys, and a key's page after a reset.
    page.go(&format!("#/what-if/{REGION}/{ACCOUNT}/Decrypt/{id}"));
    page.expect_text_in(".verdict", "Allowed").await;
    let deny = json!({ "Effect": "Deny", "Principal": "*", "Action": "kms:Decrypt", "Resource": "*" });
    other_client.add_statement(&id, deny).await;
    page.expect_text_in(".verdict", "Denied").await;

    page.go("#/families");
    page.expect_text("no multi-Region keys").await;
    other_client.create_family().await;
    page.expect_text("Key material in sync").await;

    page.go(&key_address(&id));
    page.expect_text_in(".title", "Enabled").await;
    other_client.control("POST", "reset", json!({})).await;
    page.expect_text("does not exist").await;
    page.expect_no_text_in("main", "Disable…").await;
    page.assert_no_errors();
}

/// Catches a view that shows a key of a disconnected key store as Enabled, a key's page without its key store, and
/// advice that the API rejects or that is meant for the other type of key store.
#[tokio::test(flavor = "multi_thread")]
async fn a_failed_key_store_is_shown_and_its_advice_works() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/#/keys") else {
        return;
    };
    let other_client = Client::of(&dev);
    let store = other_client.create_hsm_store("vault", "kmsPswd").await;
    let store_id = &store["CustomKeyStoreId"];
    other_client.switch_store("ConnectCustomKeyStore", &store).await;
    let id = other_client.create_key(json!({ "Origin": "AWS_CLOUDHSM", "CustomKeyStoreId": store_id })).await;
    page.expect_text_in("tbody", "Enabled").await;
    other_client.switch_store("DisconnectCustomKeyStore", &store).await;
    assert_eq!(other_client.describe(&id).await["KeyState"], "Unavailable");
    page.expect_text_in("tbody", "Unavailable").await;
    page.press(&id).await;
    for text in ["vault", "CloudHSM key store", "cluster-keyrumstandin"] {
        page.expect_text_in("[aria-label='Custom key store']", text).await;
    }
    page.expect_text_in(".title", "Unavailable").await;
    other_client.switch_store("ConnectCustomKeyStore", &store).await;
    page.expect_text_in(".title", "Enabled").await;

    // Make the connection fail with a wrong password, and follow the page's advice.
    page.press("vault").await;
    other_client.switch_store("DisconnectCustomKeyStore", &store).await;
    let bad_password = json!({ "CustomKeyStoreId": store_id, "KeyStorePassword": "mypassword" });
    other_client.call("UpdateCustomKeyStore", bad_password).await;
    other_client.switch_store("ConnectCustomKeyStore", &store).await;
    page.expect_text_in(".store .trouble li:first-child", "Choose Disconnect").await;
    assert_eq!(page.text(".store header button"), "Disconnect");
    page.press("Disconnect vault").await;
    page.expect_text_in(".store .trouble li:first-child", "Choose Edit").await;
    page.press("Edit vault").await;
    page.enter("Password of kmsuser", "kmsPswd").await;
    page.confirm().await;
    page.press("Connect vault").await;
    page.expect_text_in(".store .badge", "Connected").await;
    assert_eq!(page.text(".store .trouble"), "");

    // Both types of key store can fail with INVALID_CREDENTIALS.
    let advice = page.evaluate(
        "import('./store-advice.js').then(({ advice }) => advice('EXTERNAL_KEY_STORE', 'INVALID_CREDENTIALS', false).textContent)",
    );
    let advice = advice.as_str().unwrap();
    assert!(advice.contains("secret access key") && !advice.contains("kmsuser"), "{advice}");
    page.assert_no_errors();
}

/// Catches a leader that stays green without a quorum, and pages of a healthy Region that depend on another Region.
#[tokio::test(flavor = "multi_thread")]
async fn a_region_without_a_quorum_affects_only_its_own_pages() {
    const HEALTHY: &str = "eu-west-1";
    let dev = Dev::start(&["--ephemeral"]).await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let other_client = Client::of(&dev);
    let id = other_client.create_family().await;
    // Kill both followers in the first Region. The script stores their names as soon as the page shows both.
    let nodes = format!("document.querySelectorAll('[data-region={REGION}] [data-part=follower]')");
    let store_followers =
        format!("{nodes}.length === 2 && (window.followers = [...{nodes}].map((one) => one.dataset.node), true)");
    page.wait_until("two followers", &store_followers).await;
    for node in page.evaluate("followers").as_array().unwrap() {
        other_client.control("POST", "nodes", json!({ "do": "kill", "node": node })).await;
    }
    let banner = "us-east-1 has no quorum: 1 of 3 voting nodes is running";
    page.expect_text_in("#banners", banner).await;
    assert_eq!(page.text(&format!("[data-region={REGION}] [data-part=leader]")), "");

    // In the healthy Region, the user can still view and disable the replica, switch identity, and create a key.
    page.go(&format!("#/keys/{HEALTHY}/{ACCOUNT}/{id}"));
    page.reload();
    page.expect_text_in("#banners", banner).await;
    page.expect_text_in("[aria-label=Regions]", "us-east-1 has no quorum").await;
    page.expect_text_in("[aria-label=History]", "3 protocol entries").await;
    page.press("Disable…").await;
    page.confirm().await;
    page.expect_text_in(".title", "Disabled").await;
    page.go(&format!("#/families/{HEALTHY}"));
    page.expect_text("us-east-1 is unavailable").await;
    page.press("Acting as test").await;
    page.enter("Access key ID", "111122223333").await;
    page.confirm().await;
    page.go(&format!("#/create/{HEALTHY}"));
    page.press("Next").await;
    page.enter("Alias", "still").await;
    for _ in 0..3 {
        page.press("Next").await;
    }
    page.press("Create key").await;
    page.expect_text_in("h1", "alias/still").await;
    page.expect_text("arn:aws:kms:eu-west-1:111122223333:key/").await;

    // The first Region's page recovers once its nodes are back.
    page.go(&format!("#/keys/{REGION}"));
    other_client.control("DELETE", "faults", json!({})).await;
    page.expect_no_text_in("#banners", "no quorum").await;
    page.expect_text(&id).await;
    page.assert_no_errors();
}
