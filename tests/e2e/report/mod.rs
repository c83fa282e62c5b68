//! Tests the HTML report of an experiment: how `keyrum lab report` writes it, and how a browser shows it.
//!
//! `KEYRUM_SCREENSHOTS=DIRECTORY` saves screenshots of the report.

mod comparison;
mod failover;
mod player;
mod sample;

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use keyrum_lab::experiment::{Experiment, Outcome};
use keyrum_lab::report;
use keyrum_lab::state_checks::Finding;
use keyrum_tests::{Browser, keyrum};
use serde_json::Value;

/// The sizes of a desktop window and of a phone's screen, in CSS pixels.
const DESKTOP_WIDTH: u32 = 1280;
const DESKTOP_HEIGHT: u32 = 900;
const PHONE_WIDTH: u32 = 390;
const PHONE_HEIGHT: u32 = 844;
/// The color schemes of `Browser::set_viewport`.
const LIGHT: bool = false;
const DARK: bool = true;
/// The areas that `Browser::screenshot` captures.
const FULL_PAGE: bool = true;
const VIEWPORT_ONLY: bool = false;

/// The maximum size of the sample experiment's report.
const REPORT_BYTES_MAX: usize = 3_000_000;

fn write_report(dir: &Path, experiment: &Experiment) -> PathBuf {
    let file = dir.join("report.html");
    std::fs::write(&file, report::html(experiment)).unwrap();
    file
}

/// Saves a screenshot if `KEYRUM_SCREENSHOTS` names a directory.
fn save_screenshot(name: &str, picture: &[u8]) {
    if let Some(dir) = std::env::var_os("KEYRUM_SCREENSHOTS") {
        std::fs::write(Path::new(&dir).join(format!("{name}.png")), picture).unwrap();
    }
}

/// Returns the number of pixels that are not transparent in the canvas with the selector `canvas`.
fn painted_pixels(browser: &mut Browser, canvas: &str) -> u64 {
    let expression = format!(
        "(() => {{ const c = document.querySelector('{canvas}'); const p = c.getContext('2d')\
         .getImageData(0, 0, c.width, c.height).data; let n = 0; for (let i = 3; i < p.length; i += 4) \
         if (p[i]) n++; return n; }})()"
    );
    browser.evaluate(&expression).as_u64().unwrap()
}

/// Opens every folded section, as a reader would.
fn unfold(browser: &mut Browser) {
    browser.evaluate("document.querySelectorAll('.fold > summary').forEach(heading => heading.click())");
    browser.wait_for_paint();
}

fn assert_no_overflow(browser: &mut Browser, width: u32) {
    let page_width = browser.evaluate("document.documentElement.scrollWidth");
    assert_eq!(page_width, width, "the page is wider than its window");
}

fn text_of(browser: &mut Browser, selector: &str) -> String {
    let value = browser.evaluate(&format!("document.querySelector('{selector}').textContent"));
    value.as_str().unwrap().to_owned()
}

/// Catches a report that is too large, causes browser errors, loads external resources, or has empty charts. Checks
/// desktop and phone sizes in the light and dark themes.
#[test]
fn a_browser_shows_ten_thousand_calls() {
    let dir = tempfile::tempdir().unwrap();
    let file = write_report(dir.path(), &sample::experiment());
    let bytes = file.metadata().unwrap().len();
    println!("report of {} calls: {bytes} bytes", sample::CALLS);
    assert!(bytes < REPORT_BYTES_MAX as u64, "{bytes}");
    let Some(mut browser) = Browser::start() else {
        return;
    };
    for (name, width, height, dark) in [
        ("desk-light", DESKTOP_WIDTH, DESKTOP_HEIGHT, LIGHT),
        ("desk-dark", DESKTOP_WIDTH, DESKTOP_HEIGHT, DARK),
        ("phone-light", PHONE_WIDTH, PHONE_HEIGHT, LIGHT),
        ("phone-dark", PHONE_WIDTH, PHONE_HEIGHT, DARK),
    ] {
        browser.set_viewport(width, height, dark);
        browser.open(&file);
        unfold(&mut browser);
        browser.wait_for_paint();
        let drawn = browser.evaluate("document.documentElement.dataset.drawnMs");
        println!("{name}: drawn {} ms after it began to load", drawn.as_str().unwrap());
        assert_no_overflow(&mut browser, width);
        for panel in [
            "#overview",
            "#panel-faults canvas",
            "#calls",
            "#panel-rate canvas",
            "#panel-latency canvas",
            "#panel-leaders canvas",
            "#panel-families canvas",
        ] {
            let pixels = painted_pixels(&mut browser, panel);
            assert!(pixels > 2000, "{name}: {panel} has {pixels} pixels");
        }
        let picture = browser.screenshot(FULL_PAGE);
        save_screenshot(name, &picture);
        let errors = browser.problems();
        assert!(errors.is_empty(), "{name}: {errors:#?}");
    }
}

