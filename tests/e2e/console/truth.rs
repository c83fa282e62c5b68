//! Tests that the console shows what the cluster has decided, and warns before a step that is hard to undo.

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keyrum_tests::import;
use serde_json::{Value, json};

use super::client::Client;
use super::{ACCOUNT, Page, REGION, key_address, small_cluster};

const DAY_MS: u64 = 86_400_000;

/// Imports 32 equal bytes. `terms` are the further members of ImportKeyMaterial.
async fn import_material(client: &Client, key: &str, byte: u8, mut terms: Value) {
    let algorithm = "RSAES_OAEP_SHA_256";
    let request = json!({ "KeyId": key, "WrappingAlgorithm": algorithm, "WrappingKeySpec": "RSA_2048" });
    let parameters = client.call("GetParametersForImport", request).await;
    let public_key = STANDARD.decode(parameters["PublicKey"].as_str().unwrap()).unwrap();
    terms["KeyId"] = json!(key);
    terms["ImportToken"] = parameters["ImportToken"].clone();
    terms["EncryptedKeyMaterial"] = json!(STANDARD.encode(import::wrap(algorithm, &public_key, &[byte; 32])));
    client.call("ImportKeyMaterial", terms).await;
}

/// Chooses a file in the import dialog, and states its format once the page has read it.
async fn choose_file(page: &mut Page, text: &str, format: &str) {
    page.enter("Material", "").await;
    page.choose_file("Or from a file", text).await;
    page.enter("File format", format).await;
}

/// Catches a file of base64 or a hexadecimal text that binds a key to the wrong material, and a wrong size whose error
/// names no sizes.
#[tokio::test(flavor = "multi_thread")]
async fn a_text_file_is_imported_like_pasted_text() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let client = Client::of(&dev);
    let aes = client.create_key(json!({ "Origin": "EXTERNAL" })).await;
    page.go(&key_address(&aes));
    page.press("Import material").await;
    choose_file(&mut page, &STANDARD.encode([7; 31]), "base64").await;
    page.submit().await;
    page.expect_text("needs 32 bytes, but the material has 31 bytes").await;
    page.enter("Material", &"07".repeat(32)).await;
    page.submit().await;
    page.expect_text_in("dialog footer", "must be base64, but this looks like hexadecimal").await;

    let input = json!({ "Origin": "EXTERNAL", "KeySpec": "HMAC_256", "KeyUsage": "GENERATE_VERIFY_MAC" });
    let key = client.create_key(input).await;
    page.go(&key_address(&key));
    page.press("Import material").await;
    page.enter("Material", &"07".repeat(32)).await;
    page.submit().await;
    page.expect_text_in("dialog footer", "looks like hexadecimal").await;
    choose_file(&mut page, &format!("\u{feff}{}\r\n", STANDARD.encode([7; 32])), "base64").await;
    page.confirm().await;

    let request = json!({ "KeyId": key, "Message": STANDARD.encode("text"), "MacAlgorithm": "HMAC_SHA_256" });
    let expected = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &[7; 32]), b"text");
    assert_eq!(client.call("GenerateMac", request).await["Mac"], STANDARD.encode(expected));
    page.assert_no_errors();
}

