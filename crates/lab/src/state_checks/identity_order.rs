//! The `identity-order` check: a Region that uses a revision of the identities also has every earlier change. Otherwise
//! it could allow what the first Region never allowed.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_state::{Feature, IdentityName, State};
use keyrum_types::Region;

use super::Finding;

/// Remembers the first Region's changes. It misses a version that was replaced before the next observation, which only
/// makes the check more lenient.
#[derive(Debug, Default)]
pub struct IdentityOrderCheck {
    /// The revisions at which each identity was changed or deleted.
    changes: BTreeMap<IdentityName, BTreeSet<u64>>,
    /// Each Region's revision at its last observation.
    revisions: BTreeMap<Region, u64>,
}

impl IdentityOrderCheck {
    /// Records the state of the first Region, or checks that of another Region.
    pub fn observe(&mut self, state: &State) -> Result<(), Finding> {
        let Some(replication) = state.identity_replication() else {
            return Ok(());
        };
        let region = state.region();
        let revision = replication.revision;
        if !state.has(Feature::AtomicIdentities) || self.revisions.insert(region.clone(), revision) == Some(revision) {
            return Ok(());
        }

        let revision_of = |name: &IdentityName| {
            let existing = state.identity(name).map(|row| row.revision);
            existing.or_else(|| state.deletion_revision(name))
        };
        if replication.home == *region {
            for row in state.identities() {
                self.changes.entry(row.identity.name()).or_default();
            }
            for (name, changes) in &mut self.changes {
                changes.extend(revision_of(name));
            }
            return Ok(());
        }

        for (name, changes) in &self.changes {
            if let Some(&expected) = changes.range(..=revision).next_back()
                && revision_of(name) < Some(expected)
            {
                let message = format!(
                    "revision {revision} of the identities is in effect without revision {expected}, which changed \
                     {name}; the first Region never had this combination"
                );
                return Err(Finding::new("identity-order", message).in_region(region));
            }
        }
        Ok(())
    }
}
