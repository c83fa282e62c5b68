//! Translates keys, replica keys and aliases into key seeds.
//!
//! A *key seed* describes a key to create, together with its replicas and its aliases in each Region. An
//! `AWS::KMS::Key`, an `AWS::KMS::ReplicaKey` of it and their aliases therefore become one seed.
//!
//! Each key and each replica also becomes a [`WantedKey`], with the policy and state that it gets once it exists.

use std::collections::BTreeSet;

use keyrum_authz::PolicyKind;
use keyrum_control::failover::Note;
use keyrum_service::{CUSTOM_MATERIAL_TAG, RegionalSettings, RotationSeed};
use keyrum_state::KeyRef;
use keyrum_types::{AliasName, ArnParts, KeySpec, KeyUsage, Origin, Region, RotationDays};

use super::node::{Result, TemplateNode};
use super::policy::to_document;
use super::report::Report;
use super::resource::Evaluated;
use crate::catalog::{ALIAS, KEY, REPLICA_KEY};
use crate::description::{DescribedKey, KeySource, LOCKED_POLICY, WantedKey, WantedState, symmetric_seed};

/// The keys of all stacks.
#[derive(Default)]
pub(super) struct Keys {
    pub(super) seeds: Vec<DescribedKey>,
    /// One entry for each key and each replica key.
    pub(super) wanted_keys: Vec<WantedKey>,
}

