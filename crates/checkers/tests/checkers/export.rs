//! Tests that the exports have the formats that the external tools expect.

use std::io;
use std::path::Path;

use keyrum_checkers::experiment::{Cause, Experiment, Outcome};
use keyrum_checkers::export::*;

use super::{
    by_client, create_key, describe_key, experiment, list_tags, local_read, rejected, succeeded, tag_key, unknown,
};

// The values of the exports' `include_weak` parameter.
const WITH_WEAK_READS: bool = true;
const WITHOUT_WEAK_READS: bool = false;

/// Returns an experiment with a call of each outcome. The pairs of numbers are start and end times in microseconds.
fn sample_experiment() -> Experiment {
    let mut not_done = tag_key((21, 22), "k1", "never");
    not_done.outcome = Outcome::NotDone(Cause::other("cannot connect"));
    let not_found = "Key 'arn:aws:kms:us-east-1:000000000000:key/k1' does not exist";
    experiment(vec![
        create_key((1, 2), "k1"),
        tag_key((3, 10), "k1", "1"),
        by_client(1, list_tags((5, 6), "k1", None)),
        unknown(by_client(1, tag_key((11, 12), "k1", "a \"b\"\n"))),
        by_client(1, list_tags((13, 14), "k1", Some("a \"b\"\n"))),
        local_read(2, by_client(2, list_tags((15, 16), "k1", Some("1")))),
        not_done,
        rejected(describe_key((23, 24), "k1", ""), "NotFoundException", not_found),
        succeeded((25, 26), "GenerateRandom", serde_json::json!({}), serde_json::json!({})),
    ])
}

fn export_text(export: impl Fn(&Experiment, bool, &mut Vec<u8>) -> io::Result<()>, include_weak: bool) -> String {
    let mut out = Vec::new();
    export(&sample_experiment(), include_weak, &mut out).unwrap();
    String::from_utf8(out).unwrap()
}

/// Catches a format that does not match the file name, a failed write that is exported as executed, an unknown outcome
/// that gets a return time, and a weak read that is not marked.
#[test]
fn the_file_extension_selects_the_format() {
    let write = |name: &str| {
        let mut out = Vec::new();
        write_by_extension(Path::new(name), &sample_experiment(), &mut out).unwrap();
        String::from_utf8(out).unwrap()
    };
    assert_eq!(write("run.edn"), export_text(knossos, WITH_WEAK_READS));
    assert_eq!(write("a.b/run.elle.edn"), export_text(elle, WITH_WEAK_READS));
    assert_eq!(read_json(write("run").as_bytes()).unwrap(), sample_experiment());
    let lines = write("run.jsonl");
    let lines: Vec<PorcupineOperation> = (lines.lines()).map(|line| serde_json::from_str(line).unwrap()).collect();
    let summarize = |line: &PorcupineOperation| {
        let value = line.value.clone().unwrap_or_default();
        (line.call, line.returned, line.write, line.weak, value)
    };
    let lines_of = |suffix: &str| -> Vec<_> {
        let matching = lines.iter().filter(|line| line.object.ends_with(suffix));
        matching.map(summarize).collect()
    };
    let escaped = "a \"b\"\n".to_owned();
    assert_eq!(
        lines_of("/tag/lab"),
        [
            // Start and return time in nanoseconds, whether it is a write, whether it is a weak read, value.
            (3_000, Some(10_000), true, false, "1".to_owned()),
            (5_000, Some(6_000), false, false, String::new()),
            (11_000, None, true, false, escaped.clone()),
            (13_000, Some(14_000), false, false, escaped),
            (15_000, Some(16_000), false, true, "1".to_owned()),
        ]
    );
    assert_eq!(lines_of("/state").len(), 2);
}

/// Catches an experiment that loses data when it is written as JSON and read back.
#[test]
fn json_round_trips() {
    let mut out = Vec::new();
    write_json(&sample_experiment(), &mut out).unwrap();
    assert_eq!(read_json(out.as_slice()).unwrap(), sample_experiment());
}

/// Compares an export with a golden file. `KEYRUM_UPDATE_GOLDEN=1` regenerates the file.
#[track_caller]
fn assert_golden(name: &str, history: &str) {
    let path = format!("{}/tests/checkers/{name}", env!("CARGO_MANIFEST_DIR"));
    if std::env::var_os("KEYRUM_UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, history).unwrap();
    }
    assert_eq!(history, std::fs::read_to_string(&path).unwrap(), "{name}");
}

/// Catches a change in the exported outcomes, order, processes or values.
#[test]
fn exports_match_the_golden_files() {
    let strong = export_text(knossos, WITHOUT_WEAK_READS);
    assert_golden("knossos.edn", &strong);
    assert_golden("elle.edn", &export_text(elle, WITHOUT_WEAK_READS));
    assert!(export_text(knossos, WITH_WEAK_READS).lines().count() > strong.lines().count());
}

