//! Splits and builds ARNs, which have the form `arn:PARTITION:SERVICE:REGION:ACCOUNT:RESOURCE`.
//!
//! | To read | Use |
//! |---|---|
//! | The ARN of a key or an alias | [`Arn`] |
//! | A complete ARN of any service | [`ArnParts`] |
//! | One field of a text that may be a partial ARN, or none | [`account_of`] and its neighbors, which only count colons |
//!
//! The state machine authorizes with this module, so a change to what it accepts changes replicated results.

use crate::{AccountId, AliasName, KeyId, Region};

/// The fields of an ARN of any service. None is validated, and each may be empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ArnParts<'a> {
    /// The partition, such as `aws` or `aws-cn`.
    pub partition: &'a str,
    /// The service, such as `kms` or `iam`.
    pub service: &'a str,
    /// The Region name. It is empty for a global service.
    pub region: &'a str,
    /// The account ID. It is `aws` for an AWS managed policy, and empty for a bucket.
    pub account: &'a str,
    /// Everything after the fifth colon, such as `role/orders`. It may contain more colons.
    pub resource: &'a str,
}

impl<'a> ArnParts<'a> {
    /// Splits an ARN, or returns `None` if the text does not start with `arn:` or has fewer than six fields.
    pub fn parse(text: &'a str) -> Option<Self> {
        if !text.starts_with("arn:") {
            return None;
        }
        Self::with_any_prefix(text)
    }

    /// Like [`Self::parse`], but ignores the first field.
    pub fn with_any_prefix(text: &'a str) -> Option<Self> {
        let mut fields = text.splitn(6, ':').skip(1);
        Some(Self {
            partition: fields.next()?,
            service: fields.next()?,
            region: fields.next()?,
            account: fields.next()?,
            resource: fields.next()?,
        })
    }
}

/// An ARN of the form `arn:<partition>:kms:<region>:<account>:<resource>`.
///
/// Only the overall structure is validated. The parts are the caller's original text, so that error messages can quote
/// them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Arn<'a> {
    /// The partition, such as `aws` or `aws-cn`.
    pub partition: &'a str,
    /// The Region name, not validated.
    pub region: &'a str,
    /// The account ID, not validated.
    pub account: &'a str,
    /// The key or alias that the ARN identifies.
    pub resource: Resource<'a>,
}

