//! The console in a browser, used as a person would: by what buttons and fields are called.

use keyrum_tests::{Browser, Dev, wait};
use serde_json::{Value, json};

/// Finds what can be pressed or filled in by its name, the one of an open dialog first.
const FIND: &str = r"
window.named = (kinds, name) => {
  const all = [...document.querySelectorAll('dialog[open]'), document].flatMap((place) => [...place.querySelectorAll(kinds)]);
  return all.find((one) => one.checkVisibility() && !one.disabled
    && (one.getAttribute('aria-label') ?? one.textContent).trim().startsWith(name));
};
window.press = (name) => { const found = named('button, a, summary, label', name); found?.click(); return !!found; };
window.enter = (name, text) => {
  const field = named('label, input[aria-label]', name);
  const input = field?.control ?? field;
  if (!input) return false;
  input.value = text;
  input.dispatchEvent(new Event('input', { bubbles: true }));
  return true;
};
";

/// The console of a cluster.
pub(crate) struct Page {
    pub(crate) browser: Browser,
}

impl Page {
    /// Opens it as people do; `None` where there is no browser.
    pub(crate) fn open(dev: &Dev, path: &str) -> Option<Self> {
        Self::at(&dev.ready.endpoint, path)
    }

    /// Opens that of an endpoint.
    pub(crate) fn at(endpoint: &str, path: &str) -> Option<Self> {
        let mut browser = Browser::start()?;
        browser.shape(1280, 900, false);
        browser.visit(endpoint, path);
        browser.value(&format!("{{ {FIND} }}"));
        Some(Self { browser })
    }

    /// Shows another view.
    pub(crate) fn go(&mut self, place: &str) {
        self.browser
            .value(&format!("location.hash = {}", json!(place)));
    }

    /// Waits until an expression is true in the page.
    pub(crate) async fn sees(&mut self, what: &str, expression: &str) {
        let browser = &mut self.browser;
        wait::until_true(what, wait::LONG, async || browser.value(expression) == true).await;
    }

    /// Waits until the page's text has this.
    pub(crate) async fn says(&mut self, text: &str) {
        let expression = format!("document.body.innerText.includes({})", json!(text));
        self.sees(text, &expression).await;
    }

    pub(crate) async fn press(&mut self, name: &str) {
        self.sees(name, &format!("press({})", json!(name))).await;
    }

    pub(crate) async fn enter(&mut self, name: &str, text: &str) {
        self.sees(name, &format!("enter({}, {})", json!(name), json!(text)))
            .await;
    }

    pub(crate) fn value(&mut self, expression: &str) -> Value {
        self.browser.value(expression)
    }

    /// Fails if the page had an error.
    pub(crate) fn is_well(&mut self) {
        let complaints = self.browser.complaints();
        assert!(complaints.is_empty(), "{complaints:#?}");
    }
}
