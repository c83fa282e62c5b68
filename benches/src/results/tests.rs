//! Tests of merging, rendering and storing results. A *full run* measures all benchmarks.

use super::markdown::{BEGIN, END, SECTIONS};
use super::*;
use crate::binary::BinarySource;
use crate::row::{Target, Unit};

fn build() -> Build {
    Build {
        keyrum: Binary {
            sha256: "aa".repeat(32),
            profile: "dist".to_owned(),
            source: BinarySource::Built { commit: "c0ffee00".to_owned(), is_modified: false },
        },
        packaged: None,
        benches_profile: "dist".to_owned(),
        machine: "2 cores".to_owned(),
    }
}

/// Returns a benchmark's result with these rows. Rows with a score are headline rows.
fn benchmark_result(ending: Ending, rows: &[(&str, Option<f64>)]) -> BenchmarkResult {
    let mut report = Report::default();
    report.baseline("etcd 3.4.23");
    for &(label, score) in rows {
        let row = Row::new(label, "3 nodes", 1.0, Unit::Seconds);
        report.row(Row { target: score.map(Target::Limit), ..row });
    }
    let run = Run { started: "2026-01-02T03:04:05Z".to_owned(), conditions: "idle".to_owned() };
    BenchmarkResult { run, seconds: 1, ending, report }
}

fn stored() -> Results {
    let mut results = Results::new(build());
    results.record(Benchmark::Backup, benchmark_result(Ending::Completed, &[("Restore", None)]));
    let rows = [("Latency", None), ("Throughput", Some(0.5))];
    results.record(Benchmark::Create, benchmark_result(Ending::Completed, &rows));
    results
}

fn labels(results: &Results, benchmark: Benchmark) -> Vec<&str> {
    let rows = &results.benchmark(benchmark).unwrap().report.rows;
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
        let all_but_one = &Benchmark::ALL[1..];
        let error = Results::resume(Ok(stored()), other.clone(), all_but_one).unwrap_err();
        assert!(error.contains(&format!("another {cause}")), "{error}");
        assert!(error.contains("Run `make bench`"), "{error}");
        let replaced = Results::resume(Ok(stored()), other.clone(), &Benchmark::ALL);
        assert_eq!(replaced, Ok(Results::new(other)));
    }
    let none = || Err("no file".to_owned());
    assert!(Results::resume(none(), build(), &[Benchmark::Dev]).is_err());
    assert!(Results::resume(none(), build(), &Benchmark::ALL).is_ok());
}

/// Catches a repeated benchmark that drops other benchmarks, keeps its own old rows, or loses the binary's commit.
#[test]
fn a_benchmark_of_the_same_binary_is_merged() {
    let mut unknown_commit = build();
    unknown_commit.keyrum.source = BinarySource::Unknown;
    let mut results = Results::resume(Ok(stored()), unknown_commit, &[Benchmark::Create]).unwrap();
    assert_eq!(results, stored());
    results.record(Benchmark::Create, benchmark_result(Ending::Completed, &[("New", None)]));
    assert_eq!(labels(&results, Benchmark::Create), ["New"]);
    assert_eq!(labels(&results, Benchmark::Backup), ["Restore"]);
}

/// Catches a failure or an interruption that loses rows, and a failure that the page hides.
#[test]
fn an_incomplete_benchmark_loses_no_rows() {
    let mut results = stored();
    results.record(Benchmark::Create, benchmark_result(Ending::Interrupted, &[("New", None)]));
    assert_eq!(results, stored());
    let failed = || Ending::Failed("disk\nfull".to_owned());
    results.record(Benchmark::Create, benchmark_result(failed(), &[]));
    results.record(Benchmark::Dev, benchmark_result(failed(), &[("Idle", None)]));
    assert_eq!(labels(&results, Benchmark::Create), ["Latency", "Throughput"]);
    assert_eq!(labels(&results, Benchmark::Dev), ["Idle"]);
    let page = markdown::page(&results);
    for expected in ["`create` failed: disk full", "`dev` failed", "`keys` was not measured"] {
        assert!(page.contains(expected), "{expected}");
    }
    results.record(Benchmark::Dev, benchmark_result(Ending::Completed, &[("Idle", None)]));
    assert_eq!(results.unfinished(&[Benchmark::Create, Benchmark::Dev]), [Benchmark::Create]);
}

