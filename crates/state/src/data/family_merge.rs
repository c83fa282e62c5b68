//! Merges two definitions of a family whose histories may have diverged.
//!
//! [`Family`](crate::Family) defines the terms for a multi-Region key. Histories diverge when a Region loses part of
//! its log and then rotates the key again.

use keyrum_types::{MaterialId, RotationKind};

use crate::data::family::FamilyDefinition;
use crate::data::rotation::CompletedRotation;

impl FamilyDefinition {
    /// Returns this definition, extended by every material version that only `other` lists. Returns `None` if there is
    /// no such version.
    ///
    /// A pending version counts, because a primary that has since lost its log may have encrypted with it. If the
    /// histories have diverged, this definition's current version stays current.
    pub(crate) fn merged_with(&self, other: &Self) -> Option<Self> {
        let pending_id = |definition: &Self| definition.rotation.pending.map(|(id, ..)| id);
        let is_listed = |id: &MaterialId| self.materials.contains(id);
        let knows_other_pending = pending_id(other).is_none_or(|id| is_listed(&id) || pending_id(self) == Some(id));
        if knows_other_pending && other.materials.iter().all(is_listed) {
            return None;
        }

        // If `other` has all of this definition's versions, adopt its order, and thereby its current version.
        let is_behind = self.materials.iter().all(|id| other.materials.contains(id));
        let mut merged = self.clone();
        if is_behind {
            merged.materials.clone_from(&other.materials);
        }

        // Keep the first pending rotation that neither definition has completed.
        let pending_rotations = [self.rotation.pending, other.rotation.pending];
        let pending = pending_rotations
            .into_iter()
            .flatten()
            .find(|(id, ..)| !merged.materials.contains(id) && !other.materials.contains(id));
        merged.rotation.pending = pending;

        // Insert each remaining version of `other` before the last one, which stays current.
        for id in other.materials.iter().chain(&pending_id(other)) {
            if !merged.materials.contains(id) && pending_id(&merged) != Some(*id) {
                merged.materials.insert(merged.materials.len().saturating_sub(1), *id);
            }
        }

        // Rebuild the rotation history and the on-demand count from the merged versions.
        let rotation_to = |id: &MaterialId| self.rotation_to(*id).or_else(|| other.rotation_to(*id));
        merged.rotation.rotations = merged.materials.iter().filter_map(rotation_to).collect();
        let on_demand = merged.rotation.rotations.iter().filter(|done| done.kind == RotationKind::OnDemand).count();
        let limit = crate::ON_DEMAND_ROTATIONS_MAX;
        merged.rotation.on_demand_count = u8::try_from(on_demand).unwrap_or(limit).min(limit);
        Some(merged)
    }

    /// Returns the rotation that introduced a version, treating a pending one as completed when it began.
    fn rotation_to(&self, material: MaterialId) -> Option<CompletedRotation> {
        let mut completed = self.rotation.rotations.iter();
        let completed = completed.find(|done| done.material == material).copied();
        let pending = self.rotation.pending.filter(|(id, ..)| *id == material);
        completed.or(pending.map(|(_, at, kind)| CompletedRotation { material, at, kind }))
    }
}
