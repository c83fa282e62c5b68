//! Tests of the HTML that a run's report contains. `tests/e2e/report` tests how a browser renders it.

use serde_json::{Value, json};

use super::html;
use crate::animation::{Animation, Messages, Role};
use crate::experiment::*;
use crate::state_checks::Finding;

/// Text that tries to escape from an HTML element, an attribute, a script and a template.
const HOSTILE: &str = "</script><script>alert(1)</script><!--<img src=x onerror=alert(1)>\" ' & \u{2028}\u{2029}\u{202e}\0\x1b{{style}}]]>";

fn call(outcome: Outcome) -> Call {
    Call {
        client: 0,
        start_us: 10,
        end_us: Some(20),
        region: HOSTILE.to_owned(),
        node: Some(1),
        operation: HOSTILE.to_owned(),
        caller: Some(HOSTILE.to_owned()),
        reads: Some(HOSTILE.into()),
        input: json!({ HOSTILE: HOSTILE }),
        outcome,
        role: None,
        is_retry: false,
        invocation: None,
        decision: None,
    }
}

/// Returns an experiment that has [`HOSTILE`] in every text field.
fn hostile_experiment() -> Experiment {
    let text = || HOSTILE.to_owned();
    let rejected = Outcome::Refused { error: text(), message: text() };
    Experiment {
        title: text(),
        replay: text(),
        source: Some(crate::experiment::RunSource { version: text(), seed: 1, scenario: text() }),
        simulated: true,
        regions: vec![RegionMembers { name: text(), nodes: vec![1] }],
        clients: vec![text()],
        calls: [
            Outcome::Done(json!({ HOSTILE: [HOSTILE] })),
            rejected,
            Outcome::NotDone(Cause::other(text())),
            Outcome::Unknown(Cause::other(text())),
        ]
        .map(call)
        .into(),
        faults: vec![FaultWindow {
            kind: HOSTILE.into(),
            description: text(),
            region: Some(text()),
            nodes: vec![1],
            from_us: 5,
            until_us: Some(15),
            effects: Some(1),
            ..FaultWindow::default()
        }],
        leaders: vec![LeaderObservation { at_us: 1, region: text(), node: 1, term: 1, leader: Some(1) }],
        members: vec![MemberObservation {
            at_us: 1,
            key: text(),
            region: text(),
            state: Some(HOSTILE.into()),
            primary: true,
        }],
        animation: Animation {
            hosts: vec![text()],
            roles: vec![(1, 0, Role::Leader)],
            logs: Vec::new(),
            sampling_interval: 1,
            messages: Messages::default(),
        },
        logs: vec![RegionLog {
            region: text(),
            begins: 1,
            steps: vec![LogStep { index: 1, event: LogEvent::Primary(text()) }],
        }],
        check_results: vec![CheckResult {
            checker: HOSTILE.into(),
            verdict: CheckVerdict::False,
            about: text(),
            findings: vec![Violation {
                offender: None,
                mismatch: None,
                finding: Finding::new(HOSTILE, HOSTILE),
                calls: vec![0, 1, 2, 3],
            }],
        }],
        faults_until_us: 15,
        healed_at_us: Some(16),
        ended_us: 30,
        about: text(),
        printed: vec![OutputLine { at_us: 3, error: true, line: text() }],
        ..Experiment::default()
    }
}

/// Returns the JSON data that a report embeds for its script.
fn embedded_data(page: &str) -> Value {
    let (_, rest) = page.split_once("<script type=\"application/json\" id=\"data\">").unwrap();
    let (data, _) = rest.split_once("</script>").unwrap();
    assert!(!data.contains(['<', '>', '\u{2028}', '\u{2029}']));
    serde_json::from_str(data).unwrap()
}

