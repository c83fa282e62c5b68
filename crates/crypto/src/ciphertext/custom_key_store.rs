//! Ciphertexts of keys in custom key stores, which have two layers of encryption. Keyrum encrypts the inner layer with
//! the KMS key's own material, and the key store encrypts the outer layer. Neither side can decrypt a blob alone.
//!
//! | offset | bytes | contents |
//! |---:|---:|---|
//! | 0 | 92 | the header of every blob (see `ciphertext`), with version 3 |
//! | 92 | 1 + m | the length of the key store's metadata, and the metadata |
//! | | 1 + i | the length of the initialization vector, and the vector |
//! | | 16 | tag |
//! | | n | the outer ciphertext, whose plaintext is a complete version 1 blob |
//!
//! The outer layer's additional authenticated data includes the blob's header and the encryption context. The key store
//! therefore rejects an outer layer that was moved into another key's blob.

use keyrum_types::{Entropy, MaterialId};
use ring::digest::{SHA256, digest};

use crate::ciphertext::{
    CHECKSUM_AT, COMMITMENT_AT, CiphertextOrigin, EncryptionContext, InvalidCiphertext, LENGTH_AT, NAME_AT,
    ParsedCiphertext, SALT_BYTES, TAG_BYTES, VERSION_AT, VERSION_CUSTOM_KEY_STORE, associated_data, checksum,
};
use crate::material::KeyName;

/// The maximum length of additional authenticated data that every external key store (XKS) proxy accepts. Source:
/// external key store proxy API, Encrypt.
const ADDITIONAL_DATA_MAX: usize = 8192;

/// The offset of the outer layer. It follows the header, where a blob with one layer has its key commitment.
const OUTER_LAYER_AT: usize = COMMITMENT_AT;

/// The result of a key store's encryption. The key store needs all of these fields to decrypt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OuterLayer<'a> {
    /// The key store's opaque metadata, at most 255 bytes.
    pub metadata: &'a [u8],
    /// The initialization vector, at most 255 bytes.
    pub initialization_vector: &'a [u8],
    /// The authentication tag, which covers the ciphertext, the additional data and the metadata.
    pub tag: [u8; TAG_BYTES],
    /// The encrypted inner blob, which is as long as that blob.
    pub ciphertext: &'a [u8],
}

/// Builds a two-layer blob. The header comes first, because the key store must authenticate it when it encrypts the
/// outer layer.
pub struct TwoLayerBlobBuilder {
    /// The header up to the length field, whose value is not known yet.
    header: Vec<u8>,
    name: [u8; KeyName::BYTES],
}

impl TwoLayerBlobBuilder {
    /// Starts a blob for one version of a key's material.
    pub fn new(material: MaterialId, name: KeyName, origin: CiphertextOrigin, entropy: &dyn Entropy) -> Self {
        let mut salt = [0; SALT_BYTES];
        entropy.fill(&mut salt);
        let mut header = Vec::with_capacity(LENGTH_AT);
        header.extend_from_slice(&origin.header());
        header.extend_from_slice(&material.0);
        // The byte before the salt is always 1.
        header.push(1);
        header.extend_from_slice(&salt);
        Self { header, name: name.to_bytes() }
    }

    /// Returns the additional authenticated data for encrypting the outer layer.
    pub fn additional_data(&self, context: &EncryptionContext) -> Vec<u8> {
        additional_data(&self.header, &self.name, context)
    }

    /// Appends the outer layer and returns the complete blob.
    pub fn finish(self, outer: &OuterLayer<'_>) -> Vec<u8> {
        let length = |part: &[u8]| {
            u8::try_from(part.len()).expect("the length was checked when the key store's response was parsed")
        };
        let mut rest = vec![length(outer.metadata)];
        rest.extend_from_slice(outer.metadata);
        rest.push(length(outer.initialization_vector));
        rest.extend_from_slice(outer.initialization_vector);
        rest.extend_from_slice(&outer.tag);
        rest.extend_from_slice(outer.ciphertext);
        let after_length = OUTER_LAYER_AT - VERSION_AT + rest.len();
        let after_length = u32::try_from(after_length).expect("plaintexts are shorter than 4 GiB");
        let mut blob = self.header;
        blob.extend_from_slice(&after_length.to_be_bytes());
        blob.push(VERSION_CUSTOM_KEY_STORE);
        blob.extend_from_slice(&self.name);
        blob.extend_from_slice(&checksum(&blob));
        blob.extend_from_slice(&rest);
        blob
    }
}

