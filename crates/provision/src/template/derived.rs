//! Derives the names, IDs and ARNs of common resources that Keyrum skips, from the table in `derived_values.txt`.
//!
//! Keyrum creates no queue, but a key policy may name one with `!GetAtt Queue.Arn`. `references.rs` then calls
//! [`derive()`]. The table's row for `SQS::Queue` says that `QueueName` holds a queue's name, and gives the *pattern*
//! `Arn={arn:sqs}{name}`. With `QueueName: jobs`, that yields an ARN such as `arn:aws:sqs:us-east-1:111122223333:jobs`.
//!
//! If the template sets a resource's name, the resource has the ARN that it would have on AWS. Where AWS would generate
//! a random name or ID, Keyrum uses a hash, which is the same at every start.
//!
//! Source: AWS CloudFormation Template Reference, "Return values" of each type.
//!
//! | Variable in a pattern | Value |
//! |---|---|
//! | `{name}`, `{lowercase}`, `{relative}` | The name: unchanged, in lowercase, or without a leading slash |
//! | `{function}`, `{layer}` | The name, which the template may give as an ARN. A layer's default is its logical ID. |
//! | `{.PROPERTY}` | A property, without which nothing is derived |
//! | `{arn:SERVICE}` | A regional ARN up to its resource |
//! | `{partition}`, `{region}`, `{account}` | Those of the stack |
//! | `{domain}` | The stack's `AWS::URLSuffix`, such as `amazonaws.com` |
//! | `{hexN}`, `{HEXN}`, `{uuid}` | A generated ID: N hexadecimal digits in lowercase or uppercase, or a UUID |
//! | `{path}` | The IAM path |
//! | `{busSEPARATOR}` | A rule's event bus and the separator, unless it is the default bus |

use keyrum_types::{KeyId, last_field_of};

use super::node::Result;
use super::references::REF;
use super::stacks::Resource;
use crate::target::Target;

const TABLE: &str = include_str!("derived_values.txt");

/// Returns the property that names a resource, and the pattern of an attribute.
fn lookup(kind: &str, attribute: &str) -> Option<(&'static str, &'static str)> {
    let kind = kind.strip_prefix("AWS::")?;
    let row = TABLE.lines().find_map(|line| line.strip_prefix(kind)?.strip_prefix(' '))?;
    let (name_property, columns) = row.split_once(' ')?;

    // A row is `TYPE NAME_PROPERTY COLUMN...`, with `-` if no property names the resource. Each column is
    // `ATTRIBUTE,ATTRIBUTE=PATTERN`, as in `Athena::WorkGroup Name Ref={name}`.
    let attribute = if attribute == REF { "Ref" } else { attribute };
    let (_, pattern) = columns
        .split(' ')
        .filter_map(|column| column.split_once('='))
        .find(|(names, _)| names.split(',').any(|name| name == attribute))?;
    Some((name_property, pattern))
}

/// Returns the name at the end of an ARN, or else the whole text.
fn name_without_arn(text: &str) -> String {
    last_field_of(text).to_owned()
}

/// Returns an attribute of a resource, or its `Ref` if `attribute` is [`REF`]. Returns `None` if it cannot be
/// derived. `property` evaluates a property of the resource.
pub(super) fn derive(
    target: &Target,
    resource: &Resource,
    attribute: &str,
    property: impl Fn(&str) -> Result<Option<String>>,
) -> Result<Option<String>> {
    let Some((name_property, pattern)) = lookup(&resource.kind, attribute) else {
        return Ok(None);
    };

    let region = &target.region;
    let account = target.account;
    let hash = target.hash(&resource.id);
    // The name is evaluated only if the pattern has it, because it may need a missing value.
    let name = || -> Result<String> {
        // If `name_property` is `-`, no such property exists, and so the name is generated.
        if let Some(name) = property(name_property)?.filter(|name| !name.is_empty()) {
            return Ok(name);
        }
        // AWS requires the name of a FIFO queue or topic to end in `.fifo`.
        let is_fifo =
            property("FifoQueue")?.or(property("FifoTopic")?).is_some_and(|it| it.eq_ignore_ascii_case("true"));
        Ok(target.generated_name(&resource.id) + if is_fifo { ".fifo" } else { "" })
    };
    // The hash has 32 hexadecimal digits, and the table asks for no more.
    let hex = |digits: &str| {
        let digits: usize = digits.parse().expect("the table gives a number of digits");
        format!("{hash:032x}")[..digits].to_owned()
    };

    // Replace each `{VARIABLE}` of the pattern.
    let mut text = String::new();
    let mut rest = pattern;
    while let Some((before, after)) = rest.split_once('{')
        && let Some((variable, after)) = after.split_once('}')
    {
        text += before;
        text += &match variable {
            "name" => name()?,
            "lowercase" => name()?.to_lowercase(),
            "relative" => name()?.trim_start_matches('/').to_owned(),
            "function" => name_without_arn(&name()?),
            "layer" => name_without_arn(&property(name_property)?.unwrap_or_else(|| resource.id.clone())),
            "partition" => region.partition().to_owned(),
            "region" => region.to_string(),
            "account" => account.to_string(),
            "domain" => target.url_suffix().to_owned(),
            // No key is involved: `KeyId` only formats the hash as a UUID.
            "uuid" => KeyId::single_region(hash.to_be_bytes()).to_string(),
            "path" => property("Path")?.unwrap_or_else(|| "/".to_owned()),
            _ if let Some(name) = variable.strip_prefix('.') => match property(name)? {
                Some(value) => value,
                None => return Ok(None),
            },
            _ if let Some(service) = variable.strip_prefix("arn:") => {
                format!("arn:{}:{service}:{region}:{account}:", region.partition())
            }
            _ if let Some(digits) = variable.strip_prefix("hex") => hex(digits),
            _ if let Some(digits) = variable.strip_prefix("HEX") => hex(digits).to_uppercase(),
            _ if let Some(separator) = variable.strip_prefix("bus") => {
                // The property is either the bus's name or its ARN.
                let bus = property("EventBusName")?.unwrap_or_default();
                match bus.rsplit(":event-bus/").next() {
                    None | Some("" | "default") => String::new(),
                    Some(bus) => format!("{bus}{separator}"),
                }
            }
            _ => unreachable!("the table has the unknown variable {variable}"),
        };
        rest = after;
    }
    Ok(Some(text + rest))
}
