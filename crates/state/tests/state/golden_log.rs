//! Replays stored logs, which every later build must replay to the same outcomes and the same state.
//!
//! `golden/log-v1.bin` is a log in the first format. `log-identities.bin` and `log-domain-key.bin` cover later
//! features. Each file has the final state's digest in 16 bytes, and then values that alternate between a proposal and
//! its result. A value is a four-byte length followed by that many bytes. All numbers are little-endian.
//!
//! These files are never regenerated together with other golden files. `KEYRUM_UPDATE_GOLDEN=log-v1` writes that one
//! file, and a file that has been released must not be written again. A new format gets its own file.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use keyrum_state::codec::{decode_applied, decode_proposal, encode_applied, encode_proposal};
use keyrum_state::{Applied, Digest, Proposal, State, apply};

use crate::generate::{Action, KINDS, ProposalGenerator};
use crate::script::Script;
use crate::script::output::event_name;

fn log_path(name: &str) -> PathBuf {
    let dir = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    dir.join(name).with_extension("bin")
}

fn new_state() -> State {
    State::new("us-east-1".parse().unwrap())
}

/// Returns the bytes of a pseudo-random log: the action `first`, followed by `count` actions of the given kinds. An
/// *action* is the random input from which one proposal is built, and its *kind* selects the command.
fn generate_log(first: Action, count: usize, kinds: std::ops::Range<u8>) -> Vec<u8> {
    // A linear congruential generator with an arbitrary fixed seed and Knuth's MMIX constants.
    let mut rng_state = 20_261_122_u64;
    let mut draw = move || {
        rng_state = rng_state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (rng_state >> 56) as u8
    };
    let mut state = new_state();
    let mut generator = ProposalGenerator::new();
    let rest = (0..count).map(|_| Action {
        kind: kinds.start + draw() % (kinds.end - kinds.start),
        a: draw(),
        b: draw(),
        time: draw(),
        node: draw(),
    });
    let entry = |action| {
        let proposal = generator.proposal(action);
        let applied = apply(&mut state, &proposal);
        (proposal, applied)
    };
    let log: Vec<_> = std::iter::once(first).chain(rest).map(entry).collect();
    encode_log(&state, &log)
}

/// Encodes a log, and the digest of its final `state`, in the file format.
fn encode_log(state: &State, log: &[(Proposal, Applied)]) -> Vec<u8> {
    let mut bytes = state.digest().0.to_le_bytes().to_vec();
    for (proposal, applied) in log {
        for value in [encode_proposal(proposal), encode_applied(applied)] {
            bytes.extend((value.len() as u32).to_le_bytes());
            bytes.extend(value);
        }
    }
    bytes
}

/// Replays a stored log, and asserts that each result and the final digest match. Returns the names of its commands,
/// the names of its events and its number of entries.
fn replay(name: &str) -> (BTreeSet<&'static str>, BTreeSet<&'static str>, usize) {
    let bytes = fs::read(log_path(name)).unwrap();
    let (digest, rest) = bytes.split_first_chunk::<16>().unwrap();
    let mut state = new_state();
    let mut commands = BTreeSet::new();
    let mut events = BTreeSet::new();
    let values = values(rest);
    for (index, [proposal, applied]) in values.as_chunks().0.iter().enumerate() {
        let proposal = decode_proposal(proposal).unwrap();
        let expected = decode_applied(applied).unwrap();
        let applied = apply(&mut state, &proposal);
        assert_eq!(applied, expected, "entry {index}: {proposal:?}");
        commands.insert(proposal.command.name());
        events.extend(applied.outcome.iter().flatten().map(event_name));
    }
    assert_eq!(state.digest(), Digest(u128::from_le_bytes(*digest)));
    assert_eq!(state.digest(), state.recompute_digest());
    (commands, events, values.len() / 2)
}

fn is_update_requested(name: &str) -> bool {
    std::env::var_os("KEYRUM_UPDATE_GOLDEN").is_some_and(|value| value == name)
}

/// The action for a Region's first command. Kind 22 is `ConfirmClock`.
const FIRST_ACTION: Action = Action { kind: 22, a: 1, b: 0, time: 1, node: 0 };

/// The kinds of action that raise the feature level, or put, delete or share identities.
const IDENTITY_KINDS: std::ops::Range<u8> = 49..56;

/// Splits the bytes into length-prefixed values.
fn values(mut bytes: &[u8]) -> Vec<&[u8]> {
    let mut values = Vec::new();
    while let Some((length, rest)) = bytes.split_first_chunk::<4>() {
        let (value, rest) = rest.split_at(u32::from_le_bytes(*length) as usize);
        values.push(value);
        bytes = rest;
    }
    values
}

/// Catches a build that cannot read a log of the first format, or replays it with different results.
#[test]
fn the_log_of_format_1_replays() {
    if is_update_requested("log-v1") {
        let action_count = 1500;
        fs::write(log_path("log-v1"), generate_log(FIRST_ACTION, action_count, 0..KINDS)).unwrap();
    }
    let (commands, events, entries) = replay("log-v1");
    assert!(entries >= 1000);
    assert_eq!(commands.len(), 16, "the log must have all 16 commands of format 1: {commands:?}");
    assert_eq!(events.len(), 16, "the log must have all 16 events of format 1: {events:?}");
}

/// Catches a build that cannot read the log of identity commands, or replays it with different results.
#[test]
fn the_log_of_identities_replays() {
    if is_update_requested("log-identities") {
        let action_count = 1000;
        fs::write(log_path("log-identities"), generate_log(FIRST_ACTION, action_count, IDENTITY_KINDS)).unwrap();
    }
    let (commands, events, entries) = replay("log-identities");
    assert_eq!(entries, 1001);
    for command in ["PutIdentity", "DeleteIdentity", "ShareIdentities"] {
        assert!(commands.contains(command), "{command}");
    }
    for event in ["IdentityPut", "IdentityDeleted", "IdentitiesShared"] {
        assert!(events.contains(event), "{event}");
    }
}

/// Catches a build that cannot read the log of domain key commands, or replays it with different results. The log was
/// recorded from the transcript `domain-key.txt`.
#[test]
fn the_log_of_the_domain_key_replays() {
    if is_update_requested("log-domain-key") {
        let mut script = Script::new();
        let text = include_str!("../transcripts/domain-key.txt");
        // Run the commands of the transcript, which precede the `---` line of each block, without comments or `!`
        // prefixes.
        for block in text.split("\n\n") {
            let input = block.split("\n---").next().unwrap();
            let lines = input.lines().filter(|line| !line.starts_with('#'));
            lines.filter(|line| !line.is_empty()).for_each(|line| {
                script.run(line.trim_start_matches('!'));
            });
        }
        fs::write(log_path("log-domain-key"), encode_log(&script.state, &script.log)).unwrap();
    }
    let (commands, events, entries) = replay("log-domain-key");
    assert!(entries > 70, "{entries}");
    let is_about_domain_key = |name: &&&str| name.contains("DomainKey") || name.contains("Reseal");
    assert_eq!(commands.iter().filter(is_about_domain_key).count(), 7, "{commands:?}");
    assert_eq!(events.iter().filter(is_about_domain_key).count(), 7, "{events:?}");
}
