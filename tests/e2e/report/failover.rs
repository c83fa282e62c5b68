//! Opens the HTML report of `keyrum failover check` in a browser.

use std::process::Command;

use keyrum_tests::{Browser, combined_output, keyrum};
use serde_json::json;

use super::{
    DARK, DESKTOP_HEIGHT, DESKTOP_WIDTH, FULL_PAGE, LIGHT, PHONE_HEIGHT, PHONE_WIDTH, assert_no_overflow,
    save_screenshot, text_of, unfold,
};

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/copies");

/// Catches a picture that grows with the number of keys or omits some, a box that leads nowhere, and a page that is
/// wider than a phone or breaks its own Content-Security-Policy.
#[test]
fn the_picture_of_a_failover_check_stays_small() {
    let dir = tempfile::tempdir().unwrap();
    let key = |number: u8| json!({ "id": format!("mrk-{number:032}"), "aliases": [format!("alias/cache-{number}")] });
    let keys = Vec::from_iter((0..40).map(key));
    std::fs::write(dir.path().join("caches.json"), json!({ "keys": keys }).to_string()).unwrap();
    let templates = [format!("@us-east-1={EXAMPLE}/main.yaml"), format!("@eu-west-1={EXAMPLE}/standby.yaml")];
    let mut command = Command::new(keyrum());
    command.args(["failover", "check", "--output", "report.html", "caches.json"]).args(templates);
    let output = command.current_dir(dir.path()).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{}", combined_output(&output));

    let Some(mut browser) = Browser::start() else {
        return;
    };
    for (name, width, height, dark) in
        [("failover-desk", DESKTOP_WIDTH, DESKTOP_HEIGHT, LIGHT), ("failover-phone", PHONE_WIDTH, PHONE_HEIGHT, DARK)]
    {
        browser.set_viewport(width, height, dark);
        browser.open(&dir.path().join("report.html"));
        save_screenshot(name, &browser.screenshot(FULL_PAGE));
        unfold(&mut browser);
        assert_no_overflow(&mut browser, width);
        let errors = browser.problems();
        assert!(errors.is_empty(), "{name}: {errors:#?}");
    }

    let picture = text_of(&mut browser, ".map");
    for expected in ["34 more keys", "alias/orders-standby", "StandbyBucket", "Survives"] {
        assert!(picture.contains(expected), "{expected}: {picture}");
    }
    let dead_links = "[...document.links].map(link => link.hash).filter(hash => !document.querySelector(hash))";
    assert_eq!(browser.evaluate(dead_links), json!([]));
}
