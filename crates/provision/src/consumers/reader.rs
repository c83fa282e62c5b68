//! Turns one resource into the consumers that its shape describes.

use keyrum_control::failover::consumer::{Consumer, Invented, Key, Link, Peer, Row, Shown};
use keyrum_control::failover::{GapCause, Source};
use keyrum_types::{AccountId, Region, account_id_of, region_of};

use super::fields::{Fields, Referent, Unknowns};
use super::property::Property;
use super::scan::Scan;
use super::table::{Field, SECRET, Shape, Store};

/// Stands for the six random characters at the end of a secret's ARN.
const SECRET_SUFFIX: &str = "-AbCdEf";

/// Returns the other end with a name or ARN, unless that needs an unknown Region.
type PeerOfName<'a> = &'a dyn Fn(&str) -> Option<Peer>;

/// A deployed resource, in the terms that Terraform and CloudFormation share.
pub(crate) struct Resource<'a> {
    pub(crate) address: &'a str,
    pub(crate) resource_type: &'a str,
    pub(crate) source: Source,
    pub(crate) partition: &'a str,
    pub(crate) account: AccountId,
    pub(crate) region: Option<Region>,
    /// The ARN that it has in AWS, if a state or the user has given it.
    pub(crate) arn: Option<&'a str>,
    /// The name or ARN that a template's `Ref` gives for it.
    pub(crate) reference: Option<String>,
    /// The hash from which its name is invented, if it has none.
    pub(crate) hash: u128,
    /// The values at the paths of its shape.
    pub(crate) values: &'a Property,
    /// The keys in its other values.
    pub(crate) scan: Scan,
}

impl Resource<'_> {
    /// Returns the text that a reference to this resource stands for, if other resources can link to it.
    pub(crate) fn as_referent(&self) -> Option<(Referent, String)> {
        let unknowns = Unknowns { cause: GapCause::NotLoaded, resolve: &|_, _| None };
        let reader = Reader::new(self, unknowns)?;
        match (reader.shape.is_fragment(), reader.shape.has(Field::Name)) {
            (_, false) => None,
            (true, true) => Some((Referent::Group, reader.name())),
            (false, true) => Some((Referent::End, reader.identity().0?)),
        }
    }

    /// Returns a consumer at this resource's place, without an ARN, a key or links.
    pub(super) fn consumer(&self, row: Row, service: &str) -> Consumer {
        Consumer {
            source: Some(self.source.clone()),
            region: self.region.clone(),
            ..Consumer::new(self.address, self.resource_type, row, service, self.account)
        }
    }

    fn invented_name(&self) -> String {
        format!("keyrum-{:016x}", self.hash >> 64)
    }
}

/// A resource with its shape.
pub(super) struct Reader<'a> {
    resource: &'a Resource<'a>,
    pub(super) shape: &'static Shape,
    pub(super) fields: Fields<'a>,
}

impl<'a> Reader<'a> {
    /// Returns `None` if the resource's type has no shape.
    pub(super) fn new(resource: &'a Resource<'a>, unknowns: Unknowns<'a>) -> Option<Self> {
        let shape = Shape::of(resource.resource_type)?;
        Some(Self { resource, shape, fields: Fields { values: resource.values, paths: shape.fields, unknowns } })
    }

    /// Returns the owner or the fragments that the resource is, and the secret with its password.
    pub(super) fn ends(&self) -> Vec<Consumer> {
        if self.shape.store.row == Row::Regional
            || self.fields.is_set(Field::Cluster)
            || self.shape.has(Field::ObjectKey)
        {
            Vec::new()
        } else if self.shape.has(Field::Fragments) {
            let blocks = self.fields.blocks(Field::Fragments, self.shape.block_fields);
            blocks.filter(|block| block.is_set(Field::Target)).flat_map(|block| self.fragments(block)).collect()
        } else if self.shape.is_fragment() {
            self.fragments(self.fields)
        } else {
            [self.owner()].into_iter().chain(self.password_secret()).collect()
        }
    }

