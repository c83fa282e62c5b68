//! Property tests that apply random sequences of commands, and check the state's invariants after each command.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_state::codec::{
    StateDecoder, decode_applied, decode_proposal, encode_applied, encode_proposal, encode_state,
};
use keyrum_state::{
    AccessKeyOwner, Applied, Event, Feature, IdentityName, Key, KeyRef, MaterialVersion, Message, Proposal, Refusal,
    Replay, Rotation, State, apply,
};
use keyrum_types::{AliasName, KeyState, Origin, RotationDays, RotationKind, UnixMillis};
use proptest::prelude::*;

use crate::generate::{Action, KINDS, ProposalGenerator};
use crate::script::account;

/// The accounts in which the generated commands create keys.
const ACCOUNT_NUMBERS: [u64; 2] = [1, 2];

/// Generates a sequence of *actions*, each of which is the random input from which one proposal is built.
fn actions() -> impl Strategy<Value = Vec<Action>> {
    let numbers = (0..KINDS, any::<u8>(), any::<u8>(), any::<u8>(), any::<u8>());
    let action = numbers.prop_map(|(kind, a, b, time, node)| Action { kind, a, b, time, node });
    // A Region's first command is `ConfirmClock`, which is kind 22. In some sequences it is rejected.
    let first = (Just(22), any::<u8>(), any::<u8>(), 0..200_u8, any::<u8>())
        .prop_map(|(kind, a, _, time, node)| Action { kind, a, b: 0, time, node });
    (first, prop::collection::vec(action, 1..120)).prop_map(|(first, mut rest)| {
        rest.insert(0, first);
        rest
    })
}

fn snapshot_bytes(state: &State) -> Vec<u8> {
    encode_state(state).collect::<Vec<_>>().concat()
}

fn snapshot_round_trip(state: &State) -> State {
    let mut decoder = StateDecoder::new();
    encode_state(state).for_each(|chunk| decoder.push(&chunk).unwrap());
    decoder.finish().unwrap()
}

fn new_state() -> State {
    State::new("us-east-1".parse().unwrap())
}

/// Checks that the state's rows, indexes, counts and digest are consistent with each other.
fn check_contents(state: &State) {
    // Compute the totals and due dates from the keys themselves, to compare them with the state's indexes afterwards.
    let mut total = 0;
    let mut states = BTreeMap::new();
    let mut dues = Vec::new();
    let mut rotations_due = Vec::new();
    for number in ACCOUNT_NUMBERS {
        let account = account(number);
        let keys: Vec<_> = state.keys(account, None).collect();
        let managed = keys.iter().filter(|key| check_managed(state, key)).count();
        assert_eq!(keys.len() - managed, state.key_count(account) as usize);
        total += keys.len();
        for (index, key) in keys.iter().enumerate() {
            assert_eq!(key.account, account);
            *states.entry(key.state).or_insert(0) += 1;
            assert_eq!(key.deletion.is_some(), key.state == KeyState::PendingDeletion);
            dues.extend(key.deletion.map(|deletion| deletion.due));
            check_imports(state, key);
            dues.extend(expiries(state, key));
            assert!(key.tags.len() <= 50);
            if let Some(rotation) = state.rotation(key.reference()) {
                check_rotation(key, rotation);
                if key.state == KeyState::Enabled {
                    rotations_due.extend(rotation.automatic.map(|schedule| (key.reference(), schedule.next)));
                }
            }
            // Pagination resumes directly after this key.
            assert_eq!(state.keys(account, Some(key.id)).count(), keys.len() - index - 1);
            check_grants(state, key.reference());
            for (name, alias) in state.aliases_of(key.reference(), None) {
                assert_eq!(alias.target, key.reference());
                assert_eq!(state.alias(account, name), Some(alias));
            }
        }
        // The account's aliases match the aliases of its keys, and can be paginated.
        let aliases: Vec<_> = state.aliases(account, None).collect();
        let by_key: usize = keys.iter().map(|key| state.aliases_of(key.reference(), None).count()).sum();
        assert_eq!(aliases.len(), by_key, "an alias does not point to a key of its account");
        for (index, (name, _)) in aliases.iter().enumerate() {
            assert_eq!(state.aliases(account, Some(name)).count(), aliases.len() - index - 1);
        }
    }
    // The Region-wide counts and the indexes by date match the computed values.
    assert_eq!(state.total_keys(), total as u64);
    let counted = state.keys_by_state().filter(|(_, count)| *count > 0);
    assert_eq!(counted.collect::<BTreeMap<_, u64>>(), states);
    assert_eq!(state.next_due(), dues.into_iter().min());
    rotations_due.sort_by_key(|(key, due)| (*due, *key));
    assert_eq!(state.next_rotation_due(), rotations_due.first().map(|(_, due)| *due));
    let indexed: Vec<_> = state.rotations_due_by(UnixMillis(u64::MAX)).collect();
    assert_eq!(indexed, rotations_due);
    check_identities(state);
    assert_eq!(state.digest(), state.recompute_digest());
}

