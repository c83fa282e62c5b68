//! The `families` check of multi-Region keys. A family is a primary key together with its replicas, and each of these
//! keys is a member of the family.
//!
//! At every instant, a family has at most one primary, and no usable member lacks key material that another usable
//! member uses. Once all messages are delivered, all members agree on the shared properties. A member never goes back
//! to an older version of them.
//!
//! The check inspects a cut: for each Region, the most advanced state that any of its nodes has had up to one common
//! instant. A message is sent only after some node has applied the entry that sends it, so a cut never contains the
//! receipt of a message without its sending.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use keyrum_state::{Key, KeyRef, Stamp, State, Transition};
use keyrum_types::{AccountId, KeyId, KeyState, MultiRegionRole, Region};

use super::Finding;
use crate::formatting::list;

const CHECK: &str = "families";

/// The members of an account's multi-Region keys by key ID, each with the state of its Region.
pub type Members<'s> = BTreeMap<KeyId, Vec<(&'s State, &'s Arc<Key>)>>;

/// Returns the members of all of an account's multi-Region keys in a cut.
pub fn members<'s>(cut: impl IntoIterator<Item = &'s State>, account: AccountId) -> Members<'s> {
    // The IDs of multi-Region keys sort after all other key IDs.
    let last_single_region_id = KeyId::single_region([0xff; 16]);
    let mut members = Members::new();
    for state in cut {
        for key in state.keys(account, Some(last_single_region_id)) {
            members.entry(key.id).or_default().push((state, key));
        }
    }
    members
}

fn violation(message: impl fmt::Display) -> Result<(), Finding> {
    Err(Finding::new(CHECK, message))
}

fn is_usable(key: &Key) -> bool {
    matches!(key.state, KeyState::Enabled | KeyState::Updating)
}

fn primary_regions<'s>(members: &[(&'s State, &Arc<Key>)]) -> Vec<&'s Region> {
    let is_primary = |key: &Key| key.multi_region == Some(MultiRegionRole::Primary);
    let primaries = members.iter().filter(|(_, key)| is_primary(key));
    primaries.map(|(state, _)| state.region()).collect()
}

/// Checks that each family in a cut has at most one primary, whose state fits its roster, and that its usable members
/// have each other's key material.
pub fn check_cut(members: &Members<'_>) -> Result<(), Finding> {
    for (id, members) in members {
        let primaries = primary_regions(members);
        if primaries.len() > 1 {
            return violation(format_args!("multi-Region key {id} has more than one primary, in {}", list(&primaries)));
        }

        check_roster(*id, members)?;

        let usable_members = || members.iter().filter(|(_, key)| is_usable(key));
        for (region_state, key) in usable_members() {
            for (other_state, other_key) in usable_members() {
                // The other member also has the material if it holds it for a rotation that is still pending.
                let rotation = other_state.rotation(other_key.reference());
                let pending = rotation.and_then(|rotation| rotation.pending.as_ref());
                let other_has = |material: &&keyrum_state::MaterialVersion| {
                    other_key.material(&material.id).is_some()
                        || pending.is_some_and(|pending| pending.material.id == material.id)
                };
                if let Some(missing) = key.materials.iter().find(|material| !other_has(material)) {
                    return violation(format_args!(
                        "multi-Region key {id} in {} uses key material {}, which is missing from \
                         the usable related key in {}",
                        region_state.region(),
                        missing.id,
                        other_state.region(),
                    ));
                }
            }
        }
    }
    Ok(())
}

/// Checks that a primary lists all members in its roster, and waits for its own deletion only once it lists no replica.
fn check_roster(id: KeyId, members: &[(&State, &Arc<Key>)]) -> Result<(), Finding> {
    let Some((state, primary)) = members.iter().find(|(_, key)| key.multi_region == Some(MultiRegionRole::Primary))
    else {
        return Ok(());
    };
    let region = state.region();
    let roster = state.family(primary.reference()).into_iter().flat_map(|family| family.roster.keys());
    let replicas = BTreeSet::from_iter(roster.filter(|listed| *listed != region));

    let others = members.iter().map(|(state, _)| state.region()).filter(|other| *other != region);
    match roster_problem(primary.state, &replicas, &others.collect()) {
        Some(problem) => violation(format_args!("the primary of multi-Region key {id} in {region} {problem}")),
        None => Ok(()),
    }
}

