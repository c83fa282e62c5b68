//! Runs every command against a key in every key state, and compares the results with a golden file and with the table
//! in the AWS KMS Developer Guide.

use std::collections::BTreeMap;
use std::fmt::Write;

use keyrum_types::{
    AccountId, AliasName, GrantId, GrantOperation, ImportType, KeyId, KeySpec, KeyState, KeyUsage, MaterialId, Origin,
    RotationDays, SealedMaterial, UnixMillis, WaitingDays,
};

use crate::{
    Caller, Command, Deletion, DueRotation, Event, Grant, GrantConstraints, GrantPrincipal, GrantTerms, ImportTerms,
    Key, KeyRef, MaterialVersion, Outcome, Refusal, State, command, decide, evolve,
};

const NOW: UnixMillis = UnixMillis(1_700_000_000_000);
/// The date of the keys' next automatic rotation, which is far enough away to allow an on-demand rotation.
const ROTATION_DUE: UnixMillis = UnixMillis(NOW.0 + UnixMillis::DAY_MS);
const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/key-states.txt");
const DOCUMENTED: &str = include_str!("../tests/data/key-states.csv");

fn account() -> AccountId {
    "000000000001".parse().unwrap()
}

fn key_ref(number: u8) -> KeyRef {
    KeyRef { account: account(), id: KeyId::single_region([number; 16]) }
}

fn alias_name(text: &str) -> AliasName {
    AliasName::new(text).unwrap()
}

/// Returns an origin with which a key can be in this state, and which the command supports if possible.
fn origin(key_state: KeyState, command: &Command) -> Origin {
    let is_import_command = matches!(command, Command::ImportKeyMaterial(_) | Command::DeleteImportedKeyMaterial(_));
    match key_state {
        KeyState::Unavailable => Origin::AwsCloudhsm,
        _ if is_import_command => Origin::External,
        KeyState::PendingImport => Origin::External,
        KeyState::Creating
        | KeyState::Enabled
        | KeyState::Disabled
        | KeyState::PendingDeletion
        | KeyState::PendingReplicaDeletion
        | KeyState::Updating => Origin::AwsKms,
    }
}

fn material(byte: u8) -> MaterialVersion {
    MaterialVersion { id: MaterialId([byte; 32]), sealed: SealedMaterial([byte; 8].into()) }
}

fn grant_terms() -> GrantTerms {
    GrantTerms {
        name: None,
        grantee: GrantPrincipal::Aws("arn:aws:iam::000000000001:user/u".to_owned()),
        retiring: None,
        operations: vec![GrantOperation::Encrypt],
        constraints: GrantConstraints::default(),
    }
}

/// Returns a state with two keys. Key 1 is under test, is in `key_state` and has the alias `alias/one`. Key 2 is
/// Enabled and has the alias `alias/two`. Both have a grant and automatic rotation, even if their origin does not
/// support it.
fn state_with(key_state: KeyState, command: &Command) -> State {
    let mut state = State::new("us-east-1".parse().unwrap());
    for (number, key_state, alias) in [(1, key_state, "alias/one"), (2, KeyState::Enabled, "alias/two")] {
        let key = Key {
            account: account(),
            id: key_ref(number).id,
            spec: KeySpec::SymmetricDefault,
            usage: KeyUsage::EncryptDecrypt,
            origin: origin(key_state, command),
            state: key_state,
            multi_region: None,
            created: NOW,
            deletion: (key_state == KeyState::PendingDeletion).then_some(Deletion { due: NOW, wait_days: 7 }),
            description: "before".into(),
            policy: None,
            tags: BTreeMap::from([("before".to_owned(), String::new())]),
            materials: vec![material(1)],
        };
        evolve(&mut state, &Event::KeyCreated { key });
        let target = key_ref(number);
        evolve(
            &mut state,
            &Event::KeyRotationEnabled { key: target, period: RotationDays::DEFAULT, next: ROTATION_DUE },
        );
        let grant = Grant { key: target, id: GrantId([1; 32]), issuer: account(), created: NOW, terms: grant_terms() };
        evolve(&mut state, &Event::GrantCreated { grant });
        evolve(&mut state, &Event::AliasCreated { alias: alias_name(alias), target, at: NOW });
    }
    state
}

