//! Generates the HTML report of `keyrum lab compare`. It needs no JavaScript.

use std::fmt::Write;

use super::sections::verdict_line;
use super::text::Html;
use super::{fill_template, space_time, user_text};
use crate::comparison::{Comparison, main_reasons};
use crate::experiment::{CheckVerdict, Status, describe_unchecked};
use crate::measure::{Measurements, TOPICS};
use crate::script::timeline::timeline;

/// Returns the report of a comparison as a complete HTML file.
pub fn html(comparison: &Comparison) -> String {
    let verdict = match comparison.outcome().status() {
        Status::Passed => CheckVerdict::True,
        Status::Inconclusive => CheckVerdict::Unknown,
        Status::Failed => CheckVerdict::False,
    };
    let source = comparison.with.source.as_ref();
    let facts = [
        ("Background", Some(comparison.profile().cost.to_owned())),
        ("Cost", comparison.measured_cost()),
        ("First divergence", comparison.describe_divergence()),
        ("Seeds", comparison.describe_seeds()),
        ("Version", source.map(|source| format!("Keyrum {}", source.version))),
    ];
    let facts = facts
        .into_iter()
        .filter_map(|(name, text)| Some(format!("<div><dt>{name}</dt><dd>{}</dd></div>", Html(&text?))));

    let fragments = [
        ("mechanism", comparison.mechanism.to_string()),
        ("rule", Html(comparison.profile().rule).to_string()),
        ("summary", verdict_line(verdict, &comparison.headline())),
        ("caveats", user_text::paragraphs(&comparison.caveats().join("\n\n"))),
        ("facts", facts.collect()),
        ("replay", Html(&comparison.replay).to_string()),
        ("title", Html(&comparison.title).to_string()),
        ("about", user_text::paragraphs(&comparison.with.about)),
        ("diagram", space_time::side_by_side(comparison)),
        ("runs", runs(comparison)),
        ("scenario", source.map_or_default(|source| super::source::scenario(&source.scenario, &source.version))),
        ("measurements", measurements(comparison)),
    ];
    fill_template(include_str!("comparison.html"), &fragments)
}

/// Returns each run's status, findings and script timeline.
fn runs(comparison: &Comparison) -> String {
    let mut html = String::new();
    for (word, run) in comparison.runs() {
        let status = run.conclusion().status;
        let _ = write!(html, "<section><h3>The run {word} {}: {status}</h3>", comparison.mechanism);
        for reason in main_reasons(run) {
            let _ = write!(html, "<p class=\"finding\">{}</p>", Html(&reason.to_string()));
        }
        if let Some(unchecked) = describe_unchecked(&run.unchecked) {
            let _ = write!(html, "<p class=\"note\">Not fully checked: {}</p>", Html(&unchecked));
        }
        let rows = Vec::from_iter(timeline(run).iter().map(ToString::to_string)).join("\n");
        if !rows.is_empty() {
            let _ = write!(html, "<pre class=\"printed\" tabindex=\"0\">{}</pre>", Html(&rows));
        }
        html += "</section>\n";
    }
    html
}

/// Returns a table row for each metric that either run measured.
fn measurements(comparison: &Comparison) -> String {
    let measured = comparison.runs().map(|(_, run)| Measurements::of(run));
    let mut html = String::new();
    let metrics = TOPICS.iter().flat_map(|topic| topic.metrics());
    for metric in metrics.filter(|metric| measured.iter().any(|run| run.text(metric).is_some())) {
        let _ = write!(html, "<tr><th scope=\"row\" title=\"{}\">{}</th>", Html(metric.description), metric.label);
        for run in &measured {
            let _ = match run.text(metric) {
                Some(text) => write!(html, "<td>{text}</td>"),
                None => write!(html, "<td class=\"zero\">–</td>"),
            };
        }
        html += "</tr>\n";
    }
    html
}