/// Catches text of an experiment that is interpreted as markup, ends the script element, or is altered by escaping.
#[test]
fn experiment_text_is_never_interpreted_as_markup() {
    let page = html(&hostile_experiment());
    assert!(!page.contains("alert(1)</script>") && !page.contains("<img"));
    assert!(!page.contains(['\0', '\x1b']));
    // The only script elements are the page's data and its code.
    assert_eq!(page.matches("<script").count(), 2);
    assert_eq!(page.matches("</script").count(), 2);
    assert_eq!(page.matches("<style").count(), 1);
    let data = embedded_data(&page);
    let embedded_texts = [&data["clients"][0], &data["faults"][0]["what"], &data["members"][0][1]];
    assert!(embedded_texts.iter().all(|text| *text == HOSTILE));
    let strings = data["strings"].as_array().unwrap();
    assert!(strings.iter().any(|text| *text == HOSTILE));
}

/// Catches a playback of real processes that cannot tell a killed node from one that only knows no leader.
#[test]
fn the_playback_knows_which_faults_stop_nodes() {
    for (kind, skipped, stops) in
        [("crash", None, true), ("blackout", None, true), ("isolate", None, false), ("crash", Some("no node"), false)]
    {
        let fault = FaultWindow { kind: kind.into(), skipped: skipped.map(str::to_owned), ..FaultWindow::default() };
        let page = html(&Experiment { faults: vec![fault], ..Experiment::default() });
        assert_eq!(embedded_data(&page)["faults"][0]["stops"], stops, "{kind}");
    }
}

/// Catches a report that can load external resources, or run anything but its own script.
#[test]
fn a_report_loads_no_external_resources() {
    let page = html(&hostile_experiment());
    assert!(page.contains("content=\"default-src 'none'; style-src 'sha256-"));
    assert!(!page.contains("unsafe-inline") && !page.contains("http:") && !page.contains("https:"));
    let (_, body) = page.split_once("</style>").unwrap();
    let (body, _) = body.split_once("<script").unwrap();
    for tag in body.split('<').filter_map(|rest| rest.split('>').next()) {
        for attribute in [" src=", " style=", " on"] {
            assert!(!tag.contains(attribute), "{tag}");
        }
    }
    assert_eq!(page.matches("url(").count(), page.matches("url(#").count());
}

/// Catches a report that cannot be generated for an empty run, or for out-of-range times and indexes.
#[test]
fn empty_and_inconsistent_runs_produce_a_report() {
    let empty_page = html(&Experiment::default());
    assert!(empty_page.contains("No checks were run."));
    assert!(empty_page.contains("Untitled experiment"));
    assert!(!empty_page.contains("{{"));
    // Refer to clients and calls that do not exist, and let calls and faults end before they start, or never.
    let mut inconsistent = hostile_experiment();
    inconsistent.calls[0].client = 99;
    inconsistent.calls[0].end_us = Some(0);
    inconsistent.calls[1].end_us = None;
    inconsistent.calls[2].start_us = u64::MAX;
    inconsistent.calls[3].start_us = 0;
    inconsistent.faults[0].until_us = Some(0);
    inconsistent.faults[0].effects = None;
    inconsistent.healed_at_us = None;
    inconsistent.check_results[0].findings[0].calls = vec![3, 1_000_000, 0, 2, 1];
    inconsistent.check_results[0].findings.push(Violation {
        offender: None,
        mismatch: None,
        finding: Finding::new("alone", "no call shows it"),
        calls: Vec::new(),
    });
    let page = html(&inconsistent);
    assert!(page.contains("client 99") && page.contains("This violation is not tied to specific calls."));
    // `took` has the duration of each call, or -1 for a call that never ended.
    assert_eq!(embedded_data(&page)["calls"]["took"][1], -1);
}

