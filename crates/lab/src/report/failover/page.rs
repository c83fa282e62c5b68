//! Fills in the HTML page of a failover check, which needs no JavaScript.

use std::collections::BTreeMap;

use keyrum_control::failover::{Finding, Judged, JudgedKind, Outage, Provenance, Report, Status};
use keyrum_types::Region;
use keyrum_types::text::count;

use super::picture::picture;
use super::{not_seen_label, reason, settings, status_label, title};
use crate::experiment::CheckVerdict;
use crate::report::sections::verdict_icon;
use crate::report::{Html, fill_template, folded, verdict_line};

/// How many findings of an outage, and how many rows of a table, are shown without a click.
const FINDINGS_OPEN_MAX: usize = 5;
const ROWS_OPEN_MAX: usize = 25;

/// The most principals that a verdict names in its own row. A longer list is printed once, however many verdicts have it.
const PRINCIPALS_INLINE_MAX: usize = 4;

/// Returns the report as a complete HTML file.
pub fn html(report: &Report) -> String {
    let provenance = report.provenance.clone().unwrap_or_default();
    let unreachable = report.unreachable.iter().map(|down| format!("{} is unreachable: {}", down.region, down.error));
    let summaries = unreachable.chain(report.outages.iter().map(|outage| outage.summary.clone()));

    let fragments = [
        ("version", Html(&provenance.version).to_string()),
        ("time", Html(&provenance.time.replace('T', " ").replace('Z', " UTC")).to_string()),
        ("limits", Provenance::LIMITS.to_owned()),
        ("result", headline(report.result)),
        ("summaries", list_items(summaries)),
        ("picture", picture(report)),
        ("findings", report.outages.iter().map(|outage| findings(outage, report)).collect()),
        ("judged", judged(report)),
        ("accepted", accepted(report)),
        ("not_seen", not_seen(report)),
        ("notes", list_items(other_notes(report))),
        ("settings", table(&["Setting", "Value"], setting_rows(&provenance), "All settings have their defaults.")),
        ("inputs", inputs(&provenance)),
    ];
    fill_template(include_str!("page.html"), &fragments)
}

fn headline(result: Status) -> String {
    match result {
        Status::Broken => verdict_line(CheckVerdict::False, "Failed: something breaks."),
        Status::Unchecked => {
            verdict_line(CheckVerdict::Unknown, "Unchecked: nothing is known to break, but the check cannot decide.")
        }
        Status::Deferred => {
            verdict_line(CheckVerdict::Unknown, "Deferred: nothing is known to break. Check again after the apply.")
        }
        Status::Accepted | Status::Ok | Status::Unused => {
            verdict_line(CheckVerdict::True, "Passed: all that was judged survives, or is accepted.")
        }
    }
}

/// Returns the CSS class that gives a status its color.
pub(super) fn status_class(status: Status) -> &'static str {
    match status {
        Status::Broken => "breaks",
        Status::Unchecked | Status::Deferred => "undecided",
        Status::Ok => "survives",
        Status::Accepted | Status::Unused => "idle",
    }
}

/// Returns a status as an icon and a word, so that it does not depend on color.
pub(super) fn status_mark(status: Status) -> String {
    let is_expected = status == Status::Accepted;
    let icon = match status {
        Status::Broken | Status::Accepted => verdict_icon(CheckVerdict::False, is_expected),
        Status::Unchecked | Status::Deferred => verdict_icon(CheckVerdict::Unknown, is_expected),
        Status::Ok => verdict_icon(CheckVerdict::True, is_expected),
        Status::Unused => "",
    };
    format!("<span class=\"status {}\">{icon}{}</span>", status_class(status), status_label(status))
}

/// Returns the ID of the element that explains a verdict: its worst finding, or else its row of the judged list.
pub(super) fn anchor(position: usize, judged: &Judged) -> String {
    match judged.findings.first() {
        Some(index) => finding_id(&judged.lost, *index),
        None => format!("judged-{position}"),
    }
}

fn finding_id(lost: &Region, index: usize) -> String {
    format!("finding-{}-{index}", Html(lost.as_str()))
}

/// Returns the section with an outage's findings and warnings, or an empty string if it has none.
fn findings(outage: &Outage, report: &Report) -> String {
    let mut affected = BTreeMap::<usize, Vec<String>>::new();
    for judged in report.judged.iter().filter(|judged| judged.lost == outage.lost) {
        for index in &judged.findings {
            affected.entry(*index).or_default().push(title(judged));
        }
    }

    let mut sorted = Vec::from_iter(outage.findings.iter().enumerate());
    sorted.sort_by_key(|(_, finding)| finding.status);
    let mut sections = Vec::from_iter(sorted.into_iter().map(|(index, finding)| {
        let names = affected.remove(&index).unwrap_or_else(|| Vec::from_iter(finding.resource.clone()));
        let id = finding_id(&outage.lost, index);
        format!(
            "<section class=\"cause\" id=\"{id}\">{}</section>\n",
            describe(finding, &status_mark(finding.status), &names)
        )
    }));
    sections.extend(outage.warnings.iter().map(|warning| {
        let mark = "<span class=\"status idle\">Warning</span>";
        format!("<section class=\"cause\">{}</section>\n", describe(warning, mark, warning.resource.as_slice()))
    }));
    if sections.is_empty() {
        return String::new();
    }

    let (open, others) = sections.split_at(sections.len().min(FINDINGS_OPEN_MAX));
    let others = folded(&count(others.len(), "more finding", "more findings"), &others.concat());
    format!("<h2>If {} is lost</h2>\n{}{others}", Html(outage.lost.as_str()), open.concat())
}

