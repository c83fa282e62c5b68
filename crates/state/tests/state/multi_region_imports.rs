//! Property tests of a multi-Region key with imported material, in three Regions.
//!
//! Each test runs a random sequence of lines in the transcript language of `script.rs`, and checks the invariants of
//! the key's [`Family`](keyrum_state::Family) after each line. In that language, `M1` is the key, and `carry FROM TO`
//! delivers the pending messages from one Region to another.

use keyrum_state::codec::{StateDecoder, encode_state};
use keyrum_state::{Key, KeyRef, MaterialVersion, State};
use keyrum_types::{KeyState, MultiRegionRole, Region};
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

use crate::script::{Script, account, key_id};

const REGIONS: [&str; 3] = ["us-east-1", "eu-west-1", "us-west-2"];

/// The largest step by which a test advances a Region's clock, in seconds. It is a little longer than a deletion's
/// waiting period.
const WAIT_SECONDS: u32 = 8 * 86_400;

/// A special line that delivers the pending messages of every channel once, without continuing until none is left.
const DELIVER_ALL: &str = "carry";

/// The prefix of a special line that imports a version into every Region that accepts it, and then reimports the first
/// version.
const IMPORT_EVERYWHERE: &str = "import everywhere ";

/// Generates a line of the transcript language. The weights are chosen so that most lines have an effect.
fn line() -> impl Strategy<Value = String> {
    let region = || prop::sample::select(&REGIONS[..]);
    let version = 1..=4_u8;
    prop_oneof![
        8 => (region(), region()).prop_map(|(from, to)| format!("carry {from} {to}")),
        8 => Just(DELIVER_ALL.to_owned()),
        2 => (2..=4_u8).prop_map(|version| format!("{IMPORT_EVERYWHERE}{version}")),
        6 => (version.clone(), region(), 0..8_u8).prop_map(|(version, region, terms)| {
            let terms = match terms {
                0..=2 => " expires=1700002000",
                3 => " description=said",
                4 => " new description=new",
                5 => " new",
                _ => "",
            };
            format!("ImportKeyMaterial M1 material={version}{terms} in={region}")
        }),
        2 => (version, region()).prop_map(|(version, region)| {
            format!("DeleteImportedKeyMaterial M1 named={version} in={region}")
        }),
        5 => region().prop_map(|region| format!("RotateKeyOnDemand M1 material=9 in={region}")),
        1 => (region(), region())
            .prop_map(|(from, to)| format!("UpdatePrimaryRegion M1 to={to} in={from}")),
        1 => (region(), region())
            .prop_map(|(from, to)| format!("ReplicateKey M1 to={to} in={from}")),
        1 => region().prop_map(|region| format!("DisableKey M1 in={region}")),
        2 => region().prop_map(|region| format!("EnableKey M1 in={region}")),
        1 => region().prop_map(|region| format!("ScheduleKeyDeletion M1 days=7 in={region}")),
        3 => region().prop_map(|region| format!("CancelKeyDeletion M1 in={region}")),
        2 => (region(), prop::sample::select(&[3000, WAIT_SECONDS][..]))
            .prop_map(|(region, by)| format!("AdvanceClock by={by} in={region}")),
        3 => region().prop_map(|region| format!("Tick in={region}")),
    ]
}

/// Returns the key `M1`.
fn key_ref() -> KeyRef {
    let is_multi_region = true;
    KeyRef { account: account(1), id: key_id(1, is_multi_region) }
}

fn members(script: &Script) -> Vec<(&State, &Key)> {
    let states = script.states();
    let members = states.filter_map(|state| Some((state, &**state.key(key_ref())?)));
    members.collect()
}

