//! Parses and builds the ARNs of keys and aliases.

use crate::{AccountId, AliasName, KeyId, Region};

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
        let mut parts = text.splitn(6, ':');
        if parts.next() != Some("arn") {
            return None;
        }
        let partition = parts.next()?;
        if parts.next() != Some("kms") {
            return None;
        }
        let (region, account, resource) = (parts.next()?, parts.next()?, parts.next()?);
        let resource = match resource.strip_prefix("key/") {
            Some(id) => Resource::Key(id),
            None if resource.starts_with("alias/") => Resource::Alias(resource),
            None => return None,
        };
        Some(Self { partition, region, account, resource })
    }
}

/// Returns the resource part of an ARN, which follows the fifth colon. The parts are short, so a plain byte scan is
/// used.
pub fn resource_of(arn: &str) -> Option<&str> {
    let mut colons = arn.bytes().enumerate().filter(|(_, byte)| *byte == b':');
    let (at, _) = colons.nth(4)?;
    Some(&arn[at + 1..])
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
