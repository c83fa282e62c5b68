//! Pins the released forms of every command, event and refusal: its bytes in the log and the history, its name, and
//! its JSON in the admin API. Bincode stores positions, so a reordered variant or field would misread released data.
//!
//! `KEYRUM_UPDATE_GOLDEN=1` rewrites the golden file. A new variant only adds lines to it.

mod sample;

use std::fmt::Write as _;

use keyrum_server::admin::history::event_json;
use keyrum_state::{Applied, Command, Event, Proposal, Refusal, RequestId, State, codec};
use keyrum_types::{UnixMillis, hex};
use serde::de::DeserializeOwned;

use sample::{Choice, sample};

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released_forms/golden.txt");

/// The positions of the variants whose nested enums are pinned too.
const RECOVER: Choice = ("Command", 52);
const FAMILY_CHANGED: Choice = ("Event", 20);
const MESSAGES_SENT: Choice = ("Event", 21);

/// Describes each variant of the enum `name`. If that enum is nested in `T`, `outer` selects the variant that holds it.
fn describe_all<T: DeserializeOwned>(
    outer: &[Choice],
    name: &'static str,
    describe: fn(T) -> (Vec<u8>, String),
) -> String {
    let mut text = String::new();
    for position in 0.. {
        let Some((value, fields)) = sample(&[outer, &[(name, position)]].concat()) else {
            break;
        };
        let (bytes, released) = describe(value);
        writeln!(text, "{name} {position} ({fields})\n  {released}\n  {}", hex(&bytes)).unwrap();
        assert!(position < 200, "the sample contains no {name}");
    }
    text
}

fn command(command: Command) -> (Vec<u8>, String) {
    let name = command.name();
    assert!(Command::names().contains(name), "{name}");
    let proposal =
        Proposal { request: RequestId { node: 1, boot: 1, sequence: 1 }, caller: None, now: UnixMillis(1), command };
    (codec::encode_proposal(&proposal), name.to_owned())
}

fn event(event: Event) -> (Vec<u8>, String) {
    let json = event_json(&State::new("us-east-1".parse().unwrap()), &event);
    (codec::encode_events(&[event]), json.to_string())
}

fn refusal(refusal: Refusal) -> (Vec<u8>, String) {
    let message = refusal.to_string();
    let applied = Applied { outcome: Err(refusal), repeated: false };
    (codec::encode_applied(&applied), message)
}

/// Catches a variant or field that was moved, removed or retyped, and a released name that a rename has changed.
#[test]
fn released_forms_do_not_change() {
    let actual = [
        describe_all(&[], "Command", command),
        describe_all(&[RECOVER], "RecoveryStep", command),
        describe_all(&[], "Event", event),
        describe_all(&[FAMILY_CHANGED], "FamilyChange", event),
        describe_all(&[MESSAGES_SENT], "Message", event),
        describe_all(&[], "Refusal", refusal),
    ]
    .concat();
    if std::env::var_os("KEYRUM_UPDATE_GOLDEN").is_some_and(|value| value == "1") {
        std::fs::write(GOLDEN, &actual).unwrap();
    }
    let golden = std::fs::read_to_string(GOLDEN).unwrap();
    for (line, (actual, golden)) in (1..).zip(actual.lines().zip(golden.lines())) {
        assert_eq!(actual, golden, "line {line} of {GOLDEN}");
    }
    assert_eq!(actual.lines().count(), golden.lines().count(), "{GOLDEN}");
}