/// Checks that each member's key state matches its imported material, that enabled members have each other's material,
/// and that there is at most one primary.
fn check_invariants(script: &Script) {
    for state in script.states() {
        assert_eq!(state.digest(), state.recompute_digest());
    }
    let members = members(script);
    for (state, key) in &members {
        let rotating = state.rotation(key_ref()).and_then(|row| row.pending.as_ref());
        let imported = state.imports(key_ref()).and_then(|row| row.pending.as_ref());
        if let Some(rotating) = rotating {
            assert!(!rotating.material.has_bytes(), "the rotation must not hold a second copy of the imported bytes");
            assert_eq!(imported.map(|version| version.id), Some(rotating.material.id));
        }
        // Once the rotation to a pending version has begun, the key needs that version too.
        let required_pending = if rotating.is_some() { imported } else { None };
        let has_all =
            !key.materials.is_empty() && key.materials.iter().chain(required_pending).all(MaterialVersion::has_bytes);
        match key.state {
            KeyState::Enabled | KeyState::Disabled => assert!(has_all, "{key:?}"),
            KeyState::PendingImport => assert!(!has_all, "{key:?}"),
            _ => {}
        }
        if let Some(pending) = imported {
            assert!(key.material(&pending.id).is_none(), "a version is both pending and part of the key");
        }
    }
    // Every enabled member has the bytes of every other enabled member's versions.
    let enabled = |(_, key): &&(&State, &Key)| key.state == KeyState::Enabled;
    for (_, one) in members.iter().filter(enabled) {
        for (state, other) in members.iter().filter(enabled) {
            for version in &one.materials {
                let theirs = state.material(other, &version.id);
                assert!(theirs.is_some_and(MaterialVersion::has_bytes), "{} lacks {}", state.region(), version.id);
            }
        }
    }
    let is_primary = |(_, key): &&(&State, &Key)| key.multi_region == Some(MultiRegionRole::Primary);
    assert!(members.iter().filter(is_primary).count() <= 1);
}

/// Runs a generated line, which may expand to several transcript lines, and returns the output.
fn run(script: &mut Script, line: &str) -> Vec<String> {
    if let Some(version) = line.strip_prefix(IMPORT_EVERYWHERE) {
        // Only the primary accepts the version as new. Once the replicas know of it, they can import it too. Version 3
        // gets an expiry date.
        let import = |terms: &str| {
            let imported = format!("ImportKeyMaterial M1 material={version}{terms}");
            REGIONS.map(|region| format!("{imported} in={region}"))
        };
        let mut lines = import(" new").to_vec();
        lines.push(DELIVER_ALL.to_owned());
        let expiry = if version == "3" { " expires=1700002000" } else { "" };
        lines.extend(import(expiry));
        lines.extend(REGIONS.map(|region| format!("ImportKeyMaterial M1 material=1 in={region}")));
        return lines.iter().flat_map(|line| run(script, line)).collect();
    }
    // A `Tick` follows each advance of the clock, and deletes whatever has become due.
    if line.starts_with("AdvanceClock") {
        let (_, region) = line.split_once("in=").unwrap();
        return [script.run(line).0, script.run(&format!("Tick in={region}")).0].concat();
    }
    if line != DELIVER_ALL {
        return script.run(line).0;
    }
    let channels_from = |from| REGIONS.map(|to| (from, to));
    let pairs = REGIONS.into_iter().flat_map(channels_from).filter(|(from, to)| from != to);
    let outputs = pairs.map(|(from, to)| script.run(&format!("carry {from} {to}")).0);
    outputs.collect::<Vec<_>>().concat()
}

/// Returns a script with a primary and one replica, which both have the first version of the material.
fn initial_script() -> Script {
    let mut script = Script::new();
    for region in REGIONS {
        let clocks = "1:1700000000 voters=1 now=1700000000";
        script.run(&format!("ConfirmClock {clocks} in={region}"));
    }
    script.run("CreateKey M1 origin=EXTERNAL");
    script.run("ImportKeyMaterial M1 material=1");
    let replica = REGIONS[1];
    script.run(&format!("ReplicateKey M1 to={replica}"));
    check_convergence(&mut script);
    script.run(&format!("ImportKeyMaterial M1 material=1 in={replica}"));
    script
}

fn lines() -> impl Strategy<Value = Vec<String>> {
    prop::collection::vec(line(), 1..150)
}

