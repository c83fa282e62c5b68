//! Tests the list of keys, and a key's encryption form, grants, history and replication to a new Region.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keyrum_tests::Dev;
use keyrum_tests::http::RawRequest;
use serde_json::json;

use super::client::Client;
use super::{ACCOUNT, Page, REGION, key_address, small_cluster};

const OTHER_ACCOUNT: &str = "111122223333";

/// Catches a list that sorts only its current page, that forgets its order, or that does not name a key's account.
#[tokio::test(flavor = "multi_thread")]
async fn the_list_sorts_the_keys_of_all_pages_and_accounts() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/#/keys") else {
        return;
    };
    // The two oldest keys start on the second page.
    let request = RawRequest::kms("CreateKey", json!({ "Description": "Zebra" }).to_string());
    let request = request.with_dummy_signature(OTHER_ACCOUNT, REGION);
    let created = request.send(&dev.ready.endpoint).await.unwrap().json();
    let other_client = Client::of(&dev);
    for description in ["ant"].into_iter().chain(["Moth"; 50]) {
        let input = json!({ "Description": description });
        other_client.create_key(input).await;
    }
    let first_row = "tbody tr:first-child";
    page.expect_text("1 to 50 of 52 keys").await;
    page.expect_text_in(first_row, "Moth").await;
    page.press("Sort by Description").await;
    page.expect_text_in(first_row, "ant").await;
    page.expect_text_in(first_row, ACCOUNT).await;
    page.press("Sort by Description").await;
    page.expect_text_in(first_row, "Zebra").await;
    page.reload();
    page.expect_text_in("[aria-sort=descending]", "Description").await;
    page.expect_text_in(first_row, OTHER_ACCOUNT).await;
    page.press("Next").await;
    page.expect_text_in("tbody tr:last-child", "ant").await;
    page.assert_no_errors();
    let id = created["KeyMetadata"]["KeyId"].as_str().unwrap();
    page.go(&key_address(id).replace(ACCOUNT, OTHER_ACCOUNT));
    page.expect_text("This key belongs to account 111122223333").await;
}

/// Catches Regions that start on first use but are not offered, and offered Regions that the API would reject.
#[tokio::test(flavor = "multi_thread")]
async fn regions_that_start_on_first_use_are_offered() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    page.go(&key_address(&Client::of(&dev).create_family().await));
    page.press("Replicate…").await;
    page.wait_for_dialog().await;
    let offered = page.text("dialog option");
    for excluded in [REGION, "eu-west-1", "cn-north-1", "us-iso-east-1"] {
        assert!(!offered.contains(excluded), "{offered}");
    }
    page.enter("Region", "ap-southeast-2").await;
    page.confirm().await;
    page.expect_text("ap-southeast-2 Replica Enabled").await;
    page.go("#/cluster");
    page.enter("Region", "sa-east-1").await;
    page.press("Start sa-east-1").await;
    page.expect_text("This Region has no keys").await;
    page.assert_no_errors();

    let fixed = Dev::start(&["--ephemeral", "--nodes", "1", "--regions", REGION]).await;
    page.browser.visit(&fixed.ready.endpoint, "/");
    page.expect_text("is leader in term").await;
    assert_eq!(page.text("#region option"), REGION);
}