/// Checks the invariants of identities (accounts, users, roles and session keys): unique IDs, consistent indexes, and
/// the latest version queued for each subscribed Region.
fn check_identities(state: &State) {
    let mut ids = BTreeSet::new();
    let mut newest_revision = 0;
    for row in state.identities() {
        let name = row.identity.name();
        assert_eq!(state.identity(&name), Some(row));
        assert_eq!(state.deletion_revision(&name), None, "an identity both exists and is marked as deleted");
        newest_revision = newest_revision.max(row.revision);
        if let IdentityName::User(account, _) | IdentityName::Role(account, _) = &name {
            assert!(state.account_is_declared(*account), "{name} without its account");
        }
        if let Some(id) = row.identity.unique_id() {
            assert!(ids.insert(id), "two identities have the same unique ID");
            assert_eq!(state.identity_with_id(id), Some(&row.identity));
            assert!(state.principal_exists(id, Default::default()));
        }
        for key in row.identity.access_keys() {
            assert!(ids.insert(&key.id), "two identities have the same access key");
            let (found, owner, revision) = state.access_key(&key.id).unwrap();
            assert_eq!((found, revision), (key, row.revision));
            let owner = match owner {
                AccessKeyOwner::Root(account) => IdentityName::Account(account.account),
                AccessKeyOwner::User(user) => {
                    assert!(state.principal_exists(&user.arn("aws"), Default::default()));
                    IdentityName::User(user.account, user.name.clone())
                }
            };
            assert_eq!(owner, name);
        }
    }
    // Every identity is an account, a user or role of an account, or a session key.
    let identity_count = state.identities().count();
    let accounts = state.accounts().map(|account| account.account);
    let in_accounts: usize =
        accounts.map(|account| 1 + state.users(account).count() + state.roles(account).count()).sum();
    assert_eq!(identity_count, in_accounts + state.session_keys().count());
    let last_assigned_revision = state.identity_replication().map_or(0, |replication| replication.revision);
    assert!(newest_revision <= last_assigned_revision);

    // The current version of every identity is queued for every subscribed Region.
    for to in state.identity_replication().into_iter().flat_map(|replication| &replication.subscribers) {
        let queued: Vec<_> = state.outbox(to).collect();
        for row in state.identities() {
            let name = row.identity.name();
            let newest = queued.iter().rev().find_map(|(_, message)| match &***message {
                Message::Identity(update) if update.name == name => Some(update),
                _ => None,
            });
            let newest = newest.expect("these tests deliver no messages, so every update is still queued");
            assert_eq!(newest.identity.as_ref(), Some(&row.identity));
        }
    }
}

/// Checks that a key's grants match their count, indexes and pagination.
fn check_grants(state: &State, key: KeyRef) {
    let grants: Vec<_> = state.grants_on(key, None).collect();
    assert_eq!(grants.len(), state.grant_count(key) as usize);
    for (index, grant) in grants.iter().enumerate() {
        assert_eq!(grant.key, key);
        assert_eq!(state.grant(key, grant.id), Some(*grant));
        let rest = state.grants_on(key, Some(grant.id));
        assert_eq!(rest.count(), grants.len() - index - 1);
        let same = state.identical_grant(key, grant.issuer, &grant.terms);
        match grant.terms.name {
            Some(_) => assert_eq!(same, Some(*grant), "two grants have the same name and terms"),
            None => assert_eq!(same, None),
        }
        let Some(retiring) = &grant.terms.retiring else {
            continue;
        };
        let all: Vec<_> = state.grants_retirable_by(retiring, None).collect();
        let index = all.iter().position(|retirable| retirable == grant);
        let after = Some((grant.key, grant.id));
        let rest = state.grants_retirable_by(retiring, after).count();
        assert_eq!(rest, all.len() - index.expect("the grant is listed for its retiring principal") - 1);
    }
}