/// Catches a raw file of letters and digits that is decoded as base64, an import whose length the user cannot see, and a
/// Generate button for a key that accepts only its earlier material.
#[tokio::test(flavor = "multi_thread")]
async fn a_raw_file_is_imported_as_it_is() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let client = Client::of(&dev);
    let secret = "Secret42".repeat(8);
    let input = json!({ "Origin": "EXTERNAL", "KeySpec": "HMAC_256", "KeyUsage": "GENERATE_VERIFY_MAC" });
    let key = client.create_key(input).await;
    page.go(&key_address(&key));
    page.press("Import material").await;
    choose_file(&mut page, &secret, "base64").await;
    page.expect_text("The material has 48 bytes").await;
    page.enter("File format", "raw").await;
    page.expect_text("The material has 64 bytes").await;
    assert!(page.text("dialog").contains("Generate"));
    page.confirm().await;

    let request = json!({ "KeyId": key, "Message": STANDARD.encode("text"), "MacAlgorithm": "HMAC_SHA_256" });
    let expected = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()), b"text");
    assert_eq!(client.call("GenerateMac", request).await["Mac"], STANDARD.encode(expected));
    page.press("Import material").await;
    page.wait_for_dialog().await;
    assert!(!page.text("dialog").contains("Generate"));

    let aes = client.create_key(json!({ "Origin": "EXTERNAL" })).await;
    page.go(&key_address(&aes));
    page.press("Import material").await;
    choose_file(&mut page, &secret[..32], "raw").await;
    page.confirm().await;
    assert_eq!(client.describe(&aes).await["KeyState"], "Enabled");
    page.assert_no_errors();
}

/// Catches a policy that hides itself from its author without a warning, a warning about another principal, and an
/// editor that stays shut afterwards.
#[tokio::test(flavor = "multi_thread")]
async fn the_cluster_decides_whether_a_policy_needs_a_warning() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let client = Client::of(&dev);
    let key = client.create_key(json!({})).await;
    let open = client.policy(&key).await;
    let denying = |principal: &str| {
        let mut policy = open.clone();
        let denial = json!({
            "Effect": "Deny", "Principal": "*", "Action": "kms:Get*", "Resource": "*",
            "Condition": { "ArnEquals": { "aws:PrincipalArn": format!("arn:aws:iam::{ACCOUNT}:{principal}") } },
        });
        policy["Statement"].as_array_mut().unwrap().push(denial);
        policy.to_string()
    };

    page.go(&key_address(&key));
    page.press("Edit the policy").await;
    page.enter("Policy", &denying("role/other")).await;
    page.confirm().await;

    page.press("Edit the policy").await;
    page.enter("Policy", &denying("root")).await;
    page.submit().await;
    page.expect_text_in("dialog footer", "root cannot call kms:GetKeyPolicy,").await;
    page.confirm().await;

    page.expect_text_in("[aria-label=Policy]", "Explain the denial").await;
    page.press("Edit the policy").await;
    assert_eq!(page.field_value("Policy").await, "");
    page.enter("Policy", &open.to_string()).await;
    page.confirm().await;
    assert_eq!(client.policy(&key).await, open);

    page.go(&format!("#/create/{REGION}"));
    page.press("Next").await;
    page.enter("Alias", "hidden").await;
    for _ in 0..3 {
        page.press("Next").await;
    }
    page.enter("Key policy", &denying("root")).await;
    page.press("Create key").await;
    page.expect_text("root cannot call kms:GetKeyPolicy,").await;
    page.press("Create key").await;
    page.expect_text("Created alias/hidden").await;

    // The steps of a key that exists are not shown again.
    page.expect_text_in("h1", "alias/hidden").await;
    page.back();
    page.expect_text_in("h1", "Keys in").await;
    page.assert_no_errors();
}

/// Catches a family that is called in sync while its replica's confirmation of new material is held.
#[tokio::test(flavor = "multi_thread")]
async fn a_held_rotation_shows_its_pending_step() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/#/families") else {
        return;
    };
    let client = Client::of(&dev);
    let key = client.create_family().await;
    client.control("POST", "faults", json!({ "fault": "hold" })).await;
    client.call("RotateKeyOnDemand", json!({ "KeyId": key })).await;
    page.expect_text("eu-west-1 has not received the latest update").await;

    client.control("POST", "step", json!({})).await;
    page.expect_text("eu-west-1 has not confirmed receipt of the key material").await;
    client.control("DELETE", "faults", json!({})).await;
    page.expect_text("Key material in sync").await;
    page.assert_no_errors();
}

