//! Names the data at an end, as policies and encryption contexts do.
//!
//! The ARN of some data is an end's *stem* and a *tail*. The tail is the same at both ends of a copy:
//!
//! | End | Stem | Tail |
//! |---|---|---|
//! | Bucket | `arn:aws:s3:::orders` | An object's name, such as `/invoices/any-other` |
//! | Secret | `arn:aws:secretsmanager:us-east-1:111122223333:secret:db` | The suffix that AWS adds, such as `-AbCdEf` |
//! | Table | `arn:aws:dynamodb:us-east-1:111122223333:table/carts` | Nothing, or an index |
//!
//! A principal is tried with the tails that its own policies name, so that a reader of one prefix counts as a reader.

use std::collections::BTreeMap;

use keyrum_authz::matches_wildcards;
use keyrum_types::{ArnParts, resource_of};

use super::data_actions::replace_variables;
use super::graph::End;
use super::services::Service;
use crate::consumer::{Invented, Row};
use crate::resolved_policies::PLACEHOLDER_PREFIX;
use crate::site::Actor;
use crate::values::OTHER;

/// The length of the hyphen and the six characters that end a secret's ARN.
const SUFFIX_BYTES: usize = 7;

/// An encryption context.
pub(crate) type Context = BTreeMap<String, String>;

/// Splits the ARN or the name of a secret before its suffix.
fn split_suffix(text: &str) -> Option<(&str, &str)> {
    text.split_at_checked(text.len().checked_sub(SUFFIX_BYTES)?).filter(|(_, suffix)| suffix.starts_with('-'))
}

impl End {
    fn stem(&self) -> &str {
        match split_suffix(&self.arn) {
            Some((stem, _)) if self.row == Row::Secret => stem,
            _ => &self.arn,
        }
    }

    /// Returns the name in its ARN, with a secret's suffix.
    pub(crate) fn name_in_arn(&self) -> &str {
        let prefix = Service::of(self.row).map_or("", |service| service.name_prefix);
        resource_of(&self.arn).unwrap_or_default().trim_prefix(prefix)
    }

    /// Returns the tail of data that no policy singles out. `prefix` starts the name of an object.
    pub(crate) fn plain_tail(&self, prefix: &str) -> String {
        if self.row == Row::Bucket { format!("/{prefix}{OTHER}") } else { self.arn[self.stem().len()..].to_owned() }
    }

    /// Returns the tail of the data that a policy's pattern singles out for a principal, if it does.
    pub(crate) fn tail_in(&self, pattern: &str, actor: &Actor) -> Option<String> {
        let service = Service::of(self.row)?;
        let arn = ArnParts::parse(pattern).filter(|arn| arn.service == service.name)?;
        let named = arn.resource.strip_prefix(service.name_prefix)?;
        let named = replace_variables(named, &|key| actor.attribute(key).unwrap_or(OTHER).to_owned());

        let own_name = self.name_in_arn();
        let tail = if self.row == Row::Secret {
            let (name, suffix) = split_suffix(&named)?;
            let is_own = self.invented == Invented::Suffix && split_suffix(own_name)?.0 == name;
            if !is_own || suffix.contains(['*', '?']) {
                return None;
            }
            suffix
        } else {
            let (name, rest) = named.split_at(named.find('/')?);
            let names_data = self.row == Row::Bucket || rest.starts_with("/index/");
            if !names_data || !matches_wildcards(name, own_name) {
                return None;
            }
            rest
        };
        Some(tail.replace('*', OTHER).replace('?', "0"))
    }

    /// Returns whether a pattern may cover its data in AWS, although the files cannot show that.
    pub(crate) fn may_be_meant_by(&self, pattern: &str) -> bool {
        hides_its_end(pattern, self.row) || (self.invented == Invented::Name && has_open_name(pattern, self.row))
    }

    /// Returns the ARN of the data with a tail.
    pub(crate) fn data_arn(&self, tail: &str) -> String {
        format!("{}{tail}", self.stem())
    }

    /// Returns a value of its encryption context for a policy, without the part that Keyrum has invented.
    pub(crate) fn pattern_of(&self, value: &str) -> String {
        match (self.invented, split_suffix(value)) {
            (Invented::Suffix, Some((stem, _))) => format!("{stem}-??????"),
            (Invented::Name, _) => value.replace(self.name_in_arn(), &format!("<the name of {}>", self.name)),
            _ => value.to_owned(),
        }
    }

    /// Returns the encryption context with which the service asks for the data with a tail.
    pub(crate) fn context(&self, tail: &str, has_bucket_key: bool) -> Context {
        let pairs = match self.row {
            Row::Bucket if has_bucket_key => vec![("aws:s3:arn", self.arn.clone())],
            Row::Bucket => vec![("aws:s3:arn", self.data_arn(tail))],
            Row::Secret => vec![("SecretARN", self.data_arn(tail)), ("SecretVersionId", OTHER.to_owned())],
            Row::Table => vec![
                ("aws:dynamodb:tableName", self.name_in_arn().to_owned()),
                ("aws:dynamodb:subscriberId", self.account.to_string()),
            ],
            _ => vec![("aws:rds:db-id", OTHER.to_owned())],
        };
        pairs.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    }
}

/// Returns whether a pattern may stand for any end of a row: it is an unknown value, or an access point of S3.
fn hides_its_end(pattern: &str, row: Row) -> bool {
    let is_access_point = |arn: ArnParts<'_>| arn.service == "s3" && arn.resource.starts_with("accesspoint/");
    pattern.starts_with(PLACEHOLDER_PREFIX)
        || (row == Row::Bucket && ArnParts::parse(pattern).is_some_and(is_access_point))
}

/// Returns whether a pattern has a `*` in the name of an end of a row, so that it may match a name that AWS generates.
pub(crate) fn has_open_name(pattern: &str, row: Row) -> bool {
    if let Some(service) = Service::of(row)
        && let Some(arn) = ArnParts::parse(pattern)
        && matches_wildcards(arn.service, service.name)
        && let Some(name) = arn.resource.strip_prefix(service.name_prefix)
    {
        // A generated name has no slash.
        return name.split('/').next().is_some_and(|name| name.contains('*'));
    }
    false
}

/// Returns the text with which the name of every end of a row that a pattern matches starts, or `None` if the pattern
/// is for another service. It is empty if the pattern may match any end.
pub(crate) fn name_start(pattern: &str, row: Row) -> Option<&str> {
    let service = Service::of(row)?;
    if hides_its_end(pattern, row) {
        return Some("");
    }
    let Some(arn) = ArnParts::parse(pattern) else {
        return Some("");
    };
    if !matches_wildcards(arn.service, service.name) {
        return None;
    }

    let literal = arn.resource.split(['*', '?', '$']).next().unwrap_or_default();
    let name = literal.strip_prefix(service.name_prefix).unwrap_or_default();
    match split_suffix(name) {
        // Keyrum may have invented another suffix.
        Some((without_suffix, _)) if row == Row::Secret && literal == arn.resource => Some(without_suffix),
        _ if row == Row::Secret => Some(name),
        _ => name.split('/').next(),
    }
}
