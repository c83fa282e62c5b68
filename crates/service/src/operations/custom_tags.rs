//! Supports LocalStack's CreateKey tags that choose a key's ID and material. They have this effect only in test
//! clusters, and are ordinary tags elsewhere.
//!
//! Source: docs.localstack.cloud, "Key Management Service", and the behaviour of LocalStack 4: `_custom_id_` remains a
//! tag of the key, and `_custom_key_material_` does not.
//!
//! Deviation: Keyrum rejects tags that would produce an invalid key: an ID that is malformed, already in use, or lacks
//! `mrk-` for a multi-Region key, and material that does not match the key's spec. LocalStack ignores such material, or
//! uses it in another way. A key of origin EXTERNAL that gets its material from the tag is Enabled.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keyrum_crypto::{MaterialSecret, parse_supplied_material, supplied_material_format};
use keyrum_types::{KeyId, KeySpec, Origin};
use zeroize::Zeroizing;

use crate::{Operations, ServiceError};

/// The key of the tag whose value is a key ID.
const ID: &str = "_custom_id_";
/// The key of the tag whose value is key material.
pub const MATERIAL: &str = "_custom_key_material_";

/// The properties that the tags of a CreateKey request choose for the key.
#[derive(Default)]
pub(crate) struct CustomKey {
    /// The chosen key ID.
    pub(crate) id: Option<KeyId>,
    /// The chosen key material.
    pub(crate) material: Option<MaterialSecret>,
}

/// Parses the custom tags, and removes the tag that contains key material from `tags`.
pub(crate) fn extract(
    tags: &mut Vec<(String, String)>,
    multi_region: bool,
    spec: KeySpec,
    origin: Origin,
    partition: &str,
) -> Result<CustomKey, ServiceError> {
    let id = tags.iter().find(|(name, _)| name == ID).map(|(_, text)| parse_key_id(text, multi_region)).transpose()?;

    let material_values = take_material(tags);
    let material = match &material_values[..] {
        [] => None,
        [text] if matches!(origin, Origin::AwsKms | Origin::External) => Some(parse_material(text, spec, partition)?),
        [_] => {
            return Err(invalid_tag(format!(
                "The tag {MATERIAL} is valid only for keys with origin AWS_KMS or EXTERNAL, not {origin}."
            )));
        }
        _ => return Err(keyrum_state::Refusal::DuplicateTags.into()),
    };
    Ok(CustomKey { id, material })
}

/// Removes the tags that contain key material, and returns their values.
fn take_material(tags: &mut Vec<(String, String)>) -> Vec<Zeroizing<String>> {
    let taken = tags.extract_if(.., |(name, _)| name == MATERIAL);
    taken.map(|(_, value)| Zeroizing::new(value)).collect()
}

impl Operations {
    /// Drops the material tag from the tags of an existing key in a test cluster. A setup that passes CreateKey's tags
    /// to ReplicateKey or TagResource would otherwise store the key's material in plaintext.
    pub(crate) fn drop_material_tag(&self, tags: &mut Vec<(String, String)>) {
        if self.custom_tags {
            take_material(tags);
        }
    }
}

fn parse_key_id(text: &str, multi_region: bool) -> Result<KeyId, ServiceError> {
    let id: KeyId = text.trim().parse().map_err(|_| {
        invalid_tag(format!("The tag {ID} must be a lower-case UUID, or mrk- followed by 32 hexadecimal digits."))
    })?;
    match (id.is_multi_region(), multi_region) {
        (true, false) => Err(invalid_tag(format!("The tag {ID} begins with mrk-, so MultiRegion must be true."))),
        (false, true) => Err(invalid_tag(format!("The tag {ID} of a multi-Region key must begin with mrk-."))),
        _ => Ok(id),
    }
}

fn parse_material(text: &str, spec: KeySpec, partition: &str) -> Result<MaterialSecret, ServiceError> {
    let bytes = STANDARD.decode(text.trim()).map(Zeroizing::new);
    let bytes = bytes.map_err(|_| invalid_tag(format!("The value of the tag {MATERIAL} is not valid base64.")))?;
    parse_supplied_material(spec, partition, &bytes).map_err(|_| {
        invalid_tag(format!(
            "The value of the tag {MATERIAL} is not valid key material for key spec {spec}. It has {} bytes, but \
             must be {}.",
            bytes.len(),
            supplied_material_format(spec, partition)
        ))
    })
}