/// Returns every command that affects a key, with the label of its row in the table.
fn commands() -> Vec<(&'static str, Command)> {
    let key = key_ref(1);
    let mut commands = vec![
        ("EnableKey", Command::EnableKey(command::EnableKey { key })),
        ("DisableKey", Command::DisableKey(command::DisableKey { key })),
        (
            "ScheduleKeyDeletion",
            Command::ScheduleKeyDeletion(command::ScheduleKeyDeletion { key, wait: WaitingDays::new(7).unwrap() }),
        ),
        ("CancelKeyDeletion", Command::CancelKeyDeletion(command::CancelKeyDeletion { key })),
        (
            "UpdateKeyDescription",
            Command::UpdateKeyDescription(command::UpdateKeyDescription { key, description: "after".to_owned() }),
        ),
        ("CreateAlias", Command::CreateAlias(command::CreateAlias { alias: alias_name("alias/new"), target: key })),
        (
            "UpdateAlias (from it)",
            Command::UpdateAlias(command::UpdateAlias { alias: alias_name("alias/one"), target: key_ref(2) }),
        ),
        (
            "UpdateAlias (to it)",
            Command::UpdateAlias(command::UpdateAlias { alias: alias_name("alias/two"), target: key }),
        ),
        ("DeleteAlias", Command::DeleteAlias(command::DeleteAlias { alias: alias_name("alias/one") })),
        (
            "TagResource",
            Command::TagResource(command::TagResource { key, tags: vec![("a".to_owned(), String::new())] }),
        ),
        ("UntagResource", Command::UntagResource(command::UntagResource { key, tag_keys: vec!["before".to_owned()] })),
        (
            "PutKeyPolicy",
            Command::PutKeyPolicy(command::PutKeyPolicy {
                key,
                policy: keyrum_authz::default_policy(&"us-east-1".parse().unwrap(), account()),
                bypass_lockout_check: false,
            }),
        ),
        (
            "EnableKeyRotation",
            Command::EnableKeyRotation(command::EnableKeyRotation {
                key,
                period: Some(RotationDays::new(90).unwrap()),
            }),
        ),
        ("DisableKeyRotation", Command::DisableKeyRotation(command::DisableKeyRotation { key })),
        ("RotateKeyOnDemand", Command::RotateKeyOnDemand(command::RotateKeyOnDemand { key, material: material(2) })),
        (
            "RotateKeys",
            Command::RotateKeys(command::RotateKeys {
                rotations: vec![DueRotation { key, due: ROTATION_DUE, material: material(2) }],
            }),
        ),
        (
            "ImportKeyMaterial",
            Command::ImportKeyMaterial(command::ImportKeyMaterial {
                key,
                material: material(1),
                terms: ImportTerms::default(),
            }),
        ),
        (
            "ImportKeyMaterial (new)",
            Command::ImportKeyMaterial(command::ImportKeyMaterial {
                key,
                material: material(2),
                terms: ImportTerms { import_type: Some(ImportType::New), ..ImportTerms::default() },
            }),
        ),
        (
            "DeleteImportedKeyMaterial",
            Command::DeleteImportedKeyMaterial(command::DeleteImportedKeyMaterial { key, material: None }),
        ),
        (
            "CreateGrant",
            Command::CreateGrant(command::CreateGrant { key, grant: GrantId([2; 32]), terms: grant_terms() }),
        ),
        ("RetireGrant", Command::RetireGrant(command::RetireGrant { key, grant: GrantId([1; 32]) })),
        ("RevokeGrant", Command::RevokeGrant(command::RevokeGrant { key, grant: GrantId([1; 32]) })),
        ("Tick", Command::Tick(command::Tick)),
        ("AdvanceClock", Command::AdvanceClock(command::AdvanceClock { by_ms: 1 })),
        ("ConfirmClock", Command::ConfirmClock(command::ConfirmClock { clocks: vec![(1, NOW)], voters: 1 })),
        ("RaiseFeatureLevel", Command::RaiseFeatureLevel(command::RaiseFeatureLevel { level: 2 })),
    ];
    commands.push((
        "CreateKey (its id)",
        Command::CreateKey(command::CreateKey {
            key: key.id,
            spec: KeySpec::SymmetricDefault,
            usage: KeyUsage::EncryptDecrypt,
            origin: Origin::AwsKms,
            description: String::new(),
            policy: None,
            bypass_lockout_check: false,
            tags: vec![],
            material: None,
        }),
    ));
    commands
}