    /// Returns the ARN for the name or ARN of a resource in the same store, account and Region.
    pub(super) fn arn_of(&self, name: &str) -> Option<String> {
        self.arn_in(self.shape.store, name, self.resource.region.as_ref())
    }

    fn arn_in(&self, store: Store, name: &str, region: Option<&Region>) -> Option<String> {
        store.arn(name, self.resource.partition, region, self.resource.account)
    }

    fn name(&self) -> String {
        let name = self.resource.reference.clone().or_else(|| self.fields.known_text(Field::Name));
        self.shape.store.stored_name(&name.unwrap_or_else(|| self.resource.invented_name()))
    }

    fn identity(&self) -> (Option<String>, Invented) {
        if let Some(arn) = self.resource.arn {
            return (Some(arn.to_owned()), Invented::Nothing);
        }

        let is_secret = self.shape.store.row == Row::Secret;
        let mut name = self.name();
        if is_secret && !name.starts_with("arn:") {
            name += SECRET_SUFFIX;
        }
        let invented = match self.fields.known_text(Field::Name) {
            None => Invented::Name,
            Some(_) if is_secret => Invented::Suffix,
            Some(_) => Invented::Nothing,
        };
        (self.arn_of(&name), invented)
    }

    fn owner(&self) -> Consumer {
        let (arn, invented) = self.identity();
        let mut owner = Consumer { invented, ..self.consumer(self.fields, arn) };

        let is_own = |link: &mut Link| {
            owner.row == Row::Table
                && matches!(&link.peer, Peer::Replica(replica) if owner.region.as_ref() == Some(&replica.region))
        };
        if let Some(Link { peer: Peer::Replica(own), .. }) = owner.links.extract_if(.., is_own).next() {
            owner.policy = own.policy;
            if own.key != Key::Unstated && owner.key != Key::None {
                owner.key = own.key;
            }
        }
        owner
    }

    /// Returns a fragment for each owner that some fields name.
    fn fragments(&self, fields: Fields<'_>) -> Vec<Consumer> {
        let mut owners = Vec::from_iter(fields.texts(Field::Owner).map(|name| self.arn_of(name.known()?)));
        let is_group = self.shape.has(Field::Name);
        if owners.is_empty() && !is_group {
            owners.push(None);
        }

        let fragment_of = |arn| {
            let mut fragment = Consumer { is_fragment: true, ..self.consumer(fields, arn) };
            if is_group {
                fragment.links.push(self.link(Peer::Group(self.name())));
            }
            // The Region of a replica or a group is not that of its owner.
            if fragment.arn.is_none() && (is_group || self.shape.has(Field::ReplicaKey)) {
                fragment.region = None;
            }
            fragment
        };
        owners.into_iter().map(fragment_of).collect()
    }

    fn password_secret(&self) -> Option<Consumer> {
        let key = self.fields.key(Field::PasswordKey)?;
        let (arn, invented) = match self.fields.known_text(Field::PasswordSecret) {
            Some(arn) => (Some(arn), Invented::Nothing),
            None => {
                let name = format!("rds!{}{SECRET_SUFFIX}", self.resource.invented_name());
                (self.arn_in(SECRET, &name, self.resource.region.as_ref()), Invented::Name)
            }
        };
        Some(Consumer { arn, invented, key, ..self.resource.consumer(SECRET.row, SECRET.service) })
    }

    /// Returns the consumer that some fields describe, in the account and Region of its ARN.
    fn consumer(&self, fields: Fields<'_>, arn: Option<String>) -> Consumer {
        let Store { row, service, .. } = self.shape.store;
        let mut consumer = self.resource.consumer(row, service);
        if let Some(arn) = &arn {
            consumer.account = account_id_of(arn).unwrap_or(consumer.account);
            consumer.region = region_of(arn).and_then(|name| name.parse().ok()).or(consumer.region);
        }

        Consumer {
            key: self.data_key(fields),
            bucket_key: fields.flag(Field::BucketKey),
            is_dual_layer: fields.known_text(Field::Algorithm).is_some_and(|name| name == "aws:kms:dsse"),
            policy: fields.policy(Field::Policy),
            links: self.peers(fields, arn.as_deref()).into_iter().map(|peer| self.link(peer)).collect(),
            arn,
            ..consumer
        }
    }