fn invalid_tag(why: String) -> ServiceError {
    ServiceError::CustomTag { why }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UUID: &str = "1234abcd-12ab-34cd-56ef-1234567890ab";
    const MULTI_REGION_ID: &str = "mrk-1234abcd12ab34cd56ef1234567890ab";

    /// The values of CreateKey's `MultiRegion` parameter.
    const SINGLE_REGION: bool = false;
    const MULTI_REGION: bool = true;

    /// Runs `extract`, and returns a text with the chosen ID, whether material was chosen, and the names of the
    /// remaining tags.
    fn describe_extracted(tags: &[(&str, &str)], multi_region: bool, spec: KeySpec) -> Result<String, String> {
        let owned = |&(name, value): &(&str, &str)| (name.to_owned(), value.to_owned());
        let mut tags: Vec<_> = tags.iter().map(owned).collect();
        let custom = extract(&mut tags, multi_region, spec, Origin::AwsKms, "aws");
        let custom = custom.map_err(|error| error.to_string())?;
        let names: Vec<_> = tags.iter().map(|(name, _)| name.as_str()).collect();
        let id = custom.id.map(|id| id.to_string());
        Ok(format!("{id:?} {} {names:?}", custom.material.is_some()))
    }

    /// Catches material that stays readable as a tag, an ID tag that is removed, and an accepted ID or material that
    /// would produce an invalid key.
    #[test]
    fn tags_choose_id_and_material() {
        let (aes, material) = (KeySpec::SymmetricDefault, STANDARD.encode([7; 32]));
        let both = [(ID, UUID), ("a", "b"), (MATERIAL, &material)];
        let expected = format!("Some({UUID:?}) true [{ID:?}, \"a\"]");
        assert_eq!(describe_extracted(&both, SINGLE_REGION, aes), Ok(expected));
        let spaced = format!(" {MULTI_REGION_ID} ");
        let expected = format!("Some({MULTI_REGION_ID:?}) false [{ID:?}]");
        assert_eq!(describe_extracted(&[(ID, &spaced)], MULTI_REGION, aes), Ok(expected));
        assert_eq!(describe_extracted(&[], SINGLE_REGION, aes), Ok("None false []".to_owned()));

        let short = STANDARD.encode([7; 31]);
        for (tag, multi_region, spec, expected_text) in [
            ((ID, "my-key"), SINGLE_REGION, aes, "a lower-case UUID"),
            ((ID, MULTI_REGION_ID), SINGLE_REGION, aes, "MultiRegion must be true"),
            ((ID, UUID), MULTI_REGION, aes, "must begin with mrk-"),
            ((MATERIAL, "?"), SINGLE_REGION, aes, "not valid base64"),
            ((MATERIAL, &short), SINGLE_REGION, aes, "not valid key material for key spec SYMMETRIC_DEFAULT"),
            ((MATERIAL, &short), SINGLE_REGION, aes, "It has 31 bytes, but must be 32 bytes."),
            ((MATERIAL, &short), SINGLE_REGION, KeySpec::Hmac256, "must be 32 to 128 bytes."),
            ((MATERIAL, &material), SINGLE_REGION, KeySpec::Rsa2048, "in PKCS#8 or PKCS#1"),
            ((MATERIAL, &material), SINGLE_REGION, KeySpec::EccNistP256, "for key spec ECC_NIST_P256"),
        ] {
            let error = describe_extracted(&[tag], multi_region, spec).unwrap_err();
            assert!(error.contains(expected_text), "{error}");
        }
        let twice = [(MATERIAL, &*material), (MATERIAL, &material)];
        assert!(describe_extracted(&twice, SINGLE_REGION, aes).unwrap_err().contains("duplicate"));
        let mut tags = vec![(MATERIAL.to_owned(), material)];
        let in_hsm = extract(&mut tags, SINGLE_REGION, aes, Origin::AwsCloudhsm, "aws");
        assert!(matches!(in_hsm, Err(ServiceError::CustomTag { .. })));
    }
}
