//! Reads the KMS resources of a Terraform state or plan into an inventory.
//!
//! A key that a plan creates has no ID yet, so it gets a generated one. A resource that `links` cannot match with such
//! a key becomes a *gap*.

use std::collections::BTreeMap;

use keyrum_authz::default_policy;
use keyrum_control::failover::{GapKind, Note, Origin as PolicyOrigin, UnknownValue};
use keyrum_state::command::SeededGrant;
use keyrum_state::{GrantConstraints, GrantTerms, KeyRef};
use keyrum_types::{GrantOperation, KeySpec, KeyUsage, Origin, RotationDays};

use super::context::{Context, only};
use super::instance::{Instance, Kind, text_map};
use super::outlook::generated_id;
use crate::deployed::inventory::{Inventory, Key, KeyPlace, SummarizedGap, grant_id, grant_principal, parse_key_id};
use crate::description::WantedState;

/// The most new keys in a plan whose every unknown reference is a gap of its own. Each such gap concerns all new keys.
const ITEMIZED_KEYS_MAX: usize = 16;

impl Context<'_> {
    /// Adds a gap for a resource whose key the plan does not know. That is one of the plan's new keys or replicas, unless
    /// the value can also come from a data source.
    fn note_unknown_key(&self, instance: &Instance, kind: GapKind, inventory: &mut Inventory) {
        let new_keys = self.outlook.new_keys.as_slice();
        // An empty list stands for any key.
        let keys: &[_] = if self.state.has_late_reads { &[] } else { new_keys };

        let exclusion = self.state.excluded_keys.get(&instance.address);
        let is_late = exclusion.is_none()
            && ["key_id", "target_key_id", "primary_key_arn"].iter().any(|name| instance.is_unknown(name));

        if new_keys.len() <= ITEMIZED_KEYS_MAX {
            let reason = exclusion.map_or("the plan does not know its key", String::as_str);
            let late = is_late.then(|| unknown_value(instance));
            inventory.report.late_key_gap(
                &self.definition(instance),
                kind,
                keys,
                self.region(instance).as_ref(),
                reason,
                late,
            );
            return;
        }

        let (what, value) = match unknown_value(instance) {
            UnknownValue::Alias(_) => ("aliases", UnknownValue::Alias(None)),
            UnknownValue::Grant { .. } => ("grants", UnknownValue::Grant { grantee: None, operations: Vec::new() }),
            value @ UnknownValue::KeyPolicy => ("key policies", value),
            value => ("replicas", value),
        };
        let gap = SummarizedGap::UnknownKey { resources: what, is_known_after_apply: is_late };
        if inventory.summarized.insert((self.stack, gap)) {
            let reason = format!("the plan does not know the keys of its {what}");
            inventory.report.late_key_gap(&self.whole_file(), kind, keys, None, &reason, is_late.then_some(value));
        }
    }

    /// Returns where a key is or will be, or else the property that is unknown.
    pub(super) fn key_place(
        &self,
        instance: &Instance,
        primary: Option<&KeyPlace>,
        inventory: &Inventory,
    ) -> Result<KeyPlace, &'static str> {
        if let Some(arn) = instance.text("arn") {
            return KeyPlace::parse(arn).ok_or("ARN");
        }
        let region = self.region(instance).ok_or("Region")?;
        if let Some(primary) = primary {
            // No replica is in its primary key's Region, so the evidence for that Region was misleading.
            return if region == primary.region { Err("Region") } else { Ok(KeyPlace { key: primary.key, region }) };
        }
        if instance.is_unknown("multi_region") {
            return Err("`multi_region`");
        }
        let account = self.account(instance, inventory).ok_or("account")?;
        Ok(KeyPlace { key: KeyRef { account, id: generated_id(instance, &self.target) }, region })
    }

    /// Adds a key or a replica.
    pub(super) fn define_key(
        &self,
        instance: &Instance,
        is_replica: bool,
        is_external: bool,
        inventory: &mut Inventory,
    ) {
        let definition = self.definition(instance);
        let primary = instance.text("primary_key_arn").and_then(KeyPlace::parse);
        if is_replica && primary.is_none() {
            return self.note_unknown_key(instance, GapKind::Key, inventory);
        }

        if let Some(reason) = self.state.excluded_keys.get(&instance.address) {
            let keys = Vec::from_iter(primary.map(|primary| primary.key.id));
            return inventory.report.key_gap(&definition, GapKind::Key, &keys, self.region(instance).as_ref(), reason);
        }

        let found = self.key_place(instance, primary.as_ref(), inventory);
        let is_late = instance.is_new && (found.is_err() || has_unknown_spec(instance));
        let (place, kind) = match found.and_then(|place| Ok((place, spec_and_usage(instance, is_replica)?))) {
            Ok(found) => found,
            Err(property) => {
                let keys = Vec::from_iter(primary.map(|primary| primary.key.id));
                let reason = format!("it is not loaded, because its {property} is unknown");
                inventory.report.leave_undetermined(instance.text("arn").unwrap_or_default());
                return inventory.report.late_key_gap(
                    &definition,
                    GapKind::Key,
                    &keys,
                    self.region(instance).as_ref(),
                    &reason,
                    is_late.then_some(UnknownValue::Resource),
                );
            }
        };

        let report = &mut inventory.report;
        let ids = [place.key.id];
        let region = Some(&place.region);
        if instance.text("arn").is_none() && !is_replica {
            report.note(&definition, Note::InventedKeyId { key_id: place.key.id.to_string() });
            if is_external {
                let reason = "the plan does not show whether it will have key material";
                report.late_key_gap(
                    &definition,
                    GapKind::KeySettings,
                    &ids,
                    region,
                    reason,
                    Some(UnknownValue::KeyState),
                );
            }
        }
        for name in ["is_enabled", "enabled", "tags"].into_iter().filter(|name| instance.is_unknown(name)) {
            let reason = format!("the plan does not know its `{name}`");
            let value = if name == "tags" { UnknownValue::Tags } else { UnknownValue::KeyState };
            report.late_key_gap(&definition, GapKind::KeySettings, &ids, region, &reason, Some(value));
            report.leave_undetermined(place.arn());
        }

        // A new key without `policy` gets the default one, unless a resource of its own may replace that.
        let has_default_policy =
            instance.is_new && !instance.is_unknown("policy") && !self.outlook.sets_unknown_key_policy;
        let default = has_default_policy.then(|| default_policy(&place.region, place.key.account));
        if instance.is_new || instance.is_unknown("policy") {
            report.late_policies.insert(place.arn());
        }

        let days = instance.get("rotation_period_in_days").as_i64().and_then(|days| RotationDays::new(days).ok());
        let rotates = *instance.get("enable_key_rotation") == true || *instance.get("key_rotation_enabled") == true;
        let key = Key {
            definition,
            primary_region: primary.map(|primary| primary.region).filter(|primary| *primary != place.region),
            kind,
            origin: match instance.text("custom_key_store_id") {
                Some(_) => Origin::AwsCloudhsm,
                None if is_external => Origin::External,
                None => Origin::AwsKms,
            },
            state: key_state(instance, is_external),
            description: instance.text("description").unwrap_or_default().to_owned(),
            policy: instance.text("policy").map(str::to_owned).or(default),
            tags: instance.tags(),
            rotation: rotates.then(|| days.unwrap_or(RotationDays::DEFAULT)),
            aliases: Vec::new(),
            grants: BTreeMap::new(),
        };
        inventory.add_key(place, key);
    }

    /// Returns the key that a resource names by the ID or ARN in `text`. If that is not a loaded key, adds a gap instead.
    fn find_key(&self, instance: &Instance, text: Option<&str>, inventory: &mut Inventory) -> Option<KeyPlace> {
        let in_arn = text.and_then(KeyPlace::parse);
        let Some(id) = in_arn.as_ref().map(|place| place.key.id).or_else(|| parse_key_id(text?)) else {
            self.note_unknown_key(instance, GapKind::KeySettings, inventory);
            return None;
        };
        let region = in_arn.as_ref().map(|place| place.region.clone()).or_else(|| self.region(instance));

        // Without a Region, the ID of a multi-Region key can mean any of its members.
        let accounts = in_arn.as_ref().map_or_else(|| inventory.accounts.clone(), |place| [place.key.account].into());
        let members = accounts.into_iter().flat_map(|account| inventory.members_of(KeyRef { account, id }));
        let places =
            Vec::from_iter(members.filter(|place| region.as_ref().is_none_or(|it| *it == place.region)).cloned());

        let definition = self.definition(instance);
        if places.is_empty() && self.outlook.new_keys.contains(&id) && self.outlook.has_unknown_replica {
            let reason = "the plan does not know whether its key has a replica in its Region";
            inventory.report.late_key_gap(
                &definition,
                GapKind::Key,
                &[id],
                region.as_ref(),
                reason,
                Some(UnknownValue::Resource),
            );
        } else if places.is_empty() {
            inventory.note_missing_key(&definition, id, region.as_ref());
        } else if places.len() > 1 {
            let reason =
                "its Region is unknown; load the raw state from `terraform state pull`, which names its provider";
            inventory.report.key_gap(&definition, GapKind::KeySettings, &[id], None, reason);
            places.iter().for_each(|place| inventory.report.leave_undetermined(place.arn()));
        }
        only(places)
    }

    /// Applies an `aws_kms_key_policy`. It replaces the key's own `policy`, which is stale until the next refresh.
    pub(super) fn set_key_policy(&self, instance: &Instance, inventory: &mut Inventory) {
        let Some(place) = self.find_key(instance, instance.text("key_id"), inventory) else {
            return;
        };
        if let Some(key) = inventory.keys.get_mut(&place) {
            key.policy = instance.text("policy").map(str::to_owned);
        }
        if instance.is_unknown("policy") {
            inventory.report.late_policies.insert(place.arn());
        }
        if let Some(reason) = self.claim_policy(instance, place.arn(), inventory) {
            let definition = self.definition(instance);
            inventory.report.key_gap(&definition, GapKind::KeySettings, &[place.key.id], Some(&place.region), &reason);
        }

        let origin = PolicyOrigin { arn: place.arn(), policy: None, address: instance.address.clone() };
        inventory.report.note(&self.definition(instance), Note::Origin(origin));
    }

    /// Returns the loaded keys that a plan's `previous` grant or key policy may have named.
    fn previous_keys(&self, previous: &Instance, inventory: &Inventory) -> Vec<KeyPlace> {
        let Some(id) = previous.text("key_id").and_then(|text| parse_key_id(text.rsplit('/').next()?)) else {
            return Vec::new();
        };
        let region = previous.text("key_id").and_then(KeyPlace::parse).map(|it| it.region).or(self.region(previous));
        let members = inventory.accounts.iter().flat_map(|&account| inventory.members_of(KeyRef { account, id }));
        members.filter(|place| region.as_ref().is_none_or(|region| *region == place.region)).cloned().collect()
    }

    /// Makes the policy of a key unknown, because the plan removes the `aws_kms_key_policy` that has set it.
    pub(super) fn retract_key_policy(&self, previous: &Instance, inventory: &mut Inventory) {
        for place in self.previous_keys(previous, inventory) {
            inventory.report.late_policies.insert(place.arn());
            inventory.keys.entry(place).and_modify(|key| key.policy = None);
        }
    }

    /// Adds a gap if the plan deletes a key, alias or grant that another file, such as an export, still has.
    pub(super) fn note_deletion(&self, previous: &Instance, inventory: &mut Inventory) {
        if self.outlook.keeps(previous) {
            return;
        }

        let arn = previous.text("arn").unwrap_or_default();
        let places = match previous.kind {
            Kind::Alias => Vec::from_iter(inventory.alias_targets.get(arn).cloned()),
            Kind::Grant => {
                let id = grant_id(previous.text("grant_id"), &previous.address);
                let mut places = self.previous_keys(previous, inventory);
                places.retain(|place| inventory.keys[place].grants.contains_key(&id));
                places
            }
            _ => Vec::from_iter(KeyPlace::parse(arn).filter(|place| inventory.keys.contains_key(place))),
        };
        for place in places {
            let definition = self.definition(previous);
            let reason = "the plan deletes it, but another file still has it; check the plan without that file";
            inventory.report.key_gap(&definition, GapKind::KeySettings, &[place.key.id], Some(&place.region), reason);
        }
    }

    pub(super) fn add_alias(&self, instance: &Instance, inventory: &mut Inventory) {
        // While a plan changes the target, `target_key_arn` can still be the old one.
        let target = instance.text("target_key_id").or(instance.text("target_key_arn").filter(|_| !self.state.is_plan));
        let Some(place) = self.find_key(instance, target, inventory) else {
            return inventory.report.leave_undetermined(instance.text("arn").unwrap_or_default());
        };

        let definition = self.definition(instance);
        match instance.text("name") {
            Some(name) => inventory.add_alias(&definition, name, &place),
            None => {
                let reason = "the plan does not know its name";
                inventory.report.late_key_gap(
                    &definition,
                    GapKind::KeySettings,
                    &[place.key.id],
                    Some(&place.region),
                    reason,
                    self.state.is_plan.then_some(UnknownValue::Alias(None)),
                );
            }
        }
    }

    pub(super) fn add_grant(&self, instance: &Instance, inventory: &mut Inventory) {
        let Some(place) = self.find_key(instance, instance.text("key_id"), inventory) else {
            return;
        };
        let is_known = !instance.is_unknown("operations") && !instance.is_unknown("constraints");
        let Some(grantee) = instance.text("grantee_principal").filter(|_| is_known) else {
            let reason = "the plan does not know its grantee, operations or constraints";
            let definition = self.definition(instance);
            return inventory.report.late_key_gap(
                &definition,
                GapKind::KeySettings,
                &[place.key.id],
                Some(&place.region),
                reason,
                self.state.is_plan.then(|| unknown_value(instance)),
            );
        };

        let context = |name: &str| {
            let blocks = instance.items("constraints").iter();
            blocks.map(|block| text_map(&block[name])).find(|pairs| !pairs.is_empty())
        };
        let terms = GrantTerms {
            name: instance.text("name").map(str::to_owned),
            grantee: grant_principal(grantee),
            retiring: instance.text("retiring_principal").map(grant_principal),
            operations: instance.texts("operations").filter_map(GrantOperation::from_name).collect(),
            constraints: GrantConstraints {
                context_equals: context("encryption_context_equals"),
                context_subset: context("encryption_context_subset"),
                source_arn: None,
            },
        };
        let id = grant_id(instance.text("grant_id"), &format!("{}.{}", self.target.name, instance.address));
        if let Some(key) = inventory.keys.get_mut(&place) {
            key.grants.insert(id, SeededGrant { id, issuer: place.key.account, terms });
        }
    }
}

