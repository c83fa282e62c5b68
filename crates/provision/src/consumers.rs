//! Finds the *consumers* for the failover check: the resources that name a key, or are one end of a copy of data.
//!
//! Templates, states and plans share one table, so that a deployment cannot pass in only one of its forms. A loader takes
//! each resource that Keyrum does not load through these steps:
//!
//! 1. It converts the resource's values to a [`Property`].
//! 2. [`take_fields`] removes the values that `table` lists for the resource's type.
//! 3. A [`Scan`] searches the other values for keys, and the loader drops them.
//! 4. [`read`] turns the resources into consumers, which the loader stores as notes.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_control::failover::GapCause;
use keyrum_control::failover::consumer::{Consumer, Key, Link, Peer, Row, Shown};

pub(crate) use self::fields::{Referent, Unknowns};
pub(crate) use self::property::{Property, Unknown};
use self::reader::Reader;
pub(crate) use self::reader::Resource;
pub(crate) use self::scan::{Scan, parse_key_id};
use self::table::Field;
pub(crate) use self::table::Shape;

mod fields;
mod property;
mod reader;
mod scan;
mod table;

/// Removes the values that the table lists for a type of resource, and returns them.
pub(crate) fn take_fields(resource_type: &str, values: &mut Property) -> Property {
    let Some(shape) = Shape::of(resource_type).filter(|shape| !shape.fields.is_empty()) else {
        return Property::default();
    };
    let mut fields = values.take(&Vec::from_iter(shape.paths().iter().map(String::as_str)));
    shape.mask(&mut fields);
    fields
}

