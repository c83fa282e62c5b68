//! Tests that the console's views fit the window, pass axe-core's accessibility rules, and work with only a keyboard.

use std::path::Path;

use keyrum_prerequisites::Prerequisite;
use serde_json::json;

use super::client::Client;
use super::{Page, REGION, cluster_with_identities, key_address, small_cluster};

/// The path below the target directory at which `make browser` installs axe-core.
const AXE_PATH: &str = "axe-core/node_modules/axe-core/axe.min.js";

/// A JavaScript expression that returns each serious or critical axe-core violation, with the affected elements.
const SERIOUS_VIOLATIONS: &str = "axe.run({ resultTypes: ['violations'] }).then(({ violations }) => violations
  .filter(({ impact }) => ['serious', 'critical'].includes(impact))
  .map(({ id, nodes }) => `${id}: ${nodes.map(({ html, failureSummary }) => `${html} ${failureSummary}`).join('\\n')}`))";

/// Checks the current view on a desktop and on a phone, in light and dark.
fn check_view(page: &mut Page, view: &str, has_axe: bool) {
    // axe-core checks each width and each color scheme once.
    for (screen, width, dark, runs_axe) in [
        ("desk", 1600, false, true),
        ("desk-dark", 1600, true, false),
        ("phone", 400, false, false),
        ("phone-dark", 400, true, true),
    ] {
        let height = 1000;
        page.browser.set_viewport(width, height, dark);
        page.browser.wait_for_paint();
        assert_eq!(page.evaluate("document.documentElement.scrollWidth"), width, "{view} on a {screen}");
        if has_axe && runs_axe {
            assert_eq!(page.evaluate(SERIOUS_VIOLATIONS), json!([]), "{view} on a {screen}");
        }
        if let Some(directory) = std::env::var_os("KEYRUM_SCREENSHOTS") {
            let file = Path::new(&directory).join(format!("console-{view}-{screen}.png"));
            let full_page = true;
            std::fs::write(file, page.browser.screenshot(full_page)).unwrap();
        }
    }
}

/// Catches a view or a dialog that is wider than its window, that logs an error, or in which axe-core finds a serious
/// problem.
#[tokio::test(flavor = "multi_thread")]
async fn every_view_fits_its_window_and_passes_axe() {
    let dev = cluster_with_identities().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let axe = std::fs::read_to_string(keyrum_tests::target_dir().join(AXE_PATH));
    let has_axe = Prerequisite::Axe.check(axe.is_ok());
    page.evaluate(&format!("{}; 1", axe.unwrap_or_default()));
    // Give every view something to show: a replicated key with an alias and a grant, a denied call, a key store that
    // failed to connect, and a move of the primary that a `hold` fault keeps pending.
    let other_client = Client::of(&dev);
    let id = other_client.create_family().await;
    let alias = json!({ "AliasName": "alias/orders", "TargetKeyId": id });
    other_client.call("CreateAlias", alias).await;
    let grant = json!({ "KeyId": id, "GranteePrincipal": "arn:aws:iam::111122223333:root", "Operations": ["Decrypt"] });
    other_client.call("CreateGrant", grant).await;
    other_client.deny_prod_encryption(&id, "NoProd").await;
    let denied = json!({ "KeyId": id, "Plaintext": "eA==", "EncryptionContext": { "env": "prod" } });
    other_client.try_call("Encrypt", denied).await.unwrap_err();
    let store = other_client.create_hsm_store("vault", "mypassword").await;
    other_client.switch_store("ConnectCustomKeyStore", &store).await;
    other_client.control("POST", "faults", json!({ "fault": "hold" })).await;
    let moved = json!({ "KeyId": id, "PrimaryRegion": "eu-west-1" });
    other_client.call("UpdatePrimaryRegion", moved).await;

    page.expect_text("A hold is active").await;
    check_view(&mut page, "cluster", has_axe);
    page.go("#/calls?result=denied");
    // Columns: the view's name, its address (empty to stay on the current page), the buttons to press there, and a text
    // that shows that the view has loaded.
    let views: [(&str, &str, &[&str], &str); 12] = [
        ("calls", "", &["Why was Encrypt denied"], "How to allow this request"),
        ("what-if", "", &["Ask what if"], "Equivalent command"),
        ("keys", "#/keys", &[], "Updating"),
        ("families", "#/families", &[], "Waiting for eu-west-1"),
        ("failover", "#/failover", &["Breaks: alias/orders", "Options"], "Keys that may break"),
        ("stores", "#/stores", &[], "The connection failed"),
        ("store-dialog", "", &["Create external key store"], "Proxy URI path"),
        ("key", &key_address(&id), &[], "No primary since"),
        ("past", "", &["View state after"], "Spec and usage"),
        ("policy", "", &["Close", "Edit the policy"], "Changes to save"),
        ("encrypt", "", &["Cancel", "Encrypt and decrypt"], "Ciphertext"),
        ("create", "#/create", &[], "Regionality"),
    ];
    for (view, address, buttons, text) in views {
        if !address.is_empty() {
            page.go(address);
        }
        for button in buttons {
            page.press(button).await;
        }
        page.expect_text(text).await;
        page.expect_no_text_in("main", "Loading…").await;
        if view == "policy" {
            let policy = page.field_value("Policy").await;
            page.enter("Policy", &policy.replace("NoProd", "Renamed")).await;
        }
        check_view(&mut page, view, has_axe);
    }
    // Continue through the key creation wizard.
    page.press("Next").await;
    page.enter("Alias", "payments").await;
    page.press("Next").await;
    page.press("ada user").await;
    check_view(&mut page, "administrators", has_axe);
    page.press("Next").await;
    page.press("Next").await;
    page.expect_text("Equivalent command").await;
    check_view(&mut page, "review", has_axe);
    page.assert_no_errors();
}

