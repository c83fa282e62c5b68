//! Generates the HTML report of a sweep, which runs a scenario with every combination of the values of some settings.
//! The report opens with the answer of each combination (*cell*) and its plots. All other metrics and the replay commands
//! are folded. It needs no JavaScript.

use std::fmt::Write;

use super::plot::Plot;
use super::sections::verdict_line;
use super::text::{Html, heading_html};
use super::{fill_template, folded, plot, source, user_text};
use crate::experiment::{CheckVerdict, Status};
use crate::formatting::{count, list};
use crate::measure::{FAILED, Spread, format_rounded};
use crate::summary::{Rank, Row};
use crate::sweep::Sweep;

/// The maximum number of plots that are not folded.
const OPENING_PLOTS_MAX: usize = 4;

/// Returns the report of a sweep as a complete HTML file.
pub fn html(sweep: &Sweep) -> String {
    let headline_verdict = match sweep.status() {
        Status::Failed => CheckVerdict::False,
        Status::Passed if !sweep.interrupted => CheckVerdict::True,
        Status::Passed | Status::Inconclusive => CheckVerdict::Unknown,
    };

    let mut plots = String::new();
    for metric in plot::plotted_metrics(sweep) {
        let _ = writeln!(
            plots,
            "<figure>{}<figcaption class=\"note\">{}</figcaption></figure>",
            plot::inline(sweep, &Plot::of_metric(sweep, metric)),
            Html(metric.description)
        );
    }

    let mut problems = String::new();
    let mut commands = String::new();
    for cell in &sweep.cells {
        let settings = list(&cell.settings);
        let _ = writeln!(
            commands,
            "<p class=\"replay\"><span>{}</span><code>{}</code></p>",
            Html(&settings),
            Html(&cell.replay)
        );
        if let Some((status, reason, replay)) = &cell.worst_run {
            let _ = writeln!(
                problems,
                "<li><b>{status}</b> with {}: {} <code>{}</code></li>",
                Html(&settings),
                Html(&reason.to_string()),
                Html(replay)
            );
        }
    }

    let is_verbose = false;
    let answer = sweep.answer_rows(is_verbose);
    let opening_plots = answer
        .iter()
        .filter_map(|row| Plot::of_row(sweep, row))
        .take(OPENING_PLOTS_MAX)
        .map(|opening| format!("<figure>{}</figure>\n", plot::inline(sweep, &opening)));
    let setup = sweep.answer_notes().into_iter().chain([sweep.seeds_note()]);

    let fragments = [
        ("kind", if sweep.has_application { "sweep of an application" } else { "simulated sweep" }.to_owned()),
        ("heading", heading_html(sweep.heading())),
        ("answer", answer_table(sweep, &answer)),
        ("setup", Html(&Vec::from_iter(setup).join(" ")).to_string()),
        ("title", Html(&sweep.title).to_string()),
        ("about", folded("About the scenario", &user_text::paragraphs(&sweep.about))),
        ("version", sweep.source.as_ref().map_or_default(|run| Html(&run.version).to_string())),
        ("scenario", sweep.source.as_ref().map_or_default(|run| source::scenario(&run.scenario, &run.version))),
        ("summary", verdict_line(headline_verdict, &sweep.summary())),
        ("problems", problems),
        ("replay", Html(&sweep.replay).to_string()),
        ("key", plot::EXPLANATION.to_owned()),
        ("legend", plot::legend(sweep)),
        ("plots", opening_plots.collect()),
        ("all_plots", plots),
        ("table", table(sweep)),
        ("notes", Html(&sweep.metric_notes().join(" ")).to_string()),
        ("commands", commands),
    ];
    fill_template(include_str!("sweep.html"), &fragments)
}

/// Returns the header and the rows of the answer.
fn answer_table(sweep: &Sweep, rows: &[Row]) -> String {
    let axes = sweep.axes.iter().map(|axis| axis.name.clone());
    let names = axes.chain(rows.iter().map(|row| row.label.clone()));
    let mut html = String::from("<thead><tr>");
    html.extend(names.map(|name| format!("<th scope=\"col\">{}</th>", Html(&name))));
    html += "</tr></thead>\n";

    for cell in &sweep.cells {
        let values = rows.iter().map(|row| cell.summary.table_entry(&row.source));
        html += "<tr>";
        html.extend(cell.settings.iter().map(|setting| format!("<th scope=\"row\">{}</th>", Html(&setting.value))));
        html.extend(values.map(|value| format!("<td><b>{}</b></td>", Html(&value))));
        html += "</tr>\n";
    }
    html
}

/// Returns the header and the rows of the table. Each row has a cell's settings, the script's unlabeled lines, the
/// spread of each metric, and its run counts.
fn table(sweep: &Sweep) -> String {
    let is_verbose = true;
    let mut lines = sweep.answer_rows(is_verbose);
    lines.retain(|row| row.rank == Rank::Unlabeled);

    let mut html = String::from("<thead><tr>");
    for axis in &sweep.axes {
        let _ = write!(html, "<th scope=\"col\">{}</th>", Html(&axis.name));
    }
    for line in &lines {
        let _ = write!(html, "<th scope=\"col\">{}</th>", Html(&line.label));
    }
    for metric in sweep.metrics() {
        let _ = write!(html, "<th scope=\"col\">{}<small>{}</small></th>", metric.label, metric.unit);
    }
    html += "<th scope=\"col\">verdicts</th></tr></thead>\n<tbody>\n";

    for cell in &sweep.cells {
        html += "<tr>";
        for setting in &cell.settings {
            let _ = write!(html, "<th scope=\"row\">{}</th>", Html(&setting.value));
        }
        for line in &lines {
            let _ = write!(html, "<td>{}</td>", Html(&cell.summary.table_entry(&line.source)));
        }
        for metric in sweep.metrics() {
            let _ = match cell.spread(metric) {
                Some(Spread { min, max, p10, p90, .. }) => write!(
                    html,
                    "<td>{}<small>{}–{}</small><small>({}–{})</small><small>{}</small>{}</td>",
                    cell.median_text(metric),
                    format_rounded(p10),
                    format_rounded(p90),
                    format_rounded(min),
                    format_rounded(max),
                    count(cell.seeds_with(metric), "seed", "seeds"),
                    cell.median_counts(metric).map_or_default(|counts| format!("<small>{counts}</small>"))
                ),
                None if cell.median_text(metric) == FAILED => write!(html, "<td>{FAILED}</td>"),
                None => write!(html, "<td class=\"zero\">–</td>"),
            };
        }
        let _ = writeln!(html, "<td>{}</td></tr>", cell.verdicts());
    }
    html + "</tbody>"
}
