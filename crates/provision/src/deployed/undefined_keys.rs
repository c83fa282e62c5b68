//! Finds the keys that an identity policy allows by their ARNs, but that no state, plan or export defines. The usual cause
//! is that the state with the keys was not loaded.
//!
//! Another account's key is not expected in the files, and a key that an export lacks does not exist. Neither is noted.

use std::collections::BTreeMap;

use keyrum_authz::matches_wildcards;
use keyrum_types::GrantOperation;
use serde_json::Value;

use super::inventory::{Inventory, KeyPlace};
use super::repair::items;

/// Adds a note for each such key, which names the first policy that allows it.
pub(super) fn add_notes(inventory: &mut Inventory) {
    let inline = inventory.holders.values().flat_map(|holder| holder.inline.values());
    let inline = inline.map(|policy| (&policy.definition, &policy.document));
    let managed = inventory.policies.values().map(|policy| (&policy.definition, &policy.document));

    let mut undefined = BTreeMap::new();
    for (definition, document) in inline.chain(managed).filter(|(_, document)| document.contains(":key")) {
        for place in allowed_keys(document) {
            let arn = place.arn();
            // An undetermined key is a gap already.
            let is_known =
                inventory.keys.contains_key(&place) || inventory.is_exported(&arn) || inventory.report.may_have(&arn);
            if !is_known && inventory.accounts.contains(&place.key.account) {
                undefined.entry(place).or_insert_with(|| definition.clone());
            }
        }
    }

    for (place, definition) in undefined {
        inventory.report.undefined_key(&definition, place.arn(), place.key.id, place.region);
    }
}

/// Returns the keys that a policy's Allows of cryptographic operations name without a wildcard.
fn allowed_keys(policy: &str) -> Vec<KeyPlace> {
    let document: Value = serde_json::from_str(policy).unwrap_or_default();
    let allows = items(&document["Statement"]).iter().filter(|it| it["Effect"] == "Allow" && is_cryptographic(it));
    let resources = allows.flat_map(|statement| items(&statement["Resource"]));
    resources.filter_map(|resource| KeyPlace::parse(resource.as_str()?)).collect()
}

fn is_cryptographic(statement: &Value) -> bool {
    use GrantOperation::{CreateGrant, DescribeKey, RetireGrant};
    let is_negated = statement.get("NotAction").is_some();
    let patterns = items(&statement[if is_negated { "NotAction" } else { "Action" }]).iter().filter_map(Value::as_str);
    let patterns = Vec::from_iter(patterns.map(str::to_ascii_lowercase));

    let operations = GrantOperation::ALL.iter().filter(|it| !matches!(it, CreateGrant | DescribeKey | RetireGrant));
    let mut actions = operations.map(|operation| format!("kms:{operation}").to_ascii_lowercase());
    actions.any(|action| patterns.iter().any(|pattern| matches_wildcards(pattern, &action)) != is_negated)
}
