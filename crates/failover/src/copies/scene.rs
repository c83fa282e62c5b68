//! Defines a [`Scene`]: everything that the check of the copies reads during one outage.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::Region;

use super::audience::Audience;
use super::graph::{CopyGraph, End};
use super::key_names::{EndKey, KeyAt};
use crate::cohorts::Cohorts;
use crate::gaps::Gaps;
use crate::placeholders::Placeholders;
use crate::recorded::RecordedCalls;
use crate::regional_key::RegionalKey;
use crate::selection::Selection;
use crate::site::Site;

/// The loss of one Region.
pub(crate) struct Scene<'s> {
    pub(crate) lost: &'s Site<'s>,
    /// The lost Region, and all reachable ones. An original may be in one that may not take over.
    pub(crate) sites: &'s [&'s Site<'s>],
    /// The number of the reachable Regions that may take over.
    pub(crate) survivor_count: usize,
    /// The only Region that may take over, if `--to` names one.
    pub(crate) to: Option<&'s Region>,
    pub(crate) selection: &'s Selection,
    pub(crate) calls: &'s RecordedCalls,
    pub(crate) gaps: &'s Gaps<'s>,
    pub(crate) placeholders: &'s Placeholders,
    pub(crate) cohorts: &'s Cohorts,
    pub(crate) graph: &'s CopyGraph,
    pub(crate) audience: &'s Audience,
    /// The result of [`keys_of_copies`].
    pub(crate) keys: BTreeMap<&'s KeyAt, RegionalKey<'s>>,
}

/// Returns the keys in some Regions that the ends of copies have.
pub(crate) fn keys_of_copies<'s>(graph: &'s CopyGraph, sites: &[&'s Site<'s>]) -> BTreeMap<&'s KeyAt, RegionalKey<'s>> {
    let mut keys = BTreeMap::new();
    let ends = graph.copies.iter().flat_map(|copy| [copy.from, copy.to]);
    for end in BTreeSet::from_iter(ends) {
        for at in graph.keys_of(end).filter_map(EndKey::loaded) {
            if let Some(site) = sites.iter().find(|site| *site.region() == at.region)
                && let Some(key) = site.state.key(at.key)
            {
                keys.entry(at).or_insert_with(|| RegionalKey::new(site, key));
            }
        }
    }
    keys
}

impl<'s> Scene<'s> {
    /// Returns an end's Region, unless that is unknown or unreachable.
    pub(super) fn site_of(&self, end: &End) -> Option<&'s Site<'s>> {
        self.sites.iter().copied().find(|site| end.region.as_ref() == Some(site.region()))
    }

    pub(super) fn regional(&self, key: &EndKey) -> Option<&RegionalKey<'s>> {
        self.keys.get(key.loaded()?)
    }

    /// Returns the name of an end's key for a reader.
    pub(super) fn key_name(&self, end: &End, key: &EndKey) -> String {
        match key {
            EndKey::None => "no KMS key".to_owned(),
            EndKey::Managed => format!("aws/{}", end.service),
            EndKey::Loaded(at) => self.regional(key).map_or_else(|| at.key.id.to_string(), RegionalKey::name),
            EndKey::Undefined(name) => name.clone(),
            EndKey::Unknown(_) => "unknown".to_owned(),
        }
    }
}
