//! Describes what the removal of Regions will lose or change, before the operator confirms it.
//!
//! [`Family`](keyrum_state::Family) defines the terms for a multi-Region key. A *view* is one Region's report of its
//! own state, or of one key.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use keyrum_control::recovery::reconcile::{Reconciler, list_keys};
use keyrum_state::KeyRef;
use keyrum_state::recovery::{KEY_VIEWS_MAX, KeyView, MemberView};
use keyrum_types::{KeyState, Region};

use super::Removal;
use crate::{Failure, join_names};

/// Returns the text that lists the lost keys and the affected multi-Region keys. `first` is the cluster's first Region
/// after the removal.
pub(super) fn describe(affected: &AffectedKeys, removal: &Removal, first: &Region) -> Result<String, Failure> {
    let mut text = format!("Removing {} cannot be undone:\n", join_names(&removal.regions));
    for region in &removal.regions {
        let count = affected.own_keys.get(region).map_or_else(|| "an unknown number".to_owned(), u64::to_string);
        writeln!(
            text,
            "- The keys that exist only in {region} ({count}) are lost, with everything that they encrypted."
        )?;
    }

    let promoted = removal
        .promote
        .as_ref()
        .map_or_else(|| "a replica".to_owned(), |region| format!("their replica in {region}, or else another"));
    for (keys, effect) in [
        (&affected.lost, "exist only in these Regions, and are lost".to_owned()),
        (&affected.losing_primary, format!("lose their primary, and promote {promoted}")),
        (&affected.losing_replica, "lose a replica".to_owned()),
        (
            &affected.unusable,
            "cannot decrypt until you enable them, import their material or cancel their deletion in a remaining Region".to_owned(),
        ),
    ] {
        if !keys.is_empty() {
            writeln!(text, "- Multi-Region keys that {effect} ({}): {}", keys.len(), list_keys(keys))?;
        }
    }

    writeln!(text, "- Aliases, grants, tags and key policies belong to one Region, and are not moved.")?;
    if removal.is_lost {
        writeln!(
            text,
            "- Changes that had not reached another Region are lost. With --lost, you attest that no node of {} runs.",
            join_names(&removal.regions)
        )?;
    }
    writeln!(text, "- {first} will be the first Region, which manages the identities and receives unsigned requests.")?;
    Ok(text)
}

/// The keys that a removal affects, by its effect on them.
#[derive(Default)]
pub(super) struct AffectedKeys {
    /// How many keys of each running Region to be removed have no other member. The sets below omit these keys.
    own_keys: BTreeMap<Region, u64>,
    lost: BTreeSet<KeyRef>,
    losing_primary: BTreeSet<KeyRef>,
    losing_replica: BTreeSet<KeyRef>,
    unusable: BTreeSet<KeyRef>,
}

impl AffectedKeys {
    /// Finds the keys that have a member in one of the `removed` Regions.
    pub(super) async fn find(reconciler: &Reconciler, removed: &BTreeSet<Region>) -> Result<Self, Failure> {
        let views = reconciler.views().await?.into_iter().filter(|(region, _)| removed.contains(region));
        let mut affected =
            Self { own_keys: views.map(|(region, view)| (region, view.own_keys)).collect(), ..Self::default() };

        let loses_member = |views: &BTreeMap<Region, KeyView>| {
            let members = views.values().filter_map(|view| view.member.as_ref());
            members.flat_map(|member| member.family.roster.keys()).any(|region| removed.contains(region))
        };
        let mut keys = reconciler.find_keys(loses_member).await?;
        for region in reconciler.regions.keys().filter(|region| !removed.contains(region)) {
            anticipate_pending_import(reconciler, region, &mut keys).await;
        }
        for (key, views) in keys {
            affected.add(key, &views, removed);
        }
        Ok(affected)
    }

    /// Classifies a key by the members that the remaining Regions really have. A roster may still list a deleted one.
    fn add(&mut self, key: KeyRef, views: &BTreeMap<Region, KeyView>, removed: &BTreeSet<Region>) {
        let families = || views.values().filter_map(|view| Some(&view.member.as_ref()?.family));
        let remaining_views = views.iter().filter(|(region, _)| !removed.contains(region));
        let remaining = Vec::from_iter(remaining_views.filter_map(|(_, view)| view.member.as_ref()));
        if remaining.is_empty() {
            if families().any(|family| family.roster.len() > 1) {
                self.lost.insert(key);
            }
            return;
        }

        if !remaining.into_iter().any(can_decrypt) {
            self.unusable.insert(key);
        }
        if families().max_by_key(|family| family.stamp).is_some_and(|newest| removed.contains(&newest.primary)) {
            self.losing_primary.insert(key);
        } else {
            self.losing_replica.insert(key);
        }
    }

    /// Returns whether this removal loses a key, or makes one unusable, that the `shown` preview did not.
    pub(super) fn exceeds(&self, shown: &Self) -> bool {
        let lost_count = |keys: &Self| keys.own_keys.values().sum::<u64>() + keys.lost.len() as u64;
        lost_count(self) > lost_count(shown)
            || !self.lost.is_subset(&shown.lost)
            || !self.unusable.is_subset(&(&shown.unusable | &shown.lost))
    }
}

/// Marks as PendingImport the members in `region` that will enter that state when they leave Creating or Updating.
async fn anticipate_pending_import(
    reconciler: &Reconciler,
    region: &Region,
    keys: &mut BTreeMap<KeyRef, BTreeMap<Region, KeyView>>,
) {
    let members = keys.iter_mut().filter_map(|(key, views)| Some((*key, views.get_mut(region)?.member.as_mut()?)));
    let mut transient: BTreeMap<KeyRef, &mut MemberView> =
        members.filter(|(_, member)| matches!(member.state, KeyState::Creating | KeyState::Updating)).collect();

    for batch in Vec::from_iter(transient.keys().copied()).chunks(KEY_VIEWS_MAX) {
        // If the query fails, a needless warning is better than a missing one.
        let lacking = reconciler.keys_lacking_material(region, batch).await.unwrap_or_else(|_| batch.to_vec());
        for member in lacking.iter().filter_map(|key| transient.remove(key)) {
            member.state = KeyState::PendingImport;
        }
    }
}

/// Returns whether a member decrypts, or will without an operator's help.
fn can_decrypt(member: &MemberView) -> bool {
    matches!(member.state, KeyState::Enabled | KeyState::Updating | KeyState::Creating)
}