/// Returns whether a key is an AWS managed key, and if so checks that it is enabled and has the default rotation
/// period.
fn check_managed(state: &State, key: &Key) -> bool {
    let key_ref = key.reference();
    let reserved = |(alias, _): &(&AliasName, _)| alias.is_aws_reserved();
    let alias = state.aliases_of(key_ref, None).find(reserved);
    let alias = alias.map(|(alias, _)| alias);
    assert_eq!(state.managed_alias(key_ref), alias);
    if alias.is_some() {
        let rotation = state.rotation(key_ref).and_then(|row| row.automatic);
        assert_eq!(rotation.map(|schedule| schedule.period), Some(RotationDays::DEFAULT));
        assert_eq!(key.state, KeyState::Enabled);
    }
    alias.is_some()
}

/// Returns the expiry times of the imported material that a key currently has.
fn expiries(state: &State, key: &Key) -> Vec<UnixMillis> {
    let present = key.materials.iter().filter(|version| version.has_bytes());
    let details = |id| state.imports(key.reference())?.details.get(id);
    present.filter_map(|version| details(&version.id)?.expires).collect()
}

/// Checks that a key's imported material is consistent with its origin and key state.
fn check_imports(state: &State, key: &Key) {
    let imports = state.imports(key.reference());
    if key.origin != Origin::External {
        assert_eq!(imports, None);
        assert!(key.materials.iter().all(MaterialVersion::has_bytes));
        return;
    }
    match key.state {
        KeyState::Enabled | KeyState::Disabled => assert!(key.has_all_material()),
        KeyState::PendingImport => assert!(!key.has_all_material()),
        _ => {}
    }
    let mut known: BTreeSet<_> = key.materials.iter().map(|version| version.id).collect();
    assert_eq!(known.len(), key.materials.len(), "a key has the same material version twice");
    let Some(imports) = imports else {
        assert!(key.materials.is_empty());
        return;
    };
    if let Some(pending) = &imports.pending {
        assert!(pending.has_bytes());
        assert!(known.insert(pending.id), "a version is both pending and part of the key");
    }
    assert!(imports.details.keys().eq(&known));
    for version in key.materials.iter().filter(|version| !version.has_bytes()) {
        let expired = imports.details[&version.id].expires;
        // From `Feature::ExpiredMaterialDate` on, expired material keeps its expiry date so that it can be reported.
        assert!(expired.is_none() || state.has(Feature::ExpiredMaterialDate));
    }
}

/// Checks that a key's recorded rotations match its material versions.
fn check_rotation(key: &Key, rotation: &Rotation) {
    let rotated_to: Vec<_> = rotation.rotations.iter().map(|done| done.material).collect();
    let versions: Vec<_> = key.materials.iter().map(|version| version.id).collect();
    assert!(versions.ends_with(&rotated_to), "{versions:?} and {rotated_to:?}");
    assert_eq!(versions.len(), 1 + rotated_to.len(), "a key must have its initial version and one for each rotation");
    let kinds = rotation.rotations.iter().map(|done| done.kind);
    let on_demand = kinds.filter(|kind| *kind == RotationKind::OnDemand).count();
    assert_eq!(usize::from(rotation.on_demand_count), on_demand);
    assert!(on_demand <= 25);
    assert!(rotation.rotations.is_sorted_by_key(|done| done.at));
    assert_eq!(rotation.pending, None);
}

