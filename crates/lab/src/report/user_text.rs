//! Generates the report's sections that show the user's own text: the scenario's description, the output of the
//! application under test, and the script's timeline.

use std::fmt::Write;

use super::text::{Html, format_time};
use crate::experiment::Experiment;
use crate::script::timeline::{TimelineRow, timeline};

/// Returns a scenario's description as HTML paragraphs. A blank line separates paragraphs.
pub(super) fn paragraphs(about: &str) -> String {
    let mut html = String::new();
    for paragraph in about.split("\n\n") {
        let words: Vec<&str> = paragraph.split_whitespace().collect();
        if !words.is_empty() {
            let _ = writeln!(html, "<p class=\"about\">{}</p>", Html(&words.join(" ")));
        }
    }
    html
}

/// Returns the section with the application's timestamped output, or an empty string if it printed nothing.
pub(super) fn application_output(experiment: &Experiment) -> String {
    if experiment.printed.is_empty() {
        return String::new();
    }
    let mut html = String::from(
        "<section id=\"program\"><h2>Application output</h2>\n<div class=\"printed\" tabindex=\"0\" role=\"region\" aria-label=\"Application output\"><table>\n",
    );
    for line in &experiment.printed {
        let class = if line.error { " class=\"error\"" } else { "" };
        let at = format_time(line.at_us);
        let line = Html(&line.line);
        let _ = writeln!(html, "<tr{class}><th scope=\"row\">{at}</th><td>{line}</td></tr>");
    }
    html + "</table></div>\n</section>\n"
}

/// Returns the section with the script's timeline, or an empty string if the run had no script.
pub(super) fn script_timeline(experiment: &Experiment) -> String {
    let rows = timeline(experiment);
    if rows.is_empty() {
        return String::new();
    }

    let to_html = |row: &TimelineRow| {
        format!(
            "<tr><th scope=\"row\">{}</th><td>{}<b>{}</b>{}</td></tr>\n",
            row.at_us.map_or_default(|at_us| format!("{:.3}", at_us as f64 / 1e6)),
            Html(&row.statement),
            Html(&row.marked_result()),
            Html(&row.remarks)
        )
    };
    let rows: String = rows.iter().map(to_html).collect();
    format!(
        "<section id=\"script\"><h2>Script</h2>\n<p class=\"note\">Times are seconds since the run began.</p>\n<div class=\"printed\" tabindex=\"0\" role=\"region\" aria-label=\"Script\"><table>\n{rows}</table></div>\n</section>\n"
    )
}
