//! Generates the HTML report of an exploration (`keyrum lab explore --output`), which reruns a user's program with one
//! fault at a time. The report fills in the template `page.html`, and needs no JavaScript.
//!
//! The *baseline* is the run without a fault. The report shows a matrix with one row per KMS call and one column per
//! fault. Each cell is a *case*, the run with that fault at that call, and its [`Verdict`] says how it ended. Failed
//! cases with the same cause form a *finding*, unless they are *accepted*: listed in the user's `--accept` file.

use std::fmt::Write;

use keyrum_lab::experiment::{CheckVerdict, Status};
use keyrum_lab::report::{Html, fill_template, verdict_line};

use super::{Case, Exploration, Fault, Finding, UnclearCases, Verdict};

/// Returns the report of an exploration as a complete HTML file.
pub(crate) fn report(exploration: &Exploration) -> String {
    // The headline is shared with the lab's other reports, which state whether a check holds.
    let overall_verdict = match exploration.status() {
        Status::Passed => CheckVerdict::True,
        Status::Inconclusive => CheckVerdict::Unknown,
        Status::Failed => CheckVerdict::False,
    };

    // Build the lists and the rows that explain the result, the verdicts and the faults.
    let list_item = |text: &String| format!("<li>{}</li>", Html(text));
    let reasons_and_notes = exploration.reasons.iter().chain(&exploration.notes);
    let verdicts = exploration.unusual_verdicts().into_iter();
    let legend = verdicts.map(|verdict| list_item(&format!("{}: {}.", verdict.label(), verdict.description())));
    let not_applicable = list_item(&"–: the fault does not apply to this call.".to_owned());
    let fault_row = |fault: Fault| format!("<tr><th scope=\"row\">{fault}</th><td>{}.</td></tr>", fault.description());

    let template_values = [
        ("command", Html(&exploration.program).to_string()),
        ("summary", verdict_line(overall_verdict, &exploration.summary())),
        ("reasons", reasons_and_notes.map(list_item).collect()),
        ("baseline", preformatted(&exploration.baseline_output)),
        ("matrix", matrix(exploration)),
        ("legend", legend.chain([not_applicable]).collect()),
        ("findings", exploration.findings.iter().map(finding_section).collect()),
        ("unclear", exploration.unclear_cases().iter().map(unclear_section).collect()),
        ("faults", Fault::ALL.map(fault_row).concat()),
    ];
    fill_template(include_str!("page.html"), &template_values)
}

/// Returns the header and the rows of the matrix, as the contents of a `<table>` element.
fn matrix(exploration: &Exploration) -> String {
    let mut html = String::from("<thead><tr><th scope=\"col\">call</th>");
    for fault in exploration.faults() {
        let _ = write!(html, "<th scope=\"col\">{fault}</th>");
    }
    html += "</tr></thead>\n<tbody>\n";

    for call in &exploration.calls {
        let _ = write!(html, "<tr><th scope=\"row\">{}<small>{}</small></th>", Html(&call.id), Html(&call.detail));
        for fault in exploration.faults() {
            html += &call.cases.get(&fault).map_or_else(|| "<td>–</td>".to_owned(), cell);
        }
        html += "</tr>\n";
    }
    html + "</tbody>"
}

/// Returns the table cell of a case. A failed case links to its finding.
fn cell(case: &Case) -> String {
    let label = case.label();
    if let Some(number) = case.finding {
        return format!("<td class=\"failed\"><a href=\"#finding-{number}\">{label}</a></td>");
    }

    // Choose the CSS class. `open` marks a verdict that is inconclusive. Unlike `Case::status`, this includes a
    // *tolerated* case, which is unclear but lets the exploration pass. `neutral` is for the accepted cases, and for
    // harmless verdicts such as a safe failure.
    let class = if case.verdict == Verdict::Passed {
        "passed"
    } else if case.verdict.status() == Status::Inconclusive && !case.accepted {
        "open"
    } else {
        "neutral"
    };

    format!("<td class=\"{class}\">{label}</td>")
}

/// Returns the section that describes a finding.
fn finding_section(finding: &Finding) -> String {
    format!(
        "<section class=\"violation\" id=\"finding-{0}\"><h3>Finding {0}: {1}</h3>\n<p class=\"finding\">{2}</p>\n\
         {3}</section>\n",
        finding.number,
        Html(&finding.title),
        Html(&finding.explanation),
        details(&finding.evidence(), &finding.cases, &finding.replay),
    )
}

/// Returns the section that shows where a test failed in unclear cases.
fn unclear_section(group: &UnclearCases<'_>) -> String {
    let details = details(&group.first.unclear_evidence(), &group.cases, &group.first.replay);
    format!("<section><h3>{}</h3>\n{details}</section>\n", UnclearCases::TITLE)
}

/// Returns the part that ends both kinds of section.
fn details(evidence: &[String], cases: &[String], replay: &str) -> String {
    format!(
        "{}<p class=\"replay\"><span>Command that replays it</span><code>{}</code></p>\n\
         <p class=\"note\">Lines for an <code>--accept</code> file:</p>{}",
        preformatted(evidence),
        Html(replay),
        preformatted(cases),
    )
}

/// Returns lines as a `<pre>` element, or an empty string if there are none.
fn preformatted(lines: &[String]) -> String {
    if lines.is_empty() {
        String::new()
    } else {
        format!("<pre class=\"printed\" tabindex=\"0\">{}</pre>\n", Html(&lines.join("\n")))
    }
}
