//! Stops a start that would delete the last role or user who can manage a key, before that start changes anything.
//!
//! The identity file is applied before the seed files, and a key may need a principal of either. The check of that file
//! therefore includes the roles and users that the stacks are about to lose.

use std::collections::BTreeSet;

use keyrum_consensus::ManagerQuery;
use keyrum_service::baseline::{DEFINITION, UpdateScope};
use keyrum_service::{Lockout, last_managers};
use keyrum_types::key_arn;

use super::canonical_name::CanonicalName;
use super::edits::{self, KEY_POLICY};
use super::regions::{Existing, RegionServices, Regions};
use crate::description::Description;

/// Fails if a key needs one of the roles and users that have left the stacks. Otherwise returns those, and the keys that
/// get a new policy from their files. `is_declared` is whether the identity file has taken over the principal with an ARN.
pub(crate) async fn check_removals(
    description: &Description,
    nodes: &RegionServices<'_>,
    is_declared: impl Fn(&str) -> bool,
) -> Result<ManagerQuery, String> {
    let regions = Regions::read(nodes).await?;
    let mut arns = BTreeSet::new();
    for (region, state) in &regions.states {
        arns.extend(state.all_keys().map(|key| key_arn(region, key.account, key.id)));
    }
    if arns.is_empty() {
        return Ok(ManagerQuery::default());
    }

    let baseline = edits::read(description, &regions, UpdateScope::Edits);
    arns.retain(|arn| baseline.edits(arn).has(KEY_POLICY));
    let mut query = ManagerQuery { removed: Vec::new(), exempt_keys: arns };
    for entry in regions.inventory().iter().filter(|entry| !entry.is_retained) {
        let resource = CanonicalName::of_arn(&entry.arn);
        if let Some(Existing::Identity(identity)) = regions.find(&entry.arn)
            && baseline.is_undefined(resource.as_str())
            && baseline.edits(resource.as_str()).has(DEFINITION)
            && !is_declared(&entry.arn)
        {
            query.removed.push(identity.name());
        }
    }

    let now = regions.home.system_time();
    let managers = regions.states.values().flat_map(|state| last_managers(state, &query, now));
    match Lockout::first_of(managers.collect()) {
        Some(lockout) => Err(lockout.to_string()),
        None => Ok(query),
    }
}
