//! Turns a failover check into JUnit tests: one for each key and copy, in a class for each lost Region.
//!
//! What breaks is a failure, and what is unchecked is an error, so the suite is red exactly if the exit status is not 0.
//! What is deferred, accepted, not in use or not seen is skipped, because it proves nothing.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_control::failover::{Finding, Judged, Outage, Provenance, Report, Status};

use super::{findings_of, not_seen_label, reason, settings, title};
use crate::report::junit::{Problem, ProblemKind, TestCase, TestSuite};

/// The longest list of principals that an outage repeats. 500 keys with the same 500 roles would take 20 MB.
const REPEATED_PRINCIPALS_MAX: usize = 20;

/// Returns the report as a JUnit file.
pub fn junit(report: &Report) -> String {
    let mut cases = Vec::new();
    for down in &report.unreachable {
        cases.push(with_problem("Regions", format!("{} is reachable", down.region), ProblemKind::Error, &down.error));
    }
    for outage in &report.outages {
        cases.extend(cases_of(outage, report));
    }
    for accepted in &report.accepted {
        let name = format!("{} {}", accepted.flag.setting(), accepted.name);
        cases.push(with_problem("Accepted", name, ProblemKind::Skipped, &reason(accepted)));
    }
    for not_seen in &report.not_seen {
        let name = format!("{}: {}", not_seen_label(not_seen.kind), not_seen.name.as_ref().unwrap_or(&not_seen.detail));
        cases.push(with_problem("Not seen", name, ProblemKind::Skipped, &not_seen.detail));
    }
    number_repeated_names(&mut cases);

    TestSuite {
        name: "keyrum failover check".to_owned(),
        timestamp: report.provenance.as_ref().map(|provenance| provenance.time.clone()),
        took_ms: None,
        properties: report.provenance.as_ref().map_or_default(properties),
        cases,
    }
    .to_xml()
}

/// Returns a test for each verdict of an outage, and for each finding that belongs to none, such as a missing key.
fn cases_of(outage: &Outage, report: &Report) -> Vec<TestCase> {
    let class = format!("If {} is lost", outage.lost);
    let judged = Vec::from_iter(report.judged.iter().filter(|judged| judged.lost == outage.lost));
    let mut long_lists = BTreeMap::new();
    let mut cases = Vec::from_iter(judged.iter().map(|judged| TestCase {
        class: class.clone(),
        name: title(judged),
        took_ms: None,
        problem: problem_kind(judged.status).map(|kind| Problem {
            kind,
            message: judged.summary.clone(),
            details: Vec::from_iter(findings_of(report, judged).map(details)).join("\n\n"),
        }),
        output: coverage(judged, &mut long_lists),
    }));

    let shown = BTreeSet::from_iter(judged.iter().flat_map(|judged| judged.findings.iter().copied()));
    for (_, finding) in outage.findings.iter().enumerate().filter(|(index, _)| !shown.contains(index)) {
        let name = finding.resource.as_ref().unwrap_or(&finding.problem).clone();
        let kind = problem_kind(finding.status).unwrap_or(ProblemKind::Error);
        cases.push(with_problem(&class, name, kind, &details(finding)));
    }
    cases
}

fn problem_kind(status: Status) -> Option<ProblemKind> {
    match status {
        Status::Broken => Some(ProblemKind::Failure),
        Status::Unchecked => Some(ProblemKind::Error),
        Status::Deferred | Status::Accepted | Status::Unused => Some(ProblemKind::Skipped),
        Status::Ok => None,
    }
}

/// Returns a test that has not passed. Its message is the first line of `details`.
fn with_problem(class: &str, name: String, kind: ProblemKind, details: &str) -> TestCase {
    let message = details.lines().next().unwrap_or_default().to_owned();
    let problem = Some(Problem { kind, message, details: details.to_owned() });
    TestCase { class: class.to_owned(), name, problem, ..TestCase::default() }
}

fn details(finding: &Finding) -> String {
    format!("{}\n{}", finding.problem, finding.explanation().join("\n"))
}

/// Returns a verdict's summary, and each of its principals on a line of its own. `long_lists` has the first
/// verdict with each long list.
fn coverage<'r>(judged: &'r Judged, long_lists: &mut BTreeMap<&'r [String], &'r Judged>) -> String {
    let mut lines = vec![judged.summary.clone()];
    if let Some(first) = long_lists.get(&judged.principals[..]) {
        lines.push(format!("the {} principals of {}", judged.principals.len(), title(first)));
    } else {
        lines.extend(judged.principals.iter().cloned());
        if judged.principals.len() > REPEATED_PRINCIPALS_MAX {
            long_lists.insert(&judged.principals, judged);
        }
    }
    if judged.unlisted_principals > 0 {
        lines.push(format!("and {} more", judged.unlisted_principals));
    }
    lines.join("\n")
}

/// Keeps a CI system from merging tests, such as those of two accounts' keys with the same alias.
fn number_repeated_names(cases: &mut [TestCase]) {
    let mut counts = BTreeMap::<_, usize>::new();
    for case in cases {
        let count = counts.entry((case.class.clone(), case.name.clone())).or_default();
        *count += 1;
        if *count > 1 {
            case.name += &format!(" ({count})");
        }
    }
}

fn properties(provenance: &Provenance) -> Vec<(String, String)> {
    let mut properties =
        vec![("version".to_owned(), provenance.version.clone()), ("limits".to_owned(), Provenance::LIMITS.to_owned())];
    properties.extend(settings(provenance).map(|(name, value)| (format!("setting:{name}"), value)));
    properties.extend(provenance.inputs.iter().map(|(file, digest)| (format!("sha256:{file}"), digest.clone())));
    for (region, index) in &provenance.log_positions {
        properties.push((format!("log-position:{region}"), index.to_string()));
    }
    properties
}
