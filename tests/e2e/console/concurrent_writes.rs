//! Tests that the console writes only the change that the user requested, even if another client writes concurrently.

use serde_json::json;

use super::client::{Client, sids};
use super::{ACCOUNT, Page, REGION, cluster_with_identities, key_address, small_cluster};

/// The selector of a dialog's error message.
const ERROR: &str = "dialog footer .trouble";

/// Catches a policy edit that is based on a stale copy, shows no diff, or overwrites another client's change, even when
/// default reads lag. Also catches a user who is added to a statement that allows more than the use of the key.
#[tokio::test(flavor = "multi_thread")]
async fn a_policy_edit_keeps_what_another_client_wrote() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let other_client = Client::of(&dev);
    let id = other_client.create_key(json!({})).await;
    let everything = json!({
        "Sid": "Allow use of the key", "Effect": "Allow", "Principal": { "AWS": "444455556666" },
        "Action": "kms:*", "Resource": "*",
    });
    other_client.add_statement(&id, everything).await;
    page.go(&key_address(&id));
    page.expect_text("Enable IAM User Permissions").await;
    // The other client adds statements before and while the "Add a user" dialog is open. The `lag` fault makes default
    // reads stale. The first submission reports the conflict, and the second adds the user to the newest policy.
    other_client.deny_prod_encryption(&id, "BeforeTheDialog").await;
    page.press("Add a user").await;
    page.enter("IAM user or role", "111122223333").await;
    page.expect_text_in("dialog ins", "111122223333").await;
    let lag = json!({ "fault": "lag" });
    other_client.control("POST", "faults", lag).await;
    other_client.deny_prod_encryption(&id, "DuringTheDialog").await;
    let before = other_client.policy(&id).await;
    page.submit().await;
    page.expect_text_in(ERROR, "another client has changed the key policy").await;
    page.expect_text_in(".conflict ins", "DuringTheDialog").await;
    assert_eq!(other_client.policy(&id).await, before);
    page.confirm().await;
    other_client.control("DELETE", "faults", json!({})).await;
    let after = other_client.policy(&id).await;
    let earlier_statements = before["Statement"].as_array().unwrap();
    assert_eq!(after["Statement"].as_array().unwrap()[..4], earlier_statements[..]);
    assert_eq!(after["Statement"][4]["Sid"], "Allow use of the key 2");

    // A free-form edit cannot be merged, so after a conflict the user must start again.
    page.press("Edit the policy").await;
    let edited = page.field_value("Policy").await;
    page.enter("Policy", &edited.replace("BeforeTheDialog", "Renamed")).await;
    page.expect_text_in("dialog del", "BeforeTheDialog").await;
    other_client.deny_prod_encryption(&id, "Newest").await;
    page.submit().await;
    page.expect_text_in(ERROR, "Nothing was saved").await;
    page.expect_text_in("dialog del", "Newest").await;
    assert_eq!(
        page.evaluate("document.querySelector('dialog form').checkValidity()"),
        false,
        "a second click on Save must not overwrite the change"
    );
    page.press("Start again").await;
    let edited = page.field_value("Policy").await;
    page.enter("Policy", &edited.replace("BeforeTheDialog", "Renamed")).await;
    page.confirm().await;
    let policy = other_client.policy(&id).await;
    assert!(["Renamed", "Newest"].iter().all(|sid| sids(&policy).contains(sid)));

    // Another client writes between the page's last read and the page's own write.
    page.press("Add a user").await;
    page.enter("IAM user or role", "777788889999").await;
    // Make PutKeyPolicy requests wait until the test calls `go()`.
    page.evaluate(
        "{ const real = fetch; window.fetch = async (path, init) => { \
           if (init?.headers?.['x-amz-target']?.endsWith('PutKeyPolicy')) await new Promise((go) => (window.go = go)); \
           return real(path, init); }; 1 }",
    );
    page.submit().await;
    page.wait_until("the delayed write", "window.go !== undefined").await;
    other_client.deny_prod_encryption(&id, "Lost").await;
    page.evaluate("go()");
    page.expect_text_in(ERROR, "another client saved one at the same moment").await;
    page.assert_no_errors();
}

/// Catches a dialog that overwrites or deletes a value that another client has changed since the dialog opened.
#[tokio::test(flavor = "multi_thread")]
async fn other_edits_stop_on_a_conflict() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let other_client = Client::of(&dev);
    let tags = |value: &str| json!([{ "TagKey": "team", "TagValue": value }]);
    let id = other_client.create_key(json!({ "Tags": tags("old") })).await;
    let second = other_client.create_key(json!({})).await;
    let alias = |key: &str| json!({ "AliasName": "alias/moving", "TargetKeyId": key });
    other_client.call("CreateAlias", alias(&id)).await;
    let store = other_client.create_hsm_store("hsm", "kmsPswd").await;
    let renamed = json!({ "CustomKeyStoreId": store["CustomKeyStoreId"], "NewCustomKeyStoreName": "theirs" });
    page.go(&key_address(&id));
    // Open each dialog, change its value from the other client, and submit the dialog.
    for (button, operation, input, message) in [
        (
            "Edit the description",
            "UpdateKeyDescription",
            json!({ "KeyId": id, "Description": "theirs" }),
            "It is now “theirs”",
        ),
        (
            "Change the rotation",
            "EnableKeyRotation",
            json!({ "KeyId": id, "RotationPeriodInDays": 100 }),
            "every 100 days",
        ),
        ("Remove team", "TagResource", json!({ "KeyId": id, "Tags": tags("new") }), "It is now “new”"),
        ("Delete alias/moving", "UpdateAlias", alias(&second), "now refers to another key"),
    ] {
        page.press(button).await;
        page.wait_for_dialog().await;
        other_client.call(operation, input).await;
        page.submit().await;
        page.expect_text_in(ERROR, message).await;
        page.press("Cancel").await;
    }
    assert_eq!(other_client.describe(&id).await["Description"], "theirs");
    assert_eq!(other_client.describe("alias/moving").await["KeyId"], second);
    page.expect_text("Every 100 days").await;
    page.expect_text("team new").await;

    // After the conflict is shown, submitting again overwrites the other client's change.
    page.go(&format!("#/stores/{REGION}"));
    page.press("Edit hsm").await;
    page.enter("Name", "mine").await;
    other_client.call("UpdateCustomKeyStore", renamed).await;
    page.submit().await;
    page.expect_text_in(ERROR, "is now “theirs”").await;
    page.confirm().await;
    page.expect_text_in(".store h2", "mine").await;
    page.assert_no_errors();
}

