//! Collects, in one pass, the facts about a whole plan that the reading of its single resources needs.

use keyrum_types::KeyId;

use super::document::State;
use super::instance::{Instance, Kind};
use crate::deployed::resources::KeyPlace;
use crate::target::Target;

/// What a plan creates.
#[derive(Default)]
pub(super) struct Outlook {
    /// The IDs of the keys that the plan creates, and of those that get a new replica. Empty without the former.
    pub(super) new_keys: Vec<KeyId>,
    /// Whether an `aws_kms_key_policy` is for a key that the plan does not know.
    pub(super) sets_unknown_key_policy: bool,
    /// Whether the plan does not know the primary key of a replica.
    pub(super) has_unknown_replica: bool,
}

impl Outlook {
    pub(super) fn of(plan: &State, target: &Target) -> Self {
        let new = || plan.instances.iter().filter(|instance| instance.is_new);
        let keys = new().filter(|instance| matches!(instance.kind, Kind::Key { is_replica: false, .. }));
        let mut new_keys = Vec::from_iter(keys.map(|key| generated_id(key, target)));
        if !new_keys.is_empty() {
            let primaries = new().filter_map(|replica| KeyPlace::parse(replica.text("primary_key_arn")?));
            new_keys.extend(primaries.map(|primary| primary.key.id));
            new_keys.sort();
            new_keys.dedup();
        }

        let is_for_unknown_key = |it: &Instance| it.kind == Kind::KeyPolicy && it.text("key_id").is_none();
        Self {
            new_keys,
            sets_unknown_key_policy: plan.instances.iter().any(is_for_unknown_key),
            has_unknown_replica: new().any(|instance| instance.is_unknown("primary_key_arn")),
        }
    }
}

/// Returns the ID of a key that a plan creates.
pub(super) fn generated_id(key: &Instance, target: &Target) -> KeyId {
    let bytes = target.hash(&key.address).to_be_bytes();
    if *key.get("multi_region") == true { KeyId::multi_region(bytes) } else { KeyId::single_region(bytes) }
}
