//! Makes the requests to a test cluster appear to come from a VPC, from an address, over TLS or with MFA, so that
//! policies which require one of these can be tested. This is the setting `--client-context`.
//!
//! Nothing verifies these claims. An endpoint must apply them only if it accepts any credentials anyway. No other key
//! can be set, because a caller's conditions also carry Keyrum's own marks, such as that of a seed file.
//!
//! The values become part of the caller, which the log already carries, so nodes of all versions decide alike.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use keyrum_state::Caller;
use keyrum_types::Region;
use serde::{Deserialize, Serialize, Serializer};

const SOURCE_IP: &str = "aws:SourceIp";
const SECURE_TRANSPORT: &str = "aws:SecureTransport";
const MFA_PRESENT: &str = "aws:MultiFactorAuthPresent";

/// The condition keys that can be set. Source: IAM User Guide, "AWS global condition context keys".
const KEYS: [(&str, ValueType); 11] = [
    (SOURCE_IP, ValueType::Address),
    (SECURE_TRANSPORT, ValueType::Boolean),
    ("aws:SourceVpc", ValueType::Text),
    ("aws:SourceVpcArn", ValueType::Text),
    ("aws:SourceVpce", ValueType::Text),
    ("aws:VpceAccount", ValueType::Text),
    ("aws:VpceOrgID", ValueType::Text),
    ("aws:VpceOrgPaths", ValueType::Text),
    ("aws:VpcSourceIp", ValueType::Address),
    (MFA_PRESENT, ValueType::Boolean),
    ("aws:MultiFactorAuthAge", ValueType::Seconds),
];

/// The maximum length of a value, which every write's log entry has.
const VALUE_BYTES_MAX: usize = 256;

#[derive(Clone, Copy)]
enum ValueType {
    Address,
    Boolean,
    Seconds,
    Text,
}

/// The value of one condition key, written as `[REGION:]KEY=VALUE`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct ClientCondition {
    /// The Region whose requests have the value, or `None` for all.
    region: Option<Region>,
    /// One of [`KEYS`].
    key: String,
    value: String,
}

impl ClientCondition {
    /// Returns the Region to which the condition is limited, if any.
    pub fn region(&self) -> Option<&Region> {
        self.region.as_ref()
    }

    /// Returns the condition key.
    pub fn key(&self) -> &str {
        &self.key
    }
}

impl FromStr for ClientCondition {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, value) =
            text.split_once('=').ok_or("expected [REGION:]KEY=VALUE, such as aws:SourceVpce=vpce-0a1b2c3d")?;
        // A key has one colon.
        let (region, name) = match name.split_once(':') {
            Some((region, key)) if key.contains(':') => {
                (Some(region.parse().map_err(|_| format!("{region:?} is not the name of a Region"))?), key)
            }
            _ => (None, name),
        };
        let Some((key, value_type)) = find(name) else {
            return Err(format!("{name:?} cannot be set; use one of {}", KEYS.map(|(key, _)| key).join(", ")));
        };

        let (is_valid, expected) = match value_type {
            ValueType::Address => (value.parse::<IpAddr>().is_ok(), "one IP address, such as 203.0.113.7"),
            ValueType::Boolean => (value.parse::<bool>().is_ok(), "true or false"),
            ValueType::Seconds => (value.parse::<u32>().is_ok(), "a number of seconds"),
            ValueType::Text => (
                (1..=VALUE_BYTES_MAX).contains(&value.len()) && value.bytes().all(|byte| byte.is_ascii_graphic()),
                "1 to 256 printable ASCII characters without spaces",
            ),
        };
        if !is_valid {
            return Err(format!("the value of {key} must be {expected}"));
        }
        Ok(Self { region, key: key.to_owned(), value: value.to_owned() })
    }
}

impl TryFrom<String> for ClientCondition {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl fmt::Display for ClientCondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(region) = &self.region {
            write!(f, "{region}:")?;
        }
        write!(f, "{}={}", self.key, self.value)
    }
}

impl Serialize for ClientCondition {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

fn find(name: &str) -> Option<(&'static str, ValueType)> {
    KEYS.into_iter().find(|(key, _)| key.eq_ignore_ascii_case(name))
}

/// Returns the usual spelling of a condition key, if it can be set.
pub fn settable_key(name: &str) -> Option<&'static str> {
    find(name).map(|(key, _)| key)
}

/// Returns whether a condition key can be set, and describes the VPC endpoint through which a request arrives.
pub fn is_vpc_key(name: &str) -> bool {
    settable_key(name).is_some_and(|key| key.contains("Vpc"))
}

/// Returns whether a condition key can be set, and describes the client's address or VPC endpoint.
pub fn is_network_key(name: &str) -> bool {
    name.eq_ignore_ascii_case(SOURCE_IP) || is_vpc_key(name)
}

/// Returns what a context implies for the requests to `region`, by lowercase condition key. `None` means that they lack
/// the key. A value for that Region overrides one for all.
pub fn values_in(context: &[ClientCondition], region: &Region) -> BTreeMap<String, Option<String>> {
    let general = context.iter().filter(|condition| condition.region.is_none());
    let regional = context.iter().filter(|condition| condition.region.as_ref() == Some(region));
    let mut values =
        BTreeMap::from_iter(general.chain(regional).map(|it| (it.key.to_ascii_lowercase(), Some(it.value.clone()))));

    // AWS has the VPC keys only for a request through a VPC endpoint, and `aws:SourceIp` only for any other.
    let source_ip = SOURCE_IP.to_ascii_lowercase();
    if values.keys().any(|key| is_vpc_key(key)) {
        values.insert(source_ip, None);
    } else if values.contains_key(&source_ip) {
        values.extend(KEYS.iter().filter(|(key, _)| is_vpc_key(key)).map(|(key, _)| (key.to_ascii_lowercase(), None)));
    }
    values
}

