//! Tests the console's workflows for keys whose material comes from outside: keys in a custom key store, and imported
//! keys.

use aws_lc_rs::encoding::{AsDer, Pkcs8V1Der, PublicKeyX509Der};
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::KeyPair as _;
use aws_lc_rs::{hmac, rsa};
use aws_sdk_kms::primitives::Blob;
use aws_sdk_kms::types::{KeySpec, KeyUsageType, MacAlgorithmSpec, OriginType};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keyrum_tests::wait;
use serde_json::Value;

use super::client::Client;
use super::{ACCOUNT, Page, REGION, client, small_cluster};

/// Catches a key store dialog whose defaults do not reach the mock XKS proxy, and a connection attempt whose result is
/// not shown. Also catches a wizard that creates the key outside the selected key store.
#[tokio::test(flavor = "multi_thread")]
async fn a_key_is_created_in_a_custom_key_store() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    page.go(&format!("#/stores/{REGION}"));
    // The dialog rejects an unknown proxy, and accepts the mock. The store's default name is `outside`.
    page.press("Create external key store").await;
    let endpoint = "Proxy URI endpoint";
    page.enter(endpoint, "https://nowhere.example.com").await;
    // This presses the dialog's Create button, not the page's.
    page.press("Create").await;
    let shows_error = "document.querySelector('dialog footer .trouble').textContent !== ''";
    page.wait_until("an error message", shows_error).await;
    page.enter(endpoint, "https://xks.keyrum.internal").await;
    page.press("Create").await;
    page.press("Edit outside").await;
    page.enter("Name", "<b>outside</b>").await;
    page.press("Save").await;
    // Retry, because on a busy machine the XKS proxy can exceed its timeout of 250 ms.
    loop {
        page.press("Connect <b>outside</b>").await;
        let attempt_finished = "document.querySelector('[data-state=CONNECTED], [data-state=FAILED]') !== null";
        page.wait_until("the result of the connection attempt", attempt_finished).await;
        if page.evaluate("document.querySelector('[data-state=FAILED]')") == Value::Null {
            break;
        }
        page.press("Disconnect <b>outside</b>").await;
    }
    // The mock proxy has a key named `foo`.
    page.press("Create key in <b>outside</b>").await;
    page.enter("External key ID", "foo").await;
    page.press("Next").await;
    page.enter("Alias", "stored").await;
    for _ in 0..3 {
        page.press("Next").await;
    }
    page.press("Create key").await;
    page.expect_text("Key stored").await;
    let kms = client(&dev);
    wait::until_true("successful encryption", wait::SHORT, async || {
        let request = kms.encrypt().key_id("alias/stored");
        request.plaintext(Blob::new("plain")).send().await.is_ok()
    })
    .await;
    // A store that has keys cannot be deleted.
    page.go(&format!("#/stores/{REGION}"));
    page.press("Disconnect <b>outside</b>").await;
    page.confirm().await;
    page.press("Delete <b>outside</b>").await;
    page.press("Delete").await;
    page.expect_text_in("dialog footer .trouble", "KMS keys").await;
    page.assert_no_errors();
}

/// Catches a wizard that keeps the previous Region's key store when the Region changes in the last step.
#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_region_asks_for_the_key_store_again() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    for (region, name) in [(REGION, "american"), ("eu-west-1", "european")] {
        let client = Client::at(&dev.ready.endpoint, region);
        let store = client.create_hsm_store(name, "kmsPswd").await;
        client.switch_store("ConnectCustomKeyStore", &store).await;
    }
    page.go(&format!("#/stores/{REGION}"));
    page.press("Create key in american").await;
    page.press("Next").await;
    page.enter("Alias", "stored").await;
    for _ in 0..3 {
        page.press("Next").await;
    }
    page.expect_text_in(".wizard .facts", "american").await;

    page.enter("Region", "eu-west-1").await;
    page.expect_text_in(".back", "eu-west-1").await;
    assert_eq!(page.text(".wizard h2"), "Configure key");
    page.expect_text_in(".wizard select", "european").await;
    for _ in 0..4 {
        page.press("Next").await;
    }
    page.expect_text_in(".wizard .facts", "european").await;
    page.press("Create key").await;
    page.expect_text("Created alias/stored").await;
    let key = Client::at(&dev.ready.endpoint, "eu-west-1").describe("alias/stored").await;
    assert_eq!(key["Origin"], "AWS_CLOUDHSM");
    page.assert_no_errors();
}

/// Catches a page that wraps a private key or an HMAC key incorrectly, so that the import fails or yields different
/// material.
#[tokio::test(flavor = "multi_thread")]
async fn private_keys_and_hmac_keys_are_imported() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let kms = client(&dev);
    let create_external_key = async |spec: KeySpec, usage: KeyUsageType| {
        let call = kms.create_key().origin(OriginType::External);
        let call = call.key_spec(spec).key_usage(usage).send().await;
        call.unwrap().key_metadata.unwrap().key_id
    };
    let pair = rsa::KeyPair::generate(KeySize::Rsa2048).unwrap();
    let private = AsDer::<Pkcs8V1Der<'_>>::as_der(&pair).unwrap();
    let public: PublicKeyX509Der<'_> = pair.public_key().as_der().unwrap();
    let signer = create_external_key(KeySpec::Rsa2048, KeyUsageType::SignVerify).await;
    page.go(&format!("#/keys/{REGION}/{ACCOUNT}/{signer}"));
    page.press("Import material").await;
    page.enter("Material", "not in base64!").await;
    page.press("Import").await;
    page.expect_text("Nothing was sent").await;
    let pem =
        format!("-----BEGIN PRIVATE KEY-----\n{}\n-----END PRIVATE KEY-----\n", STANDARD.encode(private.as_ref()));
    page.enter("Material", &pem).await;
    page.press("Import").await;
    page.expect_text("Key material imported").await;
    let imported = kms.get_public_key().key_id(&signer).send().await.unwrap();
    assert_eq!(imported.public_key.unwrap().as_ref(), public.as_ref());

    let secret = [7_u8; 64];
    let hmac_key = create_external_key(KeySpec::Hmac512, KeyUsageType::GenerateVerifyMac).await;
    page.go(&format!("#/keys/{REGION}/{ACCOUNT}/{hmac_key}"));
    page.press("Import material").await;
    page.enter("Material", &STANDARD.encode(secret)).await;
    page.enter("Expires", "2099-12-31T12:00").await;
    page.press("Import").await;
    // The expiration time may be at most one year ahead.
    page.expect_text("ValidTo").await;
    page.enter("Expires", "").await;
    page.press("Import").await;
    // The Disable button appears only once the import has enabled the key, so this waits for the import.
    page.press("Disable").await;
    page.press("Cancel").await;
    let call = kms.generate_mac().key_id(&hmac_key).message(Blob::new("text"));
    let call = call.mac_algorithm(MacAlgorithmSpec::HmacSha512).send();
    let expected_mac = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA512, &secret), b"text");
    assert_eq!(call.await.unwrap().mac.unwrap().as_ref(), expected_mac.as_ref());
    page.press("Delete material").await;
    page.press("Delete").await;
    page.expect_text("Pending import").await;
    page.assert_no_errors();
}