/// Catches confirmations that state a consequence which does not follow, and a Replicate button for a key that cannot
/// be replicated.
#[tokio::test(flavor = "multi_thread")]
async fn confirmations_fit_the_keys_material() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let client = Client::of(&dev);
    let key = client.create_key(json!({ "Origin": "EXTERNAL", "MultiRegion": true })).await;
    client.call("ScheduleKeyDeletion", json!({ "KeyId": key })).await;
    page.go(&key_address(&key));
    page.press("Cancel deletion").await;
    page.expect_text_in("dialog", "until you import its key material").await;
    page.confirm().await;
    page.expect_text_in(".title", "Pending import").await;
    assert!(!page.text(".menu").contains("Replicate"));

    let mut terms = json!({ "ExpirationModel": "KEY_MATERIAL_DOES_NOT_EXPIRE" });
    import_material(&client, &key, 1, terms.clone()).await;
    terms["ImportType"] = json!("NEW_KEY_MATERIAL");
    import_material(&client, &key, 2, terms).await;
    page.expect_text_in("[aria-label=Rotation]", "pending").await;
    page.evaluate("document.querySelector('[aria-label=Rotation] .rows button').click()");
    page.expect_text_in("dialog", "the key’s state does not change").await;
    page.confirm().await;
    assert_eq!(client.describe(&key).await["KeyState"], "Enabled");
    page.assert_no_errors();
}

/// Catches a Decrypt that What if calls allowed without saying that its key is disabled, a ciphertext that outlasts a
/// failed Encrypt, and a denial that does not lead to its explanation.
#[tokio::test(flavor = "multi_thread")]
async fn a_failure_is_shown_with_its_reason() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let client = Client::of(&dev);
    let key = client.create_key(json!({})).await;
    client.deny_prod_encryption(&key, "NoProd").await;
    page.go(&key_address(&key));
    page.press("Encrypt and decrypt").await;
    page.enter("Plaintext", "plain").await;
    page.press_button("Encrypt").await;
    page.expect_text("Encrypted 5 bytes").await;
    page.enter("Encryption context", "env=prod").await;
    page.press_button("Encrypt").await;
    page.expect_text("AccessDeniedException").await;
    assert_eq!(page.field_value("Ciphertext").await, "");

    page.press("Explain the denial").await;
    page.expect_text_in(".answer .denies", "NoProd").await;
    assert_eq!(page.evaluate("location.href.includes('Plaintext')"), false);

    client.call("DisableKey", json!({ "KeyId": key })).await;
    page.go(&format!("#/what-if/{REGION}/{ACCOUNT}/Decrypt/{key}"));
    page.expect_text_in(".answer", "is disabled").await;
    page.assert_no_errors();
}

/// Catches a denial of DescribeKey that is saved without a warning, or that removes the editor with which to undo it.
#[tokio::test(flavor = "multi_thread")]
async fn the_policy_stays_editable_without_describe_key() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let client = Client::of(&dev);
    let key = client.create_key(json!({})).await;
    let open = client.policy(&key).await;
    let mut closed = open.clone();
    let denial = json!({ "Effect": "Deny", "Principal": "*", "Action": "kms:Describe*", "Resource": "*" });
    closed["Statement"].as_array_mut().unwrap().push(denial);

    page.go(&key_address(&key));
    page.press("Edit the policy").await;
    page.enter("Policy", &closed.to_string()).await;
    page.submit().await;
    page.expect_text("root cannot call kms:DescribeKey,").await;
    assert_eq!(client.policy(&key).await, open);
    page.confirm().await;

    page.expect_text("To see all its details").await;
    page.press("Edit the policy").await;
    page.enter("Policy", &open.to_string()).await;
    page.confirm().await;
    page.expect_text_in("[aria-label=General]", &key).await;
    page.assert_no_errors();
}

