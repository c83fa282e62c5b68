//! Tests the size limits whose output would be too long for a transcript (a golden file of commands and their results).
//!
//! The tests use the transcript language: `Script::run` returns a line's output and whether it was rejected, `K{1..9}`
//! repeats a line for the keys 1 to 9, and `request=NODE/BOOT/SEQUENCE` sets the request ID. A `Tick` command deletes
//! the keys and expires the material that are due.

use keyrum_state::codec::{StateDecoder, StateOutline, encode_state};
use keyrum_state::{
    Command, DueRotation, Event, Proposal, ROTATE_KEYS_MAX, RequestId, State, TICK_ALIASES_MAX, TICK_KEYS_MAX,
    WINDOWS_MAX, apply, command,
};

use keyrum_types::UnixMillis;

use crate::script::{Script, account, key_id, material};

/// The line that starts the Region's clock, which must come first. Times in lines are in seconds.
const START_CLOCK: &str = "ConfirmClock 1:1700000000 voters=1 now=1700000000";

fn events_of_tick(state: &mut State, sequence: u64) -> Vec<Event> {
    events_of(state, sequence, Command::Tick(command::Tick))
}

/// Applies a command without a caller, and returns its events. `sequence` must be new, to make the request ID unique.
fn events_of(state: &mut State, sequence: u64, command: Command) -> Vec<Event> {
    let proposal = Proposal {
        request: RequestId { node: 99, boot: 0, sequence },
        caller: None,
        now: UnixMillis(1_700_000_000_000),
        command,
    };
    apply(state, &proposal).outcome.unwrap()
}

/// Runs a line, which must succeed.
#[track_caller]
fn run_ok(script: &mut Script, line: &str) {
    let (output, is_rejected) = script.run(line);
    assert!(!is_rejected, "{line}: {output:?}");
}

/// Returns a script that has run these lines, which must all succeed.
fn script_after(lines: &[&str]) -> Script {
    let mut script = Script::new();
    for line in lines {
        run_ok(&mut script, line);
    }
    script
}

/// Catches a Tick that deletes too many or too few keys at once, or does not delete the earliest due keys first.
#[test]
fn a_tick_is_bounded() {
    let mut script = script_after(&[
        START_CLOCK,
        "CreateKey K{1..600}",
        "ScheduleKeyDeletion K{301..600} days=7",
        "ScheduleKeyDeletion K{1..300} days=8",
        // Eight days, after which all keys are due.
        "AdvanceClock by=691200",
    ]);
    let mut remaining = 600;
    for sequence in 0.. {
        let events = events_of_tick(&mut script.state, sequence);
        if events.is_empty() {
            break;
        }
        assert_eq!(events.len(), TICK_KEYS_MAX.min(remaining));
        remaining -= events.len();
        if sequence == 0 {
            // The keys from K301 on are due a day earlier, so the first Tick deletes 256 of them although their IDs are
            // greater.
            let keys_left = 344;
            assert_eq!(script.state.key_count(account(1)), keys_left);
            assert!(script.run("show K300").0[0].contains("PendingDeletion"));
            assert_eq!(script.run("show K301").0, ["gone"]);
        }
    }
    assert_eq!((remaining, script.state.next_due()), (0, None));
}

/// Catches a Tick whose outcome grows with the aliases of the keys it deletes.
#[test]
fn a_tick_deletes_a_bounded_number_of_aliases() {
    let mut script = script_after(&[START_CLOCK]);
    for key in 1..=30 {
        for line in [
            format!("CreateKey K{key}"),
            format!("CreateAlias k{key}-{{1..50}} K{key}"),
            format!("ScheduleKeyDeletion K{key} days=7"),
        ] {
            run_ok(&mut script, &line);
        }
    }
    // After seven days, all 30 keys are due. Each has 50 aliases, so they need two Ticks.
    script.run("AdvanceClock by=604800");
    assert_eq!(events_of_tick(&mut script.state, 0).len(), TICK_ALIASES_MAX / 50);
    assert_eq!(events_of_tick(&mut script.state, 1).len(), 30 - TICK_ALIASES_MAX / 50);
    assert_eq!(script.run("show aliases").0, ["none"]);
    assert_eq!(script.state.digest(), script.state.recompute_digest());
}

