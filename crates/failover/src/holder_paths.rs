//! Finds the IAM path of a role or user that no file defines, and that a policy therefore knows only by its name.
//!
//! For example, a policy is attached to the role `orders`, and a key policy allows `role/service/orders`. Names are unique
//! in an account, so both mean one role. A placeholder without that path would have no access, and its policy would
//! never be tried. A pattern such as `role/service/*` does not show the path, so it is a gap.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_authz::matches_wildcards;
use keyrum_state::{GrantPrincipal, State};
use keyrum_types::KeyId;

use crate::notes::{DetachedPolicy, Gap, GapKind};
use crate::placeholders::is_defined;

/// Gives each holder the path with which a key policy or grant names it. Returns the gaps of the paths that stay unknown.
pub(crate) fn resolve(states: &[State], detached: &mut [DetachedPolicy]) -> Vec<Gap> {
    let is_unknown = |holder: &&str| !has_path(holder) && !states.iter().any(|state| is_defined(state, holder));
    let holders = BTreeSet::from_iter(detached.iter().map(|policy| policy.holder.as_str()).filter(is_unknown));
    if holders.is_empty() {
        return Vec::new();
    }

    let named = named_arns(states);
    let with_path = Vec::from_iter(named.iter().filter(|(arn, _)| has_path(arn)));
    let mut resolved = BTreeMap::new();
    let mut gaps = Vec::new();
    for holder in holders.into_iter().filter(|holder| !named.contains_key(holder)) {
        let matching = Vec::from_iter(with_path.iter().copied().filter(|(arn, _)| may_name(arn, holder)));
        if let Some((arn, _)) = matching.iter().find(|(arn, _)| !arn.contains(['*', '?', '$'])) {
            resolved.insert(holder.to_owned(), (**arn).to_owned());
        } else if let Some((pattern, _)) = matching.first() {
            let name = holder.rsplit('/').next().unwrap_or_default();
            let reason =
                format!("No file defines {name}, so its path is unknown, and a key policy tests for {pattern}");
            let ids = BTreeSet::from_iter(matching.iter().flat_map(|(_, ids)| ids.iter().map(ToString::to_string)));
            let gap = Gap::new(format!("path-of-{name}"), GapKind::Permissions, reason);
            gaps.push(Gap { keys: ids.into_iter().collect(), ..gap });
        }
    }

    for policy in detached {
        if let Some(arn) = resolved.get(&policy.holder) {
            policy.holder.clone_from(arn);
        }
    }
    gaps
}

/// Returns the IAM ARNs and patterns in all key policies and grants, each with the keys that have it.
fn named_arns(states: &[State]) -> BTreeMap<&str, BTreeSet<KeyId>> {
    let mut named = BTreeMap::<_, BTreeSet<_>>::new();
    for state in states {
        for key in state.all_keys() {
            let in_policy = key.policy.iter().flat_map(|policy| policy.text().split('"'));
            let in_grants = state.grants_on(key.reference(), None).filter_map(|grant| match &grant.terms.grantee {
                GrantPrincipal::Aws(arn) => Some(arn.as_str()),
                GrantPrincipal::Service(_) => None,
            });
            for arn in in_policy.chain(in_grants).filter(|text| text.starts_with("arn:") && text.contains(":iam:")) {
                named.entry(arn).or_default().insert(key.id);
            }
        }
    }
    named
}

fn has_path(arn: &str) -> bool {
    arn.matches('/').count() > 1
}

/// Returns whether an ARN or pattern would match `holder` if that had the right path. Only AWS gives policies to the
/// roles under `/aws-reserved/` and `/aws-service-role/`.
fn may_name(pattern: &str, holder: &str) -> bool {
    let segments = pattern.split_once('/').zip(pattern.rsplit('/').next()).zip(holder.split_once('/'));
    segments.is_some_and(|(((start, path), last), (holder_start, name))| {
        let is_reserved = path.starts_with("aws-reserved/") || path.starts_with("aws-service-role/");
        !is_reserved && matches_wildcards(last, name) && matches_wildcards(start, holder_start)
    })
}
