//! Knows which values of a request name a resource of one Region, and so change in a failover.
//!
//! For example, Secrets Manager puts a secret's ARN into the encryption context as `SecretARN`. The secret's replica has
//! an ARN in its own Region, so a policy that admits only the first ARN breaks.
//!
//! A bucket is in one Region too, and S3 uses only keys of that Region. But its ARN has no Region, so the bucket that
//! takes over must be inferred: from a Region in its name, or else from the rules of the two keys.

use std::collections::BTreeSet;

use keyrum_types::Region;

use crate::rule::Rule;

/// Replaces the Region in an ARN, in a bucket's name, or in the name of a service such as `logs.us-east-1.amazonaws.com`.
pub(crate) fn translate(text: &str, from: &Region, to: &Region) -> String {
    if let Some(bucket) = bucket_in(text) {
        return with_bucket(text, &bucket.replacen(from.as_str(), to.as_str(), 1));
    }
    let separator = if text.starts_with("arn:") { ':' } else { '.' };
    text.replacen(&format!("{separator}{from}{separator}"), &format!("{separator}{to}{separator}"), 1)
}

/// Returns whether only AWS services write the encryption context pair with this name. Source: AWS KMS Developer Guide,
/// "Using AWS KMS encryption with AWS services".
pub(crate) fn is_written_by_service(name: &str) -> bool {
    name.get(..4).is_some_and(|start| start.eq_ignore_ascii_case("aws:"))
        || ["SecretARN", "PARAMETER_ARN"].iter().any(|known| name.eq_ignore_ascii_case(known))
}

/// Returns the bucket's name in the ARN of a bucket or an object.
pub(crate) fn bucket_in(text: &str) -> Option<&str> {
    let (_, resource) = text.strip_prefix("arn:")?.split_once(":s3:::")?;
    resource.split('/').next()
}

/// Returns the ARN of a bucket or an object with another bucket's name. Any other text stays as it is.
pub(crate) fn with_bucket(text: &str, name: &str) -> String {
    match bucket_in(text) {
        Some(old) => text.replacen(&format!(":s3:::{old}"), &format!(":s3:::{name}"), 1),
        None => text.to_owned(),
    }
}

/// Returns the ARNs and patterns of the buckets and objects that some rules admit: those that an Allow requires, and
/// those that a Deny spares.
pub(crate) fn admitted_buckets<'r>(rules: impl Iterator<Item = &'r Rule>) -> impl Iterator<Item = &'r str> {
    rules
        .flat_map(|rule| rule.conditions.iter().filter(move |condition| condition.is_negated() == rule.is_deny))
        .flat_map(|condition| condition.values.iter().map(String::as_str))
        .filter(|value| bucket_in(value).is_some())
}

/// Returns a bucket of the lost Region and the one that takes over from it, if the rules leave no other choice: each
/// Region's rules admit exactly one bucket that the other's do not. The rules decide nothing if either name has the
/// lost Region, because [`translate`] then knows what to expect.
pub(crate) fn bucket_pair<'r>(
    lost: impl Iterator<Item = &'r Rule>,
    surviving: impl Iterator<Item = &'r Rule>,
    lost_region: &Region,
) -> Option<(&'r str, &'r str)> {
    let lost = BTreeSet::from_iter(admitted_buckets(lost).filter_map(bucket_in));
    let surviving = BTreeSet::from_iter(admitted_buckets(surviving).filter_map(bucket_in));
    let only_one = |own: &BTreeSet<&'r str>, other: &BTreeSet<&'r str>| {
        let names = Vec::from_iter(own.difference(other).copied());
        match names[..] {
            [name] if !name.contains(['*', '?', '$']) && !name.contains(lost_region.as_str()) => Some(name),
            _ => None,
        }
    };
    only_one(&lost, &surviving).zip(only_one(&surviving, &lost))
}