/// Catches a RotateKeys command whose outcome grows with its number of rotations, and due keys that are not listed in
/// order of date.
#[test]
fn a_rotation_of_many_keys_is_bounded() {
    let mut script = script_after(&[
        START_CLOCK,
        "CreateKey K{1..300}",
        "EnableKeyRotation K{1..200} period=100",
        "EnableKeyRotation K{201..300} period=90",
        // A hundred days, after which all keys are due.
        "AdvanceClock by=8640000",
    ]);
    // Proposes all due rotations, with material numbered from `numbered_from`. Returns the keys that were due, with
    // their dates, and the number of rotated keys.
    let mut rotate = |sequence, numbered_from: u64| {
        let state = &mut script.state;
        let due: Vec<_> = state.rotations_due_by(state.clock()).collect();
        let rotations = due.iter().zip(numbered_from..);
        let rotations =
            rotations.map(|(&(key, due), number)| DueRotation { key, due, material: material(number) }).collect();
        let events = events_of(state, sequence, Command::RotateKeys(command::RotateKeys { rotations }));
        assert_eq!(state.digest(), state.recompute_digest());
        (due, events.len())
    };
    let (due, rotated) = rotate(0, 0);
    assert_eq!((due.len(), rotated), (300, ROTATE_KEYS_MAX));
    // The keys from K201 on are due ten days earlier, so they come first although their IDs are greater.
    let (first_due_key, _) = due[0];
    let is_multi_region = false;
    assert_eq!(first_due_key.id, key_id(201, is_multi_region));
    // A second command rotates the rest, and leaves nothing for a third.
    assert_eq!(rotate(1, 1000).1, 300 - ROTATE_KEYS_MAX);
    assert_eq!(rotate(2, 2000), (vec![], 0));
}

/// Catches a request deduplication table that grows with the number of nodes, and an evicted node whose old request is
/// applied again.
#[test]
fn a_request_of_an_evicted_node_is_not_applied_twice() {
    let mut script = script_after(&[START_CLOCK]);
    // The table remembers `WINDOWS_MAX` nodes. Nodes from 2 on each propose once, until it has overflowed by two.
    for node in 1..=WINDOWS_MAX + 1 {
        let line = format!("CreateKey K{node} request={}/0/7 now={}", node + 1, 1_700_000_000 + node);
        run_ok(&mut script, &line);
    }
    // Node 1 confirmed the clock, and node 2 was the next to propose, so these two have been evicted.
    let (lines, is_rejected) = script.run("CreateKey K900 request=2/0/7");
    assert!(is_rejected && lines[1].contains("OutcomeUnknown"), "{lines:?}");
    // Node 4 is still in the table, so its request returns the original outcome, the creation of K3.
    let (lines, _) = script.run("CreateKey K900 request=4/0/7");
    assert!(lines[0] == "(repeated)" && lines[1].contains("K3"), "{lines:?}");
    // A new request from an evicted node is accepted.
    run_ok(&mut script, "CreateKey K901 request=2/0/8");
    assert_eq!(script.state.digest(), script.state.recompute_digest());
}

