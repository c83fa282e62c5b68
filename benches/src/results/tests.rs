//! Tests of merging, rendering and storing results. A *part* is one benchmark, and a *full run* measures all parts.

use super::markdown::{BEGIN, END, SECTIONS};
use super::*;
use crate::report::Row;

fn build() -> Build {
    Build {
        keyrum: Binary {
            sha256: "aa".repeat(32),
            profile: "dist".to_owned(),
            source: BinarySource::Built { commit: "c0ffee00".to_owned(), is_modified: false },
        },
        benches_profile: "dist".to_owned(),
        machine: "2 cores".to_owned(),
    }
}

/// Returns a part's result with these rows. Rows with a score are headline rows.
fn part_result(ending: Ending, rows: &[(&str, Option<f64>)]) -> PartResult {
    let mut report = Report::default();
    report.baseline("etcd 3.4.23");
    for &(label, score) in rows {
        let row = Row { label, setup: "3 nodes", result: "1 s".to_owned(), ratio: String::new() };
        match score {
            Some(score) => report.headline(&row, "<= 1 s".to_owned(), score),
            None => report.row(&row),
        }
    }
    let run = Run { started: "2026-01-02T03:04:05Z".to_owned(), conditions: "idle".to_owned() };
    PartResult { run, seconds: 1, ending, report }
}

fn stored() -> Results {
    let mut results = Results::new(build());
    results.record(Part::Backup, part_result(Ending::Completed, &[("Restore", None)]));
    let rows = [("Latency", None), ("Throughput", Some(0.5))];
    results.record(Part::Create, part_result(Ending::Completed, &rows));
    results
}

fn labels(results: &Results, part: Part) -> Vec<&str> {
    let rows = &results.part(part).unwrap().report.rows;
    rows.iter().map(|row| row.label.as_str()).collect()
}

/// Catches rows of different builds in one file, and an error message that lacks the cause or the next step.
#[test]
fn only_a_full_run_replaces_another_build() {
    let mut others = [build(), build(), build()];
    others[0].keyrum.sha256 = "bb".repeat(32);
    others[1].benches_profile = "release".to_owned();
    others[2].machine = "4 cores".to_owned();
    for (other, cause) in others.into_iter().zip(["keyrum binary", "profile", "machine"]) {
        let all_but_one = &Part::ALL[1..];
        let error = Results::resume(Ok(stored()), other.clone(), all_but_one).unwrap_err();
        assert!(error.contains(&format!("another {cause}")), "{error}");
        assert!(error.contains("Run `make bench`"), "{error}");
        let replaced = Results::resume(Ok(stored()), other.clone(), &Part::ALL);
        assert_eq!(replaced, Ok(Results::new(other)));
    }
    let none = || Err("no file".to_owned());
    assert!(Results::resume(none(), build(), &[Part::Dev]).is_err());
    assert!(Results::resume(none(), build(), &Part::ALL).is_ok());
}

/// Catches a repeated part that drops other parts, keeps its own old rows, or loses the binary's commit.
#[test]
fn a_part_of_the_same_binary_is_merged() {
    let mut unknown_commit = build();
    unknown_commit.keyrum.source = BinarySource::Unknown;
    let mut results = Results::resume(Ok(stored()), unknown_commit, &[Part::Create]).unwrap();
    assert_eq!(results, stored());
    results.record(Part::Create, part_result(Ending::Completed, &[("New", None)]));
    assert_eq!(labels(&results, Part::Create), ["New"]);
    assert_eq!(labels(&results, Part::Backup), ["Restore"]);
}

/// Catches a failure or an interruption that loses rows, and a failure that the page hides.
#[test]
fn an_incomplete_part_loses_no_rows() {
    let mut results = stored();
    results.record(Part::Create, part_result(Ending::Interrupted, &[("New", None)]));
    assert_eq!(results, stored());
    let failed = || Ending::Failed("disk\nfull".to_owned());
    results.record(Part::Create, part_result(failed(), &[]));
    results.record(Part::Dev, part_result(failed(), &[("Idle", None)]));
    assert_eq!(labels(&results, Part::Create), ["Latency", "Throughput"]);
    assert_eq!(labels(&results, Part::Dev), ["Idle"]);
    let page = markdown::page(&results);
    for expected in ["`create` failed: disk full", "`dev` failed", "`keys` was not measured"] {
        assert!(page.contains(expected), "{expected}");
    }
    results.record(Part::Dev, part_result(Ending::Completed, &[("Idle", None)]));
    assert_eq!(results.unfinished(&[Part::Create, Part::Dev]), [Part::Create]);
}

/// Catches a part whose rows no section shows, or that two sections show.
#[test]
fn every_part_has_one_section() {
    for part in Part::ALL {
        let sections = SECTIONS.iter().filter(|(_, parts)| parts.contains(&part));
        assert_eq!(sections.count(), 1, "{part}");
    }
}

