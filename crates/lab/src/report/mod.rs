//! Generates the HTML reports of runs, sweeps, comparisons and failover checks. `keyrum-explorer` builds its report from
//! the same parts.
//!
//! Each report is a single file that loads no external resources, because reports are emailed, archived with failed
//! runs and opened years later. Trade-off: a report cannot use custom fonts, and a run with a million requests would
//! produce a very large file.
//!
//! Verdicts, violations and statistics are static HTML and SVG generated here, so they are visible without JavaScript.
//! One script draws the timelines, which all show the same time range. It uses no framework, and reads its data from
//! JSON embedded in the page. It draws on canvases, which stay fast with 10,000 requests, whereas DOM elements would
//! not.
//!
//! Text from an experiment is never interpreted as markup. In addition, the Content-Security-Policy allows only the
//! report's own style and script, identified by hash, and no network requests.
//!
//! `tests/e2e/report` opens reports in Chromium through the DevTools protocol. It checks console errors, network requests,
//! layout, rendered pixels, and keyboard and mouse input.

pub mod comparison;
pub mod failover;
pub mod junit;
mod key_states;
pub mod plot;
mod sections;
mod source;
mod space_time;
pub mod sweep;
#[cfg(test)]
mod tests;
pub(crate) mod text;
mod timeline_data;
mod user_text;
mod violation_diagram;

use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keyrum_control::COLOURS;
use ring::digest::{SHA256, digest};

pub use self::sections::verdict_line;
pub use self::space_time::diagram_topics;
pub use self::text::Html;
use self::text::escape_for_script;
use crate::experiment::{Experiment, Status};
use crate::summary::Summary;

const PAGE: &str = include_str!("page.html");
/// The style sheet of all reports. It uses the web console's colours.
static STYLE: LazyLock<String> = LazyLock::new(|| {
    let diagrams = [include_str!("player.css"), include_str!("space_time.css"), include_str!("failover/page.css")];
    [COLOURS, include_str!("page.css"), &diagrams.concat()].concat()
});
const SCRIPT: &str = concat!(include_str!("player.js"), include_str!("page.js"));

/// Returns the report of an experiment as a complete HTML file, which opens with the default metrics.
pub fn html(experiment: &Experiment) -> String {
    html_with(experiment, &Summary::default())
}

/// Like [`html`], but opens with this summary if it has any values.
pub(crate) fn html_with(experiment: &Experiment, summary: &Summary) -> String {
    let adds_defaults = true;
    let unshown_seed = 0;
    let answer = match summary.rows().next() {
        Some(_) => sections::answer(summary),
        None => sections::answer(&Summary::of(experiment, unshown_seed, None, &[], adds_defaults)),
    };
    let result = sections::summary(experiment) + &sections::overview(experiment);
    let has_passed = experiment.conclusion().status == Status::Passed;
    let violations = sections::violations(experiment);
    let (failures, expected_violations) =
        if has_passed { (String::new(), violations) } else { (violations, String::new()) };

    let columns = timeline_data::timeline_data(experiment);
    let data = serde_json::to_string(&columns).expect("the timeline data always serializes to JSON");
    let title = match experiment.title.trim() {
        "" => "Untitled experiment",
        title => title,
    };
    let panel_class = |is_empty: bool| if is_empty { "panel empty" } else { "panel" };

    // Each placeholder of `page.html`, and the text that replaces it.
    let fragments = [
        ("script", SCRIPT.to_owned()),
        ("title", Html(title).to_string()),
        ("kind", if experiment.simulated { "simulated run" } else { "run on real processes" }.to_owned()),
        ("about", folded("About the scenario", &user_text::paragraphs(&experiment.about))),
        ("heading", text::heading_html(summary.question.as_deref().unwrap_or(title))),
        ("opening", if has_passed { answer + &result } else { result + &answer }),
        ("player", include_str!("player.html").to_owned()),
        ("verdicts", sections::verdicts(experiment)),
        ("failures", failures),
        ("violations", folded("Expected violations", &expected_violations)),
        ("faults_panel", panel_class(experiment.faults.is_empty()).to_owned()),
        ("calls_panel", panel_class(experiment.calls.is_empty()).to_owned()),
        ("leaders_panel", panel_class(experiment.leaders.is_empty()).to_owned()),
        ("families_panel", panel_class(experiment.members.is_empty()).to_owned()),
        ("key_states", key_states::table(experiment)),
        ("scenario", experiment.source.as_ref().map_or_default(|run| source::scenario(&run.scenario, &run.version))),
        ("printed", user_text::application_output(experiment)),
        ("steps", user_text::script_timeline(experiment)),
        ("diagram", folded("Space-time diagram", &space_time::section(experiment))),
        ("measurements", sections::measurements(experiment)),
        ("operations", sections::operations(experiment)),
        ("faults", sections::faults(experiment)),
        ("data", escape_for_script(&data)),
    ];
    fill_template(PAGE, &fragments)
}

/// Folds a section under its heading. An empty section stays empty.
fn folded(heading: &str, section: &str) -> String {
    if section.is_empty() {
        return String::new();
    }
    format!("<details class=\"fold\"><summary>{heading}</summary>\n{section}</details>\n")
}

/// Returns the Content-Security-Policy, which allows only the report's own style and script.
fn content_security_policy() -> String {
    let hash = |text: &str| STANDARD.encode(digest(&SHA256, text.as_bytes()));
    format!(
        "default-src 'none'; style-src 'sha256-{}'; script-src 'sha256-{}'; base-uri 'none'; form-action 'none'",
        hash(&STYLE),
        hash(SCRIPT),
    )
}

/// Replaces each `{{name}}` placeholder in a template with the fragment of that name. Inserted text is not scanned for
/// placeholders. The fragments `policy` and `style` are predefined, as the Content-Security-Policy and the style sheet.
pub fn fill_template(template: &str, fragments: &[(&str, String)]) -> String {
    let predefined = [("policy", content_security_policy()), ("style", STYLE.clone())];
    let fragments: Vec<_> = predefined.iter().chain(fragments).collect();
    let mut page = String::with_capacity(fragments.iter().map(|(_, fragment)| fragment.len()).sum());
    let mut rest = template;
    while let Some((before, after)) = rest.split_once("{{") {
        let (name, after) = after.split_once("}}").expect("every placeholder in a template is closed");
        let (_, fragment) = fragments
            .iter()
            .find(|(fragment_name, _)| *fragment_name == name)
            .expect("the caller provides a fragment for every placeholder");
        page.push_str(before);
        page.push_str(fragment);
        rest = after;
    }
    page.push_str(rest);
    page
}
