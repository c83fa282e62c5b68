//! Stores a Region's grants, and answers queries about them.
//!
//! Each grant is stored once, and indexed in four ways:
//!
//! | Index | Used for |
//! |---|---|
//! | Key and grant ID | Looking up one grant |
//! | Key and grant name | Recognizing a repeated CreateGrant |
//! | Retiring principal | ListRetirableGrants |
//! | Key and grantee | Authorization, which checks only the caller's grants |

use std::ops::Bound;
use std::sync::Arc;

use keyrum_authz::{global_service_name, regional_service_name};
use keyrum_types::{AccountId, GrantId};
use rpds::RedBlackTreeMapSync as Map;

use crate::Feature;
use crate::data::grant::{Grant, GrantPrincipal, GrantTerms};
use crate::data::key::KeyRef;
use crate::state::State;
use crate::state::grantee_index::GranteeIndex;

/// All grants of a Region, with their indexes.
#[derive(Clone)]
pub(crate) struct Grants {
    all: Map<(KeyRef, GrantId), Arc<Grant>>,
    counts: Map<KeyRef, u32>,
    by_name: Map<(KeyRef, String, GrantId), ()>,
    pub(crate) by_grantee: GranteeIndex,
    /// Each retiring principal's grants, ordered by grant ID first, because AWS KMS lists them in that order.
    by_retiring_principal: Map<GrantPrincipal, Map<(GrantId, KeyRef), ()>>,
}

