//! Reads the KMS resources of a Terraform state or plan into `resources`.
//!
//! A key that a plan creates has no ID yet, so it gets a generated one. A resource that `links` cannot match with such
//! a key becomes a *gap*.

use std::collections::BTreeMap;

use keyrum_authz::default_policy;
use keyrum_control::failover::{GapKind, Note, Origin as PolicyOrigin, UnknownValue};
use keyrum_state::KeyRef;
use keyrum_types::{KeySpec, KeyUsage, Origin, RotationDays};

use super::attributes::MATERIAL;
use super::context::{Context, only};
use super::instance::{Instance, Kind};
use super::outlook::generated_id;
use crate::deployed::resources::{DeployedResources, Key, KeyPlace, SummarizedGap, missing_key, parse_key_id};
use crate::description::WantedState;
use crate::skip::{Harmless, Kept, Setting, Skip};

/// The most new keys in a plan whose every unknown reference is a gap of its own. Each such gap concerns all new keys.
const ITEMIZED_KEYS_MAX: usize = 16;

impl Context<'_> {
    /// Adds a gap for a resource whose key the plan does not know. That is one of the plan's new keys or replicas, unless
    /// the value can also come from a data source.
    fn note_unknown_key(&self, instance: &Instance, kind: GapKind, deployed: &mut DeployedResources) {
        let new_keys = self.outlook.new_keys.as_slice();
        // An empty list stands for any key.
        let keys: &[_] = if self.state.has_late_reads { &[] } else { new_keys };

        let exclusion = self.state.excluded_keys.get(&instance.address);
        let is_late = exclusion.is_none()
            && ["key_id", "target_key_id", "primary_key_arn"].iter().any(|name| instance.is_unknown(name));

        if new_keys.len() <= ITEMIZED_KEYS_MAX {
            let reason = exclusion.map_or("the plan does not know its key", String::as_str);
            let skip = Skip::gap(kind, reason).of_keys(keys.iter().copied(), self.region(instance).as_ref());
            return deployed.report.skip(&self.definition(instance), skip.late_if(is_late, unknown_value(instance)));
        }

        let (what, value) = match unknown_value(instance) {
            UnknownValue::Alias(_) => ("aliases", UnknownValue::Alias(None)),
            UnknownValue::Grant { .. } => ("grants", UnknownValue::Grant { grantee: None, operations: Vec::new() }),
            value @ UnknownValue::KeyPolicy => ("key policies", value),
            value => ("replicas", value),
        };
        let gap = SummarizedGap::UnknownKey { resources: what, is_known_after_apply: is_late };
        if deployed.summarized.insert((self.stack, gap)) {
            let reason = format!("the plan does not know the keys of its {what}");
            let skip = Skip::gap(kind, reason).of_keys(keys.iter().copied(), None);
            deployed.report.skip(&self.whole_file(), skip.late_if(is_late, value));
        }
    }

    /// Returns where a key is or will be, or else the property that is unknown.
    pub(super) fn key_place(
        &self,
        instance: &Instance,
        primary: Option<&KeyPlace>,
        deployed: &DeployedResources,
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
        let account = self.account(instance, deployed).ok_or("account")?;
        Ok(KeyPlace { key: KeyRef { account, id: generated_id(instance, &self.target) }, region })
    }

    /// Adds a key or a replica.
    pub(super) fn define_key(
        &self,
        instance: &Instance,
        is_replica: bool,
        is_external: bool,
        deployed: &mut DeployedResources,
    ) {
        let definition = self.definition(instance);
        let primary = instance.text("primary_key_arn").and_then(KeyPlace::parse);
        if is_replica && primary.is_none() {
            self.keep_resource(instance, deployed);
            return self.note_unknown_key(instance, GapKind::Key, deployed);
        }

        let unloaded = |reason: &str| {
            let keys = primary.as_ref().map(|primary| primary.key.id);
            Skip::gap(GapKind::Key, reason).of_keys(keys, self.region(instance).as_ref())
        };
        if let Some(reason) = self.state.excluded_keys.get(&instance.address) {
            return deployed.report.skip(&definition, unloaded(reason));
        }

        let found = self.key_place(instance, primary.as_ref(), deployed);
        let is_late = instance.is_new && (found.is_err() || has_unknown_spec(instance));
        let (place, kind) = match found.and_then(|place| Ok((place, spec_and_usage(instance, is_replica)?))) {
            Ok(found) => found,
            Err(property) => {
                self.keep_resource(instance, deployed);
                let skip = unloaded(&format!("it is not loaded, because its {property} is unknown"));
                return deployed.report.skip(&definition, skip.late_if(is_late, UnknownValue::Resource));
            }
        };

        let report = &mut deployed.report;
        let is_planned = instance.text("arn").is_none();
        if is_planned && !is_replica {
            report.note(&definition, Note::InventedKeyId { key_id: place.key.id.to_string() });
        }
        // Each Region needs its own import. Without material, the provider ignores `enabled`.
        let has_material = *instance.get(MATERIAL) == true || instance.is_unknown(MATERIAL);
        let lacks_material = is_planned && is_external && is_replica && !has_material;
        if is_planned && is_external && !lacks_material {
            let skip = place.gap(GapKind::KeySettings, "the plan does not show whether it will have key material");
            report.skip(&definition, skip.late(UnknownValue::KeyState));
        }
        for name in ["is_enabled", "enabled", "tags"].into_iter().filter(|name| instance.is_unknown(name)) {
            let (value, setting) = if name == "tags" {
                (UnknownValue::Tags, Setting::Tags)
            } else {
                (UnknownValue::KeyState, Setting::KeyState)
            };
            let skip = place.gap(GapKind::KeySettings, format!("the plan does not know its `{name}`"));
            report.skip(&definition, skip.late(value).keeping([Kept::Setting(place.arn(), setting)]));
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
            state: if lacks_material { WantedState::PendingImport } else { key_state(instance, is_external) },
            description: instance.text("description").unwrap_or_default().to_owned(),
            policy: instance.text("policy").map(str::to_owned).or(default),
            tags: instance.tags(),
            rotation: rotates.then(|| days.unwrap_or(RotationDays::DEFAULT)),
            aliases: Vec::new(),
            grants: BTreeMap::new(),
        };
        deployed.add_key(place, key);
    }

    /// Keeps an update from removing a key or alias that is not loaded, and that the caller reports as a gap.
    fn keep_resource(&self, instance: &Instance, deployed: &mut DeployedResources) {
        let kept = instance.text("arn").map(|arn| Kept::Resource(arn.to_owned()));
        deployed.report.skip(&self.definition(instance), Skip::harmless(Harmless::CoveredElsewhere).keeping(kept));
    }

    /// Returns the key that a resource names by the ID or ARN in `text`. If that is not a loaded key, adds a gap instead.
    /// The resource sets the key's `setting`.
    pub(super) fn find_key(
        &self,
        instance: &Instance,
        text: Option<&str>,
        setting: Option<&Setting>,
        deployed: &mut DeployedResources,
    ) -> Option<KeyPlace> {
        let in_arn = text.and_then(KeyPlace::parse);
        let Some(id) = in_arn.as_ref().map(|place| place.key.id).or_else(|| parse_key_id(text?)) else {
            self.note_unknown_key(instance, GapKind::KeySettings, deployed);
            return None;
        };
        let region = in_arn.as_ref().map(|place| place.region.clone()).or_else(|| self.region(instance));

        // Without a Region, the ID of a multi-Region key can mean any of its members.
        let accounts = in_arn.as_ref().map_or_else(|| deployed.accounts.clone(), |place| [place.key.account].into());
        let members = accounts.into_iter().flat_map(|account| deployed.members_of(KeyRef { account, id }));
        let places =
            Vec::from_iter(members.filter(|place| region.as_ref().is_none_or(|it| *it == place.region)).cloned());

        let definition = self.definition(instance);
        if places.is_empty() && self.outlook.new_keys.contains(&id) && self.outlook.has_unknown_replica {
            let reason = "the plan does not know whether its key has a replica in its Region";
            let skip = Skip::gap(GapKind::Key, reason).of_keys([id], region.as_ref());
            deployed.report.skip(&definition, skip.late(UnknownValue::Resource));
        } else if places.is_empty() {
            deployed.report.skip(&definition, missing_key(id, region.as_ref()));
        } else if places.len() > 1 {
            let reason =
                "its Region is unknown; load the raw state from `terraform state pull`, which names its provider";
            let kept = places.iter().filter_map(|place| Some(Kept::Setting(place.arn(), setting?.clone())));
            deployed
                .report
                .skip(&definition, Skip::gap(GapKind::KeySettings, reason).of_keys([id], None).keeping(kept));
        }
        only(places)
    }

    /// Applies an `aws_kms_key_policy`. It replaces the key's own `policy`, which is stale until the next refresh.
    pub(super) fn set_key_policy(&self, instance: &Instance, deployed: &mut DeployedResources) {
        let Some(place) = self.find_key(instance, instance.text("key_id"), Some(&Setting::KeyPolicy), deployed) else {
            return;
        };
        if let Some(key) = deployed.keys.get_mut(&place) {
            key.policy = instance.text("policy").map(str::to_owned);
        }
        if instance.is_unknown("policy") {
            deployed.report.late_policies.insert(place.arn());
        }
        if let Some(reason) = self.claim_policy(instance, place.arn(), deployed) {
            deployed.report.skip(&self.definition(instance), place.gap(GapKind::KeySettings, reason));
        }

        let origin = PolicyOrigin { arn: place.arn(), policy: None, address: instance.address.clone() };
        deployed.report.note(&self.definition(instance), Note::Origin(origin));
    }

    /// Returns the loaded keys that a plan's `previous` grant or key policy may have named.
    pub(super) fn previous_keys(&self, previous: &Instance, deployed: &DeployedResources) -> Vec<KeyPlace> {
        let Some(id) = previous.text("key_id").and_then(|text| parse_key_id(text.rsplit('/').next()?)) else {
            return Vec::new();
        };
        let region = previous.text("key_id").and_then(KeyPlace::parse).map(|it| it.region).or(self.region(previous));
        let members = deployed.accounts.iter().flat_map(|&account| deployed.members_of(KeyRef { account, id }));
        members.filter(|place| region.as_ref().is_none_or(|region| *region == place.region)).cloned().collect()
    }

    pub(super) fn add_alias(&self, instance: &Instance, deployed: &mut DeployedResources) {
        // While a plan changes the target, `target_key_arn` can still be the old one.
        let target = match instance.text("target_key_id") {
            None if !self.state.is_plan => instance.text("target_key_arn"),
            id => id,
        };
        let Some(place) = self.find_key(instance, target, None, deployed) else {
            return self.keep_resource(instance, deployed);
        };

        let definition = self.definition(instance);
        match instance.text("name") {
            Some(name) => deployed.add_alias(&definition, name, &place),
            None => {
                let skip = place.gap(GapKind::KeySettings, "the plan does not know its name");
                deployed.report.skip(&definition, skip.late_if(self.state.is_plan, UnknownValue::Alias(None)));
            }
        }
    }
}

/// Returns what a key lacks while it is unknown whether a resource belongs to it.
pub(super) fn unknown_value(instance: &Instance) -> UnknownValue {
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
