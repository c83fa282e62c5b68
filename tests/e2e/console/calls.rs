//! Tests the lines of the Calls page.

use serde_json::json;

use super::client::Client;
use super::{Page, small_cluster};

/// The number of lines that are wholly in the window.
const VISIBLE_LINES: &str = "[...document.querySelectorAll('tbody tr')].filter((row) => row.getBoundingClientRect().bottom <= innerHeight).length";

/// Catches calls that take several lines each, a key without its alias or with the alias that it has lost, and a filter
/// that finds an alias in only one Region.
#[tokio::test(flavor = "multi_thread")]
async fn a_call_is_one_line_with_its_region_and_alias() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/#/calls") else {
        return;
    };
    let america = Client::of(&dev);
    let europe = Client::at(&dev.ready.endpoint, "eu-west-1");
    for client in [&america, &europe] {
        let id = client.create_key(json!({})).await;
        client.call("CreateAlias", json!({ "AliasName": "alias/orders", "TargetKeyId": id })).await;
        for _ in 0..12 {
            client.call("Encrypt", json!({ "KeyId": id, "Plaintext": "eA==" })).await;
        }
    }
    america.call("ListKeys", json!({})).await;

    let (width, height, dark) = (1280, 800, false);
    page.browser.set_viewport(width, height, dark);
    page.expect_text("ListKeys").await;
    page.wait_until("20 lines", &format!("{VISIBLE_LINES} >= 20")).await;

    page.enter("Key ID or alias", "alias/ord").await;
    page.expect_no_text_in("tbody", "ListKeys").await;
    for region in ["us-east-1", "eu-west-1"] {
        let lines = format!("tr[data-region={region}]");
        page.expect_text_in(&lines, "alias/orders").await;
        page.expect_text_in(&lines, region).await;
    }

    europe.call("DeleteAlias", json!({ "AliasName": "alias/orders" })).await;
    page.expect_no_text_in("tr[data-region=eu-west-1] .alias", "alias/orders").await;
    page.press("Details of Encrypt").await;
    page.expect_text_in(".explained", "linearizable").await;
    page.assert_no_errors();
}

/// Catches a failed call whose details lack the write that made it fail.
#[tokio::test(flavor = "multi_thread")]
async fn a_failed_call_shows_its_reruns() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/#/calls") else {
        return;
    };
    let client = Client::of(&dev);
    let id = client.create_key(json!({})).await;
    client.call("DisableKey", json!({ "KeyId": id })).await;
    client.try_call("Encrypt", json!({ "KeyId": id, "Plaintext": "eA==" })).await.unwrap_err();

    page.press("Details of Encrypt").await;
    page.expect_text_in(".reruns", "It would have succeeded before call 2, DisableKey.").await;
    page.assert_no_errors();
}
