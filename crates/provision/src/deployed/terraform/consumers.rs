//! Passes the resources of a state or plan that Keyrum does not load to [`crate::consumers`], and follows the references
//! of a plan's unknown keys and links.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_control::failover::consumer::{Consumer, Key, Peer, Row};
use keyrum_control::failover::{GapCause, Note};
use keyrum_types::{AccountId, Region, account_id_of, region_of};

use super::context::{Context, only};
use super::instance::{Instance, Kind};
use crate::consumers::{self, Referent, Resource, Scan, Unknowns};
use crate::deployed::resources::{DeployedResources, KeyPlace};
use crate::holders::HolderKind;

/// The attributes of a new bucket, secret, table, database or group that identify it. The empty one stands for an attribute
/// after a computed index, which the configuration does not show.
const IDENTIFIERS: [&str; 9] = [
    "",
    "arn",
    "bucket",
    "cluster_identifier",
    "global_cluster_identifier",
    "global_replication_group_id",
    "id",
    "identifier",
    "name",
];

impl Context<'_> {
    /// Adds a note for each consumer.
    pub(super) fn note_consumers(&self, deployed: &mut DeployedResources) {
        let embedding = self.state.instances.iter().filter(|instance| !instance.scan.is_empty());
        let instances = Vec::from_iter(self.state.consumers.iter().chain(embedding));
        let mut consumers = self.read_consumers(&instances, deployed);

        let removed = self.read_consumers(&Vec::from_iter(&self.state.removed_fragments), deployed);
        retract(&mut consumers, &removed);
        self.infer_accounts_of_buckets(&mut consumers, &instances);
        self.forget_keys_of_other_regions(&mut consumers, deployed);
        self.recognize_managed_keys(&mut consumers);

        for (index, consumer) in consumers {
            deployed.report.note(&self.definition(instances[index]), Note::Consumer(Box::new(consumer)));
        }
    }

    fn read_consumers(&self, instances: &[&Instance], deployed: &DeployedResources) -> Vec<(usize, Consumer)> {
        let source = deployed.report.position(&self.whole_file()).to_source();
        let in_arns = self.accounts_of_consumers();
        let resources = Vec::from_iter(instances.iter().map(|instance| Resource {
            address: &instance.address,
            resource_type: &instance.resource_type,
            source: source.clone(),
            partition: self.partition,
            account: self.account_of_consumer(instance, &in_arns, deployed).unwrap_or(self.target.account),
            region: self.region(instance),
            arn: instance.text("arn"),
            reference: None,
            hash: self.target.hash(&instance.address),
            values: &instance.fields,
            scan: self.resolve_scan(&instance.scan, deployed),
        }));

        // The plan knows the name of an existing resource, so a value that is unknown although it refers to one is another.
        let new = instances.iter().zip(&resources).filter(|(instance, _)| instance.is_new);
        let referents = BTreeMap::from_iter(new.filter_map(|(_, it)| Some((it.address, it.as_referent()?))));
        let resolve = |wanted: Referent, reference: &str| {
            let (targets, attribute) = self.state.referred_to_by(reference);
            let target = only(targets)?;
            match wanted {
                Referent::Key => self.planned_key_name(target, attribute, deployed),
                Referent::Role if target.kind == Kind::Holder(HolderKind::Role) && target.is_new => match attribute {
                    "" | "arn" => self.iam_arn(target, "role", deployed),
                    _ => None,
                },
                _ => match referents.get(target.address.as_str())? {
                    (referent, text) if *referent == wanted && IDENTIFIERS.contains(&attribute) => Some(text.clone()),
                    _ => None,
                },
            }
        };

        let cause = if self.state.is_plan { GapCause::KnownAfterApply } else { GapCause::NotLoaded };
        consumers::read(&resources, Unknowns { cause, resolve: &resolve })
    }

    /// Returns the value that an attribute of a new key or alias will have. Without an attribute, that is its ARN.
    fn planned_key_name(&self, target: &Instance, attribute: &str, deployed: &DeployedResources) -> Option<String> {
        if !target.is_new {
            return None;
        }
        match (target.kind, attribute) {
            (Kind::Key { .. }, "id" | "key_id") => Some(self.loaded_place(target, deployed)?.key.id.to_string()),
            (Kind::Alias, "id") => target.text("name").map(str::to_owned),
            (Kind::Alias, "target_key_id") => target.text(attribute).map(str::to_owned),
            (_, "" | "arn") => self.key_arn_of(target, deployed),
            _ => None,
        }
    }

    /// Replaces the ARN of an AWS managed key, if a data source has looked it up by its alias.
    fn recognize_managed_keys(&self, consumers: &mut [(usize, Consumer)]) {
        let sources = self.state.instances.iter().filter(|instance| instance.kind == Kind::Data);
        let managed = BTreeSet::from_iter(sources.filter_map(|source| {
            let (alias, key) = match source.text("target_key_arn") {
                Some(key) => (source.text("arn")?, key),
                None => (source.text("key_id")?, source.text("arn")?),
            };
            alias.contains("alias/aws/").then_some(key)
        }));

        let recognize = |key: &mut Key, region: Option<&Region>| {
            if let Key::Named(arn) = key
                && managed.contains(arn.as_str())
                && region_of(arn) == region.map(Region::as_str)
            {
                *key = Key::AwsManaged;
            }
        };
        for (_, Consumer { key, links, region, .. }) in consumers {
            recognize(key, region.as_ref());
            for link in links {
                if let Peer::Replica(replica) = &mut link.peer {
                    recognize(&mut replica.key, Some(&replica.region));
                }
            }
        }
    }

    /// Makes the key of an end unknown if it refers to a new multi-Region key of another Region. A plan shows no functions,
    /// and `replace(aws_kms_key.a.arn, "us-east-1", "eu-west-1")` gives the ARN of a replica.
    fn forget_keys_of_other_regions(&self, consumers: &mut [(usize, Consumer)], deployed: &DeployedResources) {
        let new = self.state.instances.iter().filter(|it| it.is_new && matches!(it.kind, Kind::Key { .. }));
        let places = Vec::from_iter(new.filter_map(|key| self.loaded_place(key, deployed)));
        let mut regions = BTreeMap::<_, BTreeSet<_>>::new();
        for place in deployed.keys.keys().chain(&places) {
            regions.entry(place.key).or_default().insert(&place.region);
        }
        let new = BTreeSet::from_iter(&places);

        let forget = |key: &mut Key, may_be_region: &dyn Fn(&Region) -> bool| {
            if let Key::Named(arn) = key
                && let Some(place) = KeyPlace::parse(arn)
                && new.contains(&place)
                && !may_be_region(&place.region)
                && regions[&place.key].iter().any(|region| may_be_region(region))
            {
                *key = Key::Unknown(GapCause::KnownAfterApply);
            }
        };
        for (_, Consumer { key, links, region: own, .. }) in consumers {
            forget(key, &|region| Some(region) == own.as_ref());
            for link in links {
                match &mut link.peer {
                    Peer::Replica(replica) => forget(&mut replica.key, &|region| *region == replica.region),
                    Peer::Destination(rule) => forget(&mut rule.key, &|region| Some(region) != own.as_ref()),
                    _ => {}
                }
            }
        }
    }

    /// Returns the ARN of a key, an alias or the data source of a key.
    fn key_arn_of(&self, target: &Instance, deployed: &DeployedResources) -> Option<String> {
        match target.kind {
            Kind::Key { .. } => Some(self.loaded_place(target, deployed)?.arn()),
            Kind::Alias | Kind::Data if let Some(arn) = target.text("arn") => Some(arn.to_owned()),
            Kind::Alias => {
                let (region, account) = (self.region(target)?, self.account(target, deployed)?);
                Some(format!("arn:{}:kms:{region}:{account}:{}", self.partition, target.text("name")?))
            }
            _ => None,
        }
    }

    /// Returns a scan with a mention in place of each reference. A computed index may select any instance.
    fn resolve_scan(&self, scan: &Scan, deployed: &DeployedResources) -> Scan {
        let mut resolved = scan.clone();
        for reference in std::mem::take(&mut resolved.references) {
            let (targets, _) = self.state.referred_to_by(&reference);
            resolved.has_unknown_key |= targets.is_empty() && reference.contains("data.");
            for target in targets {
                match self.key_arn_of(target, deployed) {
                    Some(arn) => resolved.add_text(&arn),
                    None => resolved.has_unknown_key = true,
                }
            }
        }
        resolved
    }

    /// Returns the accounts in the consumers' ARNs, by provider. `None` stands for an unknown provider.
    fn accounts_of_consumers(&self) -> BTreeMap<Option<&str>, BTreeSet<AccountId>> {
        let mut accounts = BTreeMap::<_, BTreeSet<_>>::new();
        for consumer in &self.state.consumers {
            let account = consumer.text("arn").and_then(account_id_of);
            accounts.entry(consumer.provider.as_deref()).or_default().extend(account);
        }
        accounts
    }

    /// Returns a consumer's account, unless it may be one of several.
    fn account_of_consumer(
        &self,
        instance: &Instance,
        in_arns: &BTreeMap<Option<&str>, BTreeSet<AccountId>>,
        deployed: &DeployedResources,
    ) -> Option<AccountId> {
        let own = instance.text("arn").and_then(account_id_of);
        let of_provider = || only(in_arns.get(&instance.provider.as_deref())?).copied();
        own.or_else(of_provider).or_else(|| self.account(instance, deployed))
    }

    /// Gives each bucket whose file shows no account, or several, the one that its settings show: that of its replication role, or
    /// else that of the rules which copy to it, or else that of its key. A bucket's ARN has none.
    fn infer_accounts_of_buckets(&self, consumers: &mut [(usize, Consumer)], instances: &[&Instance]) {
        let mut of_keys = BTreeMap::new();
        let mut of_rules = BTreeMap::new();
        let mut of_roles = BTreeMap::new();
        for (_, bucket) in consumers.iter().filter(|(_, consumer)| consumer.row == Row::Bucket) {
            if let Key::Named(key) = &bucket.key {
                of_keys.extend(bucket.arn.clone().zip(account_id_of(key)));
            }
            for link in &bucket.links {
                if let Peer::Destination(rule) = &link.peer {
                    of_rules.extend(Some(rule.bucket.clone()).zip(rule.account));
                    of_roles.extend(bucket.arn.clone().zip(rule.role.known().and_then(|role| account_id_of(role))));
                }
            }
        }

        let in_arns = self.accounts_of_consumers();
        for (index, bucket) in consumers.iter_mut().filter(|(_, consumer)| consumer.row == Row::Bucket) {
            let instance = instances[*index];
            let of_provider = in_arns.get(&instance.provider.as_deref()).into_iter().flatten();
            let is_certain = BTreeSet::from_iter(of_provider.chain(self.possible_accounts(instance))).len() == 1;
            let shown =
                bucket.arn.as_ref().and_then(|arn| of_roles.get(arn).or(of_rules.get(arn)).or(of_keys.get(arn)));
            if let (false, Some(account)) = (is_certain, shown) {
                bucket.account = *account;
            }
        }
    }
}

/// Takes what the `removed` fragments of a plan have set from their owners, which repeat it since their last refresh.
fn retract(consumers: &mut [(usize, Consumer)], removed: &[(usize, Consumer)]) {
    let mut fragments = BTreeMap::<_, Vec<&Consumer>>::new();
    for (_, fragment) in removed.iter().filter(|(_, fragment)| fragment.arn.is_some()) {
        fragments.entry((fragment.row, fragment.arn.clone())).or_default().push(fragment);
    }

    for (_, owner) in consumers.iter_mut().filter(|(_, consumer)| !consumer.is_fragment) {
        for fragment in fragments.get(&(owner.row, owner.arn.clone())).into_iter().flatten() {
            if fragment.key != Key::Unstated {
                owner.key = Key::None;
            }
            if fragment.policy.is_some() {
                owner.policy = None;
            }
            // One fragment has all of a bucket's rules.
            let is_bucket = owner.row == Row::Bucket;
            owner.links.retain(|own| !fragment.links.iter().any(|link| is_bucket || link.peer.is_same_end(&own.peer)));
        }
    }
}
