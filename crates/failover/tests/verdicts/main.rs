//! Runs the transcripts in `tests/transcripts`: golden files of deployments, and the results of checking them.
//!
//! Empty lines separate a file's blocks. A block has comments, the lines that `script` defines, a line `---`, and the
//! output. A line `reset` starts a new deployment, and any other block continues the previous one.
//!
//! `KEYRUM_UPDATE_GOLDEN=1` rewrites the output. Read the diff, and keep it only if you can explain every line.

mod consumers;
mod line;
mod output;
mod script;

use std::fs;
use std::path::PathBuf;

use keyrum_failover::{Cause, Status};
use serde::de::DeserializeOwned;

use crate::script::Script;

/// A file, with the text that it has and the text that it would have with today's output.
struct Transcript {
    path: PathBuf,
    golden: String,
    actual: String,
}

fn transcripts() -> impl Iterator<Item = Transcript> {
    fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/transcripts")).unwrap().map(|entry| {
        let path = entry.unwrap().path();
        let golden = fs::read_to_string(&path).unwrap();
        let mut script = Script::new();
        let blocks = Vec::from_iter(golden.split("\n\n").map(|block| run_block(&mut script, block)));
        Transcript { path, golden, actual: blocks.join("\n") }
    })
}

fn run_block(script: &mut Script, block: &str) -> String {
    let input = Vec::from_iter(block.lines().take_while(|line| *line != "---"));
    let output = String::from_iter(input.iter().filter(|line| !line.starts_with('#')).map(|line| script.run(line)));
    format!("{}\n---\n{output}", input.join("\n"))
}

/// Returns the JSON names of an enum's variants. Serde lists them when it rejects another name.
fn variants<T: DeserializeOwned>() -> Vec<String> {
    let error = serde_json::from_value::<T>("?".into()).err().unwrap().to_string();
    let (_, names) = error.split_once("expected one of ").unwrap();
    names.split(", ").map(|name| name.trim_matches('`').to_owned()).collect()
}

/// Catches a change in a verdict, its cause or its fix, and a `Status` or `Cause` that no transcript produces.
#[test]
fn transcripts_match_and_have_every_verdict_and_cause() {
    let mut all = String::new();
    for Transcript { path, golden, actual } in transcripts() {
        all += &actual;
        if std::env::var("KEYRUM_UPDATE_GOLDEN").as_deref() == Ok("1") {
            fs::write(path, actual).unwrap();
            continue;
        }
        for (actual, golden) in actual.split("\n\n").zip(golden.split("\n\n")) {
            assert!(actual == golden, "{} has:\n{golden}\n\nbut the result is:\n{actual}", path.display());
        }
    }

    for status in variants::<Status>() {
        assert!(all.contains(&format!("\nkey {status} ")), "no transcript has a key that is {status}");
    }
    for cause in variants::<Cause>() {
        assert!(all.contains(&format!("\nfinding {cause} ")), "no transcript has the cause {cause}");
    }
}