impl Grants {
    pub(crate) fn new() -> Self {
        Self {
            all: Map::new_sync(),
            counts: Map::new_sync(),
            by_name: Map::new_sync(),
            by_grantee: GranteeIndex::new(),
            by_retiring_principal: Map::new_sync(),
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Grant>> {
        self.all.values()
    }

    /// Returns whether both tables have the same indexes.
    pub(super) fn has_indexes_of(&self, other: &Self) -> bool {
        self.counts == other.counts
            && self.by_name == other.by_name
            && self.by_grantee.indexed() == other.by_grantee.indexed()
            && self.by_retiring_principal == other.by_retiring_principal
    }

    /// Inserts a grant, and returns the previous grant with the same key and ID, if any.
    pub(crate) fn put(&mut self, grant: &Arc<Grant>) -> Option<Arc<Grant>> {
        let (key, id) = (grant.key, grant.id);
        let previous = self.remove(key, id);
        let count = self.count(key);
        self.counts.insert_mut(key, count + 1);
        if let Some(name) = &grant.terms.name {
            self.by_name.insert_mut((key, name.clone(), id), ());
        }
        self.by_grantee.put(grant);
        if let Some(retiring) = &grant.terms.retiring {
            let retirable = self.by_retiring_principal.get(retiring).cloned();
            let retirable = retirable.unwrap_or_else(Map::new_sync).insert((id, key), ());
            self.by_retiring_principal.insert_mut(retiring.clone(), retirable);
        }
        self.all.insert_mut((key, id), Arc::clone(grant));
        previous
    }

    pub(crate) fn remove(&mut self, key: KeyRef, id: GrantId) -> Option<Arc<Grant>> {
        let previous = Arc::clone(self.all.get(&(key, id))?);
        match self.count(key) {
            0 | 1 => _ = self.counts.remove_mut(&key),
            count => self.counts.insert_mut(key, count - 1),
        }
        if let Some(name) = &previous.terms.name {
            self.by_name.remove_mut(&(key, name.clone(), id));
        }
        self.by_grantee.remove(&previous);
        if let Some(retiring) = &previous.terms.retiring {
            let retirable = self.by_retiring_principal.get(retiring)?.remove(&(id, key));
            if retirable.is_empty() {
                _ = self.by_retiring_principal.remove_mut(retiring)
            } else {
                self.by_retiring_principal.insert_mut(retiring.clone(), retirable)
            }
        }
        self.all.remove_mut(&(key, id));
        Some(previous)
    }

    fn count(&self, key: KeyRef) -> u32 {
        self.counts.get(&key).copied().unwrap_or(0)
    }
}

impl State {
    /// Returns a grant by its key and ID.
    pub fn grant(&self, key: KeyRef, id: GrantId) -> Option<&Arc<Grant>> {
        self.grant_table().all.get(&(key, id))
    }

    /// Returns the number of grants on a key.
    pub fn grant_count(&self, key: KeyRef) -> u32 {
        self.grant_table().count(key)
    }

    /// Returns a key's grants in ID order, starting after `after`.
    pub fn grants_on(&self, key: KeyRef, after: Option<GrantId>) -> impl Iterator<Item = &Arc<Grant>> {
        let start = match after {
            Some(id) => Bound::Excluded((key, id)),
            None => Bound::Included((key, GrantId([0; 32]))),
        };
        let range = self.grant_table().all.range((start, Bound::Unbounded));
        range.map(|(_, grant)| grant).take_while(move |grant| grant.key == key)
    }

    /// Returns the names under which a grant can refer to a service: with this Region, and without one. Below
    /// [`Feature::StoredServiceNames`], only the first counts.
    pub(crate) fn service_spellings(&self, service: &str) -> (String, Option<String>) {
        let regional = regional_service_name(self.region(), service);
        let global =
            if self.has(Feature::StoredServiceNames) { global_service_name(self.region(), &regional) } else { None };
        (regional, global)
    }

    /// Returns whether the service principal that a grant stores refers to `service`.
    pub fn names_service(&self, stored: &str, service: &str) -> bool {
        let (regional, global) = self.service_spellings(service);
        stored == regional || Some(stored) == global.as_deref()
    }

    /// Returns the grants whose retiring principal is `principal`, in ID order, starting after `after`.
    pub fn grants_retirable_by(
        &self,
        principal: &GrantPrincipal,
        after: Option<(KeyRef, GrantId)>,
    ) -> impl Iterator<Item = &Arc<Grant>> {
        let start = after.map_or(Bound::Unbounded, |(key, id)| Bound::Excluded((id, key)));
        let under = |principal: Option<&GrantPrincipal>| {
            let retirable = principal.and_then(|name| self.grant_table().by_retiring_principal.get(name));
            let rest = retirable.map(|retirable| retirable.range((start, Bound::Unbounded)));
            rest.into_iter().flatten().map(|(id, ())| id).peekable()
        };

        // Grants can name one principal in two ways, so merge the two lists.
        let (name, other_name) = match principal {
            GrantPrincipal::Aws(arn) => (principal.clone(), self.principal_id(arn).map(GrantPrincipal::Aws)),
            GrantPrincipal::Service(service) => {
                let (regional, global) = self.service_spellings(service);
                (GrantPrincipal::Service(regional), global.map(GrantPrincipal::Service))
            }
        };
        let (mut first, mut second) = (under(Some(&name)), under(other_name.as_ref()));
        let merged = std::iter::from_fn(move || {
            let earlier = first.next_if(|next| second.peek().is_none_or(|other| next < other));
            earlier.or_else(|| second.next())
        });

        merged.map(|(id, key)| self.grant(*key, *id).expect("the index lists only grants that exist"))
    }

    /// Returns the existing grant with the same issuer, name and terms. A grant without a name never matches.
    pub fn identical_grant(&self, key: KeyRef, issuer: AccountId, terms: &GrantTerms) -> Option<&Arc<Grant>> {
        let name = terms.name.as_ref()?;
        let comparable = |terms: &GrantTerms| {
            if self.has(Feature::StoredServiceNames) { terms.in_region(self.region()) } else { terms.clone() }
        };
        let terms = comparable(terms);
        let bound = self.bind_grant(&terms);

        let start = (key, name.clone(), GrantId([0; 32]));
        let range = self.grant_table().by_name.range(start..);
        range
            .take_while(|((grant_key, grant_name, _), ())| *grant_key == key && grant_name == name)
            .filter_map(|((_, _, id), ())| self.grant(key, *id))
            .filter(|grant| grant.issuer == issuer)
            .find(|grant| {
                let stored = comparable(&grant.terms);
                stored.same_as(&terms) || stored.same_as(&bound)
            })
    }
}
