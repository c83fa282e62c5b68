//! Stores the identity versions that have arrived from other Regions but are not in effect yet. No request reads them.

use std::sync::Arc;

use keyrum_types::Region;
use rpds::RedBlackTreeMapSync as Map;

use crate::data::catch_up::CatchUp;
use crate::data::identity::{IdentityName, IdentityUpdate};
use crate::data::row::Row;

/// The staged versions and the unfinished catch-ups, by sending Region.
#[derive(Clone, Default)]
pub(crate) struct Staging {
    catch_ups: Map<Region, CatchUp>,
    /// The names are in lowercase.
    versions: Map<(Region, IdentityName), Arc<IdentityUpdate>>,
}

impl Staging {
    pub(crate) fn catch_up(&self, from: &Region) -> Option<CatchUp> {
        self.catch_ups.get(from).copied()
    }

    pub(crate) fn version(&self, from: &Region, name: &IdentityName) -> Option<&Arc<IdentityUpdate>> {
        self.versions.get(&(from.clone(), name.lowercased()))
    }

    /// Returns all staged versions, each with the Region that it came from.
    pub(crate) fn versions(&self) -> impl Iterator<Item = (&Region, &Arc<IdentityUpdate>)> {
        self.versions.iter().map(|((from, _), update)| (from, update))
    }

    /// Returns the staged versions from one Region, oldest first.
    pub(crate) fn versions_from(&self, from: &Region) -> Vec<Arc<IdentityUpdate>> {
        let versions = self.versions().filter(|(source, _)| *source == from);
        let mut versions: Vec<_> = versions.map(|(_, update)| Arc::clone(update)).collect();
        versions.sort_by_key(|update| update.revision);
        versions
    }

    /// Stores or removes a catch-up, and returns the previous row.
    pub(super) fn set_catch_up(&mut self, from: &Region, catch_up: Option<CatchUp>) -> Option<Row> {
        let previous = self.catch_up(from);
        match catch_up {
            Some(catch_up) => self.catch_ups.insert_mut(from.clone(), catch_up),
            None => _ = self.catch_ups.remove_mut(from),
        }
        let from = from.clone();
        previous.map(|catch_up| Row::CatchUp { from, catch_up })
    }

    /// Stores or removes a staged version, and returns the previous row.
    pub(super) fn set_version(
        &mut self,
        from: &Region,
        name: &IdentityName,
        update: Option<&Arc<IdentityUpdate>>,
    ) -> Option<Row> {
        let entry = (from.clone(), name.lowercased());
        let previous = self.versions.get(&entry).cloned();
        match update {
            Some(update) => self.versions.insert_mut(entry, Arc::clone(update)),
            None => _ = self.versions.remove_mut(&entry),
        }
        let from = from.clone();
        previous.map(|update| Row::StagedIdentity { from, update })
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = Row> {
        let catch_ups = self.catch_ups.iter().map(|(from, &catch_up)| Row::CatchUp { from: from.clone(), catch_up });
        catch_ups.chain(
            self.versions()
                .map(|(from, update)| Row::StagedIdentity { from: from.clone(), update: Arc::clone(update) }),
        )
    }
}