/// Catches a page without its provenance, with rows out of order, or with a headline row twice.
#[test]
fn the_page_starts_with_provenance_and_headlines() {
    let page = markdown::page(&stored());
    let expected = [
        "`c0ffee00` (unmodified)",
        "`dist`",
        "2 cores",
        "etcd 3.4.23",
        "2026-01-02",
        "results.svg",
        "| Throughput |",
        "| Latency |",
        "| Restore |",
    ];
    assert!(expected.map(|text| page.find(text).expect(text)).is_sorted());
    assert_eq!(page.matches("Throughput").count(), 1);
}

/// Catches a bar on the wrong side of the target or outside the plot, and a label that breaks the XML.
#[test]
fn bars_start_at_the_target() {
    let rows = [("a < `b`", Some(0.5)), ("free", Some(f64::INFINITY)), ("close", Some(0.9999))];
    let mut results = Results::new(build());
    results.record(Part::Dev, part_result(Ending::Completed, &rows));
    let svg = plot::svg(&results.headlines());
    // The target is at x = 590. A doubling is 60 wide, and a bar is cut off after three.
    for text in [
        r#"class="missed" x="530.0" y="63" width="60.0""#,
        r#"class="met" x="590.0" y="89" width="180.0""#,
        ">a &lt; b<",
        ">0.99x, missed<",
    ] {
        assert!(svg.contains(text), "{text}\n{svg}");
    }
}

/// Catches results that change when they are read back, and leftover temporary files.
#[test]
fn saved_results_are_read_back() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    std::fs::create_dir(root.join("benches")).unwrap();
    assert!(files::load(root).is_err());

    for _ in 0..2 {
        files::save(root, &stored()).unwrap();
    }
    assert_eq!(files::load(root), Ok(stored()));
    assert_eq!(std::fs::read_to_string(root.join("benches/RESULTS.md")).unwrap(), markdown::page(&stored()));
    // Only results.json, RESULTS.md and results.svg remain.
    assert_eq!(std::fs::read_dir(root.join("benches")).unwrap().count(), 3);
}

fn published_comparisons() -> Comparisons {
    serde_json::from_slice(&std::fs::read(crate::binary::repository().join(files::COMPARISONS)).unwrap()).unwrap()
}

/// Catches a README that is corrupted, or that loses a comparison because its baseline was not installed.
#[test]
fn only_complete_comparisons_replace_those_of_the_readme() {
    let directory = tempfile::tempdir().unwrap();
    let (root, readme) = (directory.path(), directory.path().join("README.md"));
    std::fs::create_dir(root.join("benches")).unwrap();
    std::fs::write(&readme, format!("before\n{BEGIN}\n")).unwrap();
    assert!(files::check_readme(root).is_err());

    std::fs::write(&readme, format!("before\n{BEGIN}\nold\n{END}\nafter\n")).unwrap();
    let complete = published_comparisons();
    files::save_comparisons(root, &complete).unwrap();
    let incomplete = Comparisons { from_source: stored(), ..complete.clone() };
    assert!(files::save_comparisons(root, &incomplete).is_err());

    let table = markdown::comparison_table(&complete).unwrap();
    assert_eq!(std::fs::read_to_string(readme).unwrap(), format!("before\n{BEGIN}\n\n{table}\n{END}\nafter\n"));
}

/// Catches a figure in the other binary's column, a ratio that is not the row's own, and a shorter time that counts as
/// slower.
#[test]
fn comparisons_show_the_ratios_of_their_rows() {
    let mut comparisons = published_comparisons();
    let set_first_row = |results: &mut Results, part: Part, result: &str, ratio: &str| {
        let row = &mut results.parts.get_mut(&part.to_string()).unwrap().report.rows[0];
        (row.result, row.ratio) = (result.to_owned(), ratio.to_owned());
    };
    set_first_row(&mut comparisons.packaged, Part::Create, "100/s; etcd 3.4: 250/s", "0.43x");
    set_first_row(&mut comparisons.from_source, Part::Failover, "median 50 ms, max 900 ms; etcd: median 99 ms", "0.5x");

    let table = markdown::comparison_table(&comparisons).unwrap();
    for cells in ["| etcd 3.4 | 0.43x, **slower** (100/s vs. 250/s) |", "| 0.5x, faster (50 ms vs. 99 ms) |\n"] {
        assert!(table.contains(cells), "{cells}\n{table}");
    }
}

/// Catches published figures that were edited manually or come from another run than their JSON file, and a renamed row
/// that drops out of the README.
#[test]
fn the_published_figures_match_the_stored_results() {
    let root = crate::binary::repository();
    let (results, comparisons) = (files::load(root).unwrap(), published_comparisons());
    if std::env::var_os("KEYRUM_UPDATE_GOLDEN").is_some() {
        files::save(root, &results).unwrap();
        files::save_comparisons(root, &comparisons).unwrap();
    }

    let rendered = files::render_results(&results).unwrap().into_iter();
    for (name, text) in rendered.chain(files::render_comparisons(root, &comparisons).unwrap()) {
        let is_current = std::fs::read_to_string(root.join(name)).unwrap() == text;
        assert!(is_current, "{name} is stale; rerun this test with KEYRUM_UPDATE_GOLDEN=1");
    }
}
