//! Parses seed files in Keyrum's own format, such as `keys: [{id: ..., aliases: [alias/app]}]`.
//!
//! `key_list` calls [`entries`], and validates the raw keys that it returns. The comments on the fields below also become
//! the tables in `docs/reference/seed.md`.

use std::collections::BTreeMap;
use std::fmt;

use keyrum_service::CUSTOM_MATERIAL_TAG;
use keyrum_types::KeySpec;
use serde::de::value::MapAccessDeserializer;
use serde::de::{self, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_saphyr::Spanned;

use super::material::EncodedMaterial;
use super::raw::{RawKey, RawReplica, RawRotation, or_default};
use crate::yaml::{LineError, parse_yaml};

// These types do not derive `Debug`, because they hold key material.
/// A seed file in Keyrum's format has a single top-level field.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    /// The keys to create.
    #[serde(deserialize_with = "or_default")]
    keys: Vec<Spanned<Key>>,
}

/// A KMS key, with its key material, aliases and replicas.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Key {
    /// The key id: a lowercase UUID, or `mrk-` and 32 hexadecimal digits for a multi-Region key.
    id: String,
    /// The key's Region. An AWS Region starts if necessary, unless `--regions` omits it. Default: the first Region.
    region: Option<String>,
    /// The 12-digit id of the account that owns the key, in quotes. Default: the value of `--account`.
    account: Option<String>,
    /// The key spec, as in the `KeySpec` parameter of CreateKey. Default: `SYMMETRIC_DEFAULT`.
    spec: Option<String>,
    /// The key usage, as in the `KeyUsage` parameter of CreateKey. It is required if the key spec supports several
    /// usages. Default: the key spec's only usage.
    usage: Option<String>,
    /// The origin of the key material: `AWS_KMS` or `EXTERNAL`. Default: `AWS_KMS`.
    origin: Option<String>,
    /// The key's description.
    #[serde(default, deserialize_with = "or_default")]
    description: String,
    /// The key policy, as JSON text. Default: the default key policy.
    policy: Option<String>,
    /// The key's tags, as a mapping from tag keys to tag values. As in CreateKey, `_custom_key_material_` sets the
    /// key's material in base64, and does not become a tag.
    #[serde(default, deserialize_with = "or_default")]
    tags: BTreeMap<String, String>,
    /// The versions of the key material, oldest first. Only a `SYMMETRIC_DEFAULT` key with origin `AWS_KMS` can have
    /// several versions. Default: random material, or none with origin `EXTERNAL`.
    #[serde(default, deserialize_with = "or_default")]
    material: Vec<Material>,
    /// Enables automatic rotation. Only a `SYMMETRIC_DEFAULT` key with origin `AWS_KMS` can have this field.
    rotation: Option<Rotation>,
    /// The aliases that point to the key in its Region, such as `alias/app`. Names that start with `alias/aws/` are
    /// reserved.
    #[serde(default, deserialize_with = "or_default")]
    aliases: Vec<String>,
    /// The replicas of a multi-Region key. A Region's name, such as `eu-west-1`, is short for `{region: eu-west-1}`.
    #[serde(default, deserialize_with = "names_or_mappings")]
    replicas: Vec<Replica>,
}

/// A replica of a multi-Region key. The replica of a key with origin `EXTERNAL` waits for its own import, as on AWS.
#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields)]
struct Replica {
    /// The replica's Region. An AWS Region starts if necessary, unless `--regions` omits it.
    region: String,
    /// The replica's description. Default: the key's description.
    description: Option<String>,
    /// The replica's key policy, as JSON text. Default: the key's policy.
    policy: Option<String>,
    /// The replica's tags, which replace those of the key. Default: the key's tags.
    tags: Option<BTreeMap<String, String>>,
    /// The aliases that point to the replica in its Region. A replica does not inherit the key's aliases.
    #[serde(default, deserialize_with = "or_default")]
    aliases: Vec<String>,
}

/// A [`Replica`] in either of its forms. An untagged enum would lose the line and the cause of an error in the mapping.
struct NameOrMapping(Replica);