/// Catches a generator whose sequences rarely reach the interesting events.
#[test]
fn random_sequences_reach_the_interesting_events() {
    let mut runner = TestRunner::deterministic();
    let mut output = String::new();
    for _ in 0..100 {
        let mut script = initial_script();
        for line in lines().new_tree(&mut runner).unwrap().current() {
            output += &(run(&mut script, &line).join("\n") + "\n");
        }
    }
    let count_lines_with = |phrases: &[&str]| {
        let has_all_phrases = |line: &&str| phrases.iter().all(|phrase| line.contains(phrase));
        output.lines().filter(has_all_phrases).count()
    };
    // Each row has the texts that an output line must contain, and the minimum number of such lines.
    for (phrases, at_least) in [
        (&["KeyRotationStarted"][..], 10),
        (&["KeyRotated"], 10),
        (&["DefinitionApplied state=PendingImport"], 5),
        (&["ImportReported"], 50),
        (&["lacks it"], 5),
        (&["KeyMaterialExpired"], 5),
        (&["SteppedUp"], 5),
        (&["KeyDeleted"], 2),
        (&["KeyReplicated", "EXTERNAL"], 10),
    ] {
        let times = count_lines_with(phrases);
        println!("{phrases:?}: {times} times");
        assert!(times >= at_least, "{phrases:?}: {times} times");
    }
}

/// Delivers all messages, and checks that the members agree and that the primary knows which members have imported the
/// pending version.
fn check_convergence(script: &mut Script) {
    // A delivery can cause further messages, so repeat more often than any exchange needs.
    for _ in 0..20 {
        for from in REGIONS {
            for to in REGIONS.iter().filter(|to| **to != from) {
                script.run(&format!("carry {from} {to}"));
            }
        }
    }
    check_invariants(script);
    for state in script.states() {
        for to in REGIONS {
            let to: Region = to.parse().unwrap();
            assert_eq!(state.outbox(&to).count(), 0, "messages are still pending after 20 rounds");
        }
    }
    let members = members(script);
    let is_primary = |(_, key): &&(&State, &Key)| key.multi_region == Some(MultiRegionRole::Primary);
    let Some((primary_state, primary_key)) = members.iter().find(is_primary) else {
        assert!(members.is_empty(), "the family has members but no primary");
        return;
    };
    let ids = |key: &Key| -> Vec<_> { key.materials.iter().map(|version| version.id).collect() };
    let Some(family) = primary_state.family(key_ref()) else {
        return;
    };
    assert_eq!(family.roster.len(), members.len());
    // Every member must agree with the primary on the versions, their descriptions, and the *awaited* version, which
    // all members must import before the next rotation.
    let primary_awaited = primary_state.awaited_import(key_ref());
    for (state, key) in &members {
        assert!(!matches!(key.state, KeyState::Creating | KeyState::Updating));
        assert_eq!(ids(key), ids(primary_key));
        let rotating = state.rotation(key_ref()).is_some_and(|row| row.pending.is_some());
        assert!(!rotating, "a rotation is still pending after all messages were delivered");
        let imports = state.imports(key_ref());
        let pending = imports.and_then(|row| row.pending.as_ref());
        assert_eq!(pending.map(|version| version.id), primary_awaited.as_ref().map(|awaited| awaited.material));
        let described = |state: &State| -> Vec<_> {
            let imports = state.imports(key_ref()).into_iter();
            let details = imports.flat_map(|row| row.details.clone());
            let described = details.filter_map(|(id, detail)| detail.description.map(|text| (id, text)));
            described.collect()
        };
        assert_eq!(described(state), described(primary_state));
        // The primary must list this member exactly if the member has the awaited version's bytes.
        let own = state.family(key_ref()).unwrap();
        if let Some(primary_awaited) = &primary_awaited {
            let is_listed = primary_awaited.held_by.get(state.region()) == Some(&own.incarnation);
            assert_eq!(is_listed, pending.is_some_and(MaterialVersion::has_bytes));
            let member_awaited = state.awaited_import(key_ref()).unwrap();
            assert_eq!(member_awaited.is_everywhere(own), primary_awaited.is_everywhere(family));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    /// Catches a member that is usable without material that another uses, material that is lost or kept after its
    /// deletion, a rotation that never ends, and Regions that disagree on which members have a version. The sequences
    /// are longer than the model checker's, and include expiring material and deleted members.
    #[test]
    fn families_with_imported_material_keep_their_invariants(lines in lines()) {
        let mut script = initial_script();
        for line in lines {
            run(&mut script, &line);
            check_invariants(&script);
        }
        check_convergence(&mut script);
        for state in script.states() {
            let mut decoder = StateDecoder::new();
            encode_state(state).for_each(|chunk| decoder.push(&chunk).unwrap());
            assert_eq!(decoder.finish().unwrap().digest(), state.digest());
        }
    }
}
