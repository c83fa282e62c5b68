//! Tests the console's role picker.

use keyrum_tests::Dev;
use serde_json::json;

use super::client::Client;
use super::{Page, cluster_with_cdk_app, cluster_with_identities, small_cluster};

/// Opens the identity dialog, and picks a role once it is offered.
async fn pick(page: &mut Page, arn: &str) {
    page.press("Acting as").await;
    let is_picked = format!("enter('Role', '{arn}') && named('select', 'Role').value === '{arn}'");
    page.wait_until(arn, &is_picked).await;
}

/// Resets the cluster, and waits until the page has seen the end of that. Meanwhile it may see a Region without a quorum,
/// to which it sends no requests.
async fn reset(dev: &Dev, page: &mut Page) {
    Client::of(dev).control("POST", "reset", json!({})).await;
    // A status that lists this new Region is from after the reset.
    Client::at(&dev.ready.endpoint, "eu-west-3").call("ListKeys", json!({})).await;
    let is_current = "import('./store.js').then(({ regionNames, unavailable }) => \
        regionNames().includes('eu-west-3') && !regionNames().some(unavailable))";
    page.wait_until("the end of the reset", is_current).await;
}

/// Catches a role that is not offered, that cannot try a key without DescribeKey, or whose requests fail or become the
/// root user's after a reload or a reset.
#[tokio::test(flavor = "multi_thread")]
async fn a_picked_role_outlasts_a_reload_and_a_reset() {
    let dev = cluster_with_cdk_app().await;
    let Some(mut page) = Page::open(&dev, "/#/keys") else {
        return;
    };
    pick(&mut page, "arn:aws:iam::000000000000:role/orders").await;
    page.confirm().await;
    page.reload();
    page.expect_text("Acting as role/orders").await;
    page.press("alias/orders").await;
    page.press("Encrypt and decrypt").await;
    page.enter("Plaintext", "hello").await;
    reset(&dev, &mut page).await;
    page.press_button("Encrypt").await;
    page.expect_text("Encrypted 5 bytes in us-east-1").await;
    page.expect_text("export ACCESS_KEY_ID, SECRET_ACCESS_KEY and SESSION_TOKEN").await;
    page.enter("Region", "eu-west-1").await;
    page.press("Decrypt").await;
    page.expect_text_in("dialog", "assumed-role/orders/console is not authorized").await;

    page.press("Close").await;
    pick(&mut page, "").await;
    page.confirm().await;
    page.expect_text_in(".title", "Enabled").await;
    page.assert_no_errors();
}

/// Catches a picker that ignores a role's trust policy, or the credentials of the user whom it trusts.
#[tokio::test(flavor = "multi_thread")]
async fn a_role_that_trusts_a_user_needs_that_user() {
    let dev = cluster_with_identities().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    pick(&mut page, "arn:aws:iam::444455556666:role/deploy").await;
    page.submit().await;
    page.expect_text_in("dialog .trouble", "trust").await;
    page.enter("Access key ID", "AKIAIOSFODNN7EXAMPLE").await;
    page.enter("Secret access key", "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY").await;
    page.confirm().await;
    page.expect_text_in("#said", "assumed-role/deploy/console").await;
    page.assert_no_errors();
}

/// Catches an empty picker that does not say how to create a role.
#[tokio::test(flavor = "multi_thread")]
async fn an_empty_picker_says_how_to_create_a_role() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    page.press("Acting as").await;
    page.expect_text_in("dialog", "This cluster has no roles").await;
    let dialog = page.text("dialog");
    assert!(dialog.contains("aws iam create-role"), "{dialog}");
    page.assert_no_errors();
}
