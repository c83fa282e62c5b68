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