/// Catches a benchmark whose rows no section shows, or that two sections show.
#[test]
fn every_benchmark_has_one_section() {
    for benchmark in Benchmark::ALL {
        let sections = SECTIONS.iter().filter(|(_, benchmarks)| benchmarks.contains(&benchmark));
        assert_eq!(sections.count(), 1, "{benchmark}");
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
    results.record(Benchmark::Dev, benchmark_result(Ending::Completed, &rows));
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

/// Catches results that change when they are read back, a corrupted README, and leftover temporary files.
#[test]
fn saved_results_are_read_back() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    std::fs::create_dir(root.join("benches")).unwrap();
    assert!(files::load(root).is_err());
    let readme = root.join("README.md");
    std::fs::write(&readme, format!("before\n{BEGIN}\n")).unwrap();
    assert!(files::check_readme(root).is_err());
    std::fs::write(&readme, format!("before\n{BEGIN}\nold\n{END}\nafter\n")).unwrap();

    for _ in 0..2 {
        files::save(root, &stored()).unwrap();
    }
    assert_eq!(files::load(root), Ok(stored()));
    assert_eq!(std::fs::read_to_string(root.join("benches/RESULTS.md")).unwrap(), markdown::page(&stored()));
    let table = markdown::readme_table(&stored());
    assert_eq!(std::fs::read_to_string(readme).unwrap(), format!("before\n{BEGIN}\n\n{table}\n{END}\nafter\n"));
    // Only results.json, RESULTS.md and results.svg remain.
    assert_eq!(std::fs::read_dir(root.join("benches")).unwrap().count(), 3);
}

/// Catches a record with the binaries of two commits, or with the rows of two packaged binaries.
#[test]
fn the_packaged_binary_has_the_same_commit() {
    let with_packaged = |sha256: &str, commit: &str| {
        let source = BinarySource::Stated { commit: commit.to_owned() };
        Build { packaged: Some(Binary { sha256: sha256.to_owned(), source, ..build().keyrum }), ..build() }
    };
    let resume = |stored: &Results, build| Results::resume(Ok(stored.clone()), build, &[Benchmark::OtherEmulators]);
    assert!(resume(&stored(), with_packaged("bb", "decade00")).unwrap_err().contains("one commit"));

    let both = resume(&stored(), with_packaged("bb", "c0ffee00")).unwrap();
    assert!(resume(&both, with_packaged("cc", "c0ffee00")).unwrap_err().contains("another keyrum binary"));
    assert!(resume(&both, build()).unwrap_err().contains("--packaged"));
    assert!(Results::resume(Ok(both.clone()), build(), &[Benchmark::Fixture]).unwrap_err().contains("--packaged"));
    assert!(Results::resume(Ok(both.clone()), build(), &Benchmark::ALL).unwrap_err().contains("--packaged"));
    assert_eq!(Results::resume(Ok(both.clone()), build(), &[Benchmark::Keys]), Ok(both));
}

/// Catches the packaged binary's figure in the README, a shorter time that counts as slower, a winner within the error
/// of measurement, and pages that disagree.
#[test]
fn both_pages_show_the_same_comparisons() {
    let mut benchmark = benchmark_result(Ending::Completed, &[("Internal", None)]);
    let rate = Row::new("Rate", "", 100.0, Unit::PerSecond).against("etcd", 250.0);
    benchmark.report.row(rate.with_packaged_ratio(1.5).in_readme());
    benchmark.report.row(Row::new("Time", "", 50.0, Unit::Milliseconds).against("etcd", 100.0).in_readme());
    let close = Row::new("Close", "", 100.0, Unit::PerSecond).against("etcd", 105.0);
    benchmark.report.row(close.with_packaged_ratio(1.05).in_readme());
    let mut results = Results::new(build());
    results.record(Benchmark::Create, benchmark);

    let table = markdown::readme_table(&results);
    let rows = "---|\n| Rate | etcd: 250/s | 0.40x, **slower** (100/s) |\n\
        | Time | etcd: 100 ms | 0.50x the time, faster (50 ms) |\n\
        | Close | etcd: 105/s | 0.95x, level (100/s) |\n\n";
    assert!(table.contains(rows), "{table}");
    assert!(markdown::page(&results).contains("| 100/s | etcd: 250/s | 0.40x; packaged: 1.50x |"));
}

/// Catches a page that claims a recorded profile for a packaged binary that had none.
#[test]
fn the_page_says_whether_the_packaged_binary_had_a_profile() {
    for (profile, expected) in [("dist-pgo", "with"), ("dist-plain", "without"), ("unknown", "may lack")] {
        let packaged = Some(Binary { profile: profile.to_owned(), ..build().keyrum });
        let results = Results::new(Build { packaged, ..build() });
        let page = markdown::page(&results);
        assert!(page.contains(&format!("{expected} profile-guided optimization.")), "{page}");
    }
}

/// Catches published figures that were edited manually, or come from another run than the JSON file.
#[test]
fn the_published_figures_match_the_stored_results() {
    let root = crate::binary::repository();
    let results = files::load(root).unwrap();
    if std::env::var_os("KEYRUM_UPDATE_GOLDEN").is_some() {
        files::save(root, &results).unwrap();
    }

    for (name, text) in files::render(root, &results).unwrap() {
        let is_current = std::fs::read_to_string(root.join(name)).unwrap() == text;
        assert!(is_current, "{name} is stale; rerun this test with KEYRUM_UPDATE_GOLDEN=1");
    }
}

/// Catches published results that have lost a benchmark, a baseline, the fastest rival or the packaged binary.
#[test]
fn the_published_results_are_complete() {
    let results = files::load(crate::binary::repository()).unwrap();
    assert_eq!(results.unfinished(&Benchmark::ALL), []);
    assert!(results.in_order().all(|(_, benchmark)| benchmark.report.skipped.is_empty()));

    let table = markdown::readme_table(&results);
    assert!(table.contains("fakecloud") && !table.contains("not measured"), "see benches/README.md:\n{table}");
    for row in results.rows().filter(|row| row.is_in_readme) {
        assert!(row.packaged_ratio.is_some(), "{} lacks the packaged binary; see benches/README.md", row.label);
    }
}

/// Catches a README whose table does not start with the cost of a test.
#[test]
fn the_readme_leads_with_the_cost_of_a_test() {
    let table = markdown::readme_table(&files::load(crate::binary::repository()).unwrap());
    assert!(table.contains("---|\n| One more pytest test: CPU time | moto's"), "{table}");
}

/// Catches a README whose table outgrows five rates, omits an operation, or shows a cluster that it does not start.
#[test]
fn the_readme_shows_only_its_own_cluster() {
    let results = files::load(crate::binary::repository()).unwrap();
    let rows = results.rows().filter(|row| row.is_in_readme && row.unit == Unit::PerSecond);
    let operations = Vec::from_iter(rows.map(|row| row.label.split_once(" on `keyrum dev`").unwrap().0));
    assert_eq!(operations, ["Encrypt", "Encrypt", "Encrypt", "Decrypt", "CreateKey"]);
}
