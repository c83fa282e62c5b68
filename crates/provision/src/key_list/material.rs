//! Decodes the key material in seed files, from hexadecimal, base64 or PEM.
//!
//! `key_list` calls [`decode_versions`] for each key. A local-kms file need not name a key's spec, so the caller passes the
//! *candidate* specs, such as all RSA sizes, and the material selects one. No error quotes the material.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keyrum_crypto::{MaterialSecret, parse_supplied_material, supplied_material_format};
use keyrum_types::{KeySpec, pem};
use zeroize::Zeroizing;

/// One version of a key's material, as encoded in the file. It does not derive `Debug`, because the material is secret.
pub(super) enum EncodedMaterial {
    Hex(String),
    Base64(String),
    /// An unencrypted private key: PKCS#8, PKCS#1 or SEC 1.
    Pem(String),
}

/// Decodes all versions of a key's material. Returns the first of `candidate_specs` for which every version is valid,
/// together with the decoded versions. Without any material, the first spec is chosen.
pub(super) fn decode_versions(
    candidate_specs: &[KeySpec],
    partition: &str,
    encoded: Vec<EncodedMaterial>,
) -> Result<(KeySpec, Vec<MaterialSecret>), String> {
    let bytes = encoded.iter().map(decode).collect::<Result<Vec<_>, _>>()?;
    let try_spec = |spec: &KeySpec| {
        let secrets = bytes.iter().map(|bytes| parse_supplied_material(*spec, partition, bytes));
        Some((*spec, secrets.collect::<Result<Vec<_>, _>>().ok()?))
    };
    candidate_specs.iter().find_map(try_spec).ok_or_else(|| {
        let names: Vec<_> = candidate_specs.iter().map(|spec| spec.name()).collect();
        let mut formats = Vec::from_iter(candidate_specs.iter().map(|spec| supplied_material_format(*spec, partition)));
        formats.dedup();
        format!("is not valid material for a {} key, which needs {}", names.join(" or "), formats.join(" or "))
    })
}

fn decode(encoded: &EncodedMaterial) -> Result<Zeroizing<Vec<u8>>, String> {
    match encoded {
        EncodedMaterial::Hex(text) => decode_hex(text).ok_or_else(|| "is not hexadecimal".to_owned()),
        EncodedMaterial::Base64(text) => {
            let plain: Zeroizing<String> = Zeroizing::new(text.split_whitespace().collect());
            STANDARD.decode(&*plain).map(Zeroizing::new).map_err(|_| "is not base64".to_owned())
        }
        EncodedMaterial::Pem(text) => match pem::private_key(text.as_bytes()) {
            Ok(key) => Ok(Zeroizing::new(Zeroizing::new(key).secret_der().to_vec())),
            Err(_) => Err("is not an unencrypted private key in PEM format".to_owned()),
        },
    }
}

fn decode_hex(text: &str) -> Option<Zeroizing<Vec<u8>>> {
    let mut bytes = Zeroizing::new(vec![0; text.len() / 2]);
    base16ct::mixed::decode(text, &mut bytes).ok()?;
    Some(bytes)
}
