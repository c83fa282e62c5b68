//! Tests the console's sequence diagram of the multi-Region protocol.

use serde_json::json;

use super::client::Client;
use super::{Page, key_address, small_cluster};

const DIAGRAM: &str = ".sequence";

/// Whether the Step button and the end of the newest entry are in the window, and covered by nothing.
const STEP_IS_IN_VIEW: &str =
    "[named('button', 'Step'), document.querySelector('.diagram li:last-child')].every((one) => {
  const { right, bottom } = one.getBoundingClientRect();
  return one.contains(document.elementFromPoint(right - 8, bottom - 8));
})";

/// Whether an action's message is in the window and clear of the diagram, wherever the page is scrolled to.
const MESSAGE_AVOIDS_DIAGRAM: &str = "(async () => {
  for (const block of ['end', 'center', 'start']) {
    document.querySelector('.sequence').scrollIntoView({ block });
    await new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)));
    const [message, diagram] = ['#said', '.sequence'].map((one) => document.querySelector(one).getBoundingClientRect());
    const isVisible = message.height > 0 && message.top >= 0 && message.bottom <= innerHeight;
    if (!isVisible || (message.bottom > diagram.top && message.top < diagram.bottom)) return false;
  }
  return true;
})()";

/// Catches a diagram that differs from the logs while a primary moves, and Hold, Step or Cut link buttons that have no
/// effect. Also catches protocol entries that are not collapsed under the request that caused them, and a message
/// that covers the diagram.
#[tokio::test(flavor = "multi_thread")]
async fn a_primary_moves_step_by_step_across_a_cut_link() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let other_client = Client::of(&dev);
    let europe = Client::at(&dev.ready.endpoint, "eu-west-1");
    let id = other_client.create_family().await;
    let role =
        async |client: &Client| client.describe(&id).await["MultiRegionConfiguration"]["MultiRegionKeyType"].take();
    page.go(&key_address(&id));
    page.expect_text_in("[data-lane=eu-west-1]", "Replica Enabled").await;
    // Hold queues the messages between Regions. The move stops after the old primary has stepped down.
    page.press("Hold").await;
    page.expect_text_in("#banners", "A hold is active").await;
    page.press("Move the primary…").await;
    page.confirm().await;
    // A message stays while it has the focus.
    page.evaluate("named('button', 'Close this message').focus()");
    page.expect_text_in(".interregnum", "No primary since").await;
    page.expect_text_in(DIAGRAM, "(held)").await;
    page.expect_text_in("[data-lane=us-east-1]", "Replica Updating").await;
    assert_eq!([role(&other_client).await, role(&europe).await], ["REPLICA", "REPLICA"]);
    for (width, height, dark) in [(400, 700, true), (1280, 900, false)] {
        page.browser.set_viewport(width, height, dark);
        page.wait_until("an uncovered diagram", MESSAGE_AVOIDS_DIAGRAM).await;
    }

    // Step delivers one message, but not while the link is cut.
    page.press("Cut link").await;
    page.expect_text_in(DIAGRAM, "(link cut)").await;
    page.expect_text_in(".heads", "Link cut: us-east-1 – eu-west-1").await;
    let marks = "['.barrier', '.blocked'].map((mark) => document.querySelectorAll(`.arrows ${mark}`).length)";
    assert_eq!(page.evaluate(marks), json!([1, 1]));
    page.press("Step").await;
    page.expect_text_in("#said", "cannot be delivered").await;
    assert_eq!(role(&europe).await, "REPLICA");
    page.press("Restore link").await;
    page.expect_text_in(DIAGRAM, "(held)").await;
    assert_eq!(page.evaluate(marks), json!([0, 0]));
    page.press("Step").await;
    page.expect_text_in("[data-lane=eu-west-1]", "Primary Enabled").await;
    page.expect_text_in(".interregnum", "No primary for").await;
    page.wait_until("Step and its entry", STEP_IS_IN_VIEW).await;
    let is_below_policy = "document.querySelector('[aria-label=Policy]').getBoundingClientRect().bottom \
        < document.querySelector('.sequence').getBoundingClientRect().top";
    assert_eq!(page.evaluate(is_below_policy), true);
    assert_eq!(other_client.describe(&id).await["KeyState"], "Updating");
    // Release lets the move finish. The diagram then shows all steps in order, with one arrow per message.
    page.press("Release").await;
    page.expect_text_in("[data-lane=us-east-1]", "Replica Enabled").await;
    page.expect_no_text_in(DIAGRAM, "(in flight)").await;

    let text = page.text(DIAGRAM);
    let order = [
        "ReplicateKey",
        "Creates the replica key",
        "UpdatePrimaryRegion",
        "Agrees to become the primary",
        "Steps down",
        "No primary for",
        "Steps up",
    ];
    let positions = order.map(|step| text.find(step).unwrap_or_else(|| panic!("{step}: {text}")));
    assert!(positions.is_sorted(), "{text}");
    let count = |selector: &str| format!("document.querySelectorAll('{selector}').length");
    let arrows = page.evaluate(&count(".arrows .head"));
    assert_eq!(arrows, page.evaluate(&count(".diagram .message")));
    assert!(arrows.as_u64().unwrap() >= 7, "{arrows}");

    // The history lists only the requests, until the user expands one.
    let requests =
        page.evaluate("[...document.querySelectorAll('div > .history > li > p b')].map((one) => one.textContent)");
    assert_eq!(requests, json!(["UpdatePrimaryRegion", "ReplicateKey", "CreateKey"]));
    assert!(!page.text(".history").contains("Primary stepped up"));
    page.evaluate("document.querySelector('.history summary').click()");
    page.expect_text_in(".history", "Primary stepped up").await;
    page.assert_no_errors();
}
