//! Tests how the console injects faults and advances clocks, and how it shows both.

use serde_json::json;

use super::client::Client;
use super::{Page, key_address, small_cluster};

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

/// Catches a button that reports success and injects nothing, because it takes another fault for its earlier one. Also
/// catches an outage that disappears with its Region's nodes, and an active cut that is said to have never been so.
#[tokio::test(flavor = "multi_thread")]
async fn a_healed_fault_can_be_injected_again() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    page.press("Isolate eu-west-1").await;
    page.expect_text_in(".faults", "Fault 1").await;
    page.press("Heal all").await;
    page.expect_text_in("#said", "cleared fault 1").await;
    assert!(!page.text("#said").contains("never"));

    page.press("Outage us-east-1").await;
    page.expect_text_in(".faults", "Fault 2 Outage of us-east-1").await;
    page.press("Isolate eu-west-1").await;
    page.expect_text_in(".faults", "Fault 3 eu-west-1/1: cut from all other Regions").await;

    // The list of faults is polled separately, so wait until it has been read after the kill.
    page.press("Kill us-east-1/1").await;
    page.expect_text_in(".faults", "Killed").await;
    Client::of(&dev).control("POST", "faults", json!({ "fault": "lag", "region": "eu-west-1" })).await;
    page.expect_text_in(".faults", "Fault 4").await;
    assert!(page.text("#banners").contains("us-east-1 has an injected outage"));
    page.assert_no_errors();
}

/// Catches a throttle or a delay that adds to the previous one, and a percentage with a rounding error.
#[tokio::test(flavor = "multi_thread")]
async fn a_throttle_or_a_delay_replaces_the_previous_one() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    for (button, field, value) in [
        ("Throttle… eu-west-1", "Percentage", "100"),
        ("Throttle… us-east-1", "Percentage", "100"),
        ("Throttle… us-east-1", "Percentage", "7"),
        ("Delay… us-east-1", "One-way", "80"),
        ("Delay… us-east-1", "One-way", "5"),
    ] {
        page.press(button).await;
        page.enter(field, value).await;
        page.confirm().await;
    }
    page.wait_until("three faults", r"textOf('.faults b') === 'Fault 1\nFault 3\nFault 5'").await;
    page.expect_text_in(".faults", "in us-east-1, 7% of requests").await;
    page.assert_no_errors();
}

/// Catches a Restore link button that also ends an outage, or another link's cut.
#[tokio::test(flavor = "multi_thread")]
async fn each_button_ends_only_the_fault_that_it_names() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let client = Client::of(&dev);
    let key = client.create_family().await;
    client.call("ReplicateKey", json!({ "KeyId": key, "ReplicaRegion": "eu-west-3" })).await;
    client.control("POST", "settle", json!({})).await;
    for other in ["eu-west-1", "eu-west-3"] {
        client.control("POST", "faults", json!({ "fault": "cut", "targets": ["us-east-1", other] })).await;
    }
    client.control("POST", "faults", json!({ "fault": "outage", "region": "us-east-1" })).await;

    page.go(&key_address(&key));
    page.expect_text("End the outage of us-east-1").await;
    page.press("Restore link us-east-1 – eu-west-1").await;
    page.expect_text("but us-east-1 is still cut from all other Regions").await;
    page.expect_text("Cut link us-east-1 – eu-west-1").await;
    page.press("End the outage of us-east-1").await;
    page.expect_no_text_in("#banners", "outage").await;
    page.expect_text("Restore link us-east-1 – eu-west-3").await;
    page.assert_no_errors();
}

/// Catches a timeline that omits the roles which are older than its ten minutes.
#[tokio::test(flavor = "multi_thread")]
async fn a_quiet_cluster_has_its_roles_on_the_timeline() {
    /// Makes every change of roles that the server reports eleven minutes older.
    const AGE_THE_ROLES: &str = "{
      const parse = JSON.parse;
      JSON.parse = (text) => {
        const value = parse(text);
        for (const change of value?.cluster ?? []) change.at_ms -= 11 * 60_000;
        return value;
      };
    }";
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    page.expect_text("is leader in term").await;
    page.browser.command("Page.addScriptToEvaluateOnNewDocument", json!({ "source": AGE_THE_ROLES }));
    page.reload();
    let full_lanes = "[...document.querySelectorAll('.lane .leader')].filter((one) => one.getAttribute('x') === '0%')";
    page.wait_until("each node's role", &format!("{full_lanes}.length === 2")).await;
    page.assert_no_errors();
}

/// Catches clocks that stay apart unnoticed after an advance without a quorum, and that the page cannot level.
#[tokio::test(flavor = "multi_thread")]
async fn clocks_that_differ_are_shown_and_leveled() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    page.press("Kill eu-west-1/1").await;
    page.expect_text_in("#banners", "no quorum").await;
    page.press("Advance the clocks").await;
    page.confirm().await;
    page.expect_text_in("#said", "the clock of eu-west-1 was not moved").await;
    page.press("Heal all").await;
    page.expect_no_text_in("#banners", "no quorum").await;
    page.expect_text("The clock of eu-west-1 is 1 day behind").await;

    page.press("Advance the clocks").await;
    page.confirm().await;
    page.expect_text_in("#said", "UTC in eu-west-1, and").await;
    page.press("Level the clocks").await;
    page.expect_text_in("[data-region=eu-west-1] .state", "clock advanced by 2 days").await;
    page.expect_no_text_in("main", "day behind").await;
    page.assert_no_errors();
}