/// Returns how a primary's `listed` replicas contradict its state or the `existing` ones, if they do.
fn roster_problem(state: KeyState, listed: &BTreeSet<&Region>, existing: &BTreeSet<&Region>) -> Option<String> {
    match (state, existing.difference(listed).next()) {
        (_, Some(other)) => Some(format!("does not list its replica in {other}")),
        (KeyState::PendingDeletion, _) if !listed.is_empty() => {
            Some(format!("is PendingDeletion, although it lists replicas in {}", list(listed)))
        }
        (KeyState::PendingReplicaDeletion, _) if listed.is_empty() => {
            Some("is PendingReplicaDeletion, although it lists no replica, so it will never be deleted".to_owned())
        }
        _ => None,
    }
}

/// Checks that no member has gone back in its primaries' order since the Region's state was `before`. `members` are
/// those of a later cut.
pub fn check_order(before: &State, members: &Members<'_>) -> Result<(), Finding> {
    let region = before.region();
    for (state, key) in members.values().flatten().filter(|(state, _)| state.region() == region) {
        let key_ref = key.reference();
        if let (Some(old), Some(new)) = (before.family(key_ref), state.family(key_ref))
            && old.incarnation == new.incarnation
            && new.stamp < old.stamp
            && let Some(old_key) = before.key(key_ref)
        {
            let changes = SharedProperties::of(state, key).differences(&SharedProperties::of(before, old_key));
            let changes = changes.map(|(name, new, old)| format!("; {name}: {new} instead of {old}"));
            return violation(format_args!(
                "multi-Region key {} in {region} went back from {} to {}{}",
                key.id,
                describe_stamp(old.stamp),
                describe_stamp(new.stamp),
                String::from_iter(changes)
            ));
        }
    }
    Ok(())
}

fn describe_stamp(stamp: Stamp) -> String {
    format!("update {} of epoch {}", stamp.version, stamp.primary_number())
}

/// Describes the stage of an unfinished change of primary Region, or returns `None` if there is none.
fn describe_unfinished_move(transition: &Transition) -> Option<String> {
    match transition {
        Transition::Settled => None,
        Transition::Requested { to, .. } => {
            Some(format!("the key is still the primary, although UpdatePrimaryRegion moved the primary to {to}"))
        }
        Transition::Reserved { from } => Some(format!("the key is waiting to take over from the primary in {from}")),
        Transition::SteppedDown | Transition::Recovering { .. } => {
            Some("the key is no longer the primary, and is waiting for the new primary".to_owned())
        }
    }
}

/// Checks that each family has converged, in a cut taken when no message is in flight and no client is calling.
pub fn check_quiescent(members: &Members<'_>) -> Result<(), Finding> {
    for (id, members) in members {
        for (state, key) in members {
            let region = state.region();
            if matches!(key.state, KeyState::Creating | KeyState::Updating) {
                return violation(format_args!("multi-Region key {id} is still in state {} in {region}", key.state));
            }
            let family = state.family(key.reference());
            if let Some(stage) = family.and_then(|family| describe_unfinished_move(&family.transition)) {
                return violation(format_args!(
                    "UpdatePrimaryRegion of multi-Region key {id} has not finished in {region}: \
                     {stage}"
                ));
            }
        }

        let primaries = primary_regions(members);
        if primaries.len() != 1 {
            return violation(format_args!(
                "multi-Region key {id} must have exactly one primary, but has {} primaries: {}",
                primaries.len(),
                list(&primaries)
            ));
        }
        check_members_agree(*id, members)?;
    }
    Ok(())
}

/// Checks that all members of a family have the same shared properties, and that no rotation is pending.
fn check_members_agree(id: KeyId, members: &[(&State, &Arc<Key>)]) -> Result<(), Finding> {
    let mut first: Option<(&Region, SharedProperties)> = None;
    let regions_with_member: BTreeSet<&Region> = members.iter().map(|(state, _)| state.region()).collect();
    for (state, key) in members {
        let region = state.region();
        let shared = SharedProperties::of(state, key);
        if shared.has_pending_rotation {
            return violation(format_args!("multi-Region key {id} still has a pending rotation in {region}"));
        }

        let listed: BTreeSet<&Region> = shared.roster.keys().collect();
        // The roster is the family's list of member Regions. A primary that never had a replica has an empty roster.
        let was_never_replicated = listed.is_empty() && regions_with_member.len() == 1;
        if listed != regions_with_member && !was_never_replicated {
            return violation(format_args!(
                "multi-Region key {id} exists in these Regions: {}; but its key in {region} lists \
                 these: {}",
                list(&regions_with_member),
                list(&listed)
            ));
        }

        match &first {
            None => first = Some((region, shared)),
            Some((_, same)) if *same == shared => {}
            Some((other, different)) => {
                let differences = different
                    .differences(&shared)
                    .map(|(name, there, here)| format!("; {name}: {there} in {other}, but {here} in {region}"));
                return violation(format_args!(
                    "the shared properties of multi-Region key {id} differ between {other} and {region}{}",
                    String::from_iter(differences)
                ));
            }
        }
    }
    Ok(())
}

