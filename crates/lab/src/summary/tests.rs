//! Tests summaries as tables of recorded values, without a cluster.

use std::path::Path;

use super::{Source, Summary};
use crate::experiment::LineValue::{self, Number, Stopped, WaitedMs};
use crate::experiment::{
    CallEnd, CheckResult, EXERCISED, Experiment, FaultWindow, Impaired, LeaderObservation, ScriptStep, Status,
    StepRole, Unexpected,
};
use crate::measure::Metric;
use crate::measure::metrics::tests::run_with;
use crate::scenario::{ExecutionMode, Scenario};
use crate::script::step::LineResult;
use crate::state_checks::Finding;
use crate::sweep::Sweep;

/// The number of a script's first line.
const LINE: usize = 3;
const LABELED: &str = "us-east-1 ListKeys => any  # answer: it";

fn scenario(script: &str, tables: &str) -> Scenario {
    let text = format!("title = 't'\nscript = '''\n{script}\n'''\n{tables}");
    Scenario::parse(Path::new("s.toml"), &text, ExecutionMode::Simulation).unwrap()
}

/// Returns a run whose first line had these values. Without any, the run ended before that line.
fn run(values: &[LineValue]) -> Experiment {
    let mut step = ScriptStep { line: LINE, role: StepRole::Question, ..ScriptStep::default() };
    for value in values {
        LineResult::new(value.clone(), String::new()).add_to(&mut step);
    }
    Experiment { script: if values.is_empty() { Vec::new() } else { vec![step] }, ..Experiment::default() }
}

/// Combines runs with the seeds 1, 2 and so on. The last seed arrives first.
fn combine(scenario: Option<&Scenario>, runs: &[Vec<LineValue>]) -> Summary {
    let mut summary = Summary::default();
    for (index, values) in runs.iter().enumerate().rev() {
        summary.merge(&Summary::of(&run(values), index as u64 + 1, scenario, &[], false));
    }
    summary
}

fn call(end: CallEnd, outcome: &str, attempts: u32) -> LineValue {
    LineValue::Call { end, outcome: outcome.to_owned(), attempts }
}

/// Catches repeated values that collapse into one, a text that is parsed, a rare result that a median or a limit hides,
/// and a run that ended early and counts as agreeing.
#[test]
fn recorded_values_have_one_answer() {
    let text = |text: &str| LineValue::Text(text.to_owned());
    let ok = |attempts| call(CallEnd::Succeeded, "ok", attempts);
    let denied = || call(CallEnd::Rejected, "Denied", 1);
    let numbers = |seeds: &[f64]| Vec::from_iter(seeds.iter().map(|number| vec![Number(*number)]));
    let stop = Stopped(Some(Unexpected { expected: "ok".to_owned(), received: "a: b".to_owned() }));
    let many = "a b c d e f g h".split(' ').map(|outcome| call(CallEnd::Succeeded, outcome, 1)).chain([denied()]);
    let errors = "2 x A (not executed), 1 x B (not executed)";
    let limited = "2 x others, 1 x Denied, 1 x a, 1 x b, 1 x c, 1 x d, 1 x e, 1 x f";

    // The values of each seed, the answer, and the CSV field.
    for (runs, answer, field) in [
        (vec![(1..=12).map(|nth| WaitedMs(nth * 50)).collect()], "300 ms (50 to 600)", "300"),
        (vec![(5..=16).map(|index| Number(f64::from(index))).collect()], "10 (5 to 16)", "10"),
        (vec![vec![text("000000000000")]], "000000000000", "000000000000"),
        (vec![vec![text("STOPPED after 2 attempts")]], "STOPPED after 2 attempts", "STOPPED after 2 attempts"),
        (vec![vec![ok(1)], vec![ok(2)]], "ok", "ok"),
        (vec![vec![ok(1)], vec![denied()], vec![ok(1)]], "2 x ok, 1 x Denied (seed 2)", "2 x ok, 1 x Denied"),
        (vec![vec![ok(1), ok(1), stop]], "2 x ok, 1 x a: b (unexpected)", "2 x ok, 1 x STOPPED"),
        (vec![["A", "A", "B"].map(|error| call(CallEnd::NotExecuted, error, 1)).into()], errors, errors),
        (vec![many.collect()], limited, limited),
        (numbers(&[20.0, 21.0, 20.0, 21.0, 20.0]), "20 (20 to 21; seed 2: 21)", "20"),
        (numbers(&[18.0, 11.0, 11.0, 19.0]), "11 or 18 (11 to 19; seed 4: 19)", "11"),
        (numbers(&[20.0, 20.0, 19.0]), "20 (19 to 20; seed 3: 19)", "20"),
        (vec![vec![], vec![WaitedMs(9)], vec![]], "9 ms (seed 2), 2 x not reached (seed 1)", "9, 2 x not reached"),
        (vec![vec![]], "not reached", "not reached"),
    ] {
        for scenario in [Some(&scenario(LABELED, "")), None] {
            let summary = combine(scenario, &runs);
            assert_eq!([summary.table_entry(&Source::Line(LINE)), summary.csv_field(LINE)], [answer, field]);
        }
    }
}