/// Catches a form that changes the data or ignores its Region, context or an outage. Also catches a list of calls that
/// shows the page's own reads, or that hides other requests.
#[tokio::test(flavor = "multi_thread")]
async fn the_form_decrypts_in_another_region_during_an_outage() {
    const PLAINTEXT: &str = "grüße\n<b>";
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let other_client = Client::of(&dev);
    let id = other_client.create_family().await;
    page.go(&key_address(&id));
    page.press("Encrypt and decrypt").await;
    page.enter("Plaintext", PLAINTEXT).await;
    page.enter("Encryption context", "team=a=b").await;
    page.press_button("Encrypt").await;
    page.expect_text("Encrypted 11 bytes in us-east-1").await;
    let input =
        json!({ "CiphertextBlob": page.field_value("Ciphertext").await, "EncryptionContext": { "team": "a=b" } });
    let decrypted = other_client.call("Decrypt", input.clone()).await;
    assert_eq!(decrypted["Plaintext"], STANDARD.encode(PLAINTEXT));

    page.go("#/cluster");
    page.press("Outage us-east-1").await;
    page.expect_text_in(".state", "Injected outage").await;
    other_client.try_call("Decrypt", input).await.unwrap_err();
    page.go(&key_address(&id));
    page.press("Encrypt and decrypt").await;
    page.press("Decrypt").await;
    page.expect_text_in("dialog", "us-east-1 has an injected outage. ServiceUnavailable").await;
    page.enter("Region", "eu-west-1").await;
    page.press("Decrypt").await;
    page.expect_text("Decrypted 11 bytes in eu-west-1").await;
    assert_eq!(page.field_value("Plaintext").await, PLAINTEXT);
    // Data that is not text is shown in base64.
    page.enter("Format", "Base64").await;
    page.enter("Plaintext", "/wAN").await;
    page.press_button("Encrypt").await;
    page.expect_text("Encrypted 3 bytes").await;
    page.enter("Plaintext", "").await;
    page.press("Decrypt").await;
    page.expect_text("Decrypted 3 bytes").await;
    assert_eq!(page.field_value("Plaintext").await, "/wAN");
    page.go("#/cluster");
    page.press("End outage us-east-1").await;
    page.expect_no_text_in("#banners", "outage").await;
    page.expect_text_in(".chart", "Errors").await;
    page.wait_until(
        "bars and axes",
        "['.graph .requests[d^=M]', '.graph text', '.axis text'].every((one) => document.querySelector(one))",
    )
    .await;

    other_client.policy(&id).await;
    page.go("#/calls");
    page.expect_text_in("tbody", "GetKeyPolicy").await;
    let calls = page.text("tbody th");
    let counts = ["Encrypt", "GetKeyPolicy", "DescribeKey", "List"].map(|name| calls.matches(name).count());
    assert_eq!(counts, [2, 1, 0, 0], "{calls}");
    page.assert_no_errors();
}

/// Catches a policy change that is compared with another policy than the one that it replaced.
#[tokio::test(flavor = "multi_thread")]
async fn the_history_shows_what_each_policy_changed() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let other_client = Client::of(&dev);
    let id = other_client.create_key(json!({})).await;
    other_client.deny_prod_encryption(&id, "First").await;
    let renamed = other_client.policy(&id).await.to_string().replace("First", "Second");
    other_client.call("PutKeyPolicy", json!({ "KeyId": id, "Policy": renamed })).await;
    page.go(&key_address(&id));
    page.expect_text_in(".history > :nth-child(2) ins", "First").await;
    let changed = page.text(".history > :first-child :is(del, ins)");
    let words: Vec<_> = changed.split_whitespace().map(|word| word.trim_matches(['"', ':', ','])).collect();
    assert_eq!(words, ["-", "Sid", "First", "+", "Sid", "Second"]);
    page.assert_no_errors();
}

/// Catches a history that shows the uses of other keys, which a node commits in the same log entry.
#[tokio::test(flavor = "multi_thread")]
async fn the_history_shows_only_the_keys_own_uses() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let client = Client::of(&dev);
    let (first, second) = (client.create_key(json!({})).await, client.create_key(json!({})).await);
    client.call("Encrypt", json!({ "KeyId": first, "Plaintext": "eA==" })).await;
    client.call("GenerateDataKey", json!({ "KeyId": second, "KeySpec": "AES_256" })).await;
    // This commits both uses, as the node would do after a minute.
    client.control("POST", "settle", json!({})).await;

    for (key, operation) in [(first, "Encrypt"), (second, "GenerateDataKey")] {
        page.go(&key_address(&key));
        page.expect_text_in(".history", "Key uses recorded").await;
        assert_eq!(page.text(".history > :first-child .fact i"), operation);
    }
    page.assert_no_errors();
}