/// Translates the KMS resources. Keys come first, because replicas and aliases are added to their seeds.
pub(super) fn translate(resources: &[Evaluated<'_>], report: &mut Report) -> Result<Keys> {
    let of_kind = |kind| resources.iter().filter(move |item| item.resource.kind == kind);
    let mut keys = Keys::default();
    for key in of_kind(KEY) {
        keys.add_key(key, report)?;
    }
    for replica in of_kind(REPLICA_KEY) {
        keys.add_replica(replica, report)?;
    }

    let mut alias_arns = BTreeSet::new();
    for alias in of_kind(ALIAS) {
        let arn = keys.add_alias(alias)?;
        report.define(alias.resource, &arn);
        if !alias_arns.insert(arn.clone()) {
            return Err(alias.properties.at.problem(format!("{arn} is defined twice")));
        }
    }
    Ok(keys)
}

/// Parses an optional property. `parse` returns `None` for a value that the API does not allow.
fn property_or<T>(properties: &TemplateNode, name: &str, default: T, parse: impl Fn(&str) -> Option<T>) -> Result<T> {
    let Some(node) = properties.get(name)? else {
        return Ok(default);
    };
    let text = node.text()?;
    parse(text).ok_or_else(|| node.at.problem(format!("`{name}` cannot be {text}")))
}

impl Keys {
    /// Adds the seed of an `AWS::KMS::Key`.
    fn add_key(&mut self, item: &Evaluated<'_>, report: &mut Report) -> Result<()> {
        let properties = &item.properties;
        let (key, settings) = self.add_wanted_key(item, report)?;
        let mut seed = symmetric_seed(item.scope.stack.target.region.clone(), key);
        seed.settings = settings;

        seed.spec = property_or(properties, "KeySpec", seed.spec, KeySpec::from_name)?;
        seed.usage = property_or(properties, "KeyUsage", seed.usage, KeyUsage::from_name)?;
        seed.origin = property_or(properties, "Origin", seed.origin, Origin::from_name)?;
        if !seed.spec.usages().contains(&seed.usage) {
            return Err(properties.at.problem(format!("`KeyUsage` cannot be {} for a {} key", seed.usage, seed.spec)));
        }

        if properties.flag("EnableKeyRotation")? == Some(true) {
            let days = |text: &str| RotationDays::new(text.parse().ok()?).ok();
            let period = property_or(properties, "RotationPeriodInDays", RotationDays::DEFAULT, days)?;
            seed.rotation = Some(RotationSeed { period, next: None });
        }

        if self.seeds.iter().any(|other| other.seed.key == key) {
            return Err(properties.at.problem("two stacks with the same name, account and Region define this key"));
        }
        if item.scope.supplied_key_id(item.resource).is_none() {
            report.notes.push((item.resource.stack, Note::InventedKeyId { key_id: key.id.to_string() }));
        }
        self.seeds.push(DescribedKey { at: item.resource.node.at.clone(), seed });
        Ok(())
    }

    /// Adds an `AWS::KMS::ReplicaKey` to the seed of its primary key.
    fn add_replica(&mut self, item: &Evaluated<'_>, report: &mut Report) -> Result<()> {
        let region = &item.scope.stack.target.region;
        // A replica takes its key ID from `PrimaryKeyArn`, so `key` also identifies the primary's seed.
        let (key, settings) = self.add_wanted_key(item, report)?;

        let arn = item.properties.require("PrimaryKeyArn")?;
        let expected = || arn.expected("the ARN of a key in another Region of this stack's account");
        let Some(ArnParts { service: "kms", region: primary_region, account, resource, .. }) =
            ArnParts::with_any_prefix(arn.text()?)
        else {
            return Err(expected());
        };
        if account != key.account.to_string() || primary_region == region.as_str() || resource.contains(':') {
            return Err(expected());
        }

        // If no stack defines the primary key, add a seed that `is_assumed`: a stand-in from which to replicate. A
        // single template always needs one, because it has one Region, and so cannot define both keys.
        let index = match self.seeds.iter().position(|other| other.seed.key == key) {
            Some(index) => index,
            None => {
                let mut primary = symmetric_seed(primary_region.parse().map_err(|_| expected())?, key);
                primary.is_assumed = true;
                self.seeds.push(DescribedKey { at: item.resource.node.at.clone(), seed: primary });
                let outcome = format!(
                    "no template defines its primary key in {primary_region}, which is created as a symmetric key with the default policy unless it exists"
                );
                report.note_loaded(item.resource, &outcome);
                self.seeds.len() - 1
            }
        };

        let seed = &mut self.seeds[index].seed;
        if seed.region.as_str() != primary_region {
            return Err(arn.at.problem(format!("the primary key is in {}", seed.region)));
        }
        if seed.replicas.insert(region.clone(), settings).is_some() {
            return Err(arn.at.problem(format!("the key already has a replica in {region}")));
        }
        Ok(())
    }

    /// Adds a key or replica key, and reports it as loaded. Returns the key, with the other settings, which go into its
    /// seed.
    fn add_wanted_key(&mut self, item: &Evaluated<'_>, report: &mut Report) -> Result<(KeyRef, RegionalSettings)> {
        let properties = &item.properties;
        let target = &item.scope.stack.target;
        let key = KeyRef { account: target.account, id: item.scope.key_id(item.resource)? };
        let arn = item.scope.key_arn(key.id);

        let policy = match properties.get("KeyPolicy")? {
            Some(policy) => {
                let document = to_document(policy, PolicyKind::Key, report)?;
                report.add_policy(&arn, None, document.statements);
                Some(document.text)
            }
            None => None,
        };

        let tags = item.tags()?;
        if tags.contains_key(CUSTOM_MATERIAL_TAG) {
            return Err(properties.at.problem(format!(
                "a template cannot set the tag {CUSTOM_MATERIAL_TAG}; use Keyrum's seed format for fixed key material"
            )));
        }

        let is_enabled = properties.flag("Enabled")?.unwrap_or(true);
        self.wanted_keys.push(WantedKey {
            at: item.resource.node.at.clone(),
            region: target.region.clone(),
            key,
            source: KeySource::Template,
            policy,
            state: if is_enabled { WantedState::Enabled } else { WantedState::Disabled },
            grants: Vec::new(),
        });
        report.define(item.resource, &arn);

        let settings = RegionalSettings {
            description: item.description().unwrap_or_default(),
            policy: Some(LOCKED_POLICY.to_owned()),
            tags: tags.into_iter().collect(),
            ..RegionalSettings::default()
        };
        Ok((key, settings))
    }

    /// Adds an alias to its key's seed, and returns the alias's ARN.
    fn add_alias(&mut self, item: &Evaluated<'_>) -> Result<String> {
        let name = item.properties.require("AliasName")?;
        let target_key = item.properties.require("TargetKeyId")?;
        let alias =
            AliasName::new(name.text()?).map_err(|error| name.at.problem(format!("the alias is invalid: {error}")))?;

        // The target is a key ID, or a key's ARN in the stack's account and Region.
        let account = item.scope.stack.target.account;
        let region = &item.scope.stack.target.region;
        let arn_prefix = format!("arn:{}:kms:{region}:{account}:", region.partition());
        let id = target_key.text()?.trim_start_matches(&format!("{arn_prefix}key/")).parse().ok();
        let settings = id
            .and_then(|id| self.settings_mut(KeyRef { account, id }, region))
            .ok_or_else(|| target_key.expected("a key that a loaded stack defines in this account and Region"))?;

        settings.aliases.push(alias.clone());
        Ok(format!("{arn_prefix}{alias}"))
    }

    /// Returns the settings of a key in `region`, which may be its own or that of a replica.
    fn settings_mut(&mut self, key: KeyRef, region: &Region) -> Option<&mut RegionalSettings> {
        let seed = self.seeds.iter_mut().map(|other| &mut other.seed).find(|seed| seed.key == key)?;
        if seed.region == *region { Some(&mut seed.settings) } else { seed.replicas.get_mut(region) }
    }
}
