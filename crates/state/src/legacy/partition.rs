//! The partitions before [`Feature::IsoPartitions`], when the Regions of `aws-iso-e` and `aws-iso-f` counted as part of
//! `aws`. Raising the level rewrites the ARNs in their key policies and grants, so that no key is locked out.

use std::sync::Arc;

use keyrum_types::Region;

use crate::data::feature_level::Feature;
use crate::data::grant::{Grant, GrantPrincipal};
use crate::data::row::{Row, RowName};
use crate::data::stored_policy::StoredPolicy;
use crate::state::State;

fn changes_partition(region: &Region) -> bool {
    matches!(region.partition(), "aws-iso-e" | "aws-iso-f")
}

/// Returns the partition that the state's feature level assigns to a Region, unless that is the correct one.
pub(crate) fn superseded(state: &State, region: &Region) -> Option<&'static str> {
    (!state.has(Feature::IsoPartitions) && changes_partition(region)).then_some("aws")
}

/// Moves the ARNs in key policies and grants to the Region's correct partition.
pub(crate) fn migrate(state: &mut State) {
    if !changes_partition(state.region()) {
        return;
    }

    let correct = format!("arn:{}:", state.region().partition());
    let rewrite = |text: &str| text.replace("arn:aws:", &correct);
    let before = state.clone();

    for key in before.all_keys() {
        if let Some(policy) = &key.policy {
            let policy = StoredPolicy::from(rewrite(policy.text()).as_str());
            state.edit_key(key.reference(), |key| key.policy = Some(policy));
        }
    }

    for grant in before.grant_table().iter() {
        let mut grant = Grant::clone(grant);
        let terms = &mut grant.terms;
        for principal in [&mut terms.grantee].into_iter().chain(&mut terms.retiring) {
            if let GrantPrincipal::Aws(arn) = principal {
                *arn = rewrite(arn);
            }
        }
        state.remove(RowName::Grant(grant.key, grant.id));
        state.put(Row::Grant(Arc::new(grant)));
    }
}