/// Catches a family that is called in sync while a Region lacks imported material, and expired material that is called
/// current.
#[tokio::test(flavor = "multi_thread")]
async fn missing_and_expired_material_is_shown() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let (primary, replica) = (Client::of(&dev), Client::at(&dev.ready.endpoint, "eu-west-1"));
    let key = primary.create_key(json!({ "Origin": "EXTERNAL", "MultiRegion": true })).await;
    let lasting = json!({ "ExpirationModel": "KEY_MATERIAL_DOES_NOT_EXPIRE" });
    let tomorrow = primary.describe(&key).await["CreationDate"].as_f64().unwrap() + 86_400.0;
    import_material(&primary, &key, 1, json!({ "ValidTo": tomorrow })).await;
    primary.call("ReplicateKey", json!({ "KeyId": key, "ReplicaRegion": "eu-west-1" })).await;
    primary.control("POST", "settle", json!({})).await;

    let families = format!("#/families/{REGION}");
    page.go(&families);
    page.expect_text("eu-west-1 needs an import").await;
    import_material(&replica, &key, 1, lasting.clone()).await;
    page.expect_text("Key material in sync").await;

    primary.control("POST", "clock/advance", json!({ "by_ms": 2 * DAY_MS })).await;
    page.expect_text("us-east-1 needs an import").await;
    page.go(&key_address(&key));
    page.expect_text_in("[aria-label=Rotation]", "original; expired").await;
    page.press("Reimport").await;
    page.enter("Material", &STANDARD.encode([1; 32])).await;
    page.confirm().await;
    page.expect_text_in("[aria-label=Rotation]", "current").await;

    let new = json!({ "ExpirationModel": "KEY_MATERIAL_DOES_NOT_EXPIRE", "ImportType": "NEW_KEY_MATERIAL" });
    import_material(&primary, &key, 2, new).await;
    page.go(&families);
    page.expect_text("eu-west-1 needs an import").await;
    page.assert_no_errors();
}

/// Catches a replica that is said to have imported material, or to have had it, before its first import.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_replica_has_no_imported_material() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let client = Client::of(&dev);
    let key = client.create_key(json!({ "Origin": "EXTERNAL", "MultiRegion": true })).await;
    import_material(&client, &key, 1, json!({ "ExpirationModel": "KEY_MATERIAL_DOES_NOT_EXPIRE" })).await;
    client.call("ReplicateKey", json!({ "KeyId": key, "ReplicaRegion": "eu-west-1" })).await;
    client.control("POST", "settle", json!({})).await;

    page.go(&key_address(&key).replace(REGION, "eu-west-1"));
    page.expect_text("Applies the primary’s record").await;
    page.expect_text_in("[aria-label=Rotation]", "original").await;
    let text = page.text("main");
    assert!(text.contains("needs an import") && !text.contains("has the key material"), "{text}");
    page.assert_no_errors();
}

/// Catches a dialog that sees a write which a lag hides from applications, and a plaintext that outlasts a failed Decrypt.
#[tokio::test(flavor = "multi_thread")]
async fn the_encrypt_dialog_gets_what_an_application_gets() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let client = Client::of(&dev);
    let key = client.create_key(json!({})).await;
    client.control("POST", "faults", json!({ "fault": "lag" })).await;
    client.call("DisableKey", json!({ "KeyId": key })).await;

    page.go(&key_address(&key));
    page.press("Encrypt and decrypt").await;
    page.enter("Plaintext", "plain").await;
    page.press_button("Encrypt").await;
    page.expect_text("Encrypted 5 bytes").await;
    page.enter("Encryption context", "other=context").await;
    page.press_button("Decrypt").await;
    page.expect_text("InvalidCiphertextException").await;
    assert_eq!(page.field_value("Plaintext").await, "");
    page.assert_no_errors();
}