    fn data_key(&self, fields: Fields<'_>) -> Key {
        if !self.shape.has(Field::DataKey) {
            return Key::Unstated;
        }

        let named = fields.key(Field::DataKey);
        let is_copy =
            fields.is_set(Field::Original) || (fields.is_set(Field::Group) && !fields.is_set(Field::OwnLogin));
        let uses_kms = match (self.shape.store.row, fields.text(Field::Algorithm)) {
            (Row::Secret | Row::Backup, _) => Shown::Known(true),
            (Row::Bucket, Some(Shown::Known(algorithm))) => Shown::Known(algorithm.starts_with("aws:kms")),
            (Row::Bucket, Some(Shown::Unknown(cause))) => Shown::Unknown(cause),
            (Row::Table, _) => fields.flag(Field::IsEncrypted),
            // A read replica names its key without the flag.
            _ if named.is_some() => Shown::Known(true),
            // A database's copy has no default key. In another Region, AWS refuses to create it.
            (Row::Database | Row::DocumentDb, _) if is_copy => Shown::Known(false),
            _ => fields.flag(Field::IsEncrypted),
        };
        match uses_kms {
            Shown::Known(true) => named.unwrap_or(Key::AwsManaged),
            Shown::Known(false) => Key::None,
            Shown::Unknown(cause) => Key::Unknown(cause),
        }
    }

    /// Returns the other ends that some fields name. `arn` is the consumer's own.
    fn peers(&self, fields: Fields<'_>, arn: Option<&str>) -> Vec<Peer> {
        let cause = fields.unknowns.cause;
        let store = self.shape.store;
        let mut peers = Vec::new();

        let role = fields.text(Field::Role).unwrap_or(Shown::Unknown(GapCause::NotLoaded));
        for rule in fields.blocks(Field::Rules, self.shape.block_fields) {
            let destination = rule.known_text(Field::Destination).and_then(|name| self.arn_of(&name));
            // A plan shows `"${aws_s3_bucket.a.arn}-copy"` as a reference to the source itself.
            peers.push(rule.rule(&role, destination.filter(|other| Some(other.as_str()) != arn)));
        }

        let default_key = if store.row == Row::Table { Key::Unstated } else { Key::AwsManaged };
        for replica in fields.blocks(Field::Replicas, self.shape.block_fields) {
            let region = replica.known_text(Field::ReplicaRegion).and_then(|name| name.parse().ok());
            peers.push(replica.replica(region, default_key.clone()));
        }
        if self.shape.has(Field::ReplicaKey) {
            peers.push(fields.replica(self.resource.region.clone(), default_key));
        }

        let region_of_original = match fields.text(Field::OriginalRegion) {
            Some(name) => name.known().and_then(|name| name.parse().ok()),
            None => self.resource.region.clone(),
        };
        let original = |name: &str| self.arn_in(store, name, region_of_original.as_ref()).map(Peer::Original);
        let target = |name: &str| self.arn_of(name).map(Peer::Target);
        let group = |name: &str| Some(Peer::Group(store.stored_name(name)));
        let links: [(Field, PeerOfName<'_>); 3] =
            [(Field::Original, &original), (Field::Target, &target), (Field::Group, &group)];
        for (field, peer_of) in links {
            let peer = |name: Shown<String>| name.known().and_then(|it| peer_of(it)).unwrap_or(Peer::Unknown(cause));
            peers.extend(fields.texts(field).map(peer));
        }

        if fields.is_set(Field::Unfollowed) {
            peers.push(Peer::Unknown(GapCause::NotLoaded));
        }
        peers
    }

    fn link(&self, peer: Peer) -> Link {
        Link { address: self.resource.address.to_owned(), source: Some(self.resource.source.clone()), peer }
    }
}