/// Runs a command while key 1 is in `key_state`, and returns the outcome and the resulting state.
fn run_command(key_state: KeyState, command: &Command) -> (Outcome, State) {
    let mut state = state_with(key_state, command);
    let caller = Caller::root(&"us-east-1".parse().unwrap(), account());
    let is_internal = matches!(
        command,
        Command::Tick(command::Tick)
            | Command::AdvanceClock(_)
            | Command::ConfirmClock(_)
            | Command::RaiseFeatureLevel(_)
            | Command::RotateKeys(_)
    );
    let now = match command {
        Command::RotateKeys(_) => ROTATION_DUE,
        _ => NOW,
    };
    let outcome = decide(&state, (!is_internal).then_some(&caller), now, command);
    for event in outcome.as_deref().unwrap_or_default() {
        evolve(&mut state, event);
    }
    assert_eq!(state.digest(), state.recompute_digest(), "{command:?} in {key_state}");
    (outcome, state)
}

/// Returns one cell of the table: `EventName, ... -> new key state`, or the name of the error.
fn cell(key_state: KeyState, command: &Command) -> String {
    // Extracts an enum variant's name from its `Debug` output.
    let variant = |debug: String| {
        let end = debug.find(|c: char| !c.is_ascii_alphanumeric()).unwrap_or(debug.len());
        debug[..end].to_owned()
    };
    match run_command(key_state, command) {
        (Ok(events), state) => {
            let names: Vec<_> = events.iter().map(|e| variant(format!("{e:?}"))).collect();
            let names = if names.is_empty() { "nothing".to_owned() } else { names.join(", ") };
            match state.key(key_ref(1)).map(|key| key.state) {
                Some(after) if after == key_state => names,
                Some(after) => format!("{names} -> {after}"),
                None => format!("{names} -> gone"),
            }
        }
        (Err(refusal), _) => format!("Error: {}", variant(format!("{refusal:?}"))),
    }
}

/// Catches a change in the key states in which a command is accepted or rejected.
#[test]
fn key_state_table_matches_the_golden_file() {
    let mut table =
        String::from("# What each command does to a key in each state. KEYRUM_UPDATE_GOLDEN=1 rewrites it.\n");
    for (row, command) in commands() {
        writeln!(table, "\n{row}").unwrap();
        for &key_state in KeyState::ALL {
            writeln!(table, "  {:<23} {}", key_state.name(), cell(key_state, &command)).unwrap();
        }
    }
    if std::env::var_os("KEYRUM_UPDATE_GOLDEN").is_some_and(|value| value == "1") {
        std::fs::write(GOLDEN, &table).unwrap();
    }
    let golden = std::fs::read_to_string(GOLDEN).unwrap_or_default();
    assert_eq!(table, golden, "set KEYRUM_UPDATE_GOLDEN=1 and read the diff of {GOLDEN}");
}

/// Catches a cell of Keyrum's table that differs from the table that AWS documents.
#[test]
fn key_state_table_matches_the_aws_documentation() {
    let mut lines = DOCUMENTED.lines();
    // The first column names the operation, and the next eight are the key states. A cell holds `ok` or an error name,
    // optionally followed by the guide's footnote numbers in brackets.
    let columns: Vec<_> = lines.next().unwrap().split(',').skip(1).take(8).collect();
    let mut compared = 0;
    for line in lines.filter(|line| !line.starts_with('#')) {
        let cells: Vec<_> = line.split(',').collect();
        for (row, command) in commands() {
            if command.name() != cells[0] {
                continue;
            }
            for (column, documented) in columns.iter().zip(&cells[1..]) {
                let key_state = KeyState::from_name(column).unwrap();
                let (key, state) = (key_ref(1), key_state);
                let without_footnotes = documented.split_once('[').map_or(*documented, |(value, _)| value);
                let expected = match without_footnotes {
                    "ok" => None,
                    // A key with this kind of material is never in this state.
                    "n/a" => continue,
                    // Footnote 10: only the state of the alias's new target matters.
                    "" if row == "UpdateAlias (from it)" => None,
                    // Footnote 4: the error says that the key is not pending deletion.
                    "KMSInvalidStateException" if documented.contains("[4]") => {
                        Some(Refusal::NotPendingDeletion { key })
                    }
                    "" | "KMSInvalidStateException" | "DisabledException" => Some(Refusal::WrongState { key, state }),
                    "UnsupportedOperationException" => {
                        Some(Refusal::OriginNotForOperation { key, origin: origin(key_state, &command) })
                    }
                    other => {
                        panic!("{row} in {column}: unknown value {other} in the documented table")
                    }
                };
                let actual = run_command(key_state, &command).0.err();
                assert_eq!(actual, expected, "{row} in {column}: documented {documented}");
                compared += 1;
            }
        }
    }
    assert_eq!(
        compared,
        // 21 commands in 8 key states, except for one cell that is marked `n/a`.
        21 * 8 - 1,
        "an unexpected number of cells was compared"
    );
}