/// Builds the outer layer's additional authenticated data, and hashes it if it is too long for a proxy.
fn additional_data(header: &[u8], name: &[u8], context: &EncryptionContext) -> Vec<u8> {
    let data = associated_data(&[header, name].concat(), context);
    if data.len() > ADDITIONAL_DATA_MAX { digest(&SHA256, &data).as_ref().to_vec() } else { data }
}

impl ParsedCiphertext<'_> {
    /// Returns the outer layer, or `None` if the blob has only one layer.
    pub fn outer_layer(&self) -> Result<Option<OuterLayer<'_>>, InvalidCiphertext> {
        if self.blob[VERSION_AT] != VERSION_CUSTOM_KEY_STORE {
            return Ok(None);
        }
        fn split_length_prefixed(rest: &[u8]) -> Result<(&[u8], &[u8]), InvalidCiphertext> {
            let (length, rest) = rest.split_first().ok_or(InvalidCiphertext)?;
            rest.split_at_checked((*length).into()).ok_or(InvalidCiphertext)
        }
        let (metadata, rest) = split_length_prefixed(&self.blob[OUTER_LAYER_AT..])?;
        let (initialization_vector, rest) = split_length_prefixed(rest)?;
        let (tag, ciphertext) = rest.split_first_chunk().ok_or(InvalidCiphertext)?;
        Ok(Some(OuterLayer { metadata, initialization_vector, tag: *tag, ciphertext }))
    }

    /// Returns the additional authenticated data for decrypting the outer layer.
    pub fn additional_data(&self, context: &EncryptionContext) -> Vec<u8> {
        let name = &self.blob[NAME_AT..CHECKSUM_AT];
        additional_data(&self.blob[..LENGTH_AT], name, context)
    }
}

#[cfg(test)]
mod tests {
    use keyrum_types::KeyId;

    use super::*;
    use crate::ciphertext::parse_ciphertext;
    use crate::testing::CountingEntropy;

    /// Returns a blob with this outer layer, and its additional data for an empty encryption context.
    fn blob(outer: &OuterLayer<'_>) -> (Vec<u8>, Vec<u8>) {
        let name = KeyName { account: "111122223333".parse().unwrap(), key: KeyId::single_region([3; 16]) };
        let entropy = CountingEntropy(1.into());
        let builder = TwoLayerBlobBuilder::new(MaterialId([7; 32]), name, CiphertextOrigin::Encrypt, &entropy);
        let data = builder.additional_data(&EncryptionContext::new());
        (builder.finish(outer), data)
    }

    /// Catches an outer layer that does not round-trip, and additional data that differs between encryption and
    /// decryption.
    #[test]
    fn outer_layers_round_trip() {
        for (metadata, iv_bytes) in [(&b""[..], 12), (b"key_version=1", 16)] {
            let outer =
                OuterLayer { metadata, initialization_vector: &vec![1; iv_bytes], tag: [2; 16], ciphertext: &[3; 160] };
            let (blob, data) = blob(&outer);
            let parsed = parse_ciphertext(&blob).unwrap();
            assert_eq!(parsed.outer_layer(), Ok(Some(outer)));
            assert_eq!(parsed.additional_data(&EncryptionContext::new()), data);
            let context = [("a".to_owned(), "b".to_owned())].into();
            assert_ne!(parsed.additional_data(&context), data);
            // Together with the header, this context exceeds the limit, so the additional data is hashed.
            let long = [("a".to_owned(), "b".repeat(8150))].into();
            assert!(parsed.additional_data(&long).len() <= ADDITIONAL_DATA_MAX);
        }
    }

    /// Catches a corrupt blob that causes a panic or is parsed as the original.
    #[test]
    fn corrupt_outer_layers_are_rejected() {
        let outer = OuterLayer { metadata: b"m", initialization_vector: &[1; 12], tag: [2; 16], ciphertext: &[3; 160] };
        let (intact, _) = blob(&outer);
        let (metadata_length_at, iv_length_at) = (OUTER_LAYER_AT, OUTER_LAYER_AT + 2);
        for at in [metadata_length_at, iv_length_at] {
            let mut corrupt = intact.clone();
            corrupt[at] = 0xff;
            let parsed = parse_ciphertext(&corrupt).unwrap();
            let read = parsed.outer_layer();
            assert_ne!(read, Ok(Some(outer)), "byte {at}");
        }
        for length in 0..intact.len() {
            assert!(parse_ciphertext(&intact[..length]).is_err(), "a blob truncated to {length} bytes was accepted");
        }
    }
}