/// Returns a finding below the names of what it affects, to which its sentences refer.
fn describe(finding: &Finding, mark: &str, affected: &[String]) -> String {
    let (number, names) = (affected.len(), affected.join("; "));
    let subject = if number <= ROWS_OPEN_MAX {
        format!("<p class=\"note\">{}</p>", Html(&names))
    } else {
        format!("<details class=\"note\"><summary>{number} keys or copies</summary>{}</details>", Html(&names))
    };
    let sentences = String::from_iter(finding.explanation().iter().map(|text| format!("<p>{}</p>", Html(text))));
    format!("{mark}<div>{subject}<h3>{}</h3>{sentences}</div>", Html(&finding.problem))
}

/// Returns the table of all verdicts, and the long lists of principals to which it refers.
fn judged(report: &Report) -> String {
    let mut long_lists = Vec::new();
    let mut numbers = BTreeMap::new();
    let mut rows = Vec::new();
    for (position, judged) in report.judged.iter().enumerate() {
        let total = judged.principals.len() + judged.unlisted_principals;
        let principals = if total <= PRINCIPALS_INLINE_MAX {
            format!("<ul>{}</ul>", list_items(judged.principals.iter().map(|arn| short_principal(arn))))
        } else {
            let number = *numbers.entry((total, &judged.principals)).or_insert_with(|| {
                long_lists.push(principal_list(long_lists.len() + 1, judged));
                long_lists.len()
            });
            format!("<a href=\"#principals-{number}\">{total} principals (list {number})</a>")
        };
        let noun = if judged.kind == JudgedKind::Key { "Key" } else { "Copy" };
        rows.push(format!(
            "<tr id=\"judged-{position}\"><th scope=\"row\">{}<small>{noun}</small></th><td class=\"place\">{}</td>\
             <td>{}<small>{}</small></td><td class=\"names\">{principals}</td></tr>\n",
            Html(&title(judged)),
            Html(judged.lost.as_str()),
            status_mark(judged.status),
            Html(&judged.summary),
        ));
    }

    table(&["Key or copy", "Lost Region", "Verdict", "Principals"], rows, "Nothing was judged.")
        + &folded(&count(long_lists.len(), "list of principals", "lists of principals"), &long_lists.concat())
}

/// Returns a principal as `ACCOUNT:role/NAME`.
fn short_principal(arn: &str) -> String {
    arn.split_once("::").map_or(arn, |(_, rest)| rest).to_owned()
}

fn principal_list(number: usize, judged: &Judged) -> String {
    let mut names = Vec::from_iter(judged.principals.iter().map(|arn| short_principal(arn)));
    if judged.unlisted_principals > 0 {
        names.push(format!("and {} more", judged.unlisted_principals));
    }
    format!("<h3 id=\"principals-{number}\">List {number}</h3><p class=\"names\">{}</p>\n", Html(&names.join(", ")))
}

fn accepted(report: &Report) -> String {
    let rows = report.accepted.iter().map(|it| text_row(&[&it.name, it.flag.setting(), &reason(it)]));
    table(&["Name", "Setting", "Reason"], rows.collect(), "Nothing is accepted.")
}

fn not_seen(report: &Report) -> String {
    let rows = report.not_seen.iter().map(|it| {
        let name = it.name.as_ref().map_or_default(|name| format!("<b>{}</b>\n", Html(name)));
        format!("<tr><td class=\"place\">{}</td><td>{name}{}</td></tr>\n", not_seen_label(it.kind), Html(&it.detail))
    });
    table(&["Kind", "What the verdicts do not cover"], rows.collect(), "There is no gap, and no assumption.")
}

/// Returns the notes that are not among the assumptions, such as the warnings about unused acceptances.
fn other_notes(report: &Report) -> impl Iterator<Item = String> {
    report.notes.iter().filter(|note| report.not_seen.iter().all(|not_seen| not_seen.detail != **note)).cloned()
}

fn setting_rows(provenance: &Provenance) -> Vec<String> {
    settings(provenance).map(|(name, value)| text_row(&[name, &value])).collect()
}

fn inputs(provenance: &Provenance) -> String {
    let row = |name: &str, value: String| {
        format!("<tr><th scope=\"row\">{}</th><td><code>{value}</code></td></tr>\n", Html(name))
    };
    let files = provenance.inputs.iter().map(|(file, digest)| row(file, Html(digest).to_string()));
    let logs = provenance.log_positions.iter().map(|(region, index)| row(region.as_str(), index.to_string()));
    table(&["File", "SHA-256"], files.collect(), "")
        + &table(&["Region of the cluster", "Log position"], logs.collect(), "")
}

fn list_items(texts: impl Iterator<Item = String>) -> String {
    texts.map(|text| format!("<li>{}</li>", Html(&text))).collect()
}

/// Returns a row whose first cell is its header.
fn text_row(cells: &[&str]) -> String {
    let others = String::from_iter(cells[1..].iter().map(|cell| format!("<td>{}</td>", Html(cell))));
    format!("<tr><th scope=\"row\">{}</th>{others}</tr>\n", Html(cells[0]))
}

/// Returns a table, which is folded if it is long. Without rows, returns the sentence `if_empty` instead.
fn table(headers: &[&str], rows: Vec<String>, if_empty: &str) -> String {
    if rows.is_empty() {
        return if if_empty.is_empty() { String::new() } else { format!("<p class=\"none\">{if_empty}</p>\n") };
    }
    let number = rows.len();
    let headers = String::from_iter(headers.iter().map(|header| format!("<th scope=\"col\">{header}</th>")));
    let table = format!(
        "<table class=\"ledger\"><thead><tr>{headers}</tr></thead>\n<tbody>\n{}</tbody></table>\n",
        String::from_iter(rows)
    );
    if number > ROWS_OPEN_MAX { folded(&format!("All {number} entries"), &table) } else { table }
}
