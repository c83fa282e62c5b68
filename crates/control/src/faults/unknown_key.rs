//! Warns about a fault whose key selects nothing, which is usually a misspelled alias.
//!
//! Such a fault is still injected, because a test may create the key or alias afterwards.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_endpoint::api_faults::{can_name_key, operation_named, operations_selected_by};
use keyrum_types::{AliasName, ManagedService, Region, last_field_of};
use keyrum_xks::KeyStoreFault;
use tokio::time::timeout;

use super::injector::FaultInjector;
use super::request::FaultSpec;

/// How long to wait for a node's list of keys. A paused node never responds.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns a warning if the fault selects a key that is known not to exist, or that the fault cannot affect.
pub(super) async fn warning(injector: &FaultInjector, spec: &FaultSpec) -> Option<String> {
    let (key, region) = match spec {
        FaultSpec::Answer { key, region, operations, .. } => {
            if let Some(warning) = iam_elsewhere(injector, operations, region.as_ref()) {
                return Some(warning);
            }
            let key = key.clone()?;
            let has_no_key = |name: &&String| operation_named(name).is_ok_and(|known| !can_name_key(known));
            if let Some(operation) = operations.iter().find(has_no_key) {
                return Some(format!(
                    "{operation} names no key, so the fault never affects it; use a fault without a key for it"
                ));
            }
            (key, region.as_ref())
        }
        FaultSpec::Hold { key, .. } => (key.clone()?.into_real().ok()?.into(), None),
        FaultSpec::Store {
            fault: KeyStoreFault::StoreForgets { key } | KeyStoreFault::StoreRotates { key }, ..
        } => {
            let key = key.as_ref().filter(|key| !injector.stores.may_have(key))?;
            return Some(format!(
                "the mock key stores have no key {key}, so the fault has no effect yet; use the external key's ID"
            ));
        }
        _ => return None,
    };

    if is_created_on_first_use(&key) || may_exist(injector, &key, region).await {
        return None;
    }
    let place = region.map_or("any Region", Region::as_str);
    Some(format!(
        "{key} matches no key in {place}, so the fault has no effect yet; check the name, or create the key first"
    ))
}

/// Returns a warning if a fault selects IAM operations in a Region that does not serve IAM.
fn iam_elsewhere(injector: &FaultInjector, operations: &[String], region: Option<&Region>) -> Option<String> {
    let first = injector.cluster.order.first().filter(|first| region.is_some_and(|region| region != *first))?;
    let is_iam = |selector: &&String| {
        operations_selected_by(selector).is_ok_and(|all| all.iter().all(|one| one.service == "iam"))
    };
    let selector = operations.iter().find(is_iam)?;
    Some(format!("{first} serves all IAM requests, so the fault never affects {selector}; omit the Region"))
}

/// Returns whether a name or an ARN is the alias of an AWS managed key.
fn is_created_on_first_use(key: &str) -> bool {
    AliasName::new(last_field_of(key)).is_ok_and(|alias| ManagedService::from_alias(&alias).is_some())
}

/// Returns whether a node has the key, or a Region has no node that responds. A follower may lack a new key.
pub(crate) async fn may_exist(injector: &FaultInjector, key: &str, region: Option<&Region>) -> bool {
    let query = BTreeMap::from([("search".to_owned(), key.to_owned())]);
    let nodes = injector.nodes.iter().filter(|(node, _)| region.is_none_or(|region| *region == node.region));
    let lookups = nodes.map(async |(node, admin)| {
        let page = timeout(LOOKUP_TIMEOUT, admin.keys(&query)).await;
        let has_key = page.ok().and_then(Result::ok).map(|page| {
            // The search also finds longer names and descriptions.
            let mut rows = page.keys.iter();
            page.found > page.keys.len()
                || rows.any(|row| {
                    let mut aliases = row.details["aliases"].as_array().into_iter().flatten();
                    key.ends_with(&row.id)
                        || aliases.any(|alias| alias.as_str().is_some_and(|alias| key.ends_with(alias)))
                })
        });
        (&node.region, has_key)
    });

    let mut by_region: BTreeMap<&Region, Option<bool>> = BTreeMap::new();
    for (region, has_key) in join_all(lookups).await {
        let known = by_region.entry(region).or_default();
        *known = has_key.max(*known);
    }
    by_region.values().any(|has_key| *has_key != Some(false))
}