/// Catches a verdict that is not spelled out, a summary that contradicts the verdicts, and verdicts that come after the
/// timelines.
#[test]
fn verdicts_come_first() {
    let check_result = |holds| CheckResult {
        checker: format!("checker-{holds}").into(),
        verdict: holds,
        about: String::new(),
        findings: Vec::new(),
    };
    let mut experiment = Experiment::default();
    let cases: [(&[CheckVerdict], &str); 5] = [
        (&[CheckVerdict::True], "Passed: no violation in 1 check."),
        (&[CheckVerdict::True, CheckVerdict::True], "Passed: no violation in 2 checks."),
        (&[CheckVerdict::True, CheckVerdict::Unknown], "Inconclusive: "),
        (&[CheckVerdict::False, CheckVerdict::True], "Failed: 1 of 2 checks had an unexpected result."),
        (&[CheckVerdict::False, CheckVerdict::False, CheckVerdict::Unknown], "Failed: 2 of 3 checks"),
    ];
    for (holds, sentence) in cases {
        experiment.check_results = holds.iter().copied().map(check_result).collect();
        let page = html(&experiment);
        assert!(page.contains(sentence), "{sentence}");
        for holds in holds {
            assert!(page.contains(&format!("<b>{holds}</b></td><th scope=\"row\">checker-{holds}<")));
        }
        assert!(page.find("id=\"verdicts\"") < page.find("id=\"time\""));
    }
}

/// Catches an expected violation that is shown as a failure, an unexpected one that is not, and a report without the
/// scenario's description or the application's output.
#[test]
fn only_unexpected_violations_are_shown_as_failures() {
    let mut experiment = hostile_experiment();
    experiment.about = "First\nline.\n\nSecond.".to_owned();
    experiment.printed[0].line = "hello from the program".to_owned();
    let check_result = &mut experiment.check_results[0];
    check_result.checker = "linearizable-all".into();
    experiment.expected = [("linearizable-all".to_owned(), CheckVerdict::False)].into();
    let page = html(&experiment);
    assert!(page.contains("class=\"summary true\"") && page.contains("all results are as expected"));
    assert!(page.contains("class=\"verdict false expected\"") && page.contains(", as expected"));
    assert!(page.contains("class=\"violation expected\"") && !page.contains("<h2>Violations</h2>"));
    assert!(page.contains("<p class=\"about\">First line.</p>") && page.contains("Second.</p>"));
    assert!(page.contains("<td>hello from the program</td>"));
    // The same violation is a failure if the scenario expects the property to hold, or expects nothing.
    for expected in [Some(CheckVerdict::True), None] {
        let expected = expected.map(|holds| ("linearizable-all".to_owned(), holds));
        experiment.expected = expected.into_iter().collect();
        let page = html(&experiment);
        assert!(page.contains("class=\"summary false\"") && page.contains("<h2>Violations</h2>"));
        assert!(!page.contains("violation expected"));
    }
}

/// Catches a report whose size grows with the size of the requests, and truncation of the calls of a violation.
#[test]
fn long_texts_are_truncated_except_in_violations() {
    let mut experiment = hostile_experiment();
    let base = experiment.calls[0].clone();
    experiment.calls = (0..10_000)
        .map(|nth| Call {
            start_us: nth * 10,
            end_us: Some(nth * 10 + 5),
            operation: "Encrypt".to_owned(),
            region: "us-east-1".to_owned(),
            input: json!({"KeyId": format!("{nth:01000}")}),
            outcome: Outcome::Done(json!({"Ciphertext": format!("{nth:0600}")})),
            ..base.clone()
        })
        .collect();
    experiment.check_results[0].findings[0].calls = vec![7];
    let page = html(&experiment);
    assert!(page.len() < 3_000_000, "{}", page.len());
    let data = embedded_data(&page);
    // `cut` marks that texts were truncated. `asked` has each call's request, as an index into `strings`.
    assert_eq!(data["cut"], true);
    let text = |column: &str, call: usize| {
        let index = data["calls"][column][call].as_u64().unwrap() as usize;
        data["strings"][index].as_str().unwrap().to_owned()
    };
    // Call 7 belongs to the violation, and call 8 does not.
    assert_eq!(text("asked", 7), format!("KeyId: {:01000}", 7));
    assert!(text("asked", 8).ends_with('…'));
}