/// Sends the key-down and key-up events of a physical keyboard.
fn press_key(page: &mut Page, name: &str) {
    let (code, text) = match name {
        "Tab" => (9, ""),
        "Enter" => (13, "\r"),
        "Escape" => (27, ""),
        "ArrowDown" => (40, ""),
        _ => panic!("unknown keyboard key {name}"),
    };
    for kind in ["keyDown", "keyUp"] {
        let event = json!({ "type": kind, "key": name, "windowsVirtualKeyCode": code, "text": text });
        page.browser.command("Input.dispatchKeyEvent", event);
    }
}

/// Returns a JavaScript expression that is true if the name of the focused control starts with `name`.
fn has_focus(name: &str) -> String {
    format!("document.activeElement !== document.body && nameOf(document.activeElement).startsWith({})", json!(name))
}

/// Presses Tab until a control has the focus.
async fn tab_to(page: &mut Page, name: &str) {
    let exists = format!("!!named('button, a, summary, input, select, textarea', {})", json!(name));
    page.wait_until(name, &exists).await;
    for _ in 0..200 {
        if page.evaluate(&has_focus(name)) == true {
            return;
        }
        press_key(page, "Tab");
    }
    panic!("Tab does not reach {name}");
}

/// Moves the focus to a control with Tab, and presses Enter.
async fn activate(page: &mut Page, name: &str) {
    tab_to(page, name).await;
    press_key(page, "Enter");
}

async fn type_into(page: &mut Page, name: &str, text: &str) {
    tab_to(page, name).await;
    page.browser.command("Input.insertText", json!({ "text": text }));
}

/// Catches a control that the keyboard cannot reach or operate, and a dialog or a live update that loses the focus.
#[tokio::test(flavor = "multi_thread")]
async fn the_flows_work_by_keyboard() {
    let dev = small_cluster().await;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    page.browser.command("Emulation.setFocusEmulationEnabled", json!({ "enabled": true }));
    let other_client = Client::of(&dev);
    // Pause and resume a node.
    activate(&mut page, "Pause eu-west-1/1").await;
    page.wait_until("the focus on Resume", &has_focus("Resume eu-west-1/1")).await;
    press_key(&mut page, "Enter");
    page.expect_text("eu-west-1/1 has resumed").await;
    page.expect_no_text_in("#banners", "no quorum").await;
    // Create a multi-Region key with the wizard.
    activate(&mut page, "Keys").await;
    activate(&mut page, "Create key").await;
    tab_to(&mut page, "Single-Region key").await;
    press_key(&mut page, "ArrowDown");
    page.wait_until("the focus on the choice", &has_focus("Multi-Region key")).await;
    activate(&mut page, "Next").await;
    type_into(&mut page, "Alias", "typed").await;
    press_key(&mut page, "Enter");
    for step in ["Administrators", "Users"] {
        page.wait_until(step, &has_focus(step)).await;
        activate(&mut page, "Next").await;
    }
    activate(&mut page, "Create key").await;
    page.expect_text_in("h1", "alias/typed").await;
    let id = other_client.describe("alias/typed").await["KeyId"].take();

    // A dialog returns the focus to its button, even if another client's change has redrawn that button.
    activate(&mut page, "Add a user").await;
    type_into(&mut page, "IAM user or role", "111122223333").await;
    press_key(&mut page, "Enter");
    page.expect_text("Allows account 111122223333").await;
    page.wait_until("the focus back on its button", &has_focus("Add a user")).await;
    activate(&mut page, "Schedule deletion").await;
    page.wait_for_dialog().await;
    let description = json!({ "KeyId": id, "Description": "Redrawn" });
    other_client.call("UpdateKeyDescription", description).await;
    page.expect_text_in("[aria-label=General]", "Redrawn").await;
    press_key(&mut page, "Escape");
    page.wait_until("the focus on the redrawn button", &has_focus("Schedule deletion")).await;

    // Hold the messages between Regions, and step through a replication.
    activate(&mut page, "Hold").await;
    page.wait_until("the focus on Release", &has_focus("Release")).await;
    activate(&mut page, "Replicate…").await;
    page.wait_for_dialog().await;
    activate(&mut page, "Replicate").await;
    page.expect_text("(held)").await;
    activate(&mut page, "Step").await;
    page.expect_text("Records the confirmation from").await;
    page.wait_until("the focus on Step", &has_focus("Step")).await;
    activate(&mut page, "Release").await;
    // Switch the Region, and connect a key store there.
    tab_to(&mut page, "Region").await;
    press_key(&mut page, "ArrowDown");
    page.expect_text("Keys in eu-west-1").await;
    page.wait_until("the focus on the selector", &has_focus("Region")).await;

    activate(&mut page, "Key stores").await;
    activate(&mut page, "Create CloudHSM key store").await;
    page.wait_for_dialog().await;
    press_key(&mut page, "Enter");
    activate(&mut page, "Connect cluster").await;
    page.expect_text_in(".store .badge", "Connected").await;

    // Open the explanation of a denied call.
    let id = id.as_str().unwrap();
    other_client.deny_prod_encryption(id, "NoProd").await;
    let denied = json!({ "KeyId": id, "Plaintext": "eA==", "EncryptionContext": { "env": "prod" } });
    other_client.try_call("Encrypt", denied).await.unwrap_err();
    activate(&mut page, "Calls").await;
    activate(&mut page, "Why was Encrypt denied").await;
    activate(&mut page, "Ask what if").await;
    page.expect_text_in(".verdict", "Denied").await;
    page.expect_text(&format!("an operation in {REGION}")).await;
    page.assert_no_errors();
}