/// Catches lines that are not valid EDN, and histories that Jepsen's tools reject: a process with two concurrent calls,
/// a process that continues after an unknown outcome, a completion that does not match its invocation, and times that
/// decrease.
#[test]
fn histories_are_well_formed() {
    for history in [export_text(knossos, WITH_WEAK_READS), export_text(elle, WITH_WEAK_READS)] {
        let mut last_event = std::collections::BTreeMap::new();
        let mut last_time = 0;
        for (nth, line) in history.lines().enumerate() {
            let Edn::Map(map) = parse_edn(line) else { panic!("{line}") };
            let field = |name: &str| &map.iter().find(|(key, _)| *key == Edn::Keyword(name.to_owned())).unwrap().1;
            // Times never decrease, and indexes count the lines.
            let Edn::Number(time) = field("time") else { panic!("{line}") };
            assert!(*time >= last_time && *field("index") == Edn::Number(nth as i64), "{line}");
            last_time = *time;
            // Each process alternates between an invocation and its completion, and stops after an `info`.
            let Edn::Number(process) = field("process") else { panic!("{line}") };
            let Edn::Keyword(kind) = field("type") else { panic!("{line}") };
            let previous_event = last_event.insert(*process, (kind.clone(), field("f").clone()));
            match kind.as_str() {
                "invoke" => {
                    assert!(previous_event.is_none_or(|(before, _)| before == "ok" || before == "fail"), "{line}")
                }
                _ => assert_eq!(previous_event, Some(("invoke".to_owned(), field("f").clone())), "{line}"),
            }
            // The value is `[path value]` for Knossos, and `[[:f path value]]` for Elle.
            let Edn::Vector(value) = field("value") else { panic!("{line}") };
            let path_and_value = match &value[..] {
                [Edn::Vector(path_and_value)] => &path_and_value[1..],
                pair => pair,
            };
            assert!(matches!(path_and_value, [Edn::Text(_), Edn::Text(_) | Edn::Nil]), "{line}");
        }
        assert!(last_event.values().all(|(kind, _)| kind != "invoke"), "an invocation has no completion");
    }
}

/// The subset of EDN that the exports use.
#[derive(Debug, Clone, PartialEq)]
enum Edn {
    Nil,
    Number(i64),
    Keyword(String),
    Text(String),
    Vector(Vec<Edn>),
    Map(Vec<(Edn, Edn)>),
}

/// Parses a text that consists of exactly one EDN value.
fn parse_edn(text: &str) -> Edn {
    let mut input = text.chars().peekable();
    let value = parse_value(&mut input);
    assert_eq!(input.next(), None, "{text}");
    value
}

type Input<'t> = std::iter::Peekable<std::str::Chars<'t>>;

fn skip_whitespace(input: &mut Input<'_>) {
    while input.next_if(|c| [' ', ','].contains(c)).is_some() {}
}

fn parse_word(input: &mut Input<'_>) -> String {
    let mut word = String::new();
    while let Some(c) = input.next_if(|c| c.is_ascii_alphanumeric() || *c == '-') {
        word.push(c);
    }
    assert!(!word.is_empty());
    word
}

fn parse_value(input: &mut Input<'_>) -> Edn {
    skip_whitespace(input);
    match *input.peek().expect("the input should continue with a value") {
        '{' => {
            let items = parse_sequence(input, '}');
            assert!(items.len().is_multiple_of(2), "a map has a key without a value");
            let pairs = items.chunks(2).map(|pair| (pair[0].clone(), pair[1].clone()));
            Edn::Map(pairs.collect())
        }
        '[' => Edn::Vector(parse_sequence(input, ']')),
        ':' => {
            input.next();
            Edn::Keyword(parse_word(input))
        }
        '"' => parse_string(input),
        _ => match parse_word(input).as_str() {
            "nil" => Edn::Nil,
            number => Edn::Number(number.parse().unwrap()),
        },
    }
}

fn parse_sequence(input: &mut Input<'_>, end: char) -> Vec<Edn> {
    input.next();
    let mut items = Vec::new();
    loop {
        skip_whitespace(input);
        if input.next_if_eq(&end).is_some() {
            return items;
        }
        items.push(parse_value(input));
    }
}

fn parse_string(input: &mut Input<'_>) -> Edn {
    input.next();
    let mut text = String::new();
    loop {
        match input.next().expect("a string should have a closing quote") {
            '"' => return Edn::Text(text),
            '\\' => text.push(match input.next() {
                Some('n') => '\n',
                Some('r') => '\r',
                Some('t') => '\t',
                Some(c @ ('"' | '\\')) => c,
                Some('u') => {
                    let digits: String = input.take(4).collect();
                    char::from_u32(u32::from_str_radix(&digits, 16).unwrap()).unwrap()
                }
                other => panic!("invalid escape: {other:?}"),
            }),
            c => {
                assert!(!c.is_control());
                text.push(c);
            }
        }
    }
}
