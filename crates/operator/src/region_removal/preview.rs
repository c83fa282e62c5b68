//! Describes what the removal of Regions will lose or change, before the operator confirms it.
//!
//! [`Family`](keyrum_state::Family) defines the terms for a multi-Region key. A *view* is one Region's report of its
//! own state, or of one key.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use keyrum_control::recovery::reconcile::{Reconciler, list_keys};
use keyrum_state::KeyRef;
use keyrum_types::{KeyState, Region};

use super::Removal;
use crate::Failure;

/// Returns the text that lists the lost keys and the affected multi-Region keys. `first` is the cluster's first Region
/// after the removal.
pub(super) async fn describe(reconciler: &Reconciler, removal: &Removal, first: &Region) -> Result<String, Failure> {
    let views = reconciler.views().await?;
    let affected = affected_keys(reconciler, removal).await?;

    let mut text = format!("Removing {} cannot be undone:\n", super::join_names(&removal.regions));
    for region in &removal.regions {
        let count = views.get(region).map_or_else(|| "an unknown number".to_owned(), |view| view.own_keys.to_string());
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
        (affected.lost, "exist only in these Regions, and are lost".to_owned()),
        (affected.losing_primary, format!("lose their primary, and promote {promoted}")),
        (affected.losing_replica, "lose a replica".to_owned()),
        (
            affected.unusable,
            "cannot decrypt until you import their material or cancel their deletion in a remaining Region".to_owned(),
        ),
    ] {
        if !keys.is_empty() {
            writeln!(text, "- Multi-Region keys that {effect} ({}): {}", keys.len(), list_keys(&keys))?;
        }
    }

    writeln!(text, "- Aliases, grants, tags and key policies belong to one Region, and are not moved.")?;
    if removal.is_lost {
        writeln!(
            text,
            "- Changes that had not reached another Region are lost. With --lost, you attest that no node of {} runs.",
            super::join_names(&removal.regions)
        )?;
    }
    writeln!(text, "- {first} will be the first Region, which manages the identities and receives unsigned requests.")?;
    Ok(text)
}

/// The multi-Region keys that a removal affects, by its effect on them.
#[derive(Default)]
struct AffectedKeys {
    lost: BTreeSet<KeyRef>,
    losing_primary: BTreeSet<KeyRef>,
    losing_replica: BTreeSet<KeyRef>,
    unusable: BTreeSet<KeyRef>,
}

/// Finds the multi-Region keys that have a member in a Region to be removed.
async fn affected_keys(reconciler: &Reconciler, removal: &Removal) -> Result<AffectedKeys, Failure> {
    let mut affected = AffectedKeys::default();
    // The suspects are the keys that appear inconsistent, which includes every key with a member in a Region to be
    // removed.
    for (key, key_views) in reconciler.suspects().await? {
        let members = key_views.values().filter_map(|view| view.member.as_ref());
        // Use the newest version of the family that any Region reports.
        let Some(family) = members.map(|member| &member.family).max_by_key(|family| family.stamp) else {
            continue;
        };

        let is_removed = |region: &Region| removal.regions.contains(region);
        let mut remaining = key_views
            .iter()
            .filter(|(region, _)| !is_removed(region))
            .filter_map(|(_, view)| view.member.as_ref())
            .peekable();
        let loses_any_member = family.roster.keys().any(is_removed);
        let loses_all_members = family.roster.keys().all(is_removed);
        // A key is unusable if it loses a member, and none of its remaining members can decrypt.
        if loses_any_member
            && remaining.peek().is_some()
            && remaining.all(|member| matches!(member.state, KeyState::PendingImport | KeyState::PendingDeletion))
        {
            affected.unusable.insert(key);
        }

        if loses_all_members {
            // A key with a single member is already counted among the keys that exist only in its Region.
            if family.roster.len() > 1 {
                affected.lost.insert(key);
            }
        } else if loses_any_member && is_removed(&family.primary) {
            affected.losing_primary.insert(key);
        } else if loses_any_member {
            affected.losing_replica.insert(key);
        }
    }
    Ok(affected)
}