/// Checks how one command changed each key's material: old versions stay, at most one rotation happens, and automatic
/// rotation keeps its schedule.
fn check_materials(before: &State, after: &State, applied: &Applied) {
    for number in ACCOUNT_NUMBERS {
        for key in before.keys(account(number), None) {
            let Some(key_after) = after.key(key.reference()) else {
                assert_eq!(after.rotation(key.reference()), None, "a deleted key still has a rotation row");
                assert_eq!(after.imports(key.reference()), None, "a deleted key still has an imports row");
                assert_eq!(after.grants_on(key.reference(), None).count(), 0, "a deleted key still has grants");
                continue;
            };
            let ids = |key: &Key| -> Vec<_> { key.materials.iter().map(|m| m.id).collect() };
            assert!(ids(key_after).starts_with(&ids(key)), "old material versions were removed or reordered");
            // The first import into a key adds a version, but is not a rotation.
            let is_first_import = key.origin == Origin::External && key.materials.is_empty();
            let rotated = if is_first_import { 0 } else { key_after.materials.len() - key.materials.len() };
            let is_rotation_of_key = |event: &&Event| match event {
                Event::KeyRotated { key: rotated, .. } => *rotated == key.reference(),
                _ => false,
            };
            let events = applied.outcome.iter().flatten().filter(is_rotation_of_key).count();
            // A repeated request returns its original events, but changes nothing.
            assert!(rotated <= 1 && rotated == events * usize::from(!applied.repeated));
            // With an unchanged period, the next date moves only when the rotation that was due is performed.
            let automatic = |state: &State| state.rotation(key.reference())?.automatic;
            let (old_schedule, new_schedule) = (automatic(before), automatic(after));
            if let (Some(old_schedule), Some(new_schedule)) = (old_schedule, new_schedule)
                && old_schedule.period == new_schedule.period
                && old_schedule.next != new_schedule.next
            {
                let period_ms = u64::from(new_schedule.period.days()) * UnixMillis::DAY_MS;
                assert_eq!(
                    (new_schedule.next.0 - old_schedule.next.0) % period_ms,
                    0,
                    "the next rotation did not move by a whole number of periods"
                );
                assert!(new_schedule.next > after.clock() && old_schedule.next <= after.clock());
                assert_eq!(rotated, 1, "a date passed without a rotation");
            }
        }
    }
}

/// The keys that events have deleted, which must not reappear.
#[derive(Default)]
struct DeletedKeys(BTreeSet<KeyRef>);

impl DeletedKeys {
    fn observe(&mut self, state: &State, applied: &Applied) {
        for event in applied.outcome.as_deref().unwrap_or_default() {
            match event {
                Event::KeyDeleted { key, .. } => _ = self.0.insert(*key),
                // A key ID that is generated again names a new key.
                Event::KeyCreated { key } => _ = self.0.remove(&key.reference()),
                _ => {}
            }
        }
        for key in &self.0 {
            assert!(state.key(*key).is_none(), "{key:?} is deleted");
        }
    }
}

/// For each key, a replay of only the events about that key.
#[derive(Default)]
struct KeyReplays(BTreeMap<KeyRef, Replay>);

impl KeyReplays {
    fn observe(&mut self, state: &State, applied: &Applied) {
        for event in applied.outcome.as_deref().unwrap_or_default() {
            if let Event::FeatureLevelRaised { .. } = event {
                self.0.values_mut().for_each(|replay| replay.add(event).unwrap());
            }
            for key in event.keys().into_iter().collect::<BTreeSet<_>>() {
                let (region, level) = (state.region().clone(), state.feature_level());
                let replay = self.0.entry(key);
                let replay = replay.or_insert_with(|| Replay::of_key(region, level, key));
                replay.add(event).unwrap();
            }
        }
    }

