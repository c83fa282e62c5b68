//! Support for checking paginated listings: reassembles the listings from their pages, and determines which keys,
//! aliases and grants certainly existed, or certainly did not exist, during a period.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::Operation;

use super::model::call_fields::{Scope, is_complete_list, key_in, key_of, name_in, string_field};
use super::model::named_grants::NamedGrants;
use crate::experiment::{Call, Experiment, Outcome};

/// The collection that a paginated listing returns.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum List {
    /// The keys of the account with this ID.
    Keys(String),
    /// The aliases of the account with this ID.
    Aliases(String),
    /// The grants of the key with this ID.
    Grants(String),
}

/// A call that created or deleted an item, or may have done so.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ExistenceChange {
    call: usize,
    start_us: u64,
    /// When the call was acknowledged, or `None` if its outcome is unknown.
    end_us: Option<u64>,
    /// Whether the change can take effect after its call has ended, as a scheduled key deletion does.
    is_deferred: bool,
}

/// The creations and deletions of one key, alias or grant.
#[derive(Debug, Clone, Default)]
pub(super) struct Existence {
    creations: Vec<ExistenceChange>,
    deletions: Vec<ExistenceChange>,
    /// Whether only the calls in `creations` can have created the item, because the first of them generated its ID.
    has_generated_id: bool,
}

impl Existence {
    /// Returns the number of the acknowledged call that created the item, if the item certainly existed from `from` to
    /// `until`.
    pub(super) fn certainly_existed(&self, from: u64, until: u64) -> Option<usize> {
        let earlier_creations = self.creations.iter().filter(|creation| creation.end_us.is_some_and(|end| end < from));
        // Every deletion must have taken effect before the creation, or have started after the period.
        let mut surviving_creations = earlier_creations.filter(|creation| {
            self.deletions.iter().all(|deletion| {
                let was_earlier = deletion.end_us.is_some_and(|end| end < creation.start_us) && !deletion.is_deferred;
                was_earlier || deletion.start_us > until
            })
        });
        surviving_creations.next().map(|creation| creation.call)
    }

    /// Returns the numbers of the calls that created or deleted the item.
    pub(super) fn calls(&self) -> impl Iterator<Item = usize> {
        let changes = self.creations.iter().chain(&self.deletions);
        changes.map(|change| change.call)
    }

    /// Returns whether the item certainly did not exist at any time from `from` to `until`.
    pub(super) fn certainly_absent(&self, from: u64, until: u64) -> bool {
        let starts_later = |creation: &ExistenceChange| creation.start_us > until;
        if self.has_generated_id && self.creations.iter().all(starts_later) {
            return true;
        }
        // Otherwise, a deletion must have ended before the period, with no creation that could have undone it.
        let mut immediate_deletions = self.deletions.iter().filter(|deletion| !deletion.is_deferred);
        immediate_deletions.any(|deletion| {
            deletion.end_us.is_some_and(|end| end < from)
                && self.creations.iter().all(|creation| {
                    starts_later(creation) || creation.end_us.is_some_and(|end| end < deletion.start_us)
                })
        })
    }
}

/// The creations and deletions of all items, by Region, list and item name.
#[derive(Default)]
pub(super) struct Inventory(BTreeMap<(String, List), BTreeMap<String, Existence>>);

impl Inventory {
    pub(super) fn of(experiment: &Experiment) -> Self {
        let mut inventory = Self::default();
        let named_grants = NamedGrants::of(experiment);
        for (number, call) in experiment.calls.iter().enumerate() {
            inventory.record(number, call, &named_grants);
        }
        inventory.add_indirect_deletions(experiment);
        inventory
    }

    /// Returns all items that calls created in a list or deleted from it.
    pub(super) fn in_list(&self, region: &str, list: &List) -> impl Iterator<Item = (&String, &Existence)> {
        let items = self.0.get(&(region.to_owned(), list.clone()));
        items.into_iter().flatten()
    }

    fn item(&mut self, call: &Call, list: List, name: &str) -> &mut Existence {
        let list = self.0.entry((call.region.clone(), list)).or_default();
        list.entry(name.to_owned()).or_default()
    }