impl<'de> Deserialize<'de> for NameOrMapping {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ReplicaVisitor).map(Self)
    }
}

struct ReplicaVisitor;

impl<'de> Visitor<'de> for ReplicaVisitor {
    type Value = Replica;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a Region's name, or fields such as {region: eu-west-1}")
    }

    fn visit_str<E: de::Error>(self, name: &str) -> Result<Replica, E> {
        Ok(Replica { region: name.to_owned(), ..Replica::default() })
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<Replica, A::Error> {
        Replica::deserialize(MapAccessDeserializer::new(fields))
    }
}

/// Deserializes a list of replicas, each of which is a Region's name or a mapping.
fn names_or_mappings<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Replica>, D::Error> {
    let replicas: Vec<NameOrMapping> = or_default(deserializer)?;
    Ok(replicas.into_iter().map(|replica| replica.0).collect())
}

/// One version of a key's material. Set exactly one of the three fields.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Material {
    /// The key material in hexadecimal. For an asymmetric key, this is the DER-encoded private key.
    hex: Option<String>,
    /// The key material in base64. For an asymmetric key, this is the DER-encoded private key.
    base64: Option<String>,
    /// An unencrypted private key in PEM format: PKCS#8, PKCS#1 or SEC 1.
    pem: Option<String>,
}

/// The schedule for a key's automatic rotation.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Rotation {
    /// The rotation period in days, from 90 to 2560. Default: `365`.
    days: Option<i64>,
    /// The time of the next rotation in RFC 3339 format, such as `2027-01-31T12:00:00Z`. A date without a time means
    /// midnight UTC. Default: one period after the key is created.
    next: Option<String>,
}

/// Parses a seed file, and returns its keys.
pub(super) fn entries(text: &str) -> Result<Vec<RawKey>, LineError> {
    let file: File = parse_yaml(text)?;
    file.keys.into_iter().map(to_raw_key).collect()
}

/// Converts one key to the form that both formats share.
fn to_raw_key(key: Spanned<Key>) -> Result<RawKey, LineError> {
    let line = key.referenced.line();
    let mut key = key.value;

    // The tag for custom material counts as the field `material`, except that errors name the tag.
    let mut field_name: fn(&'static str) -> &'static str = |name| name;
    if let Some(text) = key.tags.remove(CUSTOM_MATERIAL_TAG) {
        if !key.material.is_empty() {
            let problem = format!(
                "key {} has both the field `material` and the tag {CUSTOM_MATERIAL_TAG}, which also sets its material",
                key.id
            );
            return Err(LineError(line, problem));
        }
        key.material.push(Material { hex: None, base64: Some(text), pem: None });
        field_name = |name| match name {
            "material" => CUSTOM_MATERIAL_TAG,
            other => other,
        };
    }

    let to_raw_replica = |replica: Replica| RawReplica {
        region: replica.region,
        description: replica.description,
        policy: replica.policy,
        tags: replica.tags.map(Vec::from_iter),
        aliases: replica.aliases,
    };
    let to_encoded = |material: Material| match (material.hex, material.base64, material.pem) {
        (Some(text), None, None) => Ok(EncodedMaterial::Hex(text)),
        (None, Some(text), None) => Ok(EncodedMaterial::Base64(text)),
        (None, None, Some(text)) => Ok(EncodedMaterial::Pem(text)),
        _ => Err(LineError(
            line,
            format!("key {}: each `material` entry must have exactly one of `hex`, `base64` and `pem`", key.id),
        )),
    };

    Ok(RawKey {
        line,
        field_name,
        material: key.material.into_iter().map(to_encoded).collect::<Result<_, _>>()?,
        id: key.id,
        region: key.region,
        account: key.account,
        spec: key.spec,
        usage: key.usage,
        origin: key.origin,
        description: key.description,
        policy: key.policy,
        tags: key.tags.into_iter().collect(),
        candidate_specs: &[KeySpec::SymmetricDefault],
        rotation: key.rotation.map(|Rotation { days, next }| RawRotation { days, next }),
        aliases: key.aliases,
        replicas: key.replicas.into_iter().map(to_raw_replica).collect(),
    })
}