/// Catches a wait whose result is shown only for a single seed.
#[test]
fn a_wait_keeps_its_result_over_seeds() {
    let scenario = scenario(LABELED, "");
    for (results, answer) in
        [(["on", "on", "on"], "it  9 ms (on)"), (["on", "off", "on"], "it  9 ms; ended by 2 x on, 1 x off (seed 2)")]
    {
        let mut summary = Summary::default();
        for (result, seed) in results.into_iter().zip(1..) {
            let mut run = run(&[WaitedMs(9)]);
            run.script[0].results = [(result.to_owned(), 1)].into();
            summary.merge(&Summary::of(&run, seed, Some(&scenario), &[], false));
        }
        assert_eq!(summary.to_string().trim_end(), answer);
    }
}

/// Catches each seed's generated IDs as rare results, two IDs with one name, and a CSV field that loses an ID.
#[test]
fn generated_ids_have_the_same_names_in_every_seed() {
    let scenario = scenario(LABELED, "");
    let summary_of = |seed: u64| {
        let mut run = run(&[LineValue::Text(format!("mrk-{seed} a{seed} b{seed}"))]);
        run.script_keys.insert("$key".to_owned(), vec![format!("mrk-{seed}")]);
        run.script_ids.insert("material".to_owned(), [(format!("b{seed}"), 1), (format!("a{seed}"), 2)].into());
        Summary::of(&run, seed, Some(&scenario), &[], false)
    };

    let mut summary = summary_of(1);
    assert_eq!(summary.csv_field(LINE), "mrk-1 a1 b1");
    summary.merge(&summary_of(2));
    assert_eq!(summary.to_string().trim_end(), "it  $key material#2 material#1");
}

/// Catches "no violations" from a script that stopped before the calls that could have shown one.
#[test]
fn a_stopped_script_counts_no_zero() {
    let scenario = scenario(LABELED, "[question]\ntext = 'Q?'\nanswer = [{ checker = 'usable' }]");
    for (value, answer) in [(Number(7.0), "0"), (Stopped(None), "not reached")] {
        let run = Experiment { check_results: vec![CheckResult::from_findings("usable", Vec::new())], ..run(&[value]) };
        let summary = Summary::of(&run, 1, Some(&scenario), &[], false);
        assert_eq!(summary.table_entry(&Source::Checker("usable".to_owned())), answer);
    }
}

/// Catches a sweep's table that cuts off the rarest outcome, and a format that lacks it.
#[test]
fn every_format_has_the_rare_outcome() {
    let runs = ["A", "A", "B", "C", "Rare"].map(|name| vec![call(CallEnd::Unknown, &format!("{name}Exception"), 1)]);
    let mut sweep = Sweep::new(&["nodes=3".parse().unwrap()], &[]).unwrap();
    sweep.cells[0].summary = combine(Some(&scenario(LABELED, "")), &runs);

    let table = sweep.table(100, false);
    assert!(table.contains("(seed 5)") && table.lines().all(|line| line.len() <= 100), "{table}");
    for text in [table, crate::report::sweep::html(&sweep), sweep.csv(), sweep.json().to_string()] {
        assert!(text.contains("RareException"), "{text}");
    }
}