    /// Records the creation or deletion of a key, alias or grant by a call that was or may have been applied.
    fn record(&mut self, number: usize, call: &Call, named_grants: &NamedGrants) {
        let end_us = match &call.outcome {
            Outcome::Done(_) => call.end_us,
            Outcome::Unknown(_) => None,
            Outcome::Refused { .. } | Outcome::NotDone(_) => return,
        };

        let change = ExistenceChange { call: number, start_us: call.start_us, end_us, is_deferred: false };
        let key = key_of(call);
        let alias = name_in(&call.input, "AliasName", call);
        let account = Scope::of(call).account.to_owned();
        match (call.kms_operation(), key, alias) {
            (Some(Operation::CreateKey), Some(key), _) => {
                let item = self.item(call, List::Keys(account), &key);
                item.creations.push(change);
                // A replica of a multi-Region key can appear without a call in this Region.
                item.has_generated_id = !key.starts_with("mrk-");
            }
            (Some(Operation::ScheduleKeyDeletion), Some(key), _) => {
                let deferred = ExistenceChange { is_deferred: true, ..change };
                self.item(call, List::Keys(account), &key).deletions.push(deferred);
            }
            (Some(Operation::CreateAlias), _, Some(alias)) => {
                self.item(call, List::Aliases(account), &alias).creations.push(change)
            }
            (Some(Operation::DeleteAlias), _, Some(alias)) => {
                self.item(call, List::Aliases(account), &alias).deletions.push(change)
            }
            (Some(Operation::CreateGrant), Some(key), _) => {
                for id in named_grants.created_by(call) {
                    let item = self.item(call, List::Grants(key.clone()), id);
                    item.creations.push(change);
                    item.has_generated_id = true;
                }
            }
            (Some(Operation::RevokeGrant | Operation::RetireGrant), Some(key), _) => {
                if let Some(id) = string_field(&call.input, "GrantId") {
                    self.item(call, List::Grants(key), id).deletions.push(change);
                }
            }
            _ => {}
        }
    }

    /// Adds the deletions that no call names directly. Aliases and grants are deleted with their key. RetireGrant with
    /// a grant token can delete any grant of its Region, because tokens are not tracked here.
    fn add_indirect_deletions(&mut self, experiment: &Experiment) {
        // Collect the scheduled key deletions by Region and key, and the Regions in which a token retired a grant.
        let mut deletions: BTreeMap<(&str, String), Vec<ExistenceChange>> = BTreeMap::new();
        let mut regions_retiring_by_token: BTreeSet<&str> = BTreeSet::new();
        for (number, call) in experiment.calls.iter().enumerate() {
            if matches!(call.outcome, Outcome::Refused { .. } | Outcome::NotDone(_)) {
                continue;
            }
            if call.is(Operation::RetireGrant) && string_field(&call.input, "GrantId").is_none() {
                regions_retiring_by_token.insert(&call.region);
            }
            if call.is(Operation::ScheduleKeyDeletion)
                && let Some(key) = key_of(call)
            {
                let change = ExistenceChange { call: number, start_us: call.start_us, end_us: None, is_deferred: true };
                deletions.entry((&call.region, key)).or_default().push(change);
            }
        }

        // Add them to the grants and aliases that they may have deleted.
        let targets = alias_targets(experiment);
        for ((region, list), items) in &mut self.0 {
            for (name, item) in items {
                match list {
                    List::Keys(_) => {}
                    List::Grants(key) => {
                        let key_deletions = deletions.get(&(region.as_str(), key.clone()));
                        item.deletions.extend(key_deletions.into_iter().flatten());
                        if regions_retiring_by_token.contains(region.as_str()) {
                            // This deletion is possible at any time. It stands for no particular call, so its call
                            // number is a placeholder.
                            let at_any_time = ExistenceChange { call: 0, start_us: 0, end_us: None, is_deferred: true };
                            item.deletions.push(at_any_time);
                        }
                    }
                    List::Aliases(_) => {
                        let keys = targets.get(&(region.clone(), name.clone()));
                        for key in keys.into_iter().flatten() {
                            let key_deletions = deletions.get(&(region.as_str(), key.clone()));
                            item.deletions.extend(key_deletions.into_iter().flatten());
                        }
                    }
                }
            }
        }
    }
}

