//! Checks the Regions' states after a recovery from data loss.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keyrum_state::State;
use keyrum_types::{AccountId, KeyId, MaterialId};

use super::families;

/// Returns the key ID and material ID of each material of every multi-Region key in these Regions' states, including
/// that of pending rotations.
fn materials(states: &[Arc<State>], account: AccountId) -> BTreeSet<(KeyId, MaterialId)> {
    let mut all = BTreeSet::new();
    for (id, members) in families::members(states.iter().map(|state| &**state), account) {
        for (state, key) in members {
            let rotation = state.rotation(key.reference());
            let pending = rotation.and_then(|rotation| rotation.pending.as_ref());
            let key_materials = key.materials.iter().chain(pending.map(|pending| &pending.material));
            all.extend(key_materials.map(|material| (id, material.id)));
        }
    }
    all
}

/// Checks that no key which still exists has lost material. A key whose deletion waiting period ends during the
/// recovery is deleted with its material, which is not a loss.
pub fn check_materials_kept(before: &[Arc<State>], after: &[Arc<State>], account: AccountId) -> Result<(), String> {
    let surviving = materials(before, account);
    let recovered = materials(after, account);
    let exists = |key: &KeyId| recovered.iter().any(|(id, _)| id == key);
    match surviving.difference(&recovered).find(|(key, _)| exists(key)) {
        Some((key, material)) => Err(format!("the recovery discarded material {material} of key {key}")),
        None => Ok(()),
    }
}

/// Checks that all Regions have the same users, roles and other identities.
pub fn check_identities_agree(states: &[Arc<State>]) -> Result<(), String> {
    // Each Region seals the secrets under its own domain key, so compare the hashes, which leave them out.
    let contents = |state: &Arc<State>| {
        let versions = state.identity_versions().versions.into_iter();
        let existing = versions.filter_map(|(name, version)| Some((name, version.contents?)));
        (state.region().clone(), BTreeMap::from_iter(existing))
    };
    let all = Vec::from_iter(states.iter().map(contents));

    for ((one, own), (other, others)) in all.iter().flat_map(|one| all.iter().map(move |other| (one, other))) {
        if let Some((name, _)) = own.iter().find(|(name, hash)| others.get(*name) != Some(hash)) {
            return Err(format!("{name} in {one} is missing or different in {other}"));
        }
    }
    Ok(())
}