/// Catches stored outcomes that use unbounded memory because each of them is large.
#[test]
fn stored_outcomes_are_bounded_in_bytes() {
    let mut script = script_after(&[START_CLOCK, "CreateKey K1"]);
    // Each outcome contains a policy of 30 kB, so all of them together would take 9 MB.
    for sequence in 0..300 {
        let id = format!("{sequence}{}", "x".repeat(30_000));
        let line = format!("PutKeyPolicy K1 policy=full id={id} request=5/0/{sequence}");
        run_ok(&mut script, &line);
    }
    let snapshot: usize = encode_state(&script.state).map(|chunk| chunk.len()).sum();
    assert!(snapshot < 5_000_000, "{snapshot}");
    // The outcome of request 100 has been evicted, and that of request 200 is still stored.
    let (lines, is_rejected) = script.run("PutKeyPolicy K1 policy={} request=5/0/100");
    assert!(is_rejected && lines[1].contains("OutcomeUnknown"), "{lines:?}");
    let (lines, is_rejected) = script.run("PutKeyPolicy K1 policy={} request=5/0/200");
    assert!(!is_rejected && lines[0] == "(repeated)", "{lines:?}");
}

/// Catches a snapshot whose chunks are larger than 1 MiB, or that loses a chunk unnoticed. Also catches an outline that
/// holds the keys in memory, or skips them without verifying them and sampling their secrets.
#[test]
fn large_snapshots_are_split_into_chunks() {
    let script = script_after(&[START_CLOCK, "CreateKey K{1..12000} policy=full description=some-words sealed=1"]);
    let chunks: Vec<_> = encode_state(&script.state).collect();
    assert!(chunks.len() > 2);
    assert!(chunks.iter().all(|chunk| chunk.len() <= 1024 * 1024));
    let decode = |chunks: &[Vec<u8>]| {
        let mut decoder = StateDecoder::new();
        chunks.iter().try_for_each(|chunk| decoder.push(chunk))?;
        decoder.finish()
    };
    assert_eq!(decode(&chunks).unwrap().digest(), script.state.digest());
    let mut without_second = chunks.clone();
    without_second.remove(1);
    assert!(decode(&without_second).is_err());

    let outline = |chunks: &[Vec<u8>]| StateOutline::decode(chunks.iter().map(Vec::as_slice));
    let intact = outline(&chunks).unwrap();
    assert_eq!((intact.state.total_keys(), intact.digest), (0, script.state.digest()));
    assert!(!intact.samples.is_empty());
    assert_eq!(intact.samples, script.state.sealed_samples());
    let mut modified = chunks.clone();
    let description = modified[1].windows(4).position(|word| word == b"some");
    modified[1][description.unwrap()] = b'S';
    assert!(outline(&modified).is_err());
}

/// Catches a limit on rotations to imported material that differs from the limit for other keys.
#[test]
fn rotations_to_imported_material_are_limited() {
    let mut script = script_after(&[START_CLOCK, "CreateKey K1 origin=EXTERNAL", "ImportKeyMaterial K1 material=100"]);
    // Use up the quota of 25 on-demand rotations.
    for number in 101..=125 {
        let import = format!("ImportKeyMaterial K1 material={number} new");
        run_ok(&mut script, &import);
        run_ok(&mut script, "RotateKeyOnDemand K1 material=1");
    }
    run_ok(&mut script, "ImportKeyMaterial K1 material=126 new");
    let (lines, is_rejected) = script.run("RotateKeyOnDemand K1 material=1");
    assert!(is_rejected && lines[0].starts_with("Error: TooManyRotations"), "{lines:?}");
}

/// Catches a Tick that expires the material of too many keys at once, or never expires some of it.
#[test]
fn expiry_is_bounded() {
    let mut script = script_after(&[
        START_CLOCK,
        "CreateKey K{1..300} origin=EXTERNAL",
        "ImportKeyMaterial K{1..300} material=1 expires=1700000900",
        "AdvanceClock by=1000",
    ]);
    let state = &mut script.state;
    assert_eq!(events_of_tick(state, 1).len(), TICK_KEYS_MAX);
    assert_eq!(events_of_tick(state, 2).len(), 300 - TICK_KEYS_MAX);
    assert_eq!(events_of_tick(state, 3), []);
    assert_eq!(state.next_due(), None);
}