/// Catches an older history whose texts are dropped, or are parsed as numbers.
#[test]
fn a_history_without_values_keeps_its_texts() {
    let step = r#"{"line": 3, "text": "print $a", "start_us": 0, "longest_us": 0, "results": {"007": 1}}"#;
    let run = Experiment { script: vec![serde_json::from_str(step).unwrap()], ..Experiment::default() };
    assert_eq!(Summary::of(&run, 1, Some(&scenario(LABELED, "")), &[], false).to_string(), "it  007\n\n");
    assert!(crate::report::html(&run).contains("007</b>"));
}

/// Catches a label that is dropped without a word, and an ordinary comment that stops a run.
#[test]
fn a_label_is_shown_or_gets_a_warning() {
    for (script, shown, warnings) in [
        (LABELED, "it  7", 0),
        ("us-east-1 ListKeys #ANSWER: It: all", "It: all  7", 0),
        ("us-east-1 ListKeys # the answer: none", "", 0),
        ("# Answer: it\nus-east-1 ListKeys", "", 1),
        ("wait 1s # answer: it", "", 1),
    ] {
        let scenario = scenario(script, "");
        assert_eq!(combine(Some(&scenario), &[vec![Number(7.0)]]).to_string().trim_end(), shown);
        assert_eq!(scenario.script().unwrap().labels.warnings.len(), warnings, "{script}");
    }
}

/// Catches an answer from a run whose fault missed its event or had no effect, and a violation that such a run hides.
#[test]
fn a_run_that_missed_its_question_says_so() {
    let fault = "[[fault]]\ninject = 'cut us-east-1/1'\nat = '1s'\nfor = '1s'\nwhen = 'vote-won'";
    let scenario = scenario(LABELED, &format!("{fault}\n[question]\ntext = 'Q?'"));
    for (effects, violated, answer) in [
        (Some(1), None, "it  7"),
        (
            None,
            None,
            "it  not reached\n\nSeed 4 did not reach the question: no fault took effect at the event vote-won.",
        ),
        (Some(1), Some(EXERCISED), "it  not reached\n\nSeed 4 did not reach the question: why."),
        (None, Some("durable"), "it  7"),
    ] {
        let mut run = run(&[Number(7.0)]);
        run.faults.push(FaultWindow { effects, ..scenario.faults().next().unwrap().window(0) });
        run.check_results
            .extend(violated.map(|name| CheckResult::from_findings(name, vec![Finding::new(name, "why")])));

        let summary = Summary::of(&run, 4, Some(&scenario), &[], false);
        assert!(summary.to_string().contains(answer), "{summary}");
        assert_eq!(summary.csv_field(LINE), "7");
    }
}

/// Catches an answer's checker that does not run or that fails the run, and an answer that excuses a broken guarantee or
/// a user's expectation.
#[test]
fn an_answer_runs_its_checker_and_expects_nothing() {
    for (checker, verdict, status) in [
        ("stale-reads", None, Status::Passed),
        ("stale-reads", Some("true"), Status::Failed),
        ("linearizable", None, Status::Failed),
        ("linearizable", Some("any"), Status::Passed),
    ] {
        let mut tables = format!("[question]\ntext = 'Q?'\nanswer = [{{ checker = '{checker}' }}]\n");
        tables.extend(verdict.map(|verdict| format!("[[expect]]\nchecker = '{checker}'\nverdict = '{verdict}'")));
        let scenario = scenario(LABELED, &tables);
        let mut run = Experiment { observed: scenario.observed(), ..Experiment::default() };
        crate::history_checks::run_checkers(&mut run, scenario.expected());

        let violation = CheckResult::from_findings(checker, vec![Finding::new(checker, "wrong")]);
        assert_eq!(run.status_of(&violation), status, "{tables}");
        assert_eq!(run.check_results.iter().any(|result| result.checker == "stale-reads"), checker == "stale-reads");
    }
}