/// Catches a waiting period that seems to start now, although the primary has a replica, and a replica whose deletion is
/// said to lose the data.
#[tokio::test(flavor = "multi_thread")]
async fn a_primarys_deletion_waits_for_its_replicas() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let primary = key_address(&Client::of(&dev).create_family().await);
    page.go(&primary);
    page.press("Schedule deletion").await;
    page.expect_text_in("dialog", "starts after the last replica is deleted").await;

    page.go(&primary.replace(REGION, "eu-west-1"));
    page.press("Schedule deletion").await;
    page.expect_text_in("dialog", "The waiting period starts now").await;
    let dialog = page.text("dialog");
    assert!(dialog.contains("other keys still can") && !dialog.contains("never"), "{dialog}");
    page.assert_no_errors();
}

/// Catches a second click that injects a fault again, and a fault that is renamed when a node stops reporting it.
#[tokio::test(flavor = "multi_thread")]
async fn a_fault_is_injected_once_and_keeps_its_name() {
    let dev = keyrum_tests::Dev::start(&["--ephemeral"]).await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let isolate = "document.querySelector('[aria-label=\"Isolate eu-west-1\"]')";
    page.wait_until("the button", &format!("!!{isolate} && [{isolate}.click(), {isolate}.click()].length > 0")).await;
    page.expect_text_in(".faults", "Fault 1 eu-west-1:").await;
    page.press("Kill eu-west-1/1").await;
    // The list of faults is polled separately, so wait until it has been read after the kill.
    page.expect_text_in(".faults", "Killed").await;
    Client::of(&dev).control("POST", "faults", json!({ "fault": "hold" })).await;
    page.expect_text_in(".faults", "Fault 2").await;

    page.expect_text_in(".faults", "Fault 1 eu-west-1:").await;
    assert_eq!(page.evaluate("document.querySelectorAll('.faults li').length"), 3);
    page.assert_no_errors();
}

/// Catches a role that the wizard accepts but What if rejects, a reserved tag that is rejected only at the end, and a
/// tag that the search misses in the form in which it is shown.
#[tokio::test(flavor = "multi_thread")]
async fn input_is_judged_alike_on_every_page() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let client = Client::of(&dev);
    let key = client.create_key(json!({ "Tags": [{ "TagKey": "team", "TagValue": "payments" }] })).await;
    client.create_key(json!({})).await;

    page.go(&format!("#/what-if/{REGION}"));
    page.enter("Principal", &format!("arn:aws:iam::{ACCOUNT}:role/absent")).await;
    page.enter("Operation", "Encrypt").await;
    page.enter("Key", &key).await;
    page.press("Evaluate").await;
    page.expect_text("evaluated as an undeclared role").await;

    for search in ["team=payments", "team: payments"] {
        page.go(&format!("#/keys/{REGION}?search={search}"));
        page.expect_text("1 key found among 2 keys").await;
    }

    page.press("Create key").await;
    page.press("Next").await;
    page.enter("Tag key", "aws:team").await;
    page.wait_until("a rejected tag", "named('input', 'Tag key').validationMessage.includes('reserved')").await;
    page.enter("Tag key", "team").await;
    page.enter("Tag value", "R&D").await;
    let names_the_tag = "named('input', 'Tag value').validationMessage.startsWith('The tag value “R&D” contains')";
    page.wait_until("a rejected value", names_the_tag).await;
    page.assert_no_errors();
}

/// Catches a page that opens at the previous page's scroll position, a list that loses its own after Back, and a long
/// description that fills the window.
#[tokio::test(flavor = "multi_thread")]
async fn each_page_has_its_own_scroll_position() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let client = Client::of(&dev);
    let mut key = String::new();
    for _ in 0..30 {
        key = client.create_key(json!({ "Description": "word ".repeat(120) })).await;
    }
    page.go(&format!("#/keys/{REGION}"));
    page.expect_text("30 keys").await;
    assert_eq!(page.evaluate("document.querySelector('tbody tr').offsetHeight < 120"), true);

    page.evaluate("scrollTo(0, 700)");
    page.go(&key_address(&key));
    page.expect_text("Grants").await;
    assert_eq!(page.evaluate("scrollY"), 0);
    page.back();
    page.wait_until("the list's position", "scrollY === 700").await;
    page.assert_no_errors();
}
