//! Tests how the Cluster page shows injected faults.

use serde_json::json;

use super::client::Client;
use super::{Page, small_cluster};

/// The Region of each shaded period, and whether the period reaches the present.
const SHADED: &str = "[...document.querySelectorAll('.lane .outage')].map((band) => {
  const end = parseFloat(band.getAttribute('x')) + parseFloat(band.getAttribute('width'));
  return `${band.closest('.region').dataset.region} ${end > 99.9 ? 'active' : 'ended'}`;
}).join()";

/// Catches a timeline that stays green during an outage or forgets it, a fault that is listed once per holder or below
/// the Regions, and a Heal button that clears other faults.
#[tokio::test(flavor = "multi_thread")]
async fn an_outage_is_one_line_and_shades_its_region() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    page.press("Outage eu-west-1").await;
    page.wait_until("the outage", &format!("{SHADED} === 'eu-west-1 active'")).await;
    Client::of(&dev).control("POST", "faults", json!({ "fault": "hold" })).await;
    page.expect_text_in(".faults", "Fault 2").await;
    page.expect_text_in(".faults", "Fault 1 Outage of eu-west-1: ServiceUnavailable").await;
    assert_eq!(page.evaluate("document.querySelectorAll('.faults li').length"), 2);
    let is_above = "document.querySelector('.faults').offsetTop < document.querySelector('.region').offsetTop";
    assert_eq!(page.evaluate(is_above), true);

    page.press("Heal fault 1").await;
    page.expect_no_text_in(".faults", "Outage").await;
    page.reload();
    page.wait_until("the past outage", &format!("{SHADED} === 'eu-west-1 ended'")).await;
    page.press("Kill eu-west-1/1").await;
    page.press("Heal eu-west-1/1").await;
    page.expect_no_text_in(".faults", "Killed").await;
    // A node that is still starting cannot be told to clear its part of the hold.
    page.expect_no_text_in("#banners", "no quorum").await;
    page.press("Heal fault 2").await;
    page.expect_text_in(".faults", "None").await;
    page.assert_no_errors();
}

/// The node of each hatched period, and whether the period reaches the present.
const HATCHED: &str = "[...document.querySelectorAll('.lane .partition')].map((band) => {
  const end = parseFloat(band.getAttribute('x')) + parseFloat(band.getAttribute('width'));
  return `${band.closest('.node').dataset.node} ${end > 99.9 ? 'active' : 'ended'}`;
}).join()";

/// Catches a partition that the timeline omits, draws at only one of its ends or forgets, and a cut link that looks
/// healthy because no message is waiting for it.
#[tokio::test(flavor = "multi_thread")]
async fn a_partition_is_drawn_at_both_ends() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let cut = json!({ "fault": "cut", "targets": ["us-east-1", "eu-west-1"] });
    Client::of(&dev).control("POST", "faults", cut).await;
    page.wait_until("the partition", &format!("{HATCHED} === 'us-east-1/1 active,eu-west-1/1 active'")).await;
    for region in ["us-east-1", "eu-west-1"] {
        page.expect_text_in(&format!("[data-region={region}] .channels"), "Link cut").await;
    }

    page.press("Heal all").await;
    page.expect_no_text_in(".regions", "cut").await;
    page.reload();
    page.wait_until("the past partition", &format!("{HATCHED} === 'us-east-1/1 ended,eu-west-1/1 ended'")).await;
    page.assert_no_errors();
}

/// Catches a double click that injects an outage twice.
#[tokio::test(flavor = "multi_thread")]
async fn a_double_click_starts_one_outage() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    page.expect_text("is leader in term").await;
    // Resolves when the cluster has answered both clicks.
    page.evaluate(
        "{ const button = named('button', 'Outage eu-west-1'); Promise.all([button.onclick(), button.onclick()]) }",
    );
    Client::of(&dev).control("POST", "faults", json!({ "fault": "hold" })).await;
    page.expect_text_in(".faults", "transient states do not end").await;
    assert_eq!(page.text(".faults").matches("Outage of eu-west-1").count(), 1);
    page.assert_no_errors();
}

/// Catches an isolation that is renamed when the Region's nodes stop reporting it, in the list and in the event of its end.
/// Also catches a first election that is said to follow the loss of a leader.
#[tokio::test(flavor = "multi_thread")]
async fn an_isolation_is_cleared_under_its_own_name() {
    const NAME: &str = "eu-west-1: cut from all other Regions";
    let dev = keyrum_tests::Dev::start(&["--ephemeral"]).await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    page.press("Isolate eu-west-1").await;
    page.expect_text_in(".faults", NAME).await;
    for node in 1..=3 {
        page.press(&format!("Kill eu-west-1/{node}")).await;
        page.expect_text_in(".faults", &format!("Killed eu-west-1/{node}")).await;
    }
    page.press("Heal all").await;
    page.expect_text_in(".moments", ": cleared").await;
    let events = page.text(".moments");
    assert!(events.contains(&format!("{NAME}: cleared")), "{events}");
    assert!(!events.contains("in term 1, "), "{events}");
    page.assert_no_errors();
}
