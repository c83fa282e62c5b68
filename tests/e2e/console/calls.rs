//! Tests the lines of the Calls page.

use keyrum_tests::Dev;
use serde_json::json;

use super::client::Client;
use super::{Page, key_address, small_cluster};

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
async fn a_failed_call_shows_its_cause() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/#/calls") else {
        return;
    };
    let client = Client::of(&dev);
    let id = client.create_key(json!({})).await;
    client.call("DisableKey", json!({ "KeyId": id })).await;
    client.try_call("Encrypt", json!({ "KeyId": id, "Plaintext": "eA==" })).await.unwrap_err();

    page.press("Details of Encrypt").await;
    page.expect_text_in(".cause", "It would have succeeded before call 2, DisableKey.").await;
    page.assert_no_errors();
}

/// Catches a cause that names a call which no row shows, or which has no number because the console made it.
#[tokio::test(flavor = "multi_thread")]
async fn a_cause_links_to_the_consoles_own_write() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let client = Client::of(&dev);
    let id = client.create_key(json!({})).await;
    page.go(&key_address(&id));
    page.press("Disable").await;
    page.confirm().await;
    client.try_call("Encrypt", json!({ "KeyId": id, "Plaintext": "eA==" })).await.unwrap_err();

    page.go("#/calls");
    page.press("Details of Encrypt").await;
    page.press("call 2").await;
    page.wait_until("only that call", "textOf('tbody th') === 'DisableKey'").await;
    assert_eq!(page.text("tbody td:first-child"), "2");
    page.assert_no_errors();
}

/// Catches a filter that knows only the aliases which existed when it was typed.
#[tokio::test(flavor = "multi_thread")]
async fn the_filter_finds_an_alias_that_is_created_later() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/#/calls?key=alias/later") else {
        return;
    };
    page.expect_text("No calls match the filters").await;

    let client = Client::of(&dev);
    let id = client.create_key(json!({})).await;
    client.call("CreateAlias", json!({ "AliasName": "alias/later", "TargetKeyId": id })).await;
    client.call("Encrypt", json!({ "KeyId": "alias/later", "Plaintext": "eA==" })).await;
    client.call("GenerateDataKey", json!({ "KeyId": id, "KeySpec": "AES_256" })).await;
    for operation in ["Encrypt", "GenerateDataKey"] {
        page.expect_text_in("tbody", operation).await;
    }
    page.assert_no_errors();
}

/// Catches a paused page that applies the cursor of an earlier process, and so skips the first calls of the new one.
#[tokio::test(flavor = "multi_thread")]
async fn a_paused_page_misses_no_call_after_a_restart() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/#/calls") else {
        return;
    };
    let count = |operation: &str| format!("textOf('tbody th').split('{operation}').length - 1");
    for _ in 0..6 {
        Client::of(&dev).call("ListAliases", json!({})).await;
    }
    page.wait_until("six calls", &format!("{} === 6", count("ListAliases"))).await;
    page.press("Pause").await;

    let port = dev.ready.endpoint.rsplit(':').next().unwrap().to_owned();
    drop(dev);
    let dev = Dev::start(&["--ephemeral", "--nodes", "1", "--port", &port]).await;
    for _ in 0..10 {
        Client::of(&dev).call("ListKeys", json!({})).await;
    }
    page.press("Pause").await;
    page.wait_until("ten calls", &format!("{} === 10", count("ListKeys"))).await;
    page.assert_no_errors();
}
