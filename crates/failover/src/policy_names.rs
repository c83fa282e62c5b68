//! Names the policies that can leave a use undecided, so that `--accept-gap` can accept one.
//!
//! | Policy | Name |
//! |---|---|
//! | A control policy | Its own name |
//! | A managed policy | `policy/NAME` |
//! | An inline policy | `role/ROLE/NAME`, and likewise for a user or group |
//! | A key policy | The key's logical ID or Terraform address, or else its key ID |
//! | The policies that Keyrum lacks of a principal | `role/ROLE` or `user/USER` |
//!
//! That flag accepts only what the policy leaves undecided. A use that it or another policy denies still breaks.

use std::collections::BTreeSet;

use keyrum_state::State;
use keyrum_types::{AccountId, PrincipalName, key_arn, key_id_of, resource_of};

use crate::place::Place;
use crate::site::Site;

/// Returns the name that the report advises for the policy at a place.
pub(crate) fn name_of(state: &State, place: &Place) -> String {
    let arn = &place.arn;
    let mut control_policies = state.organization().into_iter().flat_map(|organization| &organization.policies);
    if let Some(policy) = control_policies.find(|policy| policy.arn == *arn) {
        return policy.name.clone();
    }
    if let Some(id) = key_id_of(arn) {
        return state.stacks().logical_id(arn).unwrap_or(id).to_owned();
    }

    let owner = resource_of(arn).unwrap_or(arn);
    place.policy.as_ref().map_or_else(|| owner.to_owned(), |policy| format!("{owner}/{policy}"))
}

/// Returns all names of the policy at a place. One that is a resource also has its ARN and its logical ID.
pub(crate) fn names_of(state: &State, place: &Place) -> Vec<String> {
    let mut names = vec![name_of(state, place)];
    if place.policy.is_none() {
        names.push(place.arn.clone());
        names.extend(state.stacks().logical_id(&place.arn).map(str::to_owned));
    }
    names
}

/// Returns the names of all policies. `principals` has the ARNs of all principals that the check may try.
pub(crate) fn all(sites: &[Site<'_>], principals: &[String]) -> BTreeSet<String> {
    let accounts = principals.iter().filter_map(|arn| Some((arn, PrincipalName::split_account(arn)?.0)));
    let principals: Vec<(&String, AccountId)> = accounts.collect();

    let mut names = BTreeSet::new();
    for site in sites {
        let state = site.state;
        let mut places =
            BTreeSet::from_iter(state.all_keys().map(|key| Place::of(&key_arn(site.region(), key.account, key.id))));
        places.extend(state.organization().iter().flat_map(|it| &it.policies).map(|policy| Place::of(&policy.arn)));
        for &(arn, account) in &principals {
            places.insert(Place::of(arn));
            places.extend(site.actor(arn, account).rules.iter().map(|rule| rule.place.clone()));
        }
        names.extend(places.iter().flat_map(|place| names_of(state, place)));
    }
    names
}