    /// Asserts that each key's replay matches the key in `state`.
    fn check(&self, state: &State) {
        // Compare everything except the sealed bytes of the material, which events about the domain key change.
        let key_summary = |state: &State, key_ref: KeyRef| {
            let mut key = Key::clone(state.key(key_ref)?);
            let materials: Vec<_> = key.materials.drain(..).map(|material| material.id).collect();
            let aliases: Vec<_> =
                state.aliases_of(key_ref, None).map(|(alias, row)| (alias.clone(), row.updated)).collect();
            let grants: Vec<_> = state.grants_on(key_ref, None).cloned().collect();
            let rotation = state.rotation(key_ref).map(|rotation| (rotation.automatic, rotation.rotations.clone()));
            Some((key, materials, aliases, grants, rotation))
        };
        for (key_ref, replay) in &self.0 {
            assert_eq!(key_summary(replay.state(), *key_ref), key_summary(state, *key_ref), "{key_ref:?}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    /// Catches a false alarm of `keyrum log verify`: a state that cannot be rebuilt from its events, starting at the
    /// beginning or in the middle.
    #[test]
    fn events_rebuild_the_state(actions in actions(), start in 0..60_usize) {
        let (mut generator, mut live) = (ProposalGenerator::new(), new_state());
        let mut whole = Replay::of_region(live.region().clone());
        let mut partial = None;
        for (number, action) in actions.into_iter().enumerate() {
            if number == start {
                partial = Some(Replay::of_new_keys(live.region().clone(), live.feature_level()));
            }
            generator.poll_due_rotations(&live);
            let applied = apply(&mut live, &generator.proposal(action));
            if applied.repeated {
                continue;
            }
            for event in applied.outcome.iter().flatten() {
                whole.add(event).unwrap();
                partial.iter_mut().for_each(|partial| partial.add(event).unwrap());
            }
        }
        let expected = live.replay_digests();
        prop_assert_eq!(&whole.state().replay_digests(), &expected);
        for key in partial.iter().flat_map(|partial| partial.state().replay_digests().keys) {
            prop_assert!(expected.keys.contains(&key), "{:?}", key);
        }
    }

    /// Catches a replay that differs from the live state, whether from the log, from a snapshot after any command, or
    /// through the encodings. Also catches a wrong incremental digest, index or count, and a key that its own events do
    /// not reproduce.
    #[test]
    fn replay_equals_the_live_state(actions in actions()) {
        let mut generator = ProposalGenerator::new();
        let mut live = new_state();
        let mut replayed = new_state();
        let mut from_snapshots = new_state();
        let mut deleted = DeletedKeys::default();
        let mut key_replays = KeyReplays::default();
        for action in actions {
            // Sometimes skip the poll, so that outdated rotations are proposed.
            if action.node % 4 != 0 {
                generator.poll_due_rotations(&live);
            }
            let proposal = generator.proposal(action);
            prop_assert!(keyrum_state::Command::names().contains(proposal.command.name()));
            let before = live.clone();
            let bytes_before = snapshot_bytes(&live);
            let applied = apply(&mut live, &proposal);

            // The result and the state are the same when replayed from the encoded log, and from a snapshot.
            let decoded = decode_proposal(&encode_proposal(&proposal)).unwrap();
            prop_assert_eq!(&decoded, &proposal);
            prop_assert_eq!(&apply(&mut replayed, &decoded), &applied);
            from_snapshots = snapshot_round_trip(&from_snapshots);
            prop_assert_eq!(&apply(&mut from_snapshots, &proposal), &applied);
            prop_assert_eq!(&decode_applied(&encode_applied(&applied)).unwrap(), &applied);

            let bytes_after = snapshot_bytes(&live);
            prop_assert_eq!(&snapshot_bytes(&replayed), &bytes_after);
            prop_assert_eq!(&snapshot_bytes(&from_snapshots), &bytes_after);
            prop_assert_eq!(snapshot_bytes(&before), bytes_before, "the command changed an earlier copy of the state");
            prop_assert!(live.clock() >= before.clock(), "the clock went back");
            if matches!(applied.outcome, Err(Refusal::ClockUnconfirmed { .. })) {
                prop_assert_eq!(live.digest(), before.digest(), "a proposal that was rejected for its clock changed the state");
            }
            check_contents(&live);
            check_materials(&before, &live, &applied);
            deleted.observe(&live, &applied);
            key_replays.observe(&live, &applied);
        }
        key_replays.check(&live);
    }

    /// Catches a request ID that is applied twice, or whose outcome changes.
    #[test]
    fn a_request_is_applied_once(
        actions in actions(),
        again in prop::collection::vec(any::<prop::sample::Index>(), 120),
    ) {
        let mut generator = ProposalGenerator::new();
        let mut live = new_state();
        let mut history: Vec<(Proposal, Applied)> = Vec::new();
        let mut boots: BTreeMap<u64, u64> = BTreeMap::new();
        for (action, again) in actions.into_iter().zip(again) {
            generator.poll_due_rotations(&live);
            let proposal = generator.proposal(action);
            let applied = apply(&mut live, &proposal);
            prop_assert!(!applied.repeated);
            if !matches!(applied.outcome, Err(Refusal::ClockUnconfirmed { .. })) {
                boots.insert(proposal.request.node, proposal.request.boot);
                history.push((proposal, applied));
            }
            if history.is_empty() {
                continue;
            }
            // Apply a randomly chosen earlier proposal a second time.
            let (earlier, first) = again.get(&history);
            let digest = live.digest();
            let second = apply(&mut live, earlier);
            prop_assert!(second.repeated);
            prop_assert_eq!(live.digest(), digest, "a repeated request changed something");
            // The outcomes from before a node's last restart, which raises its boot number, are forgotten.
            if boots[&earlier.request.node] == earlier.request.boot {
                prop_assert_eq!(&second.outcome, &first.outcome);
            } else {
                prop_assert_eq!(&second.outcome, &Err(Refusal::OutcomeUnknown));
            }
        }
    }
}
