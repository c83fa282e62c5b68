//! Parses seed files in the format of local-kms (github.com/nsmithuk/local-kms).
//!
//! All three versions of the format are supported: keys that are grouped by type, the legacy list of symmetric keys,
//! and, with `Version: 2`, a single list of keys that name their spec. Unknown fields are ignored, as in local-kms.
//! These files name no account and no Region. `key_list` calls [`entries`], and validates the raw keys that it returns.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::{AliasName, KeySpec, escape_for_terminal};
use serde::Deserialize;
use serde_saphyr::Spanned;

use super::material::EncodedMaterial;
use super::raw::{RawKey, RawRotation, or_default};
use crate::yaml::{LineError, parse_yaml};

// These types do not derive `Debug`, because they hold key material.
/// A local-kms seed file that groups its keys by type.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Grouped {
    /// The keys to create, grouped by type.
    #[serde(default, deserialize_with = "or_default")]
    keys: Groups,
    /// The aliases to create.
    #[serde(default, deserialize_with = "or_default")]
    aliases: Vec<Spanned<Alias>>,
}

/// A local-kms seed file that has all keys in one list, as files with `Version: 2` do.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Listed {
    /// The keys to create. A key without `KeySpec` is a symmetric encryption key.
    keys: Vec<Spanned<Key>>,
    /// The aliases to create.
    #[serde(default, deserialize_with = "or_default")]
    aliases: Vec<Spanned<Alias>>,
}

/// The two groups of keys in a local-kms seed file.
#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase")]
struct Groups {
    /// The AES and HMAC keys.
    #[serde(default, deserialize_with = "or_default")]
    symmetric: Symmetric,
    /// The RSA and elliptic curve keys.
    #[serde(default, deserialize_with = "or_default")]
    asymmetric: Asymmetric,
}

/// The symmetric keys in a local-kms seed file.
#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase")]
struct Symmetric {
    /// The symmetric encryption keys.
    #[serde(default, deserialize_with = "or_default")]
    aes: Vec<Spanned<Key>>,
    /// The HMAC keys.
    #[serde(default, deserialize_with = "or_default")]
    hmac: Vec<Spanned<Key>>,
}

/// The asymmetric keys in a local-kms seed file.
#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase")]
struct Asymmetric {
    /// The RSA keys.
    #[serde(default, deserialize_with = "or_default")]
    rsa: Vec<Spanned<Key>>,
    /// The elliptic curve keys.
    #[serde(default, deserialize_with = "or_default")]
    ecc: Vec<Spanned<Key>>,
}

/// A key in a local-kms seed file. The key must have key material unless its origin is `EXTERNAL`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Key {
    /// The key id, in files of version 2. Either this field or `Metadata.KeyId` is required.
    key_id: Option<String>,
    /// The key's attributes.
    metadata: Metadata,
    /// The versions of a symmetric key's material in hexadecimal, oldest first.
    #[serde(default, deserialize_with = "or_default")]
    backing_keys: Vec<String>,
    /// The unencrypted private key of an asymmetric key, in PEM format.
    private_key_pem: Option<String>,
    /// The key material, in files of version 2. If present, this field replaces `BackingKeys` and `PrivateKeyPem`.
    material: Option<Material>,
    /// Enables yearly automatic rotation, and sets the time of the next rotation in RFC 3339 format.
    next_key_rotation: Option<String>,
}

/// The attributes of a key in a local-kms seed file.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Metadata {
    /// The key id: a lowercase UUID, or `mrk-` and 32 hexadecimal digits.
    key_id: Option<String>,
    /// The key's description.
    description: Option<String>,
    /// The origin of the key material: `AWS_KMS` or `EXTERNAL`. Default: `AWS_KMS`.
    origin: Option<String>,
    /// The key usage, as in CreateKey. It is required if the key spec supports several usages, except in the `Ecc`
    /// group. Default: `SIGN_VERIFY` in the `Ecc` group, otherwise the key spec's only usage.
    key_usage: Option<String>,
    /// The key spec, as in CreateKey. Default: derived from the key's group and material.
    key_spec: Option<String>,
}

/// The key material in a local-kms seed file of version 2.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Material {
    /// The versions of a symmetric key's material in hexadecimal, oldest first.
    #[serde(default, deserialize_with = "or_default")]
    backing_keys: Vec<String>,
    /// The unencrypted private key of an asymmetric key, in PEM format.
    private_key_pem: Option<String>,
}

/// An alias in a local-kms seed file. An invalid alias is skipped with a warning.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Alias {
    /// The alias name, such as `alias/app`.
    #[serde(default, deserialize_with = "or_default")]
    alias_name: String,
    /// The id of the key that the alias points to. The key must be in the same file.
    #[serde(default, deserialize_with = "or_default")]
    target_key_id: String,
}

// The key specs of each group, in the order in which they are tried against a key's material.
const AES: &[KeySpec] = &[KeySpec::SymmetricDefault];
const HMAC: &[KeySpec] = &[KeySpec::Hmac256, KeySpec::Hmac224, KeySpec::Hmac384, KeySpec::Hmac512];
const RSA: &[KeySpec] = &[KeySpec::Rsa2048, KeySpec::Rsa3072, KeySpec::Rsa4096];
const ECC: &[KeySpec] = &[
    KeySpec::EccNistP256,
    KeySpec::EccNistP384,
    KeySpec::EccNistP521,
    KeySpec::EccSecgP256k1,
    KeySpec::EccNistEdwards25519,
];

