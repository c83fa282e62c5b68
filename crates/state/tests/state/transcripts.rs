//! Runs the transcripts in `tests/transcripts`: golden files of commands and the results that the production `apply`
//! gives for them.
//!
//! A file consists of blocks that are separated by empty lines. A block has comments, commands, a line `---`, and the
//! commands' output. A command that must be rejected begins with `!`.
//!
//! `KEYRUM_UPDATE_GOLDEN=1` rewrites the output below each `---`. Read the diff, and keep it only if you can explain
//! every line.

use std::fs;
use std::path::{Path, PathBuf};

use keyrum_state::Replay;

use crate::script::Script;
use crate::script::output::{EVENTS, REFUSALS};

fn files() -> Vec<PathBuf> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/transcripts");
    let mut files: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    files
}

/// Runs a transcript, and returns its text with the actual output.
fn run(text: &str, file: &Path) -> String {
    let mut script = Script::new();
    let mut blocks = Vec::new();
    for block in text.split("\n\n") {
        let input = block.split("\n---").next().unwrap().trim_matches('\n');
        if input.is_empty() {
            continue;
        }
        let mut output = Vec::new();
        for line in input.lines().filter(|line| !line.starts_with('#')) {
            let (line, must_be_rejected) = line.strip_prefix('!').map_or((line, false), |line| (line, true));
            let (lines, is_rejected) = script.run(line);
            assert_eq!(is_rejected, must_be_rejected, "{}: {line}: {lines:?}", file.display());
            output.extend(lines);
        }
        // After each block, the incrementally updated digest of every state must equal one computed from scratch.
        for state in script.states() {
            let digest = state.digest();
            assert_eq!(digest, state.recompute_digest(), "{}: {input}", file.display());
        }
        let only_comments = output.is_empty();
        blocks.push(if only_comments { input.to_owned() } else { format!("{input}\n---\n{}", output.join("\n")) });
    }

    for state in script.states() {
        let mut replay = Replay::of_region(state.region().clone());
        script.history(state.region()).iter().for_each(|event| replay.add(event).unwrap());
        let is_rebuilt = replay.state().replay_digests() == state.replay_digests();
        assert!(is_rebuilt, "{}: the events do not rebuild the state of {}", file.display(), state.region());
    }
    blocks.join("\n\n") + "\n"
}

/// Catches any change in a command's effects, in the reasons for which it is rejected, or in their wording. Also
/// catches an effect that its events do not reproduce, which `keyrum log verify` would report as damage.
#[test]
fn transcripts_match_their_golden_output() {
    let update = std::env::var_os("KEYRUM_UPDATE_GOLDEN").is_some_and(|value| value == "1");
    for file in files() {
        let text = fs::read_to_string(&file).unwrap();
        let actual = run(&text, &file);
        if update {
            fs::write(&file, &actual).unwrap();
        } else {
            assert_eq!(actual, text, "{}: see this module's documentation", file.display());
        }
    }
}

/// Catches an event or a `Refusal` variant that appears in no transcript.
#[test]
fn every_event_and_refusal_appears_in_a_transcript() {
    let all_transcripts: String = files().iter().map(|file| fs::read_to_string(file).unwrap()).collect();
    for name in EVENTS {
        assert!(
            all_transcripts.contains(&format!("\n{name} ")) || all_transcripts.contains(&format!(": {name} ")),
            "no transcript has the event {name}"
        );
    }
    for name in REFUSALS {
        assert!(all_transcripts.contains(&format!("\nError: {name}: ")), "no transcript has the error {name}");
    }
}