/// Returns what a key lacks while it is unknown whether a resource belongs to it.
fn unknown_value(instance: &Instance) -> UnknownValue {
    match instance.kind {
        Kind::Alias => UnknownValue::Alias(instance.text("name").map(str::to_owned)),
        Kind::Grant => {
            let grantee =
                instance.text("grantee_principal").filter(|arn| arn.contains(":role/") || arn.contains(":user/"));
            let operations = if instance.is_unknown("operations") {
                Vec::new()
            } else {
                instance.texts("operations").map(str::to_owned).collect()
            };
            UnknownValue::Grant { grantee: grantee.map(str::to_owned), operations }
        }
        Kind::KeyPolicy => UnknownValue::KeyPolicy,
        _ => UnknownValue::Resource,
    }
}

fn has_unknown_spec(key: &Instance) -> bool {
    ["customer_master_key_spec", "key_spec", "key_usage"].iter().any(|name| key.is_unknown(name))
}

/// Returns a key's spec and usage, or `None` for a replica that does not have them yet. An error names the property that
/// is unknown to the plan or to Keyrum.
fn spec_and_usage(instance: &Instance, is_replica: bool) -> Result<Option<(KeySpec, KeyUsage)>, &'static str> {
    let spec = instance.text("customer_master_key_spec").or(instance.text("key_spec"));
    if is_replica && spec.is_none() {
        return Ok(None);
    }
    if has_unknown_spec(instance) {
        return Err("key spec or usage");
    }

    let spec = spec.map_or(Some(KeySpec::SymmetricDefault), KeySpec::from_name).ok_or("key spec")?;
    let usage = instance.text("key_usage").map_or(Some(KeyUsage::EncryptDecrypt), KeyUsage::from_name);
    Ok(Some((spec, usage.filter(|usage| spec.usages().contains(usage)).ok_or("key usage")?)))
}

/// Returns a key's state. A key whose state a plan does not know is loaded as disabled.
fn key_state(instance: &Instance, is_external: bool) -> WantedState {
    // The provider enables a key by default, unless it is external.
    let names = ["is_enabled", "enabled"];
    let is_default = !is_external && !names.iter().any(|name| instance.is_unknown(name));
    let is_enabled = names.iter().find_map(|name| instance.get(name).as_bool()).unwrap_or(is_default);
    match instance.text("key_state") {
        Some("PendingImport") if is_external => WantedState::PendingImport,
        _ if is_enabled => WantedState::Enabled,
        _ => WantedState::Disabled,
    }
}