/// Returns the keys that each alias may have pointed to, by Region and alias.
fn alias_targets(experiment: &Experiment) -> BTreeMap<(String, String), BTreeSet<String>> {
    let mut targets: BTreeMap<_, BTreeSet<String>> = BTreeMap::new();
    for call in &experiment.calls {
        let alias = name_in(&call.input, "AliasName", call);
        if let (Some(alias), Some(key)) = (alias, key_in(&call.input, "TargetKeyId", call)) {
            let regional_alias = (call.region.clone(), alias);
            targets.entry(regional_alias).or_default().insert(key);
        }
    }
    targets
}

/// One client's pagination through a list, from the first page to the last.
#[derive(Debug, Clone)]
pub(super) struct Listing {
    /// The listed collection.
    pub(super) list: List,
    /// The Region of the calls.
    pub(super) region: String,
    /// Whether every page was read in a mode that does not allow stale data.
    pub(super) is_strong: bool,
    /// The call number of each page, in order.
    pub(super) pages: Vec<usize>,
    /// The names of the returned items, in order.
    pub(super) items: Vec<String>,
    /// Whether a request parameter filtered the list.
    pub(super) is_filtered: bool,
}

/// Returns all listings that reached their last page.
pub(super) fn completed_listings(experiment: &Experiment) -> Vec<Listing> {
    let calls = &experiment.calls;
    // The unfinished listings, by client, Region and the marker of their next page.
    let mut in_progress: BTreeMap<(usize, String, String), Listing> = BTreeMap::new();
    let mut completed = Vec::new();
    for (number, call) in calls.iter().enumerate() {
        let Outcome::Done(response) = &call.outcome else {
            continue;
        };
        let account = Scope::of(call).account.to_owned();
        let (list, items_field, name_field) = match call.kms_operation() {
            Some(Operation::ListKeys) => (List::Keys(account), "Keys", "KeyId"),
            Some(Operation::ListAliases) => (List::Aliases(account), "Aliases", "AliasName"),
            Some(Operation::ListGrants) => match key_of(call) {
                Some(key) => (List::Grants(key), "Grants", "GrantId"),
                None => continue,
            },
            _ => continue,
        };

        // A call without a marker starts a listing. A call with a marker continues the listing that returned it.
        let mut listing = match string_field(&call.input, "Marker") {
            None => Listing {
                list: list.clone(),
                region: call.region.clone(),
                is_strong: true,
                pages: Vec::new(),
                items: Vec::new(),
                is_filtered: false,
            },
            Some(marker) => {
                let next_page = (call.client, call.region.clone(), marker.to_owned());
                match in_progress.remove(&next_page) {
                    Some(listing) if listing.list == list && ended_before(calls, &listing, call) => listing,
                    _ => continue,
                }
            }
        };

        listing.pages.push(number);
        listing.is_strong &= !super::model::is_weak(call);
        listing.is_filtered |= has_filter(&listing.list, call);
        let page_items = super::model::call_fields::array_field(response, items_field).iter();
        listing.items.extend(page_items.filter_map(|item| match list {
            List::Grants(_) => string_field(item, name_field).map(str::to_owned),
            List::Keys(_) | List::Aliases(_) => name_in(item, name_field, call),
        }));

        // The listing either waits for its next page or is complete.
        match string_field(response, "NextMarker") {
            Some(next) if response["Truncated"] == true => {
                let next_page = (call.client, call.region.clone(), next.to_owned());
                in_progress.insert(next_page, listing);
            }
            _ if is_complete_list(call, response) || listing.pages.len() > 1 => completed.push(listing),
            _ => {}
        }
    }
    completed
}

/// Returns whether a call requests only some items of its list.
fn has_filter(list: &List, call: &Call) -> bool {
    match list {
        List::Keys(_) => !call.input["ResourceOwners"].is_null(),
        List::Aliases(_) => string_field(&call.input, "KeyId").is_some(),
        List::Grants(_) => ["GrantId", "GranteePrincipal", "GranteeServicePrincipal"]
            .iter()
            .any(|filter| string_field(&call.input, filter).is_some()),
    }
}

/// Returns whether the latest page of a listing ended before the call `next` started.
fn ended_before(calls: &[Call], listing: &Listing, next: &Call) -> bool {
    let last = listing.pages.last().expect("a listing has at least one page");
    calls[*last].ended_before(next.start_us)
}