/// Catches "no violations" from a run that ended early or tested too little, and a violation that such a run hides.
#[test]
fn only_a_complete_run_counts_zero_violations() {
    let scenario = scenario(LABELED, "[question]\ntext = 'Q?'\nanswer = [{ checker = 'usable' }]");
    for (violated, final_reads_from_us, answer) in [
        (&["invariants"][..], Some(1), "0"),
        (&["invariants"], None, "not reached"),
        (&["invariants", "usable"], None, "1"),
        (&[EXERCISED], Some(1), "not reached"),
        (&[EXERCISED, "usable"], Some(1), "1"),
    ] {
        let result = |name| {
            CheckResult::from_findings(
                name,
                Vec::from_iter(violated.contains(&name).then(|| Finding::new(name, "why"))),
            )
        };
        let check_results = ["invariants", EXERCISED, "usable"].map(result).into();
        let run =
            Experiment { check_results, final_reads_from_us, observed: scenario.observed(), ..Experiment::default() };

        let summary = Summary::of(&run, 1, Some(&scenario), &[], false);
        assert_eq!(summary.table_entry(&Source::Checker("usable".to_owned())), answer, "{violated:?}");
    }
}

/// Catches an answer of "no outage" that hides a client which waited throughout a fault.
#[test]
fn an_outage_names_the_client_that_waited_longer() {
    let served = String::from_iter((2..50).map(|tenth| format!(", {tenth}00 {tenth}10 TagResource @1")));
    let metrics = [Metric::named("write_outage_max_ms").unwrap()];
    for (end_ms, answer) in [(4100, "0 ms (1 client waited up to 4.0 s)"), (110, "0 ms")] {
        let run = run_with(&format!("100 {end_ms} TagResource @2{served}"));
        let summary = Summary::of(&run, 1, None, &metrics, false);
        assert_eq!(summary.table_entry(&Source::Metric(metrics[0].name.to_owned())), answer);
    }
}

/// Catches clients that all wait for one follower, and make its Region seem to have lost its quorum. Also catches that
/// excuse for a leader that is impaired, has lost its majority, or has a fault with unknown effects.
#[test]
fn an_outage_says_if_the_leader_kept_its_quorum() {
    let metrics = [Metric::named("write_outage_max_ms").unwrap()];
    let name = |node: &u64| format!("us-east-1/{node}");
    let nodes = |nodes: &[u64]| Some(Impaired { nodes: nodes.iter().map(name).collect(), ..Impaired::default() });
    let links_to = |followers: &[u64]| {
        Some(Impaired { links: followers.iter().map(|node| (name(node), name(&1))).collect(), ..Impaired::default() })
    };

    for (impaired, is_named) in [
        (nodes(&[3]), true),
        (links_to(&[3]), true),
        (nodes(&[1]), false),
        (nodes(&[2, 3]), false),
        (links_to(&[2, 3]), false),
        (None, false),
    ] {
        let mut run = run_with("20 4000 fault isolate, 30 3000 EnableKey fails");
        run.leaders.extend([2, 3].map(|node| LeaderObservation { node, ..run.leaders[0].clone() }));
        run.faults[0].impaired = impaired;
        let answer = Summary::of(&run, 1, None, &metrics, false).to_string();
        assert_eq!(answer.contains("the leader kept its quorum"), is_named, "{answer}");
    }
}

/// Catches a figure that hides how few calls it rests on.
#[test]
fn a_figure_names_the_few_calls_behind_it() {
    let stale = "20 30 DisableKey, 40 50 DescribeKey Disabled, 60 70 DescribeKey local Disabled @2, \
        100 200 fault isolate @3, 110 120 DescribeKey local @3";
    for (metric, events, evidence) in [
        ("write_outage_max_ms", "10 20 EnableKey, 20 2020 fault blackout, 30 2020 EnableKey", "(only one call tried"),
        ("stale_reads_percent", stale, "(1 of 3; 2 were local or eventual; in faults 1 of 1)"),
    ] {
        let answer = Summary::of(&run_with(events), 1, None, &[Metric::named(metric).unwrap()], false).to_string();
        assert!(answer.contains(evidence), "{answer}");
    }
}

/// Catches "100 % available" as the whole answer, although a key store's fault made KMS reject the calls.
#[test]
fn an_availability_follows_the_rejections_of_a_key_store() {
    let metrics = [Metric::named("availability_percent").unwrap()];
    for (kind, start) in [
        ("store-slow", "rejected in key store faults  50 % (1 of 2 calls; otherwise 0 of 1;"),
        ("slow", "sub-second availability  100 %"),
    ] {
        let run = run_with(&format!("20 900 fault {kind}, 30 280 Encrypt rejected, 300 310 DescribeKey"));
        let answer = Summary::of(&run, 1, None, &metrics, false).to_string();
        assert!(answer.starts_with(start), "{answer}");
    }
}