/// Catches a wizard whose policy differs from its form after Back, that loses its draft in a reload, or that creates a
/// key whose alias is taken.
#[tokio::test(flavor = "multi_thread")]
async fn the_wizard_creates_what_its_form_shows() {
    const ADA: &str = "arn:aws:iam::111122223333:user/engineering/ada";
    const DEPLOY: &str = "arn:aws:iam::444455556666:role/deploy";
    let dev = cluster_with_identities().await;
    let Some(mut page) = Page::open(&dev, "/#/create") else {
        return;
    };
    let other_client = Client::of(&dev);
    let first = other_client.create_key(json!({})).await;
    let alias = |name: &str| json!({ "AliasName": name, "TargetKeyId": first });
    other_client.call("CreateAlias", alias("alias/taken")).await;
    // The wizard rejects a taken alias. Continue with a free one, an administrator and a user.
    page.press("Next").await;
    page.enter("Alias", "taken").await;
    page.press("Next").await;
    page.expect_text("alias/taken already exists").await;
    page.enter("Alias", "raced").await;
    page.press("Next").await;
    page.press("deploy role").await;
    page.press("Next").await;
    page.press("ada user").await;
    page.press("Next").await;
    page.expect_text_in(".facts", DEPLOY).await;
    page.expect_text_in(".facts", ADA).await;
    // Manual edits of the policy survive a reload. Going back and deselecting the user regenerates the policy.
    let policy = page.field_value("Key policy").await;
    let edited = policy.replace("key-consolepolicy-3", "edited");
    page.enter("Key policy", &edited).await;
    page.reload();
    assert_eq!(page.field_value("Key policy").await, edited);

    page.back();
    page.press("ada user").await;
    page.press("Next").await;
    page.expect_text("It no longer has your edits").await;
    page.expect_no_text_in(".facts", ADA).await;
    // If another client takes the alias at the last moment, no key is created.
    other_client.call("CreateAlias", alias("alias/raced")).await;
    page.press("Create key").await;
    page.expect_text("alias/raced already exists").await;
    let keys = other_client.call("ListKeys", json!({})).await;
    assert_eq!(keys["Keys"].as_array().unwrap().len(), 1);

    for _ in 0..3 {
        page.press("Back").await;
    }
    page.enter("Alias", "free").await;
    for _ in 0..3 {
        page.press("Next").await;
    }
    page.press("Create key").await;
    page.expect_text_in("h1", "alias/free").await;
    let key = other_client.describe("alias/free").await;
    let policy = other_client.policy(key["KeyId"].as_str().unwrap()).await;
    let principals: Vec<_> =
        (policy["Statement"].as_array().unwrap().iter()).map(|statement| &statement["Principal"]["AWS"]).collect();
    assert_eq!(principals, [&format!("arn:aws:iam::{ACCOUNT}:root"), DEPLOY]);
    page.assert_no_errors();
}

/// Catches a replica that lacks the policy, the tags or the alias of its dialog, or that gets an outdated policy.
#[tokio::test(flavor = "multi_thread")]
async fn a_replica_gets_a_policy_tags_and_an_alias() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let other_client = Client::of(&dev);
    let europe = Client::at(&dev.ready.endpoint, "eu-west-1");
    let team = json!({ "TagKey": "team", "TagValue": "billing" });
    let id = other_client.create_key(json!({ "MultiRegion": true, "Tags": [team] })).await;
    page.go(&key_address(&id));
    page.press("Replicate…").await;
    page.enter("Alias", "copy").await;
    page.enter("Tag key", "copy").await;
    // The policy changes while the dialog is open, so only the second submission succeeds.
    other_client.deny_prod_encryption(&id, "Newer").await;
    page.submit().await;
    page.expect_text_in(ERROR, "Nothing was created").await;
    page.confirm().await;
    assert_eq!(europe.describe("alias/copy").await["KeyId"], id);
    assert_eq!(europe.policy(&id).await, other_client.policy(&id).await);
    let tags = europe.call("ListResourceTags", json!({ "KeyId": id })).await;
    assert_eq!(tags["Tags"], json!([{ "TagKey": "copy", "TagValue": "" }, team]));
    page.assert_no_errors();
}
