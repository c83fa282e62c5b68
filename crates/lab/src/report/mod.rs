//! An experiment as a page: one HTML file that needs nothing beside it, verdicts first.
//!
//! What a reader must not miss (verdicts, violations drawn, figures) is HTML made here and is there
//! without script. What happened over time is drawn by the page's script from columns of numbers.
//! The page may fetch nothing and run nothing but its own style and script, which it names by their
//! hashes: text of the experiment can neither.

mod columns;
mod drawing;
pub mod exploration;
mod figures;
pub mod plot;
mod said;
pub mod sweep;
#[cfg(test)]
mod tests;
mod text;

use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keyrum_console::COLOURS;
use ring::digest::{SHA256, digest};

pub(crate) use self::text::Html;
use self::text::in_script;
use crate::experiment::Experiment;

const PAGE: &str = include_str!("page.html");
/// In the console's colours.
static STYLE: LazyLock<String> = LazyLock::new(|| {
    [
        COLOURS,
        include_str!("page.css"),
        include_str!("player.css"),
    ]
    .concat()
});
const SCRIPT: &str = concat!(include_str!("player.js"), include_str!("page.js"));

/// The report of an experiment: a whole HTML file.
pub fn html(experiment: &Experiment) -> String {
    let columns = columns::columns(experiment);
    let data = serde_json::to_string(&columns).expect("columns are plain data");
    let title = match experiment.title.trim() {
        "" => "Untitled experiment",
        title => title,
    };
    let empty = |nothing: bool| if nothing { "panel empty" } else { "panel" };
    let parts = [
        ("policy", policy()),
        ("style", STYLE.clone()),
        ("script", SCRIPT.to_owned()),
        ("title", Html(title).to_string()),
        (
            "kind",
            match experiment.simulated {
                true => "simulated run",
                false => "run on real processes",
            }
            .to_owned(),
        ),
        ("about", said::paragraphs(&experiment.about)),
        ("summary", figures::summary(experiment)),
        ("facts", figures::facts(experiment)),
        ("player", include_str!("player.html").to_owned()),
        ("verdicts", figures::verdicts(experiment)),
        ("violations", figures::violations(experiment)),
        (
            "faults_panel",
            empty(experiment.faults.is_empty()).to_owned(),
        ),
        ("calls_panel", empty(experiment.calls.is_empty()).to_owned()),
        (
            "leaders_panel",
            empty(experiment.leaders.is_empty()).to_owned(),
        ),
        (
            "families_panel",
            empty(experiment.members.is_empty()).to_owned(),
        ),
        ("printed", said::printed(experiment)),
        ("steps", said::script(experiment)),
        ("measurements", figures::measurements(experiment)),
        ("operations", figures::operations(experiment)),
        ("faults", figures::faults(experiment)),
        ("data", in_script(&data)),
    ];
    fill(PAGE, &parts)
}

/// What the page may do, as its Content-Security-Policy.
fn policy() -> String {
    let hash = |text: &str| STANDARD.encode(digest(&SHA256, text.as_bytes()));
    format!(
        "default-src 'none'; style-src 'sha256-{}'; script-src 'sha256-{}'; base-uri 'none'; form-action 'none'",
        hash(&STYLE),
        hash(SCRIPT),
    )
}

/// Puts parts in the places of their names, `{{name}}`. What is put in is not looked at again.
fn fill(template: &str, parts: &[(&str, String)]) -> String {
    let mut page = String::with_capacity(parts.iter().map(|(_, part)| part.len()).sum());
    let mut rest = template;
    while let Some((before, after)) = rest.split_once("{{") {
        let (name, after) = after.split_once("}}").expect("a name in the template ends");
        let part = parts.iter().find(|(known, _)| *known == name);
        page.push_str(before);
        page.push_str(&part.expect("the template names parts that there are").1);
        rest = after;
    }
    page.push_str(rest);
    page
}
