//! Tests the grid of the failover check on the Failover page.

use serde_json::json;

use super::client::Client;
use super::{Page, cluster_with_cdk_app, small_cluster};

const WITHOUT_PRIMARY: &str = "[data-lost=us-east-1]";

/// Catches a useless replica that looks healthy, a verdict that outlives its cause, a cause that is rendered as HTML,
/// and a key that still survives while its other Region cannot be read.
#[tokio::test(flavor = "multi_thread")]
async fn the_grid_shows_what_breaks_and_why() {
    const HOSTILE: &str = "<img src=x><b>x</b>";
    let dev = cluster_with_cdk_app().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    page.press("Failover").await;
    page.press("Breaks: alias/orders without us-east-1").await;
    page.expect_text_in(".explained", "role/orders cannot").await;
    page.expect_text_in(".explained .facts div:nth-child(2)", "RoleDefaultPolicy5FFB7DAB").await;
    page.expect_text_in(".explained", "arn:aws:kms:eu-west-1:").await;
    page.expect_text_in("[data-lost=eu-west-1]", "Survives").await;

    let europe = Client::at(&dev.ready.endpoint, "eu-west-1");
    let metadata = europe.describe("alias/orders").await;
    let id = metadata["KeyId"].as_str().unwrap();
    let statement = |sid: &str, effect: &str| {
        json!({
            "Sid": sid, "Effect": effect, "Action": "kms:*", "Resource": "*",
            "Principal": { "AWS": "arn:aws:iam::000000000000:role/orders" },
        })
    };
    europe.add_statement(id, statement("Fix", "Allow")).await;
    page.expect_text_in(WITHOUT_PRIMARY, "Survives").await;
    europe.add_statement(id, statement(HOSTILE, "Deny")).await;
    page.expect_text_in(".explained", HOSTILE).await;

    page.press("Options").await;
    page.enter("Principals that may break", "typo").await;
    page.press("Check again").await;
    page.expect_text_in(".failover .trouble", "typo").await;
    assert_eq!(page.text(WITHOUT_PRIMARY), "");
    page.enter("Principals that may break", "orders").await;
    page.press("Check again").await;
    page.reload();
    page.expect_text("--accept-principal=orders").await;
    page.expect_text_in(".failover", "alias/orders").await;
    assert_ne!(page.text(WITHOUT_PRIMARY), "Breaks");

    let kill = json!({ "do": "kill", "node": "eu-west-1/1" });
    europe.control("POST", "nodes", kill).await;
    page.expect_text("eu-west-1 is unreachable").await;
    page.expect_text_in(WITHOUT_PRIMARY, "Unchecked").await;
    page.assert_no_errors();
}

/// Catches a broken replica that regional keys push out of sight, keys beyond the first rows that cannot be found, and a
/// saved link to the Families page that loses its grid.
#[tokio::test(flavor = "multi_thread")]
async fn the_grid_lists_the_worst_of_many_keys_first() {
    let dev = cluster_with_cdk_app().await;
    let mut ids = Vec::new();
    for _ in 0..10 {
        ids.push(Client::of(&dev).create_key(json!({})).await);
    }
    let Some(mut page) = Page::open(&dev, "/#/families/us-east-1?filter=") else {
        return;
    };
    page.expect_text("8 of 11 keys").await;
    assert!(page.text(".failover tbody").starts_with("alias/orders"));
    let last = ids.iter().max().unwrap();
    page.enter("Filter the checked keys", last).await;
    assert_eq!(page.text(".failover tbody th"), *last);
    page.enter("Filter the checked keys", "").await;
    page.press("Show more").await;
    assert_eq!(page.text(".failover tbody a").lines().count(), 11);
    page.assert_no_errors();
}

/// Catches advice that names a flag of the command line instead of the field that takes the value.
#[tokio::test(flavor = "multi_thread")]
async fn advice_names_the_field_to_fill_in() {
    let dev = small_cluster().await;
    let client = Client::of(&dev);
    let key = client.create_family().await;
    client.call("CreateAlias", json!({ "AliasName": "alias/local", "TargetKeyId": key })).await;
    // A key that nobody has used would be unchecked.
    client.call("Encrypt", json!({ "KeyId": key, "Plaintext": "YQ==" })).await;
    let Some(mut page) = Page::open(&dev, "/#/failover") else {
        return;
    };
    page.press("Breaks: alias/local without us-east-1").await;
    page.expect_text_in(".explained", "alias/local does not exist in eu-west-1").await;
    let advice = page.text(".explained");
    assert!(advice.contains("use the option “Aliases that may differ”.") && !advice.contains("--"), "{advice}");

    page.press("Options").await;
    page.enter("Aliases that may differ", "alias/local").await;
    page.press("Check again").await;
    page.expect_text_in(WITHOUT_PRIMARY, "Accepted").await;
    page.assert_no_errors();
}

/// Catches a copy of data that has no row, or whose cell does not explain its verdict.
#[tokio::test(flavor = "multi_thread")]
async fn each_copy_of_data_has_a_row() {
    let main = concat!("@us-east-1=", env!("CARGO_MANIFEST_DIR"), "/../examples/copies/main.yaml");
    let standby = concat!("@eu-west-1=", env!("CARGO_MANIFEST_DIR"), "/../examples/copies/standby.yaml");
    let files = ["--seed-file", main, "--seed-file", standby, "--account", "111122223333"];
    let dev = keyrum_tests::Dev::start(&[&["--ephemeral", "--nodes", "1"][..], &files].concat()).await;
    let Some(mut page) = Page::open(&dev, "/#/failover") else {
        return;
    };
    page.expect_text_in(".copies", "to StandbyBucket in eu-west-1 (alias/orders-standby)").await;
    page.press("Survives: Bucket without us-east-1").await;
    page.expect_text_in(".copies .explained", "Bucket, if us-east-1 is lost").await;

    let europe = keyrum_tests::sdk::client(&dev.ready.endpoint, "eu-west-1", "111122223333");
    let key = europe.describe_key().key_id("alias/orders-standby").send().await.unwrap().key_metadata.unwrap();
    europe.disable_key().key_id(key.key_id).send().await.unwrap();
    page.expect_text_in(".copies [data-lost=us-east-1]", "Breaks").await;
    page.expect_text_in(".copies .explained", "Fix").await;
    page.assert_no_errors();
}