/// The shared properties of a family, as one member stores them.
#[derive(PartialEq)]
struct SharedProperties {
    primary: Option<Region>,
    /// The Regions that have a member, each with a version number (stamp) that distinguishes the member from earlier,
    /// deleted replicas in that Region.
    roster: BTreeMap<Region, Stamp>,
    materials: Vec<keyrum_types::MaterialId>,
    automatic_rotation: Option<keyrum_state::AutomaticRotation>,
    on_demand_count: u8,
    rotations: Vec<keyrum_state::CompletedRotation>,
    has_pending_rotation: bool,
}

impl SharedProperties {
    /// Returns each property in which two members differ: its name, its value here, and its value in `other`.
    fn differences(&self, other: &Self) -> impl Iterator<Item = (&'static str, String, String)> + use<> {
        let pairs = self.describe().into_iter().zip(other.describe());
        pairs.filter(|(own, other)| own != other).map(|((name, own), (_, other))| (name, own, other))
    }

    /// Returns the name and the value of each property.
    fn describe(&self) -> [(&'static str, String); 7] {
        let automatic = self.automatic_rotation.as_ref();
        let members = self.roster.iter().map(|(region, added)| format!("{region} since {}", describe_stamp(*added)));
        let rotations =
            self.rotations.iter().map(|done| format!("{} to {} at {} ms", done.kind, done.material, done.at.0));
        [
            ("rotation period", list(automatic.map(|rotation| format!("{} days", rotation.period.days())))),
            ("primary Region", list(&self.primary)),
            ("on-demand rotations", self.on_demand_count.to_string()),
            ("members", list(members)),
            ("next rotation", list(automatic.map(|rotation| format!("at {} ms", rotation.next.0)))),
            ("key material", list(&self.materials)),
            ("past rotations", list(rotations)),
        ]
        .map(|(name, value)| (name, if value.is_empty() { "none".to_owned() } else { value }))
    }

    fn of(state: &State, key: &Key) -> Self {
        let key_ref: KeyRef = key.reference();
        let family = state.family(key_ref);
        let rotation = state.rotation(key_ref).map(|row| (**row).clone());
        let rotation = rotation.unwrap_or_default();
        let entries = family.into_iter().flat_map(|family| family.roster.iter());
        Self {
            primary: family.map(|family| family.primary.clone()),
            roster: entries.map(|(region, entry)| (region.clone(), entry.incarnation)).collect(),
            materials: key.materials.iter().map(|material| material.id).collect(),
            automatic_rotation: rotation.automatic,
            on_demand_count: rotation.on_demand_count,
            rotations: rotation.rotations,
            has_pending_rotation: rotation.pending.is_some(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a primary that passes although it omits a replica, or waits for the wrong deletion.
    #[test]
    fn a_roster_must_fit_the_replicas_and_the_state() {
        let region = "eu-west-1".parse().unwrap();
        let (none, one) = (BTreeSet::new(), BTreeSet::from([&region]));
        for (state, listed, existing, is_wrong) in [
            (KeyState::Enabled, &none, &one, true),
            // The replica's creation or the news of its deletion is still on its way.
            (KeyState::Enabled, &one, &none, false),
            (KeyState::PendingDeletion, &one, &one, true),
            (KeyState::PendingDeletion, &none, &none, false),
            (KeyState::PendingReplicaDeletion, &none, &none, true),
            (KeyState::PendingReplicaDeletion, &one, &one, false),
        ] {
            assert_eq!(roster_problem(state, listed, existing).is_some(), is_wrong, "{state:?} with {listed:?}");
        }
    }
}
