//! Finds the keys that an identity policy allows by their ARNs, but that no state, plan or export defines. The usual cause
//! is that the state with the keys was not loaded.
//!
//! Another account's key is not expected in the files, and a key that an export lacks does not exist. Neither is noted.

use std::collections::BTreeMap;

use keyrum_authz::{Element, RawPolicy, RawStatement, key_uses};
use keyrum_control::failover::{GapCause, GapKind};

use super::resources::{DeployedResources, KeyPlace};

/// Adds a note for each such key, which names the first policy that allows it.
pub(super) fn add_notes(deployed: &mut DeployedResources) {
    let inline = deployed
        .holders
        .values()
        .flat_map(|holder| holder.inline.values())
        .map(|policy| (&policy.definition, &policy.document));
    let managed = deployed.policies.values().map(|policy| (&policy.definition, &policy.document));

    let mut undefined = BTreeMap::new();
    for (definition, document) in inline.chain(managed).filter(|(_, document)| document.contains(":key")) {
        for place in allowed_keys(document) {
            let arn = place.arn();
            // An unreadable key is a gap already.
            let is_known =
                deployed.keys.contains_key(&place) || deployed.is_exported(&arn) || deployed.report.may_have(&arn);
            if !is_known && deployed.accounts.contains(&place.key.account) {
                undefined.entry(place).or_insert_with(|| definition.clone());
            }
        }
    }

    for (place, definition) in undefined {
        let arn = place.arn();
        let reason = format!("it allows the use of {arn}, which no loaded file defines; load the state that has it");
        deployed.report.skip_as(&arn, &definition, place.gap(GapKind::Key, reason).caused_by(GapCause::UndefinedKey));
    }
}

/// Returns the keys that a policy's Allows of cryptographic operations name without a wildcard.
fn allowed_keys(policy: &str) -> Vec<KeyPlace> {
    RawPolicy::parse(policy)
        .unwrap_or_default()
        .statements()
        .filter(|statement| statement.is_allow() && covers_key_use(*statement))
        .flat_map(|statement| statement.strings(Element::Resource))
        .filter_map(KeyPlace::parse)
        .collect()
}

fn covers_key_use(statement: RawStatement<'_>) -> bool {
    key_uses().any(|operation| statement.covers_action(&format!("kms:{operation}")))
}
