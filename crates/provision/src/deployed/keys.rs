//! Builds the seeds and settings of the keys in `resources`. A key and its replicas become one seed.
//!
//! No file has key material, so each key gets random material, also if its material in AWS is imported.

use keyrum_authz::PolicyKind;
use keyrum_control::failover::{GapKind, UnknownValue};
use keyrum_service::{KeySeed, RegionalSettings, RotationSeed};
use keyrum_types::{AccountId, KeySpec, Origin};
use serde_json::json;

use super::repair::make_readable;
use super::report::Report;
use super::resources::{DeployedResources, Key, KeyPlace};
use crate::catalog::{KEY, REPLICA_KEY};
use crate::description::{DescribedKey, Description, KeySource, LOCKED_POLICY, WantedKey, WantedState, symmetric_seed};
use crate::skip::{Harmless, Kept, Setting, Skip};

/// Moves the deployed keys into a description.
pub(super) fn build(deployed: &mut DeployedResources, description: &mut Description) {
    let DeployedResources { keys, listed_replicas, report, .. } = deployed;
    for (definition, place) in listed_replicas.iter().filter(|(_, place)| !keys.contains_key(place)) {
        let reason = format!("its replica in {0} is not loaded; export {0} too", place.region);
        report.skip(definition, place.gap(GapKind::Key, reason));
    }

    // The keys are ordered by ID, so the members of a multi-Region key are adjacent.
    let keys = Vec::from_iter(std::mem::take(keys));
    let is_same_key =
        |(one, _): &(KeyPlace, Key), (next, _): &(KeyPlace, Key)| one.key == next.key && one.key.id.is_multi_region();
    for family in keys.chunk_by(is_same_key) {
        let (mut seed, first) = seed_of(family, report);
        for (place, key) in family {
            let settings = RegionalSettings {
                description: key.description.clone(),
                policy: Some(LOCKED_POLICY.to_owned()),
                tags: key.tags.clone().into_iter().collect(),
                aliases: key.aliases.clone(),
                is_deployed: true,
            };
            if place.region == seed.region {
                report.define(&key.definition, KEY, &place.arn());
                seed.settings = settings;
            } else {
                report.define(&key.definition, REPLICA_KEY, &place.arn());
                seed.replicas.insert(place.region.clone(), settings);
            }

            // Only a resource for imported keys can give a replica the material that it needs.
            let lacks_material = seed.origin == Origin::External && key.origin != Origin::External;
            description.wanted_keys.push(WantedKey {
                at: report.position(&key.definition),
                region: place.region.clone(),
                key: place.key,
                source: KeySource::Deployed,
                policy: Some(policy_of(place, key, report)),
                state: if lacks_material { WantedState::PendingImport } else { key.state },
                grants: key.grants.values().cloned().collect(),
            });
        }
        description.keys.push(DescribedKey { at: report.position(&first.definition), seed });
    }
}

/// Returns the seed of a key and its replicas, without their settings, and the member that it is taken from. If no
/// member is the primary key, the seed is *assumed*: a placeholder from which to replicate.
fn seed_of<'k>(family: &'k [(KeyPlace, Key)], report: &mut Report) -> (KeySeed, &'k Key) {
    let (place, key) = family.iter().find(|(_, key)| key.primary_region.is_none()).unwrap_or(&family[0]);
    let mut seed = symmetric_seed(key.primary_region.as_ref().unwrap_or(&place.region).clone(), place.key);
    seed.is_assumed = family.iter().all(|(place, _)| place.region != seed.region);
    if let Some(kind) = key.kind.or_else(|| family.iter().find_map(|(_, key)| key.kind)) {
        (seed.spec, seed.usage) = kind;
    }

    match key.origin {
        Origin::AwsKms => {}
        Origin::External => {
            seed.origin = Origin::External;
            // Only a key with material can be replicated. If it has lost that in AWS, it loses it again afterwards.
            seed.is_imported = key.state != WantedState::PendingImport || family.len() > 1 || seed.is_assumed;
        }
        Origin::AwsCloudhsm | Origin::ExternalKeyStore => {
            // Such a key has no replicas, so the loss of its Region breaks it either way.
            let warning = "its custom key store is not loaded, so the key gets the origin AWS_KMS";
            report.skip_with_warning(&key.definition, Skip::harmless(Harmless::DecidesNoRequest), warning);
        }
    }

    let can_rotate = seed.origin == Origin::AwsKms && seed.spec == KeySpec::SymmetricDefault;
    seed.rotation = if can_rotate { key.rotation.map(|period| RotationSeed { period, next: None }) } else { None };
    (seed, key)
}

/// Returns the policy with which a key is loaded, and reports how that differs from the one in AWS.
fn policy_of(place: &KeyPlace, key: &Key, report: &mut Report) -> String {
    let Some(text) = &key.policy else {
        let skip = if report.late_policies.contains(&place.arn()) {
            place.gap(GapKind::KeySettings, "the plan does not know its key policy").late(UnknownValue::KeyPolicy)
        } else {
            let reason = "its key policy is unknown, so the loaded key allows no cryptographic operation";
            place.gap(GapKind::KeySettings, reason).lacking(UnknownValue::KeyPolicy)
        };
        report.skip(&key.definition, skip.keeping([Kept::Setting(place.arn(), Setting::KeyPolicy)]));
        return policy_without_use(place.key.account);
    };

    let readable = make_readable(text, PolicyKind::Key);
    if let Some(flaw) = readable.flaw
        && !readable.is_exact
    {
        let reason = format!("Keyrum cannot evaluate all of its key policy ({flaw})");
        report.skip(&key.definition, place.gap(GapKind::KeySettings, reason));
    }
    readable.text
}

/// Returns a policy under which the account can inspect a key and give it another policy, but not use it.
fn policy_without_use(account: AccountId) -> String {
    let actions = ["kms:DescribeKey", "kms:GetKeyPolicy", "kms:GetKeyRotationStatus", "kms:List*", "kms:PutKeyPolicy"];
    let principal = json!({ "AWS": account.to_string() });
    let statement = json!({ "Effect": "Allow", "Principal": principal, "Action": actions, "Resource": "*" });
    json!({ "Version": "2012-10-17", "Id": "keyrum-unknown-policy", "Statement": [statement] }).to_string()
}