/// The last part of a KMS ARN.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource<'a> {
    /// A key (`key/<id>`). Holds the ID, which is not validated.
    Key(&'a str),
    /// An alias (`alias/<name>`). Holds the name, including `alias/`.
    Alias(&'a str),
}

impl<'a> Arn<'a> {
    /// Parses a KMS ARN, or returns `None` if the text has a different structure.
    pub fn parse(text: &'a str) -> Option<Self> {
        let ArnParts { partition, service: "kms", region, account, resource } = ArnParts::parse(text)? else {
            return None;
        };
        let resource = match resource.strip_prefix("key/") {
            Some(id) => Resource::Key(id),
            None if resource.starts_with("alias/") => Resource::Alias(resource),
            None => return None,
        };
        Some(Self { partition, region, account, resource })
    }
}

/// Returns the partition of an ARN, which is its second field.
pub fn partition_of(arn: &str) -> Option<&str> {
    arn.split(':').nth(1)
}

/// Returns the service of an ARN, which is its third field.
pub fn service_of(arn: &str) -> Option<&str> {
    arn.split(':').nth(2)
}

/// Returns the Region name of an ARN, which is its fourth field.
pub fn region_of(arn: &str) -> Option<&str> {
    arn.split(':').nth(3)
}

/// Returns the account of an ARN, which is its fifth field.
pub fn account_of(arn: &str) -> Option<&str> {
    arn.split(':').nth(4)
}

/// Returns the account of an ARN if it is a valid account ID.
pub fn account_id_of(arn: &str) -> Option<AccountId> {
    account_of(arn)?.parse().ok()
}

/// Returns the resource part of an ARN, which follows the fifth colon. The parts are short, so a plain byte scan is
/// used.
pub fn resource_of(arn: &str) -> Option<&str> {
    let mut colons = arn.bytes().enumerate().filter(|(_, byte)| *byte == b':');
    let (at, _) = colons.nth(4)?;
    Some(&arn[at + 1..])
}

/// Returns what follows the last colon of an ARN, such as a bucket's name. A plain name is returned as it is.
pub fn last_field_of(name_or_arn: &str) -> &str {
    name_or_arn.rsplit_once(':').map_or(name_or_arn, |(_, last)| last)
}

/// Returns what follows `:key/` in the ARN of a key, or in a pattern for one.
pub fn key_id_of(arn: &str) -> Option<&str> {
    arn.rsplit_once(":key/").map(|(_, id)| id)
}

/// Returns the ARN of an account's root user. The search for a caller's grants needs it, so it avoids `format!`.
pub fn root_arn(partition: &str, account: AccountId) -> String {
    let account = account.digits();
    let account = std::str::from_utf8(&account).expect("digits are ASCII");
    ["arn:", partition, ":iam::", account, ":root"].concat()
}

/// Returns the ARN of a key in a Region.
///
/// Every request builds one or two key ARNs, so this function avoids `format!` and allocates only once.
pub fn key_arn(region: &Region, account: AccountId, key: KeyId) -> String {
    let (mut id, account) = ([0; 36], account.digits());
    let parts = [
        "arn:",
        region.partition(),
        ":kms:",
        region.as_str(),
        ":",
        std::str::from_utf8(&account).expect("digits are ASCII"),
        ":key/",
        key.write_text(&mut id),
    ];
    parts.concat()
}

/// Returns the ARN of an alias in a Region.
pub fn alias_arn(region: &Region, account: AccountId, alias: &AliasName) -> String {
    format!("arn:{}:kms:{region}:{account}:{alias}", region.partition())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a field in the wrong position, a resource that is cut at a colon, and an accepted partial ARN.
    #[test]
    fn an_arn_of_any_service_is_split() {
        let text = "arn:aws:logs:eu-west-1:111122223333:log-group:app";
        let (partition, service, region, account) = ("aws", "logs", "eu-west-1", "111122223333");
        let expected = ArnParts { partition, service, region, account, resource: "log-group:app" };
        assert_eq!(ArnParts::parse(text), Some(expected));
        assert_eq!(last_field_of(text), "app");

        let partial = "arn:aws:logs:eu-west-1:111122223333";
        assert_eq!((ArnParts::parse(partial), resource_of(partial)), (None, None));
        let fields = [partition_of(partial), service_of(partial), region_of(partial), account_of(partial)];
        assert_eq!(fields, [partition, service, region, account].map(Some));

        let misspelled = text.replacen("arn", "urn", 1);
        assert_eq!((ArnParts::parse(&misspelled), ArnParts::with_any_prefix(&misspelled)), (None, Some(expected)));
    }

    /// Catches an ARN whose parts are parsed or formatted in the wrong position.
    #[test]
    fn arns_are_parsed_and_formatted() {
        let arn = Arn::parse("arn:aws:kms:eu-west-1:000000000000:key/k").unwrap();
        assert_eq!((arn.region, arn.resource), ("eu-west-1", Resource::Key("k")));
        let arn = Arn::parse("arn:aws:kms:eu-west-1:000000000000:alias/a/b").unwrap();
        assert_eq!(arn.resource, Resource::Alias("alias/a/b"));
        let id = KeyId::single_region([0x1f; 16]);
        assert_eq!(
            key_arn(&"cn-north-1".parse().unwrap(), "001234567890".parse().unwrap(), id),
            "arn:aws-cn:kms:cn-north-1:001234567890:key/1f1f1f1f-1f1f-4f1f-9f1f-1f1f1f1f1f1f"
        );
        for bad in ["", "arn:aws:s3:::key/x", "arn:aws:kms:r:a", "arn:aws:kms:r:a:grant/x"] {
            assert_eq!(Arn::parse(bad), None, "{bad}");
        }
    }
}
