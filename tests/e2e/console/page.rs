//! Drives the console in a browser as a user would, by the names of its buttons and fields.

use std::time::Duration;

use keyrum_tests::{Browser, Dev, wait};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

/// The JavaScript helpers that every page gets. They find an enabled control by the start of its name, and search only
/// the dialog if one is open.
const HELPER_SCRIPT: &str = r"
window.nameOf = (control) => (control.getAttribute('aria-label') ?? (control.labels?.[0] ?? control).textContent).trim();
window.named = (kinds, name) => [...(document.querySelector('dialog[open]') ?? document).querySelectorAll(kinds)]
  .find((one) => one.checkVisibility() && !one.disabled && !one.ariaDisabled && nameOf(one).startsWith(name));
window.press = (name) => { const found = named('button, a, summary, label', name); found?.click(); return !!found; };
window.enter = (name, text) => {
  const input = named('input, select, textarea', name);
  if (!input) return false;
  input.value = text;
  for (const kind of ['input', 'change']) input.dispatchEvent(new Event(kind, { bubbles: true }));
  return true;
};
window.chooseFile = (name, text) => {
  const [input, chosen] = [named('input', name), new DataTransfer()];
  if (!input) return false;
  chosen.items.add(new File([text], 'chosen'));
  input.files = chosen.files;
  return input.dispatchEvent(new Event('change'));
};
window.textOf = (selector) => [...document.querySelectorAll(selector)].map((one) => one.innerText).join('\n');
";

/// The pause between two checks of a condition. Each check makes the browser lay out the page.
const POLL_PAUSE: Duration = Duration::from_millis(50);

/// A browser that shows the console of a cluster.
pub(crate) struct Page {
    pub(crate) browser: Browser,
}

impl Page {
    /// Opens the console of `keyrum dev`. Returns `None` if there is no browser.
    pub(crate) fn open(dev: &Dev, path: &str) -> Option<Self> {
        Self::at(&dev.ready.endpoint, path)
    }

    /// Opens the console of an endpoint. Returns `None` if there is no browser.
    pub(crate) fn at(endpoint: &str, path: &str) -> Option<Self> {
        let mut browser = Browser::start()?;
        let (width, height, dark) = (1280, 900, false);
        browser.set_viewport(width, height, dark);
        browser.command("Page.addScriptToEvaluateOnNewDocument", json!({ "source": HELPER_SCRIPT }));
        browser.visit(endpoint, path);
        Some(Self { browser })
    }

    /// Navigates to a view by its URL fragment, such as `#/keys`.
    pub(crate) fn go(&mut self, address: &str) {
        self.navigate(&format!("location.hash = {}", json!(address)));
    }

    /// Presses the browser's Back button.
    pub(crate) fn back(&mut self) {
        self.navigate("history.back()");
    }

    /// Runs a statement that changes the address, and waits until the page has seen the change.
    fn navigate(&mut self, statement: &str) {
        self.evaluate(&format!(
            "new Promise((done) => {{ addEventListener('hashchange', () => done(1), {{ once: true }}); {statement}; }})"
        ));
    }

    /// Loads the current address in a new document, as the browser's Reload button does.
    pub(crate) fn reload(&mut self) {
        self.assert_no_errors();
        self.browser.reload();
    }

    /// Waits until a JavaScript expression is true in the page. On timeout, panics with `description` and the page's
    /// text.
    pub(crate) async fn wait_until(&mut self, description: &str, expression: &str) {
        let deadline = Instant::now() + wait::LONG;
        while self.evaluate(expression) != true {
            assert!(
                Instant::now() < deadline,
                "the page does not show {description}:\n{}\n{:#?}",
                self.text("body"),
                self.browser.problems()
            );
            sleep(POLL_PAUSE).await;
        }
    }

    /// Waits until the page contains `text`.
    pub(crate) async fn expect_text(&mut self, text: &str) {
        self.expect_text_in("body", text).await;
    }

    /// Waits until the elements that match `selector` contain `text`.
    pub(crate) async fn expect_text_in(&mut self, selector: &str, text: &str) {
        let expression = format!("textOf({}).includes({})", json!(selector), json!(text));
        self.wait_until(&format!("{text:?} in {selector}"), &expression).await;
    }

    /// Waits until no element that matches `selector` contains `text`.
    pub(crate) async fn expect_no_text_in(&mut self, selector: &str, text: &str) {
        let expression = format!("!textOf({}).includes({})", json!(selector), json!(text));
        self.wait_until(&format!("{selector} without {text:?}"), &expression).await;
    }

    /// Returns the text of the elements that match a selector.
    pub(crate) fn text(&mut self, selector: &str) -> String {
        let text = self.evaluate(&format!("textOf({})", json!(selector)));
        text.as_str().unwrap().to_owned()
    }

    /// Clicks the button, link or label whose name starts with `name`, once it is visible and enabled.
    pub(crate) async fn press(&mut self, name: &str) {
        self.wait_until(name, &format!("press({})", json!(name))).await;
    }

    /// Like [`press`](Self::press), for a button whose name also starts a label.
    pub(crate) async fn press_button(&mut self, name: &str) {
        let button = format!("named('button', {})", json!(name));
        self.wait_until(name, &format!("!!{button} && !{button}.click()")).await;
    }

    /// Sets the value of the field whose name starts with `name`, once it is visible and enabled.
    pub(crate) async fn enter(&mut self, name: &str, text: &str) {
        self.wait_until(name, &format!("enter({}, {})", json!(name), json!(text))).await;
    }

    /// Chooses a file with a text in the field whose name starts with `name`.
    pub(crate) async fn choose_file(&mut self, name: &str, text: &str) {
        self.wait_until(name, &format!("chooseFile({}, {})", json!(name), json!(text))).await;
    }

    /// Returns the value of a field, once the page has that field.
    pub(crate) async fn field_value(&mut self, name: &str) -> String {
        let field = format!("named('input, select, textarea', {})", json!(name));
        self.wait_until(name, &format!("{field} !== undefined")).await;
        let value = self.evaluate(&format!("{field}.value"));
        value.as_str().unwrap().to_owned()
    }

    /// Waits until a dialog is open.
    pub(crate) async fn wait_for_dialog(&mut self) {
        self.wait_until("a dialog", "!!document.querySelector('dialog[open]')").await;
    }

    /// Submits the dialog, once it is open.
    pub(crate) async fn submit(&mut self) {
        let submit = "document.querySelector('dialog[open] [type=submit]:not([aria-disabled])')";
        let click = format!("{{ const button = {submit}; button?.click(); !!button }}");
        self.wait_until("a dialog", &click).await;
    }

    /// Submits the dialog, and waits until it closes.
    pub(crate) async fn confirm(&mut self) {
        self.submit().await;
        self.wait_until("a closed dialog", "!document.querySelector('dialog')").await;
    }

    /// Evaluates a JavaScript expression in the page, and returns its value.
    pub(crate) fn evaluate(&mut self, expression: &str) -> Value {
        self.browser.evaluate(expression)
    }

    /// Panics if the browser has reported an error for the page.
    pub(crate) fn assert_no_errors(&mut self) {
        let errors = self.browser.problems();
        assert!(errors.is_empty(), "{errors:#?}");
    }
}