/// Returns the consumers of some resources that can refer to each other, each with the index of its resource.
pub(crate) fn read(resources: &[Resource<'_>], unknowns: Unknowns<'_>) -> Vec<(usize, Consumer)> {
    let readers = Vec::from_iter(resources.iter().map(|resource| Reader::new(resource, unknowns)));
    let mut consumers = Vec::new();
    for (index, reader) in readers.iter().enumerate() {
        consumers.extend(reader.iter().flat_map(Reader::ends).map(|end| (index, end)));
    }
    mark_possible_peers(&mut consumers, unknowns.cause);
    mark_possible_owners(&mut consumers, unknowns.cause);

    let mut default_keys = BTreeMap::<String, Scan>::new();
    for (_, consumer) in consumers.iter().filter(|(_, consumer)| consumer.row == Row::Bucket) {
        if let (Some(arn), Key::Named(name)) = (&consumer.arn, &consumer.key) {
            default_keys.entry(arn.clone()).or_default().add_text(name);
        }
    }
    for (index, (resource, reader)) in resources.iter().zip(&readers).enumerate() {
        let others = without_copies(resource, reader.as_ref(), &default_keys, unknowns.cause);
        consumers.extend(others.into_iter().map(|other| (index, other)));
    }
    consumers
}

/// Gives an unknown link to each bucket or database under a customer's key that has no copy, if an unknown link from another
/// Region may lead to it. A module's `dynamic` rule hides its destination, which must not look uncopied.
fn mark_possible_peers(consumers: &mut [(usize, Consumer)], cause: GapCause) {
    let mut origins = BTreeSet::new();
    let mut linked = BTreeSet::new();
    let mut encrypted = BTreeSet::new();
    for (_, consumer) in consumers.iter() {
        if matches!(consumer.key, Key::Named(_) | Key::Unknown(_)) {
            encrypted.extend(consumer.arn.clone());
        }
        for link in &consumer.links {
            linked.extend(consumer.arn.clone());
            match &link.peer {
                Peer::Unknown(_) => _ = origins.insert((consumer.row, consumer.region.clone())),
                Peer::Destination(rule) => _ = linked.insert(rule.bucket.clone()),
                Peer::Original(arn) | Peer::Target(arn) => _ = linked.insert(arn.clone()),
                Peer::Replica(_) | Peer::Group(_) | Peer::Disabled { .. } => {}
            }
        }
    }

    for (_, owner) in consumers.iter_mut().filter(|(_, consumer)| !consumer.is_fragment) {
        let is_uncopied = owner.arn.as_ref().is_some_and(|arn| encrypted.contains(arn) && !linked.contains(arn));
        let may_be_peer = matches!(owner.row, Row::Bucket | Row::Database | Row::DocumentDb)
            && origins.iter().any(|(row, region)| *row == owner.row && *region != owner.region);
        if is_uncopied && may_be_peer {
            add_unknown_link(owner, cause);
        }
    }
}

fn add_unknown_link(owner: &mut Consumer, cause: GapCause) {
    let peer = Peer::Unknown(cause);
    owner.links.push(Link { address: owner.address.clone(), source: owner.source.clone(), peer });
}

/// Makes an owner's key, policy or links unknown if a fragment with an unknown owner may set them. Without that, a
/// plan's bucket would look unencrypted or uncopied.
fn mark_possible_owners(consumers: &mut Vec<(usize, Consumer)>, cause: GapCause) {
    let is_stray = |fragment: &Consumer| fragment.is_fragment && fragment.arn.is_none();
    let places_where = |states: fn(&Consumer) -> bool| {
        let fragments =
            consumers.iter().map(|(_, fragment)| fragment).filter(|fragment| is_stray(fragment) && states(fragment));
        BTreeSet::from_iter(fragments.map(|fragment| (fragment.row, fragment.region.clone())))
    };
    let keys = places_where(|fragment| !matches!(fragment.key, Key::Unstated | Key::None));
    let policies = places_where(|fragment| fragment.policy.is_some());
    let links = places_where(|fragment| !fragment.links.is_empty());

    for (_, consumer) in consumers.iter_mut().filter(|(_, consumer)| !consumer.is_fragment) {
        let places = [(consumer.row, consumer.region.clone()), (consumer.row, None)];
        let is_in = |marked: &BTreeSet<_>| places.iter().any(|place| marked.contains(place));
        if is_in(&keys) && consumer.key == Key::None {
            consumer.key = Key::Unknown(cause);
        }
        if is_in(&policies) {
            consumer.policy = Some(Shown::Unknown(cause));
        }
        if is_in(&links) && consumer.links.is_empty() {
            add_unknown_link(consumer, cause);
        }
    }

    // It is unknown whose key such a fragment has, and so whether that data is copied. A plan's apply also shows which
    // key the owner of a link has.
    for (_, fragment) in consumers.iter_mut().filter(|(_, fragment)| is_stray(fragment)) {
        if matches!(fragment.key, Key::Named(_)) || (cause == GapCause::KnownAfterApply && !fragment.links.is_empty()) {
            fragment.key = Key::Unknown(cause);
        }
    }
    consumers.retain(|(_, it)| !is_stray(it) || !it.links.is_empty() || matches!(it.key, Key::Unknown(_)));
}

/// Returns the consumers for the keys that a resource names apart from those of its copies. `default_keys` has the key of
/// each bucket, by its ARN.
fn without_copies(
    resource: &Resource<'_>,
    reader: Option<&Reader<'_>>,
    default_keys: &BTreeMap<String, Scan>,
    cause: GapCause,
) -> Vec<Consumer> {
    let scan_of = |field| {
        let mut scan = Scan::default();
        match reader.and_then(|reader| reader.fields.key(field)) {
            Some(Key::Named(name)) => scan.add_text(&name),
            Some(Key::Unknown(_)) => scan.has_unknown_key = true,
            _ => {}
        }
        scan
    };

    let mut scan = resource.scan.clone();
    let mut of_object = scan_of(Field::ObjectKey);
    let bucket = reader.and_then(|reader| reader.arn_of(&reader.fields.known_text(Field::Owner)?));
    if let Some(default) = bucket.as_ref().and_then(|arn| default_keys.get(arn)) {
        of_object.mentions.retain(|own| default.mentions.iter().all(|other| other.digest != own.digest));
    }
    let mut links = Vec::new();
    if let Some(bucket) = bucket
        && !of_object.is_empty()
    {
        let (address, source) = (resource.address.to_owned(), Some(resource.source.clone()));
        links.push(Link { address, source, peer: Peer::Target(bucket) });
    }
    scan.mentions.append(&mut of_object.mentions);
    scan.has_unknown_key |= of_object.has_unknown_key;

    let store = reader.map(|reader| reader.shape.store);
    let row = if store.is_some_and(|store| store.row == Row::Regional) { Row::Regional } else { Row::Other };
    let service = store.map_or_else(|| service_of_type(resource.resource_type), |store| store.service.to_owned());
    let consumer = |(row, scan): (Row, Scan)| Consumer {
        key: if scan.has_unknown_key { Key::Unknown(cause) } else { Key::Unstated },
        mentions: scan.mentions.into_iter().collect(),
        links: links.clone(),
        ..resource.consumer(row, &service)
    };
    let scans = [(row, scan), (Row::Regional, scan_of(Field::MetricsKey))];
    scans.into_iter().filter(|(_, scan)| !scan.is_empty()).map(consumer).collect()
}

/// Guesses a service's name in `kms:ViaService` from one of its types, such as `aws_ssm_parameter`.
fn service_of_type(resource_type: &str) -> String {
    let word = resource_type.split(['_', ':']).filter(|word| !word.is_empty()).nth(1).unwrap_or_default();
    match word.to_ascii_lowercase().as_str() {
        "ebs" | "instance" | "launch" | "ami" | "autoscaling" => "ec2",
        "db" | "docdb" | "neptune" => "rds",
        "serverless" => "lambda",
        "sfn" | "stepfunctions" => "states",
        "opensearch" | "opensearchservice" | "elasticsearch" => "es",
        "msk" => "kafka",
        other => other,
    }
    .to_owned()
}

#[cfg(test)]
mod tests;