/// Catches a slow link under which attempts time out, and that counts as no outage, or as one client's problem.
#[test]
fn a_slowdown_that_fails_attempts_is_an_outage() {
    let metrics = [Metric::named("write_outage_max_ms").unwrap()];
    for (calls, start) in [
        ("100 4000 EnableKey @1 fails, 4000 4600 EnableKey @1 again", "4.5 s"),
        ("100 4600 EnableKey @1, 100 4500 EnableKey @2", "0 ms (2 clients waited up to 4.5 s)"),
    ] {
        let run = run_with(&format!("20 9000 fault slow @1, {calls}, 4610 8990 EnableKey @1"));
        let answer =
            Summary::of(&run, 1, None, &metrics, false).table_entry(&Source::Metric(metrics[0].name.to_owned()));
        assert!(answer.starts_with(start), "{answer}");
    }
}

/// Catches an answer that does not say what became of a damaged node, because another fault followed.
#[test]
fn a_damaged_node_is_named_beside_other_faults() {
    let scenario = scenario(LABELED, "[question]\ntext = 'Q?'");
    for (kind, answer) in [("lost-disk", "was not replaced"), ("slow-disk", "-")] {
        let mut run = run_with(&format!("20 30 fault {kind} @2, 40 50 fault crash @1"));
        run.regions = serde_json::from_str(r#"[{"name": "us-east-1", "nodes": [1, 2, 3]}]"#).unwrap();
        assert_eq!(Summary::of(&run, 1, Some(&scenario), &[], false).table_entry(&Source::DamagedNode), answer);
    }
}

/// Catches a median over all faults that hides the one under which every call was slow.
#[test]
fn a_median_names_a_much_slower_fault() {
    let metrics = [Metric::named("fault_write_p50_ms").unwrap()];
    let calls = "20 900 fault slow-disk @2, 30 40 EnableKey, 50 60 EnableKey, 200 800 EnableKey";
    for (outcome, crashed_region, expected) in [
        ("", "us-east-1", "10 ms (600 ms during the crash)"),
        (" fails", "us-east-1", "10 ms (failed during the crash)"),
        ("", "eu-west-1", "10 ms"),
    ] {
        let mut run = run_with(&format!("{calls}{outcome}, 100 900 fault crash @3"));
        run.faults[1].description = "the crash".to_owned();
        run.faults[1].region = Some(crashed_region.to_owned());

        let summary = Summary::of(&run, 1, None, &metrics, false);
        assert_eq!(summary.table_entry(&Source::Metric(metrics[0].name.to_owned())), expected);
    }
}

/// Catches reads that seem less available than writes, only because the clients' writes were blocked for longer.
#[test]
fn the_kind_that_is_blocked_for_longer_is_less_available() {
    let run = run_with(
        "10 9000 fault slow @3, 20 30 EnableKey @1, 20 30 DescribeKey @2, 30 1630 DescribeKey @1, 30 2080 EnableKey @2, \
         1630 1640 EnableKey @1, 1640 2080 DescribeKey @1, 2080 2090 EnableKey @1, 2080 2090 DescribeKey @2",
    );
    let values = crate::measure::Measurements::of(&run).values;
    assert!(values["write_availability_percent"] < values["read_availability_percent"], "{values:?}");
}

/// Catches an availability over two Regions that does not say that one of them was fine.
#[test]
fn an_availability_names_an_unaffected_region() {
    let metrics = [Metric::named("write_availability_percent").unwrap()];
    for (other_call, is_named) in
        [("30 40 EnableKey @2", true), ("30 40 EnableKey @2 fails", false), ("2100 2110 EnableKey @2", false)]
    {
        let mut run = run_with(&format!("20 2000 EnableKey fails, {other_call}"));
        run.calls[2].region = "eu-west-1".to_owned();
        let answer = Summary::of(&run, 1, None, &metrics, false).to_string();
        assert_eq!(answer.contains("unaffected: eu-west-1"), is_named, "{answer}");
    }
}