/// Catches a grant that differs from its dialog, and a confirmation that does not name the grant to revoke.
#[tokio::test(flavor = "multi_thread")]
async fn a_grant_is_added_and_revoked() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let client = Client::of(&dev);
    let key = client.create_key(json!({})).await;
    let grantee = format!("arn:aws:iam::{OTHER_ACCOUNT}:root");
    page.go(&key_address(&key));
    page.press("Add a grant").await;
    page.enter("Grantee", &grantee).await;
    page.submit().await;
    page.expect_text("Choose at least one operation").await;
    assert!(!page.text("dialog fieldset").contains("Sign"));
    page.press("Decrypt").await;
    page.enter("Encryption context", "team=payments").await;
    page.enter("Name", "reader").await;
    page.confirm().await;

    let grant = client.call("ListGrants", json!({ "KeyId": key })).await["Grants"][0].take();
    assert_eq!(grant["GranteePrincipal"], grantee);
    assert_eq!(grant["Operations"], json!(["Decrypt"]));
    assert_eq!(grant["Constraints"], json!({ "EncryptionContextSubset": { "team": "payments" } }));

    page.press("Revoke reader").await;
    page.expect_text_in("dialog h2", "Revoke the grant reader?").await;
    page.confirm().await;
    page.expect_text_in("[aria-label=Grants]", "None").await;
    page.assert_no_errors();
}

/// Catches a deleted key whose history cannot be found, and a replica whose history is hidden by its primary's entries.
#[tokio::test(flavor = "multi_thread")]
async fn histories_are_found() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let client = Client::of(&dev);
    let deleted = client.create_key(json!({})).await;
    client.call("ScheduleKeyDeletion", json!({ "KeyId": deleted, "PendingWindowInDays": 7 })).await;
    client.control("POST", "clock/advance", json!({ "by_ms": 8 * 86_400_000 })).await;
    page.go(&format!("#/keys/{REGION}?search={deleted}"));
    page.press("View its history").await;
    page.expect_text_in(".history", "Key deleted").await;

    let family = client.create_family().await;
    for nth in 0..130 {
        client.call("UpdateKeyDescription", json!({ "KeyId": family, "Description": nth.to_string() })).await;
    }
    page.go(&key_address(&family).replace(REGION, "eu-west-1"));
    page.expect_text_in(".history", "Key replicated").await;
    page.assert_no_errors();
}

/// Catches a list whose last column is cut off in a window of 1,280 pixels, and an AWS managed key that rotates only in
/// the list.
#[tokio::test(flavor = "multi_thread")]
async fn the_list_fits_its_window_and_agrees_with_a_keys_page() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/#/keys") else {
        return;
    };
    let client = Client::of(&dev);
    let family = client.create_family().await;
    client.call("ScheduleKeyDeletion", json!({ "KeyId": family })).await;
    let alias = "alias/a-long-name-for-the-key-of-the-payments-team";
    client.call("CreateAlias", json!({ "AliasName": alias, "TargetKeyId": client.create_family().await })).await;
    client.create_key(json!({ "KeySpec": "ECC_NIST_EDWARDS25519", "KeyUsage": "SIGN_VERIFY" })).await;
    client.create_key(json!({ "Origin": "EXTERNAL", "Description": "word ".repeat(40) })).await;
    client.describe("alias/aws/s3").await;

    page.expect_text("5 keys").await;
    let fits = "{ const list = document.querySelector('.wide'); list.scrollWidth <= list.clientWidth }";
    assert_eq!(page.evaluate(fits), true);
    page.press("alias/aws/s3").await;
    page.expect_text_in("[aria-label=Rotation]", "Every 365 days").await;
    page.assert_no_errors();
}
