//! Translates keys, replica keys and aliases into seeds.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_authz::{PolicyKind, default_policy};
use keyrum_service::{CUSTOM_MATERIAL_TAG, KeySeed, RegionalSettings, RotationSeed};
use keyrum_state::KeyRef;
use keyrum_types::{AliasName, KeySpec, KeyUsage, Origin, Region, RotationDays};

use super::node::{Node, Position, Result};
use super::policy::to_document;
use super::report::Report;
use super::resource::Evaluated;
use super::stacks::{KEY, REPLICA_KEY};

/// The policy and state that a key or replica gets after its aliases and replicas exist.
pub(super) struct FinalSettings {
    pub(super) at: Position,
    pub(super) region: Region,
    pub(super) key: KeyRef,
    pub(super) policy: String,
    pub(super) is_enabled: bool,
}

#[derive(Default)]
pub(super) struct Keys {
    /// The seeds, which all have the default key policy.
    pub(super) seeds: Vec<(Position, KeySeed)>,
    pub(super) final_settings: Vec<FinalSettings>,
}

pub(super) fn translate(resources: &[Evaluated<'_>], report: &mut Report) -> Result<Keys> {
    let of_kind = |kind| resources.iter().filter(move |item| item.resource.kind == kind);
    let (mut keys, mut aliases) = (Keys::default(), BTreeSet::new());
    for key in of_kind(KEY) {
        keys.add_key(key, report)?;
    }
    for replica in of_kind(REPLICA_KEY) {
        keys.add_replica(replica, report)?;
    }
    for alias in of_kind("AWS::KMS::Alias") {
        let arn = keys.add_alias(alias)?;
        report.define(alias.resource, &arn);
        if !aliases.insert(arn.clone()) {
            return Err(alias.properties.at.problem(format!("{arn} is defined twice")));
        }
    }
    Ok(keys)
}

/// Parses a property that has one of the API's enumerated values.
fn choice<T>(properties: &Node, name: &str, default: T, parse: impl Fn(&str) -> Option<T>) -> Result<T> {
    let Some(node) = properties.get(name)? else {
        return Ok(default);
    };
    let text = node.text()?;
    parse(text).ok_or_else(|| node.at.problem(format!("`{name}` cannot be {text}")))
}

fn symmetric_seed(region: Region, key: KeyRef) -> KeySeed {
    KeySeed {
        region,
        key,
        spec: KeySpec::SymmetricDefault,
        usage: KeyUsage::EncryptDecrypt,
        origin: Origin::AwsKms,
        materials: Vec::new(),
        rotation: None,
        settings: RegionalSettings::default(),
        replicas: BTreeMap::new(),
        is_assumed: false,
    }
}

impl Keys {
    fn add_key(&mut self, item: &Evaluated<'_>, report: &mut Report) -> Result<()> {
        let properties = &item.properties;
        let (key, settings) = self.add_member(item, report)?;
        let mut seed = symmetric_seed(item.scope.stack.target.region.clone(), key);
        seed.settings = settings;
        seed.spec = choice(properties, "KeySpec", seed.spec, KeySpec::from_name)?;
        seed.usage = choice(properties, "KeyUsage", seed.usage, KeyUsage::from_name)?;
        seed.origin = choice(properties, "Origin", seed.origin, Origin::from_name)?;
        if !seed.spec.usages().contains(&seed.usage) {
            return Err(properties.at.problem(format!("`KeyUsage` cannot be {} for a {} key", seed.usage, seed.spec)));
        }
        if properties.flag("EnableKeyRotation")? == Some(true) {
            let days = |text: &str| RotationDays::new(text.parse().ok()?).ok();
            let period = choice(properties, "RotationPeriodInDays", RotationDays::DEFAULT, days)?;
            seed.rotation = Some(RotationSeed { period, next: None });
        }
        if self.seeds.iter().any(|(_, other)| other.key == key) {
            return Err(properties.at.problem("two stacks with the same name, account and Region define this key"));
        }
        self.seeds.push((item.resource.node.at.clone(), seed));
        Ok(())
    }

    fn add_replica(&mut self, item: &Evaluated<'_>, report: &mut Report) -> Result<()> {
        let (key, settings) = self.add_member(item, report)?;
        let (arn, region) = (item.properties.require("PrimaryKeyArn")?, &item.scope.stack.target.region);
        let expected = || arn.expected("the ARN of a key in another Region of this stack's account");
        let [_, _, "kms", primary_region, account, _] = arn.text()?.split(':').collect::<Vec<_>>()[..] else {
            return Err(expected());
        };
        if account != key.account.to_string() || primary_region == region.as_str() {
            return Err(expected());
        }
        let index = self.seeds.iter().position(|(_, seed)| seed.key == key);
        if index.is_none() {
            // A single template has one Region, and so can never define both the primary and its replica.
            let mut primary = symmetric_seed(primary_region.parse().map_err(|_| expected())?, key);
            primary.is_assumed = true;
            self.seeds.push((item.resource.node.at.clone(), primary));
            report.load(item.resource, &format!("no template defines its primary key in {primary_region}, which is created as a symmetric key with the default policy unless it exists"));
        }
        let index = index.unwrap_or(self.seeds.len() - 1);
        let seed = &mut self.seeds[index].1;
        if seed.region.as_str() != primary_region {
            return Err(arn.at.problem(format!("the primary key is in {}", seed.region)));
        }
        if seed.replicas.insert(region.clone(), settings).is_some() {
            return Err(arn.at.problem(format!("the key already has a replica in {region}")));
        }
        Ok(())
    }

    /// Reads the properties that keys and replica keys have in common.
    fn add_member(&mut self, item: &Evaluated<'_>, report: &mut Report) -> Result<(KeyRef, RegionalSettings)> {
        let (properties, target) = (&item.properties, &item.scope.stack.target);
        let key = KeyRef { account: target.account, id: item.scope.key_id(item.resource)? };
        let arn = item.scope.key_arn(key.id);
        let policy = match properties.get("KeyPolicy")? {
            Some(policy) => {
                let document = to_document(policy, PolicyKind::Key, report)?;
                report.add_policy(&arn, None, document.statements);
                document.text
            }
            None => default_policy(&target.region, key.account),
        };
        let tags = item.tags()?;
        if tags.contains_key(CUSTOM_MATERIAL_TAG) {
            return Err(properties.at.problem(format!(
                "a template cannot set the tag {CUSTOM_MATERIAL_TAG}; use Keyrum's seed format for fixed key material"
            )));
        }
        self.final_settings.push(FinalSettings {
            at: item.resource.node.at.clone(),
            region: target.region.clone(),
            key,
            policy,
            is_enabled: properties.flag("Enabled")?.unwrap_or(true),
        });
        report.define(item.resource, &arn);
        let settings = RegionalSettings {
            description: item.description().unwrap_or_default(),
            tags: tags.into_iter().collect(),
            ..RegionalSettings::default()
        };
        Ok((key, settings))
    }

    /// Adds an alias to its key's seed, and returns the alias's ARN.
    fn add_alias(&mut self, item: &Evaluated<'_>) -> Result<String> {
        let (name, key) = (item.properties.require("AliasName")?, item.properties.require("TargetKeyId")?);
        let alias =
            AliasName::new(name.text()?).map_err(|error| name.at.problem(format!("the alias is invalid: {error}")))?;
        let (account, region) = (item.scope.stack.target.account, &item.scope.stack.target.region);
        let prefix = format!("arn:{}:kms:{region}:{account}:", region.partition());
        let id = key.text()?.trim_start_matches(&format!("{prefix}key/")).parse().ok();
        let mut seeds = self.seeds.iter_mut().map(|(_, seed)| seed);
        let seed = seeds.find(|seed| Some(seed.key.id) == id && seed.key.account == account);
        let settings = seed.and_then(|seed| {
            if seed.region == *region { Some(&mut seed.settings) } else { seed.replicas.get_mut(region) }
        });
        let settings =
            settings.ok_or_else(|| key.expected("a key that a loaded stack defines in this account and Region"))?;
        settings.aliases.push(alias.clone());
        Ok(format!("{prefix}{alias}"))
    }
}