/// Catches a timeline that cannot be navigated with a mouse or a keyboard, and a call whose details do not appear when
/// it is hovered over or selected.
#[test]
fn the_timeline_can_be_used() {
    let dir = tempfile::tempdir().unwrap();
    let file = write_report(dir.path(), &sample::experiment());
    let Some(mut browser) = Browser::start() else {
        return;
    };
    browser.set_viewport(DESKTOP_WIDTH, DESKTOP_HEIGHT, LIGHT);
    browser.open(&file);
    assert_eq!(text_of(&mut browser, "#range"), "0 to 62.000 s");
    // Follow the link from a violation to its call.
    let cited = browser.evaluate("document.querySelector('a[data-call]').dataset.call");
    let cited: usize = cited.as_str().unwrap().parse().unwrap();
    browser.evaluate("document.querySelector('a[data-call]').click()");
    browser.wait_for_paint();
    let details = text_of(&mut browser, "#call");
    let call = &sample::experiment().calls[cited];
    assert!(details.contains(&call.operation), "{details}");
    let seconds = format!("Started{}.", call.start_us / 1_000_000);
    assert!(details.contains(&seconds), "{details}");
    let zoomed_range = text_of(&mut browser, "#range");
    assert_ne!(zoomed_range, "0 to 62.000 s");
    save_screenshot("desk-call", &browser.screenshot(VIEWPORT_ONLY));
    // With the keyboard, select the same client's next call, and then zoom out to the whole run.
    browser.press("ArrowRight");
    let next = text_of(&mut browser, "#call");
    assert_ne!(next, details);
    browser.press("ArrowLeft");
    assert_eq!(text_of(&mut browser, "#call"), details);
    browser.press("0");
    assert_eq!(text_of(&mut browser, "#range"), "0 to 62.000 s");
    browser.press("Escape");
    assert_eq!(text_of(&mut browser, "#call"), "");
    // With the mouse, select a time range in the overview, and then hover over a call.
    let bounds = |browser: &mut Browser, selector: &str| {
        let scrolled = format!("document.querySelector('{selector}').scrollIntoView({{block: 'center'}})");
        browser.evaluate(&scrolled);
        let bounds = format!(
            "(() => {{ const b = document.querySelector('{selector}').getBoundingClientRect(); \
             return [b.left, b.top, b.width, b.height]; }})()"
        );
        let bounds = browser.evaluate(&bounds);
        let number = |index: usize| bounds[index].as_f64().unwrap();
        (number(0), number(1), number(2), number(3))
    };
    let (left, top, width, _) = bounds(&mut browser, "#overview");
    let (from, until) = (left + width * 0.4, left + width * 0.6);
    browser.mouse("mousePressed", from, top + 15.0);
    browser.mouse("mouseMoved", (from + until) / 2.0, top + 15.0);
    browser.mouse("mouseMoved", until, top + 15.0);
    browser.mouse("mouseReleased", until, top + 15.0);
    browser.wait_for_paint();
    let chosen = text_of(&mut browser, "#range");
    assert!(chosen.contains('('), "{chosen}");
    let (left, top, width, height) = bounds(&mut browser, "#calls");
    // Move the mouse across the calls in small steps, until a tooltip appears.
    let found = (0..200).any(|nth| {
        let x = left + width * (0.2 + 0.0035 * f64::from(nth));
        browser.command(
            "Input.dispatchMouseEvent",
            serde_json::json!({
            "type": "mouseMoved", "x": x, "y": top + height / 2.0, "button": "none", "buttons": 0}),
        );
        browser.evaluate("!document.getElementById('tip').hidden") == true
    });
    assert!(found, "hovering over the calls shows no tooltip");
    let errors = browser.problems();
    assert!(errors.is_empty(), "{errors:#?}");
}

