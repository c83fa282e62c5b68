//! Gives each consumer and copy a name of its own, so that accepting one accepts no other.
//!
//! A name is the logical ID or Terraform address, and grows only if that is ambiguous:
//!
//! | The address is also that of | Name |
//! |---|---|
//! | A resource in another Region | `Bucket@eu-west-1` |
//! | A resource of another stack or file in the same Region | `main/Bucket` |
//! | A resource of an equally named stack or file in another account | `111122223333/main/Bucket` |
//! | A resource of an equally named file in another directory | `111122223333/prod/terraform.tfstate/aws_s3_bucket.main` |
//! | A copy to another destination | `Secret/eu-west-1`, or for a bucket `Bucket/Archive` |

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::graph::{CopyGraph, DataLink};
use crate::consumer::{Consumer, Row};

/// Returns the consumers, with the addresses that several resources have told apart.
pub(super) fn with_distinct_addresses<'c>(consumers: impl Iterator<Item = &'c Consumer> + Clone) -> Vec<Consumer> {
    let mut by_address = BTreeMap::<&str, Vec<&Consumer>>::new();
    consumers.clone().for_each(|consumer| by_address.entry(&consumer.address).or_default().push(consumer));

    Vec::from_iter(consumers.map(|consumer| {
        let address = address_among(consumer, &by_address[consumer.address.as_str()]);
        let mut consumer = consumer.clone();
        for link in consumer.links.iter_mut().filter(|link| link.address == consumer.address) {
            link.address.clone_from(&address);
        }
        Consumer { address, ..consumer }
    }))
}

/// Returns a text that may set a consumer apart from another with its address and Region.
type Prefix = fn(&Consumer) -> Option<String>;

/// From the shortest to the longest.
const PREFIXES: [Prefix; 3] = [
    |consumer| Some(origin_of(consumer)?.to_owned()),
    |consumer| {
        Some(format!("{}/{}", consumer.account, origin_of(consumer).unwrap_or_default()).trim_suffix('/').to_owned())
    },
    |consumer| Some(format!("{}/{}", consumer.account, file_of(consumer)?)),
];

/// Returns a consumer's stack, or else the name of its file without the extension.
fn origin_of(consumer: &Consumer) -> Option<&str> {
    consumer.stack.as_deref().or_else(|| Path::new(file_of(consumer)?).file_stem()?.to_str())
}

fn file_of(consumer: &Consumer) -> Option<&str> {
    consumer.source.as_ref().map(|source| source.file.as_str())
}

/// Returns a consumer's address, with what distinguishes it from the others that have it.
fn address_among(own: &Consumer, namesakes: &[&Consumer]) -> String {
    // One resource can be several consumers, and two files can be versions of one resource.
    let is_other = |other: &&&Consumer| {
        let is_elsewhere = (&other.stack, file_of(other)) != (&own.stack, file_of(own))
            || (own.stack.is_some() && (&other.region, other.account) != (&own.region, own.account));
        is_elsewhere && (own.arn.is_none() || other.arn != own.arn)
    };
    let others = || namesakes.iter().filter(is_other);

    let mut address = own.address.clone();
    let neighbors = Vec::from_iter(others().filter(|other| other.region == own.region));
    if !neighbors.is_empty() {
        let distinguishes = |prefix: &&Prefix| neighbors.iter().all(|other| prefix(other) != prefix(own));
        let prefix = PREFIXES.iter().find(distinguishes).and_then(|prefix| prefix(own));
        address = prefix.map_or_else(|| address.clone(), |prefix| format!("{prefix}/{address}"));
    }
    match &own.region {
        Some(region) if others().any(|other| other.region != own.region) => format!("{address}@{region}"),
        _ => address,
    }
}

/// Adds the destination to the names of the copies that one resource declares for several.
pub(super) fn add_destinations(CopyGraph { ends, copies, .. }: &mut CopyGraph) {
    let destination = |copy: &DataLink| match &ends[copy.to].region {
        Some(region) if copy.row != Row::Bucket => region.as_str(),
        _ => ends[copy.to].name.as_str(),
    };

    let mut destinations = BTreeMap::<String, BTreeSet<&str>>::new();
    for copy in copies.iter() {
        destinations.entry(copy.name.clone()).or_default().insert(destination(copy));
    }
    for copy in copies.iter_mut().filter(|copy| destinations[&copy.name].len() > 1) {
        copy.name = format!("{}/{}", copy.name, destination(copy));
    }
}