/// Distinguishes a list of keys from groups of keys.
#[derive(Deserialize)]
#[serde(untagged)]
enum Shape {
    List(#[expect(dead_code, reason = "only the shape matters")] Vec<serde::de::IgnoredAny>),
    Groups(serde::de::IgnoredAny),
}

/// The part of a file that shows which version of the format it uses.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Outline {
    keys: Option<Shape>,
}

/// Parses a local-kms seed file. An invalid alias is skipped, with a warning in `skipped`.
pub(super) fn entries(text: &str, skipped: &mut Vec<LineError>) -> Result<Vec<RawKey>, LineError> {
    let outline: Outline = parse_yaml(text)?;
    let (groups, aliases) = match outline.keys {
        Some(Shape::List(_)) => {
            let file: Listed = parse_yaml(text)?;
            (vec![(AES, file.keys)], file.aliases)
        }
        Some(Shape::Groups(_)) | None => {
            let Grouped { keys: Groups { symmetric, asymmetric }, aliases } = parse_yaml(text)?;
            let groups =
                vec![(AES, symmetric.aes), (HMAC, symmetric.hmac), (RSA, asymmetric.rsa), (ECC, asymmetric.ecc)];
            (groups, aliases)
        }
    };

    let mut entries = Vec::new();
    for (candidate_specs, keys) in groups {
        for key in keys {
            entries.push(to_raw_key(key, candidate_specs)?);
        }
    }

    attach_aliases(&mut entries, aliases, skipped);
    Ok(entries)
}

/// Adds each alias to its target key, or else a warning about it to `skipped`.
fn attach_aliases(entries: &mut [RawKey], aliases: Vec<Spanned<Alias>>, skipped: &mut Vec<LineError>) {
    let index_by_id: BTreeMap<String, usize> =
        entries.iter().enumerate().map(|(index, entry)| (entry.id.clone(), index)).collect();

    let mut used_names = BTreeSet::new();
    for alias in aliases {
        let line = alias.referenced.line();
        let Alias { alias_name, target_key_id } = alias.value;
        let problem = match (AliasName::new(&alias_name), index_by_id.get(&target_key_id)) {
            (Err(error), _) => format!("its `AliasName` is invalid: {error}"),
            (Ok(name), _) if name.is_aws_reserved() => "its `AliasName` is reserved for AWS managed keys".to_owned(),
            (_, None) if target_key_id.is_empty() => "it has no `TargetKeyId`".to_owned(),
            (_, None) => format!("its `TargetKeyId` {} is not a key in the file", escape_for_terminal(&target_key_id)),
            (Ok(name), Some(&index)) => {
                if used_names.insert(name) {
                    entries[index].aliases.push(alias_name);
                    continue;
                }
                "an earlier alias has the same `AliasName`".to_owned()
            }
        };
        let name = escape_for_terminal(&alias_name);
        skipped.push(LineError(line, format!("skipped the alias {name}, because {problem}")));
    }
}

/// Translates a field's name from Keyrum's format. `material` is the field that holds this key's material.
fn field_name(name: &'static str, material: &'static str) -> &'static str {
    match name {
        "id" => "KeyId",
        "spec" => "KeySpec",
        "usage" => "KeyUsage",
        "origin" => "Origin",
        "rotation" => "NextKeyRotation",
        "material" => material,
        other => other,
    }
}

/// Converts one key. `candidate_specs` are the key specs of its group.
fn to_raw_key(key: Spanned<Key>, candidate_specs: &'static [KeySpec]) -> Result<RawKey, LineError> {
    let line = key.referenced.line();
    let key = key.value;
    let id = key
        .key_id
        .or(key.metadata.key_id)
        .ok_or_else(|| LineError(line, "a key lacks the field `KeyId`".to_owned()))?;

    let material =
        key.material.unwrap_or(Material { backing_keys: key.backing_keys, private_key_pem: key.private_key_pem });
    let field_name = match material.private_key_pem {
        Some(_) => |name| field_name(name, "PrivateKeyPem"),
        None => |name| field_name(name, "BackingKeys"),
    };
    let versions = material.backing_keys.into_iter().map(EncodedMaterial::Hex);
    let material: Vec<_> = versions.chain(material.private_key_pem.map(EncodedMaterial::Pem)).collect();
    let is_external = key.metadata.origin.as_deref() == Some("EXTERNAL");
    if material.is_empty() && !is_external {
        let problem = format!("key {id} lacks the field `BackingKeys` or `PrivateKeyPem`");
        return Err(LineError(line, problem));
    }

    let mut usage = key.metadata.key_usage;
    if usage.is_none() && candidate_specs == ECC {
        usage = Some("SIGN_VERIFY".to_owned());
    }

    Ok(RawKey {
        line,
        field_name,
        id,
        region: None,
        account: None,
        spec: key.metadata.key_spec,
        usage,
        origin: key.metadata.origin,
        description: key.metadata.description.unwrap_or_default(),
        policy: None,
        tags: Vec::new(),
        material,
        candidate_specs,
        rotation: key.next_key_rotation.map(|next| RawRotation { days: None, next: Some(next) }),
        aliases: Vec::new(),
        replicas: Vec::new(),
    })
}