/// Catches text in an experiment that the browser interprets as HTML, and invalid or missing numbers that break the
/// report's script.
#[test]
fn hostile_text_stays_text() {
    const HOSTILE: &str = "</script><script>window.broken=1</script><img src=x onerror='window.broken=1'>\u{2028}";
    let dir = tempfile::tempdir().unwrap();
    let mut experiment = sample::experiment();
    let hostile = |text: &mut String| HOSTILE.clone_into(text);
    hostile(&mut experiment.title);
    hostile(&mut experiment.replay);
    experiment.clients.iter_mut().for_each(hostile);
    for call in &mut experiment.calls {
        hostile(&mut call.operation);
        hostile(&mut call.region);
        call.input = serde_json::json!({ HOSTILE: HOSTILE });
        call.outcome = Outcome::Refused { error: HOSTILE.to_owned(), message: HOSTILE.to_owned() };
    }
    for fault in &mut experiment.faults {
        fault.kind = HOSTILE.into();
        hostile(&mut fault.description);
    }
    for observation in &mut experiment.members {
        hostile(&mut observation.key);
        observation.state = Some(HOSTILE.into());
    }
    for result in &mut experiment.check_results {
        result.checker = HOSTILE.into();
        for violation in &mut result.findings {
            violation.finding = Finding::new(HOSTILE, HOSTILE);
        }
    }
    // An unknown client, a call that ends before it starts, and a call and a fault that never end.
    experiment.calls[3].client = 77;
    experiment.calls[4].end_us = Some(0);
    experiment.calls[5].end_us = None;
    experiment.faults[0].until_us = None;
    let file = write_report(dir.path(), &experiment);
    let Some(mut browser) = Browser::start() else {
        return;
    };
    browser.set_viewport(PHONE_WIDTH, PHONE_HEIGHT, LIGHT);
    browser.open(&file);
    unfold(&mut browser);
    browser.evaluate("document.getElementById('calls').focus()");
    browser.press("v");
    assert!(text_of(&mut browser, "#call").contains(HOSTILE));
    assert_eq!(browser.evaluate("window.broken === undefined && document.images.length === 0"), true);
    assert_eq!(text_of(&mut browser, "h1"), HOSTILE.trim());
    assert_no_overflow(&mut browser, PHONE_WIDTH);
    let errors = browser.problems();
    assert!(errors.is_empty(), "{errors:#?}");
}