/// Gives the caller of a request to `region` its values.
pub fn apply(context: &[ClientCondition], caller: &mut Caller, region: &Region) {
    for (key, value) in values_in(context, region) {
        // A message to another Region takes these two from the details, whatever the conditions have.
        match (settable_key(&key), value.as_deref()) {
            (Some(SOURCE_IP), value) => caller.details.source_ip = value.and_then(|address| address.parse().ok()),
            (Some(SECURE_TRANSPORT), value) => caller.details.secure = value == Some("true"),
            _ => {}
        }
        if let Some(value) = value {
            caller.conditions.insert(key, vec![value]);
        }
    }
}

/// Returns a sentence with a caller's values for the keys on which a denial depends, or `None` if none of them was
/// given.
pub(crate) fn describe_given(keys: &[String], caller: &Caller) -> Option<String> {
    let value_of = |key: &str| Some(caller.conditions.get(&key.to_ascii_lowercase())?.join(","));
    // The conditions can have these values without the setting.
    let is_default = |key: &str, value: &str| match key {
        SOURCE_IP => value.parse().is_ok_and(|address: IpAddr| address.is_loopback()),
        SECURE_TRANSPORT => value == "true",
        MFA_PRESENT => value == "false",
        _ => false,
    };
    let is_in_vpc = caller.conditions.keys().any(|key| is_vpc_key(key));
    let is_given =
        |key: &String| key == SOURCE_IP && is_in_vpc || value_of(key).is_some_and(|value| !is_default(key, &value));
    if !keys.iter().any(is_given) {
        return None;
    }

    let values = keys.iter().filter_map(|key| match (value_of(key), key.as_str()) {
        (Some(value), _) => Some(format!("{key}={value}")),
        (None, SOURCE_IP) if is_in_vpc => Some(format!("no {key}, because it comes through a VPC endpoint")),
        (None, SOURCE_IP | SECURE_TRANSPORT) => None,
        (None, _) => Some(format!("no {key}")),
    });
    Some(format!("This depends on the client, whose request has {}.", Vec::from_iter(values).join("; ")))
}

/// Undoes [`apply`] for a caller of a test cluster, whose own address is taken to be the loopback address.
pub(crate) fn remove(context: &[ClientCondition], caller: &mut Caller, region: &Region) {
    for key in values_in(context, region).keys() {
        match settable_key(key) {
            Some(SOURCE_IP) => caller.details.source_ip = Some(std::net::Ipv4Addr::LOCALHOST.into()),
            Some(SECURE_TRANSPORT) => caller.details.secure = true,
            _ => {}
        }
        caller.conditions.remove(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a key that could bypass a key policy, an invalid value that is accepted, and a setting that changes on
    /// its way to another process.
    #[test]
    fn only_the_clients_keys_can_be_set() {
        for text in ["aws:SourceIp=2001:db8::1", "eu-west-1:aws:SourceVpce=vpce-1", "aws:MultiFactorAuthAge=60"] {
            assert_eq!(text.parse::<ClientCondition>().unwrap().to_string(), text);
        }
        for text in [
            "keyrum:seedfile=1",
            "aws:PrincipalOrgID=o-a",
            "us-east-1:kms:ViaService=s3",
            "aws:SourceIp=10.0.0.0/8",
            "aws:SecureTransport=yes",
            "aws:SourceVpc=",
            "aws:SourceVpc",
            "No Region:aws:SourceVpc=vpc-1",
        ] {
            assert!(text.parse::<ClientCondition>().is_err(), "{text}");
        }
    }

    /// Catches advice to use the setting for a key that it has set, and no advice for a key that has only its default.
    #[test]
    fn a_denial_states_the_given_values() {
        let region: Region = "us-east-1".parse().unwrap();
        let describe = |given: &str, key: &str| {
            let mut caller = Caller::root(&region, "111122223333".parse().unwrap());
            apply(&[given.parse().unwrap()], &mut caller, &region);
            describe_given(&[key.to_owned()], &caller)
        };

        for given in ["aws:SourceVpce=vpce-2", "aws:SourceIp=203.0.113.7", "aws:SecureTransport=false"] {
            let (key, _) = given.split_once('=').unwrap();
            assert!(describe(given, key).unwrap().contains(given));
        }
        assert!(describe("aws:SourceVpce=vpce-2", SOURCE_IP).unwrap().contains("no aws:SourceIp"));
        assert_eq!(describe("aws:SourceVpce=vpce-2", "aws:SourceVpc"), None);
        assert_eq!(describe("aws:MultiFactorAuthPresent=false", MFA_PRESENT), None);
    }

    /// Catches a value that reaches another Region or loses to a general one, and an address beside a VPC endpoint.
    #[test]
    fn a_regions_own_values_win() {
        let context = [
            "eu-west-1:aws:securetransport=false",
            "eu-west-1:aws:SourceVpce=vpce-1",
            "aws:SecureTransport=true",
            "aws:SourceIp=203.0.113.7",
        ];
        let context = context.map(|text| text.parse::<ClientCondition>().unwrap());
        let seen_in = |region: &str| {
            let region: Region = region.parse().unwrap();
            let mut caller = Caller::root(&region, "111122223333".parse().unwrap());
            apply(&context, &mut caller, &region);
            (
                caller.details.secure,
                caller.details.source_ip.is_some(),
                caller.conditions.contains_key("aws:sourcevpce"),
            )
        };
        assert_eq!(seen_in("us-east-1"), (true, true, false));
        assert_eq!(seen_in("eu-west-1"), (false, false, true));
    }
}