/// Catches a report that does not show its verdicts without JavaScript, and one that fails to render a run without
/// calls, faults or verdicts.
#[test]
fn empty_runs_render_and_verdicts_need_no_script() {
    let dir = tempfile::tempdir().unwrap();
    let mut experiment = sample::experiment();
    let file = write_report(dir.path(), &experiment);
    let Some(mut browser) = Browser::start() else {
        return;
    };
    browser.set_viewport(PHONE_WIDTH, PHONE_HEIGHT, LIGHT);
    browser.command("Emulation.setScriptExecutionDisabled", serde_json::json!({"value": true}));
    browser.open(&file);
    save_screenshot("phone-without-script", &browser.screenshot(FULL_PAGE));
    browser.command("Emulation.setScriptExecutionDisabled", serde_json::json!({"value": false}));
    let shown = text_of(&mut browser, ".verdicts");
    assert!(shown.contains("false") && shown.contains("linearizable"), "{shown}");
    let lanes = browser.evaluate("document.querySelectorAll('.drawing .bar').length");
    assert!(lanes.as_u64() > Some(5), "{lanes}");
    unfold(&mut browser);
    assert_eq!(browser.evaluate("document.getElementById('bar').offsetHeight"), 0);
    // An experiment with one node, in which nothing happened.
    experiment = Experiment {
        regions: vec![keyrum_lab::experiment::RegionMembers { name: "us-east-1".to_owned(), nodes: vec![1] }],
        ..Experiment::default()
    };
    let file = write_report(dir.path(), &experiment);
    browser.set_viewport(DESKTOP_WIDTH, DESKTOP_HEIGHT, LIGHT);
    browser.open(&file);
    assert!(!browser.evaluate("document.documentElement.dataset.drawnMs").is_null());
    unfold(&mut browser);
    save_screenshot("desk-nothing", &browser.screenshot(FULL_PAGE));
    for (selector, expected) in [
        (".summary", "No checks were run."),
        ("#panel-calls .none", "No calls were made."),
        ("#panel-faults .none", "No faults were injected."),
    ] {
        assert_eq!(text_of(&mut browser, selector), expected);
    }
    assert_eq!(browser.evaluate("document.querySelector('#panel-calls .none').offsetHeight > 0"), true);
    let errors = browser.problems();
    assert!(errors.is_empty(), "{errors:#?}");
}

fn run_report_command(arguments: &[&str], dir: &Path) -> Output {
    let mut command = Command::new(keyrum());
    command.args(["lab", "report"]).args(arguments).current_dir(dir);
    command.output().unwrap()
}

/// Catches a command that writes the report to a different path than it prints, that overwrites the history file with
/// the report, or whose errors do not explain the fix.
#[test]
fn the_command_writes_the_report() {
    let dir = tempfile::tempdir().unwrap();
    let path_of = |name: &str| dir.path().join(name);
    let mut experiment = sample::experiment();
    experiment.calls.truncate(50);
    experiment.check_results.clear();
    let history = serde_json::to_string(&experiment).unwrap();
    std::fs::write(path_of("run.json"), &history).unwrap();
    let html = report::html(&experiment);
    // The second run must overwrite the first run's report.
    for _ in 0..2 {
        let output = run_report_command(&["run.json"], dir.path());
        assert!(output.status.success(), "{output:?}");
        assert_eq!(String::from_utf8_lossy(&output.stdout), "run.html\n");
        assert_eq!(std::fs::read_to_string(path_of("run.html")).unwrap(), html);
    }
    let output = run_report_command(&["run.json", "--output", "other.htm"], dir.path());
    assert!(output.status.success(), "{output:?}");
    assert_eq!(std::fs::read_to_string(path_of("other.htm")).unwrap(), html);
    let output = run_report_command(&["run.json", "--output", "-"], dir.path());
    assert_eq!(String::from_utf8_lossy(&output.stdout), html);
    // Failing commands explain the error, and leave the history and the directory unchanged.
    std::fs::write(path_of("bad.json"), "{\"title\": 1}").unwrap();
    for (arguments, expected) in [
        (&["none.json"][..], "cannot read none.json"),
        (&["bad.json"], "bad.json is not a JSON history of an experiment: invalid type"),
        (&["run.html"], "open it in a browser"),
        (&["run.json", "--output", "run.json"], "specify another file with --output"),
        (&["run.json", "--output", "no/folder.html"], "cannot write no/folder.html"),
    ] {
        let output = run_report_command(arguments, dir.path());
        assert_eq!(output.status.code(), Some(1), "{arguments:?}");
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(stderr.contains(expected), "{arguments:?}: {stderr}");
    }
    let history_after: Value = serde_json::from_str(&std::fs::read_to_string(path_of("run.json")).unwrap()).unwrap();
    assert_eq!(history_after, serde_json::from_str::<Value>(&history).unwrap());
    let mut file_names: Vec<_> =
        std::fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    file_names.sort();
    assert_eq!(file_names, ["bad.json", "other.htm", "run.html", "run.json"]);
}
